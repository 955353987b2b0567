//! The deprecated resources of the core group that store nothing, for paths and discovery.

use serde_json::{Value, json};

/// Binds the pod that the body names, like the pod's subresource `binding`.
pub(crate) const BINDINGS: &str = "bindings";
pub(crate) const COMPONENT_STATUSES: &str = "componentstatuses";

/// Their entries in `/api/v1`.
pub(crate) fn resources() -> [Value; 2] {
    [
        json!({
            "name": BINDINGS, "singularName": "binding", "namespaced": true, "kind": "Binding",
            "verbs": ["create"],
        }),
        json!({
            "name": COMPONENT_STATUSES, "singularName": "componentstatus", "namespaced": false,
            "kind": "ComponentStatus", "verbs": ["get", "list"], "shortNames": ["cs"],
        }),
    ]
}

/// The same in aggregated discovery.
pub(crate) fn aggregated_resources() -> [Value; 2] {
    let kind = |kind: &str| json!({"group": "", "version": "v1", "kind": kind});
    [
        json!({
            "resource": BINDINGS, "responseKind": kind("Binding"), "scope": "Namespaced",
            "singularResource": "binding", "verbs": ["create"],
        }),
        json!({
            "resource": COMPONENT_STATUSES, "responseKind": kind("ComponentStatus"),
            "scope": "Cluster", "singularResource": "componentstatus", "verbs": ["get", "list"],
            "shortNames": ["cs"],
        }),
    ]
}
