//! Admits `scale`, `restart` and `maintenance`, and keeps their results through other writes.

use pontoon_model::status::Status;
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{ANNOTATION_ADJUST, Stack, StackDeployment, StackVersion};
use pontoon_stacks::databases::keep_passwords;
use pontoon_stacks::{adjust, inherit_controls};

use super::plan::{is_deployment, take_annotation};

/// Discards the controls that the client sent, so that they alone don't cause a deployment.
pub(super) fn keep(old: Option<&Stack>, new: &mut Stack) {
    new.spec.version.controls =
        old.map(|old| old.spec.version.controls.clone()).unwrap_or_default();
}

/// A version from before the first deploy has no app to go back to.
fn check_source(old: Option<&Stack>, new: &Stack) -> Result<(), Status> {
    let spec = &new.spec;
    let loses_app = old.is_some_and(|old| old.spec.version.has_source())
        && !spec.version.has_source()
        && (spec.git.is_none() || spec.rollback_to.is_some());
    if loses_app {
        return Err(Status::unprocessable(
            "this version has only databases, so it can't replace the stack's app; deploy the app \
             again, or stop it with `pontoon stack stop`",
        ));
    }
    Ok(())
}

pub(super) async fn settle(
    old: Option<&Stack>,
    new: &mut Stack,
    history: &[StackDeployment],
    retained: Option<&StackVersion>,
) -> Result<(), Status> {
    let Some(text) = take_annotation(new, ANNOTATION_ADJUST) else {
        if is_deployment(old, new) {
            check_source(old, new)?;
            let name = new.full_name();
            inherit_controls(&name, &mut new.spec.version, history, retained).await;
            keep_passwords(&name, &mut new.spec, history).await;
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
    adjust(old, new, history, adjustment)
        .await
        .map_err(|why| Status::unprocessable(why.to_string()))
}
