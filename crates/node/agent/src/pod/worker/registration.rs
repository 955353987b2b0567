//! The guard that owns what a pod has registered in the node's network: its address, its place in
//! additional networks with their firewall and DNS entries, and its host ports.

use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::{NetworkPod, PodNetworkError, PodPort};

use crate::pod::state::PodState;
use crate::shared::WorkerContext;

/// A worker registers only through this guard, and [`Self::release`] consumes it. So a pod that has
/// ended cannot register again, although its status still shows its old address.
///
/// Dropping the guard releases nothing, because pods outlive the daemon.
pub(super) struct PodRegistration {
    uid: String,
    shared: Arc<WorkerContext>,
    /// The address that is known to be reserved for the pod.
    address: Option<Ipv4Addr>,
    /// Whether the pod network may have anything of the pod.
    is_in_pod_network: bool,
    /// `None` for a pod without additional networks.
    announced: Option<NetworkPod>,
}

impl PodRegistration {
    pub(super) fn new(uid: String, shared: Arc<WorkerContext>) -> Self {
        Self { uid, shared, address: None, is_in_pod_network: false, announced: None }
    }

    /// Takes over what the agent has registered for a pod of an earlier daemon. The recorded address
    /// may be another pod's by now, so it counts only after [`Self::adopt_address`].
    pub(super) fn recovered(uid: String, shared: Arc<WorkerContext>, state: &PodState) -> Self {
        Self { is_in_pod_network: state.ip.is_some(), ..Self::new(uid, shared) }
    }

    /// Sets the address of a sandbox that is still running.
    pub(super) fn adopt_address(&mut self, address: Option<Ipv4Addr>) {
        self.address = address;
    }

    /// Allocates the pod's address, or returns the one that it has.
    pub(super) fn allocate_address(&mut self) -> Result<Ipv4Addr, PodNetworkError> {
        let address = self.shared.pod_network.allocate(&self.uid)?;
        self.is_in_pod_network = true;
        Ok(*self.address.insert(address))
    }

    pub(super) fn announced(&self) -> Option<&NetworkPod> {
        self.announced.as_ref()
    }

    /// Announces the pod's networks, so that the node sets them up while the sandbox is created.
    /// Returns whether they have changed.
    pub(super) fn announce(&mut self, pod: &Pod, state: &mut PodState) -> bool {
        let newest = NetworkPod::of(pod, self.address, &mut state.interfaces);
        let is_changed = newest != self.announced;
        if is_changed {
            self.shared.networks.join(&self.uid, newest.clone());
            self.announced = newest;
        }
        is_changed
    }

    /// Replaces the pod's host ports.
    pub(super) fn publish_ports(&self, ports: Vec<PodPort>) {
        self.shared.set_ports(&self.uid, ports);
    }

    /// Withdraws everything. The address comes last, because another pod can then get it.
    pub(super) async fn release(self) {
        self.publish_ports(Vec::new());
        self.shared.networks.leave(&self.uid).await;
        if self.is_in_pod_network {
            self.shared.pod_network.detach(&self.uid).await;
        }
    }
}
