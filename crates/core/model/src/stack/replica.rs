//! What a node needs to know about a stack's replica, beyond the pod's template.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::docker;

/// The [`StackReplica`] of a pod.
pub const ANNOTATION_STACK_REPLICA: &str = "pontoon.io/stack-replica";

/// A controller adds this to running pods, because a change of the template would restart them. A
/// pod with Compose semantics evidently belongs to a stack, so it only gets a value that isn't empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackReplica {
    /// The containers that were built without a Dockerfile. Each restart discards their files.
    #[serde(skip_serializing_if = "is_default")]
    pub starts_fresh: BTreeSet<String>,
}

impl StackReplica {
    #[must_use]
    pub fn of(pod: &Pod) -> Option<Self> {
        docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_STACK_REPLICA)
    }
}
