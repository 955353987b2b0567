//! Enforces NetworkPolicies: before a pod is connected, and whenever the assignments change.

pub(crate) mod stored;
pub(crate) mod table;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use pontoon_agent_state::pod_spec::is_docker_container;
use pontoon_agent_state::{Assignments, NodeEvent, ProblemKind, Problems, Report, ReportQueue};
use pontoon_backoff::Schedule;
use pontoon_discovery::policy::RULES_MAX;
use pontoon_model::names::ANNOTATION_ATTACHMENTS;
use pontoon_network::{NetworkError, PolicyGuard, PolicyTable};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::host_ports::PodPort;
use crate::ipv6::NodeIpv6;
use crate::network::NodeNetwork;
use crate::pod_network::{PodNetwork, PodNetworkError};
use crate::topology::own_range;
use table::TableCompiler;

/// Changes within this interval are applied together.
const BATCH_DELAY: Duration = Duration::from_millis(3);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(5));
/// How long a new pod waits until the managers know its address.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// The node's pod network with its policies: it connects a pod only when its rules are in force.
pub(crate) struct PolicyEnforcer {
    network: Arc<NodeNetwork>,
    guard: PolicyGuard,
    assignments: watch::Receiver<Arc<Assignments>>,
    report_queue: Arc<ReportQueue>,
    /// Locked during a write, so that an older table does not replace a newer one.
    state: Mutex<EnforcerState>,
    /// Notified when a pod has lost its address, or a write has failed.
    outdated: Notify,
    /// The last table that was written from a manager's assignments, for the next daemon.
    newest: watch::Sender<Option<Arc<PolicyTable>>>,
    /// Whether the addresses in the pods' statuses were noted.
    has_remembered: Once,
}

#[derive(Default)]
struct EnforcerState {
    compiler: TableCompiler,
    /// The table in the kernel; `None` if that is unknown, as after an error.
    written: Option<Arc<PolicyTable>>,
}

impl PolicyEnforcer {
    pub(crate) fn new(
        network: Arc<NodeNetwork>,
        guard: PolicyGuard,
        assignments: watch::Receiver<Arc<Assignments>>,
        report_queue: Arc<ReportQueue>,
    ) -> Arc<Self> {
        let ((state, outdated, newest), has_remembered) = (Default::default(), Once::new());
        Arc::new(Self {
            network,
            guard,
            assignments,
            report_queue,
            state,
            outdated,
            newest,
            has_remembered,
        })
    }

    /// Follows the assignments. At each resync it restores what another program has removed.
    pub(crate) async fn run(self: Arc<Self>, problems: Arc<Problems>, shutdown: CancellationToken) {
        let (path, has_ended) = (self.stored_path(), CancellationToken::new());
        let following = async {
            self.follow(&problems, &shutdown).await;
            has_ended.cancel();
        };
        tokio::join!(following, stored::write_changes(&path, self.newest.subscribe(), &has_ended));
    }

    fn stored_path(&self) -> PathBuf {
        stored::path(&self.network.config().run_dir)
    }

    async fn follow(&self, problems: &Problems, shutdown: &CancellationToken) {
        let (mut assignments, mut backoff) = (self.assignments.clone(), BACKOFF.start_at(1));
        loop {
            assignments.mark_unchanged();
            let error = self.sync().await.err();
            let has_failed = error.is_some();
            let problem = error.map(|error| format!("cannot enforce NetworkPolicies: {error}"));
            problems.set(ProblemKind::Policies, problem);
            if !has_failed {
                backoff.reset();
            }
            let retry = backoff.next_delay();
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = sleep(retry), if has_failed => {}
                () = self.network.resynced.notified(), if !has_failed => {
                    self.state.lock().await.written = None;
                }
                () = self.outdated.notified(), if !has_failed => {}
                changed = assignments.changed(), if !has_failed => match changed {
                    Ok(()) => sleep(BATCH_DELAY).await,
                    Err(_) => return,
                },
            }
        }
    }

    /// Writes the table if it has changed. Until a manager has sent the assignments, the table of
    /// the daemon before stays.
    async fn sync(&self) -> Result<(), NetworkError> {
        let mut state = self.state.lock().await;
        let assignments = self.assignments.borrow().clone();
        let subnet = own_range(&assignments, &self.network.config().node_name);
        let Some(subnet) = subnet.filter(|_| assignments.complete) else {
            return self.restore().await;
        };
        let addresses =
            if assignments.policies.is_empty() { Vec::new() } else { self.network.addresses() };
        let table = Arc::new(state.compiler.table(&assignments, subnet, addresses));
        for pod in state.compiler.take_over_limit() {
            self.report_queue.put(Report::Event(Box::new(over_limit_event(&pod))));
        }
        if state.written.take().as_ref() != Some(&table) {
            self.guard.set(table.clone()).await?;
            self.newest.send_if_modified(|old| old.replace(table.clone()).as_ref() != Some(&table));
        }
        state.written = Some(table);
        Ok(())
    }

    /// Writes the table of the daemon before again, if another program has removed it.
    async fn restore(&self) -> Result<(), NetworkError> {
        let path = self.stored_path();
        if !path.exists() || self.guard.exists().await? {
            return Ok(());
        }
        let Some(mut table) = stored::read(path).await else { return Ok(()) };
        let running = self.network.addresses();
        table.pods.retain(|(_, address), _| running.iter().any(|(_, own)| own == address));
        if !table.pods.is_empty() {
            self.guard.set(Arc::new(table)).await?;
            warn!("another program removed the nftables table of the policies; restored it");
        }
        Ok(())
    }

    /// Notes the addresses by which other nodes know this node's pods. A power failure may have
    /// lost their records.
    fn remember_addresses(&self, assignments: &Assignments) {
        let known = |pod: &Pod| {
            let address = pod.status.as_ref()?.pod_ip.as_ref()?.parse::<Ipv4Addr>().ok()?;
            Some((pod.metadata.uid.clone()?, address))
        };
        for (uid, address) in assignments.pods.values().filter_map(|pod| known(pod)) {
            self.network.remember(&uid, address);
        }
    }

    /// Puts a pod's rules in force. A failure matters only if it has any.
    async fn protect(&self, uid: &str, address: Ipv4Addr) -> Result<(), PodNetworkError> {
        let assignments = self.assignments.borrow().clone();
        if !assignments.complete {
            // A container of `docker run` needs no manager.
            let is_local = pod_with(&assignments, uid).is_some();
            let must_wait = !is_local && self.guard.exists().await?;
            return if must_wait { Err(PodNetworkError::NoPolicies) } else { Ok(()) };
        }
        let Err(error) = self.sync().await else { return Ok(()) };
        self.outdated.notify_one();
        if self.state.lock().await.compiler.filters(address) { Err(error.into()) } else { Ok(()) }
    }

    /// Waits briefly until the managers have put the address of a new pod into their sets, so that
    /// its first connection does not need TCP's retry. Returns whether it has waited.
    async fn announce(&self, uid: &str, address: Ipv4Addr) -> bool {
        let mut assignments = self.assignments.clone();
        let newest = assignments.borrow().clone();
        let pod = pod_with(&newest, uid).filter(|pod| newest.policies.may_name(pod));
        let Some(pod) = pod else { return false };
        // The status of these pods comes only after they are connected, or does not come back.
        let has_networks =
            pod.metadata.annotations.iter().any(|all| all.contains_key(ANNOTATION_ATTACHMENTS));
        if has_networks || is_docker_container(pod) {
            return false;
        }
        let _urgent = self.report_queue.hurry(uid);
        let address = address.to_string();
        let is_known = |all: &Arc<Assignments>| {
            let reported = |pod: &Pod| pod.status.as_ref()?.pod_ip.clone();
            pod_with(all, uid).is_none_or(|pod| reported(pod).as_ref() == Some(&address))
        };
        drop(timeout(ANNOUNCE_TIMEOUT, assignments.wait_for(is_known)).await);
        true
    }
}

fn over_limit_event(pod: &Pod) -> NodeEvent {
    let regarding = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    };
    let message = format!(
        "The NetworkPolicies that select the pod have more than {RULES_MAX} pairs of a peer and a \
         port in one direction, so they allow nothing in it; merge or remove some"
    );
    let reason = "TooManyPolicyRules".into();
    NodeEvent { regarding, warning: true, reason, message, cause: None, at: Timestamp::now() }
}

fn pod_with<'a>(assignments: &'a Assignments, uid: &str) -> Option<&'a Pod> {
    let mut pods = assignments.pods.values().map(AsRef::as_ref);
    pods.find(|pod: &&Pod| pod.metadata.uid.as_deref() == Some(uid))
}

impl PodNetwork for PolicyEnforcer {
    fn gateway(&self) -> Option<Ipv4Addr> {
        self.network.gateway()
    }

    fn ipv6(&self) -> Option<NodeIpv6> {
        self.network.ipv6()
    }

    fn mtu(&self) -> Option<u32> {
        self.network.mtu()
    }

    fn allocate(&self, uid: &str) -> Result<Ipv4Addr, PodNetworkError> {
        let assignments = self.assignments.borrow().clone();
        if assignments.complete {
            self.has_remembered.call_once(|| self.remember_addresses(&assignments));
        }
        self.network.allocate(uid)
    }

    fn check_ports<'a>(
        &'a self,
        ports: &'a [PodPort],
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        self.network.check_ports(ports)
    }

    fn attach<'a>(
        &'a self,
        netns: PathBuf,
        uid: &'a str,
        ip: Ipv4Addr,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            self.protect(uid, ip).await?;
            self.network.attach(netns, uid, ip).await?;
            if self.announce(uid, ip).await {
                // The sets of this node's own pods have come before the pod's status.
                self.protect(uid, ip).await?;
            }
            Ok(())
        })
    }

    fn recover(&self, netns: PathBuf, uid: &str, ip: Ipv4Addr, ipv6: Option<Ipv6Addr>) {
        self.network.recover(netns, uid, ip, ipv6);
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.network.detach(uid).await;
            self.outdated.notify_one();
        })
    }
}

#[cfg(test)]
mod tests;
