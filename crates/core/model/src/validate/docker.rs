//! Validation of the annotations that say what Docker's services say (`crate::docker`).

use serde::de::DeserializeOwned;

use crate::docker::{
    ContainerSettings, TaskPlacement, TaskRestartPolicy, UpdateConfig, UpdatePolicy, UpdateStatus,
};
use crate::names;
use crate::placement_constraint::PlacementConstraint;

/// The most constraints and the most preferences of a service.
const RULES_MAX: usize = 64;

/// What is wrong with the value of such an annotation; `None` for other annotations.
pub(super) fn fault(name: &str, value: &str) -> Option<String> {
    let result = match name {
        names::ANNOTATION_CONTAINER => read::<ContainerSettings>(value).map(drop),
        names::ANNOTATION_DRAIN_TIMEOUT => crate::drain::parse_timeout(value).map(drop),
        names::ANNOTATION_PLACEMENT => {
            read::<TaskPlacement>(value).and_then(|placement| check_placement(&placement))
        }
        names::ANNOTATION_RESTART => read::<TaskRestartPolicy>(value).map(drop),
        names::ANNOTATION_UPDATE => {
            read::<UpdatePolicy>(value).and_then(|policy| check_policy(&policy))
        }
        names::ANNOTATION_UPDATE_STATUS => read::<UpdateStatus>(value).map(drop),
        _ => return None,
    };
    result.err()
}

fn read<T: DeserializeOwned>(value: &str) -> Result<T, String> {
    serde_json::from_str(value).map_err(|error| error.to_string())
}

fn check_placement(placement: &TaskPlacement) -> Result<(), String> {
    if placement.constraints.len() > RULES_MAX || placement.spread.len() > RULES_MAX {
        return Err(format!("must have at most {RULES_MAX} constraints and preferences each"));
    }
    placement.constraints.iter().try_for_each(|text| PlacementConstraint::parse(text).map(drop))
}

fn check_policy(policy: &UpdatePolicy) -> Result<(), String> {
    policy.update.iter().chain(&policy.rollback).try_for_each(check_config)
}

fn check_config(config: &UpdateConfig) -> Result<(), String> {
    let UpdateConfig { failure_action: action, order, max_failure_ratio: ratio, .. } = config;
    if !["pause", "continue", "rollback"].contains(&action.as_str()) {
        return Err(format!("unrecognized update failure action {action}"));
    }
    if !["stop-first", "start-first"].contains(&order.as_str()) {
        return Err(format!("unrecognized update order {order}"));
    }
    if !(0.0..=1.0).contains(ratio) {
        return Err(format!("the maximum failure ratio {ratio} is not between 0 and 1"));
    }
    Ok(())
}
