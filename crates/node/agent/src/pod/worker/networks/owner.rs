//! Pods that share the network namespace of another pod, the owner: containers of
//! `docker run --network container:NAME`, and replicas with that `network_mode` in a stack.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::{LocalNetworking, PodNetworkError};
use pontoon_model::docker::ComposeSettings;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_network::Netns;

use crate::pod::state::{PodFailure, SandboxState, after};
use crate::pod::worker::{PodEvent, PodWorker};
use crate::shared::WorkerContext;

/// How often a replica checks that its owner still has the same network namespace.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The network namespace of another pod, if this pod shares it.
pub(in crate::pod::worker) fn shared_namespace(
    shared: &WorkerContext,
    pod: &Pod,
) -> Result<Option<Arc<Netns>>, PodNetworkError> {
    let find = |uid: String| shared.networks.namespace_of(&uid);
    shared_pod(shared, pod)?.map(|uid| find(uid).ok_or(PodNetworkError::SharedIsGone)).transpose()
}

/// The uid of the pod whose network namespace this pod shares.
pub(in crate::pod::worker) fn shared_pod(
    shared: &WorkerContext,
    pod: &Pod,
) -> Result<Option<String>, PodNetworkError> {
    let Some(compose) = guest_settings(pod) else {
        return Ok(LocalNetworking::of(pod).and_then(|networking| networking.shares));
    };
    let assignments = shared.assignments.borrow().clone();
    let uid = newest_replica(pod, &compose.network_workload, assignments.pods.values());
    uid.ok_or(PodNetworkError::SharedIsGone).map(Some)
}

/// The settings of a replica that has an owner.
fn guest_settings(pod: &Pod) -> Option<Box<ComposeSettings>> {
    ComposeSettings::of(&pod.metadata).filter(|compose| compose.network_of.is_some())
}

/// The uid of the owner's replica among the node's pods. During an update, that is the new one.
fn newest_replica<'p>(
    pod: &Pod,
    workload: &str,
    pods: impl Iterator<Item = &'p Arc<Pod>>,
) -> Option<String> {
    let replicas = pods.filter(|other| {
        let service = other.metadata.labels.as_ref().and_then(|all| all.get(LABEL_DOCKER_SERVICE));
        other.metadata.namespace == pod.metadata.namespace
            && service.is_some_and(|service| service == workload)
            && !other.is_finished()
    });
    let newest = replicas.max_by_key(|replica| {
        (!replica.is_terminating(), replica.metadata.creation_timestamp.as_ref().map(|time| time.0))
    });
    newest?.metadata.uid.clone()
}

impl PodWorker {
    /// Evicts a replica whose owner has left the node or has a new network namespace. The old
    /// namespace leads nowhere, and the next replica is scheduled beside the owner. Returns when to
    /// check again.
    pub(super) fn follow_network_owner(&self) -> Option<Timestamp> {
        if self.state.failure.is_some() || self.state.stop.is_some() {
            return None;
        }
        let owner = guest_settings(&self.pod)?.network_of?;
        if self.has_lost_owner() {
            let message = format!("The container {owner}, whose network it shares, has ended.");
            // With any other reason, a task that has ended is never replaced.
            let failure = PodFailure { reason: "Evicted".to_owned(), message };
            drop(self.pod_events.send(PodEvent::Evicted { failure, grace: None }));
        }
        Some(after(self.shared.now(), CHECK_PERIOD))
    }

    /// False while that is unknown, as when the daemon has yet to adopt the owner.
    fn has_lost_owner(&self) -> bool {
        let Ok(Some(uid)) = shared_pod(&self.shared, &self.pod) else {
            return self.shared.assignments.borrow().complete;
        };
        let sandbox = self.sandbox.as_ref().filter(|_| self.state.sandbox == SandboxState::Ready);
        let Some((sandbox, wanted)) = sandbox.zip(self.shared.networks.namespace_of(&uid)) else {
            return false;
        };
        Netns::open(&sandbox.netns()).and_then(|own| own.is_same(&wanted)).is_ok_and(|same| !same)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn replica(uid: &str, namespace: &str, service: &str, second: u8, phase: &str) -> Arc<Pod> {
        let metadata = json!({
            "uid": uid, "namespace": namespace, "labels": {LABEL_DOCKER_SERVICE: service},
            "creationTimestamp": format!("2026-01-01T00:00:0{second}Z"),
        });
        let pod = json!({"metadata": metadata, "status": {"phase": phase}});
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn the_owner_is_the_newest_live_replica_in_the_same_namespace() {
        let pods = [
            replica("old", "default", "vpn", 1, "Running"),
            replica("new", "default", "vpn", 2, "Pending"),
            replica("ended", "default", "vpn", 3, "Failed"),
            replica("foreign", "staging", "vpn", 4, "Running"),
            replica("guest", "default", "app", 5, "Running"),
        ];
        assert_eq!(newest_replica(&pods[4], "vpn", pods.iter()).as_deref(), Some("new"));
        assert_eq!(newest_replica(&pods[4], "vpn", pods[2..].iter()), None);
    }
}
