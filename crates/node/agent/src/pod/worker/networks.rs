//! Connects the pod to the pod network while its first container is created, and to its additional
//! networks: before its containers start, when its annotations change, and after a restart of the
//! daemon.

mod owner;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::{NetworkPod, PodNetworkError};
use pontoon_backoff::Schedule;
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::owner::{shared_namespace, shared_pod};
use super::PodWorker;
use super::registration::PodRegistration;
use crate::pod::state::{PodState, SandboxState, after};
use crate::runtime::SandboxHandle;
use crate::shared::WorkerContext;

/// First and longest back-off after a running pod could not be connected.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));

/// The pod's networks as the worker has announced them.
pub(super) struct PodNetworks {
    uid: String,
    shared: Arc<WorkerContext>,
    /// Connects a new sandbox to the pod network. No program may start before that.
    attaching: Option<AbortOnDropHandle<Result<(), PodNetworkError>>>,
    /// `None` before the first attempt to create a sandbox, and after the pod has ended.
    pub(super) registration: Option<PodRegistration>,
    /// When the running pod must be connected again; `None` if it is connected.
    due: Option<Timestamp>,
    /// The number of successive failures, for their back-off.
    failures: u32,
}

impl PodNetworks {
    /// `recovered` is the pod's state under an earlier daemon.
    pub(super) fn new(
        uid: String,
        shared: Arc<WorkerContext>,
        recovered: Option<&PodState>,
    ) -> Self {
        let registration =
            recovered.map(|state| PodRegistration::recovered(uid.clone(), shared.clone(), state));
        Self { uid, shared, attaching: None, registration, due: None, failures: 0 }
    }

    /// The registration of a pod that has a sandbox, or is about to get one.
    pub(super) fn register(&mut self) -> &mut PodRegistration {
        let new = || PodRegistration::new(self.uid.clone(), self.shared.clone());
        self.registration.get_or_insert_with(new)
    }

    fn announced(&self) -> Option<&NetworkPod> {
        self.registration.as_ref()?.announced()
    }

    /// Begins to connect a new sandbox to the pod network.
    pub(super) async fn attach(&mut self, sandbox: &dyn SandboxHandle, address: Ipv4Addr) {
        let (shared, uid, netns) = (self.shared.clone(), self.uid.clone(), sandbox.netns());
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

    /// Connects a new sandbox to the announced networks.
    pub(super) async fn connect(
        &mut self,
        sandbox: &dyn SandboxHandle,
    ) -> Result<(), PodNetworkError> {
        if self.has_networks() {
            self.shared.networks.connect(&self.uid, sandbox.netns()).await?;
        }
        (self.due, self.failures) = (None, 0);
        Ok(())
    }

    /// Takes over the networks of a pod that an earlier daemon has connected.
    pub(super) fn adopt(&mut self, pod: &Pod, state: &mut PodState) {
        let registration = self.register();
        registration.adopt_address(state.ip);
        if registration.announce(pod, state) {
            self.due = Some(Timestamp::MIN);
        }
    }

    /// Whether the pod has additional networks, in which other pods find it by its names.
    pub(super) fn has_networks(&self) -> bool {
        self.announced().is_some()
    }

    /// The address that the pod's own name has in its `hosts` file: as in Docker, the one in its
    /// first network.
    pub(super) fn addresses_in_hosts(&self, state: &PodState) -> Vec<Ipv4Addr> {
        let announced = self.announced();
        let bridges = announced.iter().flat_map(|pod| pod.bridges()).map(|one| one.address);
        let overlays = announced.iter().flat_map(|pod| &pod.attachments).map(|one| one.address);
        let all: Vec<Ipv4Addr> = bridges.chain(overlays).collect();
        if all.is_empty() { state.ip.into_iter().collect() } else { all }
    }

    /// Releases everything that is registered for the pod.
    pub(super) async fn release(&mut self) {
        self.due = None;
        self.failures = 0;
        if let Some(registration) = self.registration.take() {
            registration.release().await;
        }
    }
}

impl PodWorker {
    /// Follows a change of the pod's annotations.
    pub(super) fn change_networks(&mut self) {
        let address_before = self.networks.addresses_in_hosts(&self.state);
        let Some(registration) = &mut self.networks.registration else { return };
        let is_changed = registration.announce(&self.pod, &mut self.state);
        if !is_changed || self.state.sandbox != SandboxState::Ready {
            return;
        }
        self.networks.due = Some(Timestamp::MIN);
        self.publish_ports();
        if self.networks.addresses_in_hosts(&self.state) != address_before
            && let Err(error) = self.etc_files().write_hosts()
        {
            tracing::warn!(%error, "cannot update a pod's hosts file");
        }
    }

    /// Connects the running pod if its networks have changed. Returns when to try again.
    pub(super) async fn update_networks(&mut self) -> Option<Timestamp> {
        let Some(due) = self.networks.due else { return self.follow_network_owner() };
        let sandbox = self.sandbox.clone()?;
        if crate::pod::plan::is_pending(due, self.shared.now()) {
            return Some(due);
        }
        // The routes of its other interfaces depend on that one.
        if let Err(error) = self.networks.wait_until_attached().await {
            self.sandbox_failed(error.into()).await;
            return None;
        }
        match self.shared.networks.connect(&self.id.uid, sandbox.netns()).await {
            Ok(()) => (self.networks.due, self.networks.failures) = (None, 0),
            Err(error) => {
                let message = format!("cannot connect the pod: {error}");
                self.recorder.warn(&self.pod, None, "FailedNetworkAttachment", message);
                let pause = BACKOFF.delay(self.networks.failures);
                self.networks.failures = self.networks.failures.saturating_add(1);
                self.networks.due = Some(after(self.shared.now(), pause));
            }
        }
        self.networks.due
    }
}
