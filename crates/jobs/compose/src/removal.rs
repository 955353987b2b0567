//! Removes a project that is not a stack, with the same requests as `docker stack rm`.

use pontoon_http::percent::encode;
use serde_json::json;

use crate::engine::{DockerEngine, id};
use crate::error::ComposeError;
use crate::events::{StackEvent, StackReporter};
use crate::objects::STACK_LABEL;

/// Removes a project's services, secrets, configs and networks, and keeps its volumes.
///
/// # Errors
/// If the project doesn't exist, or an object can't be removed. The events say which one and why.
pub async fn remove_project(
    engine: &DockerEngine,
    name: &str,
    report: &StackReporter<'_>,
) -> Result<(), ComposeError> {
    let filter = json!({"label": [format!("{STACK_LABEL}={name}")]});
    let mut exists = false;
    let mut left = 0;
    for kind in ["service", "secret", "config", "network"] {
        for object in engine.list(&format!("/{kind}s"), &filter).await? {
            exists = true;
            let shown = object["Spec"]["Name"].as_str().or_else(|| object["Name"].as_str());
            let shown = shown.unwrap_or_default();
            match engine.delete(&format!("/{kind}s/{}", encode(id(&object)))).await {
                Ok(()) => report(StackEvent::Done(format!("removed {kind} {shown}"))),
                Err(why) => {
                    left += 1;
                    report(StackEvent::Notice(format!("{kind} {shown}: {why}")));
                }
            }
        }
    }

    if !exists {
        let why = format!("project {name:?} not found; see `pontoon service ls`");
        return Err(ComposeError::new(why));
    }
    if left > 0 {
        let why = format!("{name} could not be removed completely ({left} left)");
        return Err(ComposeError::new(why));
    }
    Ok(())
}
