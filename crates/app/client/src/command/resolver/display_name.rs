//! The names that people see for services and replicas: those of the plan and the dashboard.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, ANNOTATION_SLOT};
use serde::Deserialize;
use serde_json::Value;

/// Such as `shop_web` for a service, and `shop_web.1` for a replica. `None` if the object has only
/// its name in Kubernetes.
pub(in crate::command) fn display_name(metadata: &Value) -> Option<String> {
    let annotations = ObjectMeta::deserialize(metadata).ok()?.annotations?;
    let service = annotations.get(ANNOTATION_DOCKER_NAME)?;
    Some(match annotations.get(ANNOTATION_SLOT) {
        Some(slot) => format!("{service}.{slot}"),
        None => service.clone(),
    })
}
