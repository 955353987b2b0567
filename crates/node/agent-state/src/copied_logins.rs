//! Where a node finds the registry credentials that `pontoon deploy` copied from its users.
//!
//! They are personal, so they aren't in the namespace that uses them, whose users could read or
//! mount them. Each namespace has a Secret in `kube-system`, with one entry per repository.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::registry_logins::SECRET;

use crate::pod_spec::{is_task, spec};

/// Whether a pod pulls with them: it is a task, or asks for its namespace's logins by name.
#[must_use]
pub fn apply_to(pod: &Pod) -> bool {
    is_task(pod) || spec(pod).image_pull_secrets.iter().flatten().any(|it| it.name == SECRET)
}

/// The name of a namespace's Secret.
#[must_use]
pub fn secret_name(namespace: &str) -> String {
    format!("pontoon-copied-logins.{namespace}")
}
