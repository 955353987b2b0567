//! Connects the pod to the pod network while its first container is created, and to its additional
//! networks: before its containers start, when its annotations change, and after a restart of the
//! daemon.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use pontoon_agent_network::{
    LocalNetworking, NetworkPod, PodNetworkError, PodPort, all_host_ports, gateway_endpoint,
};
use pontoon_backoff::Schedule;
use pontoon_mounts::PodDirs;
use pontoon_network::Netns;
use tokio_util::task::AbortOnDropHandle;

use super::{PodEventType, PodWorker};
use crate::pod::state::{SandboxState, after};
use crate::runtime::SandboxHandle;

/// First and longest back-off after a running pod could not be connected.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));

/// The pod's networks as the worker has announced them.
#[derive(Default)]
pub(super) struct PodNetworks {
    /// `None` for an ordinary pod.
    announced: Option<NetworkPod>,
    /// When the running pod must be connected again; `None` if it is connected.
    due: Option<Timestamp>,
    /// The number of successive failures, for their back-off.
    failures: u32,
}

impl PodWorker {
    /// Begins to connect a new sandbox to the pod network.
    pub(super) async fn attach(&mut self, sandbox: &dyn SandboxHandle, address: Ipv4Addr) {
        let (shared, uid, netns) = (self.shared.clone(), self.id.uid.clone(), sandbox.netns());
        let attaching = async move { shared.pod_network.attach(netns, &uid, address).await };
        self.attaching = Some(AbortOnDropHandle::new(tokio::spawn(attaching.boxed())));
        // Otherwise the task could wait until this one does.
        tokio::task::yield_now().await;
    }

    /// Waits until the sandbox is connected to the pod network.
    pub(super) async fn wait_until_attached(&mut self) -> Result<(), PodNetworkError> {
        let Some(attaching) = &mut self.attaching else { return Ok(()) };
        let attached = attaching.await;
        self.attaching = None;
        attached.unwrap_or_else(|fault| Err(PodNetworkError::Fault(fault.to_string())))
    }

    /// Announces the pod's networks, so that the node sets them up while the sandbox is created.
    /// Returns whether they have changed.
    pub(super) fn announce_networks(&mut self) -> bool {
        let newest = NetworkPod::of(&self.pod, self.state.ip, &mut self.state.interfaces);
        let is_changed = newest != self.networks.announced;
        if is_changed {
            self.shared.networks.join(&self.id.uid, newest.clone());
            self.networks.announced = newest;
        }
        is_changed
    }

    /// Connects a new sandbox to the announced networks.
    pub(super) async fn connect_networks(
        &mut self,
        sandbox: &dyn SandboxHandle,
    ) -> Result<(), PodNetworkError> {
        if self.networks.announced.is_some() {
            self.shared.networks.connect(&self.id.uid, sandbox.netns()).await?;
        }
        (self.networks.due, self.networks.failures) = (None, 0);
        Ok(())
    }

    /// Takes over the networks of a pod that an earlier daemon has connected.
    pub(super) fn adopt_networks(&mut self) {
        if self.announce_networks() {
            self.networks.due = Some(Timestamp::MIN);
        }
    }

    /// Follows a change of the pod's annotations.
    pub(super) fn change_networks(&mut self) {
        let address_before = self.addresses_in_hosts();
        if !self.announce_networks() || self.state.sandbox != SandboxState::Ready {
            return;
        }
        self.networks.due = Some(Timestamp::MIN);
        self.publish_ports();
        if self.addresses_in_hosts() != address_before
            && let Err(error) = self.write_hosts()
        {
            tracing::warn!(%error, "cannot update a pod's hosts file");
        }
    }

    /// Connects the running pod if its networks have changed. Returns when to try again.
    pub(super) async fn update_networks(&mut self) -> Option<Timestamp> {
        let due = self.networks.due?;
        let sandbox = self.sandbox.clone()?;
        if crate::pod::plan::is_pending(due, self.shared.now()) {
            return Some(due);
        }
        // The routes of its other interfaces depend on that one.
        if let Err(error) = self.wait_until_attached().await {
            self.sandbox_failed(error.into()).await;
            return None;
        }
        match self.shared.networks.connect(&self.id.uid, sandbox.netns()).await {
            Ok(()) => (self.networks.due, self.networks.failures) = (None, 0),
            Err(error) => {
                let message = format!("cannot connect the pod: {error}");
                self.record_event(PodEventType::Warning, "FailedNetworkAttachment", message);
                let pause = BACKOFF.delay(self.networks.failures);
                self.networks.failures = self.networks.failures.saturating_add(1);
                self.networks.due = Some(after(self.shared.now(), pause));
            }
        }
        self.networks.due
    }

    /// Whether the pod has additional networks, in which other pods find it by its names.
    pub(super) fn has_networks(&self) -> bool {
        self.networks.announced.is_some()
    }

    /// The address that the pod's own name has in its `hosts` file: as in Docker, the one in its
    /// first network.
    pub(super) fn addresses_in_hosts(&self) -> Vec<Ipv4Addr> {
        let announced = self.networks.announced.as_ref();
        let bridges = announced.iter().flat_map(|pod| pod.bridges()).map(|one| one.address);
        let overlays = announced.iter().flat_map(|pod| &pod.attachments).map(|one| one.address);
        let all: Vec<Ipv4Addr> = bridges.chain(overlays).collect();
        if all.is_empty() { self.state.ip.into_iter().collect() } else { all }
    }

    /// The pod's host ports, which lead to its address in the pod network or in a bridge network.
    pub(super) fn host_ports(&self) -> Vec<PodPort> {
        let Some(address) = self.port_target() else { return Vec::new() };
        all_host_ports(&self.pod, &self.state.added_ports, address)
    }

    /// The address to which the pod's host ports lead.
    pub(super) fn port_target(&self) -> Option<Ipv4Addr> {
        let on_bridge =
            || Some(gateway_endpoint(&LocalNetworking::of(&self.pod)?.bridges)?.address);
        self.state.ip.or_else(on_bridge)
    }

    /// Makes `hosts` and `resolv.conf` those of the pod whose network namespace this one shares: a
    /// VPN client changes them while it runs. Returns false if there is no such pod.
    pub(super) fn share_etc_files(&self) -> std::io::Result<bool> {
        let (config, Some(uid)) = (&self.shared.config, self.shared_pod()) else {
            return Ok(false);
        };
        let owner = PodDirs::new(&config.data_dir, &config.run_dir, &uid);
        for name in ["etc/hosts", "etc/resolv.conf"] {
            let own = self.dirs.data.join(name);
            if !own.exists() {
                std::fs::hard_link(owner.data.join(name), own)?;
            }
        }
        Ok(true)
    }

    /// The uid of that pod.
    fn shared_pod(&self) -> Option<String> {
        LocalNetworking::of(&self.pod)?.shares
    }

    /// Its namespace.
    pub(super) fn shared_namespace(&self) -> Result<Option<Arc<Netns>>, PodNetworkError> {
        let find = |uid: String| self.shared.networks.namespace_of(&uid);
        self.shared_pod().map(|uid| find(uid).ok_or(PodNetworkError::SharedIsGone)).transpose()
    }

    /// Withdraws the pod from its networks, before another pod can get its address.
    pub(super) async fn leave_networks(&mut self) {
        self.networks = PodNetworks::default();
        self.shared.networks.leave(&self.id.uid).await;
    }
}
