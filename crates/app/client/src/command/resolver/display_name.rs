//! The names that people see for services and replicas: those of the plan and the dashboard.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, ANNOTATION_SLOT};
use pontoon_model::stack_entry::named_stack;
use serde::Deserialize;
use serde_json::Value;

/// A pod's name as a replica of a service.
pub(in crate::command) struct ReplicaName {
    pub stack: Option<String>,
    /// Such as `web.1`, or `web` if the service's replicas have no numbers.
    pub name: String,
    pub is_numbered: bool,
}

impl ReplicaName {
    /// `None` if the pod has only its name in Kubernetes.
    pub(in crate::command) fn of(metadata: &Value) -> Option<Self> {
        let pod = Pod { metadata: ObjectMeta::deserialize(metadata).ok()?, ..Pod::default() };
        let annotations = pod.metadata.annotations.as_ref()?;
        let stack = named_stack(&pod).map(|stack| stack.name);
        let full = annotations.get(ANNOTATION_DOCKER_NAME)?;
        let service = stack.as_ref().map_or(full.as_str(), |stack| short_name(stack, full));
        let slot = annotations.get(ANNOTATION_SLOT);
        let name = slot.map_or_else(|| service.to_owned(), |slot| format!("{service}.{slot}"));
        Some(Self { stack, name, is_numbered: slot.is_some() })
    }
}

/// `web` for `shop_web`. Names without the stack's prefix stay as they are.
pub(in crate::command) fn short_name<'n>(stack: &str, full: &'n str) -> &'n str {
    full.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(full)
}
