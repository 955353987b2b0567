//! The configurations of a service's updates and rollbacks.

use pontoon_model::docker::{self, UpdateConfig, UpdatePolicy};
use pontoon_model::names::ANNOTATION_UPDATE;
use pontoon_model::object::Meta;

use super::service::UpdateSettings;
use super::workload::WorkloadKind;
use crate::app::AppService;
use crate::error::{DockerError, DockerResult, InPart, ServicePart, invalid};
use crate::names::text;

/// The value of the workload's annotation. Without configurations, it means Swarm's defaults.
/// `None` for workloads whose controller has other update strategies.
pub(super) fn write(kind: WorkloadKind, spec: &AppService) -> DockerResult<Option<String>> {
    let AppService { update_config, rollback_config, .. } = spec;
    let is_served = matches!(kind, WorkloadKind::Deployment | WorkloadKind::DaemonSet);
    if !is_served {
        return match update_config.as_ref().or(rollback_config.as_ref()) {
            None => Ok(None),
            Some(_) => {
                Err(invalid("only replicated and global services have an update configuration"))
                    .in_part(ServicePart::UpdateConfig)
            }
        };
    }
    let update = update_config
        .as_ref()
        .map(|config| checked("update", config).in_part(ServicePart::UpdateConfig))
        .transpose()?;
    let rollback = rollback_config
        .as_ref()
        .map(|config| checked("rollback", config).in_part(ServicePart::RollbackConfig));
    Ok(Some(text(&UpdatePolicy { update, rollback: rollback.transpose()? })))
}

/// Reads the configurations of updates and rollbacks.
pub(super) fn read(meta: &Meta) -> (Option<UpdateSettings>, Option<UpdateSettings>) {
    let policy: UpdatePolicy =
        docker::annotation(Some(&meta.annotations), ANNOTATION_UPDATE).unwrap_or_default();
    (policy.update.map(UpdateSettings::from), policy.rollback.map(UpdateSettings::from))
}

/// The configuration with Docker's defaults. `what` is its name in messages.
fn checked(what: &str, settings: &UpdateSettings) -> DockerResult<UpdateConfig> {
    let or = |text: &str, default: &str| {
        if text.is_empty() { default.to_owned() } else { text.to_owned() }
    };
    let failure_action = or(&settings.failure_action, "pause");
    let order = or(&settings.order, "stop-first");
    let is_action = match failure_action.as_str() {
        "pause" | "continue" => true,
        "rollback" => what == "update",
        _ => false,
    };
    if !is_action {
        let why = format!("unrecognized {what} failure action {failure_action}");
        return Err(DockerError::bad_request(why));
    }
    if !["stop-first", "start-first"].contains(&order.as_str()) {
        return Err(DockerError::bad_request(format!("unrecognized {what} order {order}")));
    }
    let UpdateSettings { parallelism, delay, monitor, max_failure_ratio, .. } = *settings;
    if !(0.0..=1.0).contains(&max_failure_ratio) {
        let why =
            format!("TaskSpec: {what}-max-failure-ratio cannot be less than 0 or bigger than 1");
        return Err(invalid(why));
    }
    Ok(UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order })
}
