//! Admits `scale`, `restart` and `maintenance`, and keeps their results through other writes.

use pontoon_model::stack::{
    ANNOTATION_ADJUST, STACK_APPS_PROTOCOL, Stack, StackDeployment, StackName,
};
use pontoon_model::stack_rollback::has_same_source;
use pontoon_model::status::Status;
use pontoon_stacks::{adjust, inherit_controls};

use super::plan::{is_deployment, take_annotation};

/// Discards the controls that the client sent, so that they alone don't cause a deployment.
pub(super) fn keep(old: Option<&Stack>, new: &mut Stack) {
    new.spec.version.controls =
        old.map(|old| old.spec.version.controls.clone()).unwrap_or_default();
}

pub(super) async fn settle(
    old: Option<&Stack>,
    new: &mut Stack,
    history: &[StackDeployment],
    protocol: u32,
) -> Result<(), Status> {
    let Some(text) = take_annotation(new, ANNOTATION_ADJUST) else {
        if is_deployment(old, new) {
            inherit_controls(&StackName::of(new), &mut new.spec.version, history).await;
        }
        return Ok(());
    };

    let adjustment = serde_json::from_str(&text)
        .map_err(|why| Status::bad_request(format!("{ANNOTATION_ADJUST} is invalid: {why}")))?;
    let old = old
        .filter(|old| {
            old.spec.request != new.spec.request
                && has_same_source(&old.spec.version, &new.spec.version)
        })
        .ok_or_else(|| {
            Status::bad_request(format!(
                "when you set {ANNOTATION_ADJUST}, you must also change spec.request and leave \
                 spec.version unchanged"
            ))
        })?;
    if protocol < STACK_APPS_PROTOCOL {
        return Err(Status::unprocessable(
            "this command requires version 0.6.0; upgrade all managers, then wait one hour",
        ));
    }
    adjust(old, new, history, adjustment)
        .await
        .map_err(|why| Status::unprocessable(why.to_string()))
}
