//! Whether a node takes pods, as `pontoon node ls` and the dashboard say it.

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::Cache;
use pontoon_diagnosis::words::text;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use pontoon_model::resource::DAEMON_SETS;
use serde::Serialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Availability {
    #[default]
    Active,
    /// It takes no new pods.
    Cordoned,
    /// It takes no new pods, and has none left to evict.
    Drained,
    /// It was declared off, and runs no pods even if it's back.
    OutOfService,
}

impl Availability {
    #[must_use]
    pub fn of(node: &Node, cache: &Cache) -> Self {
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        if taints.any(|taint| taint.key == TAINT_OUT_OF_SERVICE) {
            Self::OutOfService
        } else if !is_cordoned(node) {
            Self::Active
        } else if cache.pods_on(text(&node.metadata.name)).any(|pod| is_evictable(pod)) {
            Self::Cordoned
        } else {
            Self::Drained
        }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "Active",
            Self::Cordoned => "Cordoned",
            Self::Drained => "Drained",
            Self::OutOfService => "OutOfService",
        }
    }
}

#[must_use]
pub fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

/// Whether a drain evicts the pod. Pods of DaemonSets stay.
#[must_use]
pub fn is_evictable(pod: &Pod) -> bool {
    let owner = pod.metadata.owner_references.as_ref().and_then(|owners| owners.first());
    owner.is_none_or(|owner| owner.kind != DAEMON_SETS.kind)
}
