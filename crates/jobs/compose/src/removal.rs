//! Removes a project that is not a stack, with the same requests as `docker stack rm`.

use pontoon_http::percent::encode;
use serde_json::json;

use crate::engine::{DockerEngine, id};
use crate::error::ComposeError;
use crate::events::{StackEvent, StackReporter};
use crate::objects::STACK_LABEL;

/// A service, secret, config or network of a project.
pub struct ProjectObject {
    kind: &'static str,
    id: String,
    name: String,
}

impl std::fmt::Display for ProjectObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

/// Lists what [`remove_project`] removes, in that order.
///
/// # Errors
/// If the Docker API fails.
pub async fn project_objects(
    engine: &DockerEngine,
    name: &str,
) -> Result<Vec<ProjectObject>, ComposeError> {
    let filter = json!({"label": [format!("{STACK_LABEL}={name}")]});
    let mut objects = Vec::new();
    for kind in ["service", "secret", "config", "network"] {
        for object in engine.list(&format!("/{kind}s"), &filter).await? {
            let name = object["Spec"]["Name"].as_str().or_else(|| object["Name"].as_str());
            let name = name.unwrap_or_default().to_owned();
            objects.push(ProjectObject { kind, id: id(&object).to_owned(), name });
        }
    }
    Ok(objects)
}

/// Removes a project's services, secrets, configs and networks, and keeps its volumes.
///
/// # Errors
/// If the project doesn't exist, or an object can't be removed. The events say which one and why.
pub async fn remove_project(
    engine: &DockerEngine,
    name: &str,
    report: &StackReporter<'_>,
) -> Result<(), ComposeError> {
    let mut left = 0;
    for object in project_objects(engine, name).await? {
        match engine.delete(&format!("/{}s/{}", object.kind, encode(&object.id))).await {
            Ok(()) => report(StackEvent::Done(format!("removed {object}"))),
            Err(why) => {
                left += 1;
                report(StackEvent::Notice(format!("{object}: {why}")));
            }
        }
    }

    if left > 0 {
        let why = format!("{name} could not be removed completely ({left} left)");
        return Err(ComposeError::new(why));
    }
    Ok(())
}
