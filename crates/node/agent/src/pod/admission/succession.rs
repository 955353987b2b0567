//! Keeps two replicas in one slot of a Docker service from running at the same time. Pure.
//!
//! The controllers order an update, but they replace a deleted or evicted pod at once, and a pod
//! that was deleted by force is gone for them while it still runs. Only its node knows when it has
//! exited. Replicas in different slots may share a volume on purpose, so they don't wait for each
//! other.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::names::{ANNOTATION_SLOT, ANNOTATION_STOP_FIRST, LABEL_DOCKER_SERVICE};

/// The place that a task takes over from its predecessor. The service is identified by its name,
/// because a service that is removed and created again gets the same volumes.
#[derive(Debug, PartialEq)]
pub(super) struct Slot {
    namespace: String,
    service: String,
    /// `None` for a global service, which has one task on each node.
    number: Option<String>,
}

impl Slot {
    /// `None` for Kubernetes pods, jobs and one-off tasks.
    pub(super) fn of(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        let service = meta.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
        let number = annotation(pod, ANNOTATION_SLOT);
        let mut owners = meta.owner_references.iter().flatten();
        let is_global =
            owners.any(|owner| owner.controller == Some(true) && owner.kind == "DaemonSet");
        if number.is_none() && !is_global {
            return None;
        }

        Some(Self {
            namespace: meta.namespace.clone()?,
            service: service.clone(),
            number: number.map(str::to_owned),
        })
    }
}

/// Whether a new task waits for another pod in its slot, which may be on its way out.
pub(super) fn waits_for_predecessor(pod: &Pod, is_predecessor_leaving: bool) -> bool {
    match annotation(pod, ANNOTATION_STOP_FIRST) {
        Some(stops_first) => stops_first == "true",
        // The update order is unknown. This is safe for both: a start-first update keeps the old
        // task until the new task is ready.
        None => is_predecessor_leaving,
    }
}

fn annotation<'p>(pod: &'p Pod, name: &str) -> Option<&'p str> {
    pod.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}
