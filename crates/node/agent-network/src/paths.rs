//! Probes the paths to the other nodes. `pontoon_paths` decides; this task sends its packets, and
//! publishes its choices and faults.

mod endpoint;
mod lone_tunnel;
mod peers;
mod report;
mod stored;
mod view;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_agent_state::{Assignments, ProblemKind, Problems};
use pontoon_backoff::Schedule;
use pontoon_model::paths::{PathOffer, PathReport, PathStatuses, REPORTED_PATHS_MAX};
use pontoon_model::tunnel::TunnelStatus;
use pontoon_paths::Choices;
use pontoon_tunnel::TunnelState;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::network::NodeNetwork;
use crate::pod_network::PodNetworkError;
use endpoint::Endpoint;
use lone_tunnel::LoneTunnel;
pub use peers::HostAddresses;
use peers::Surroundings;
use report::Reporter;
use stored::StoredPaths;
use view::PathView;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(30));
/// How often the endpoint's link and the host's addresses are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// What the rest of the daemon sees of the paths. Cheap to clone.
#[derive(Clone)]
pub struct PathMonitor {
    offer: watch::Sender<Option<PathOffer>>,
    report: watch::Sender<Option<PathReport>>,
    /// `None` while the node does not probe.
    view: Arc<Mutex<Option<PathView>>>,
    tunnel: watch::Receiver<TunnelState>,
}

impl PathMonitor {
    /// Goes on from what an earlier daemon has found, so that a restart changes no route.
    pub(crate) fn resume(network: &NodeNetwork, tunnel: watch::Receiver<TunnelState>) -> Self {
        let StoredPaths { offer, report, choices } = stored::read(&network.config().run_dir);
        network.path_choices.send_replace(choices);
        if let Some(offer) = &offer {
            endpoint::adopt(network, offer.probe);
        }

        let (offer, report) = (watch::Sender::new(offer), watch::Sender::new(report));
        Self { offer, report, view: Arc::default(), tunnel }
    }

    /// What other nodes must know to probe this node.
    #[must_use]
    pub fn offer(&self) -> watch::Receiver<Option<PathOffer>> {
        self.offer.subscribe()
    }

    /// The bad paths, for the managers.
    #[must_use]
    pub fn report(&self) -> watch::Receiver<Option<PathReport>> {
        self.report.subscribe()
    }

    /// All paths, as they were last measured.
    #[must_use]
    pub fn statuses(&self) -> PathStatuses {
        let view = self.view.lock();
        let tunnel = self.tunnel.borrow();
        view.as_ref().map(|view| view.statuses(tunnel.status.as_ref())).unwrap_or_default()
    }

    /// The tunnel as users see it: a link also answers if the pods' probes pass through it.
    #[must_use]
    pub fn tunnel(&self) -> Option<TunnelStatus> {
        let mut status = self.tunnel.borrow().status.clone()?;
        if let Some(view) = self.view.lock().as_ref() {
            view.complete(&mut status);
        }
        Some(status)
    }

    /// Removes the probe endpoint, and forgets all that was measured.
    pub(crate) async fn remove(&self, network: &NodeNetwork) -> Result<(), PodNetworkError> {
        self.forget(network);
        stored::remove(&network.config().run_dir);
        endpoint::remove(network).await
    }

    fn forget(&self, network: &NodeNetwork) {
        *self.view.lock() = None;
        publish(&self.offer, None);
        publish(&self.report, None);
        publish(&network.path_choices, Arc::default());
    }
}

/// The task that probes.
pub(crate) struct PathReconciler {
    pub network: Arc<NodeNetwork>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub tunnel_partners: watch::Receiver<BTreeSet<Ipv4Addr>>,
    pub monitor: PathMonitor,
    pub problems: Arc<Problems>,
}

impl PathReconciler {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled_owned(self.probe_repeatedly()).await;
    }

    async fn probe_repeatedly(mut self) {
        // This cannot fail: the network owns the sender.
        drop(self.network.up().wait_for(|up| *up).await);

        let mut backoff = BACKOFF.start();
        while self.assignments.wait_for(|assignments| has_peers(assignments)).await.is_ok() {
            let began = Instant::now();
            let error = self.probe_while_needed().await.err();
            if began.elapsed() > CHECK_INTERVAL {
                backoff.reset();
            }

            // Without an offer, other nodes do not take the missing answers for a cut.
            self.monitor.forget(&self.network);
            let problem = error.map(|error| format!("cannot probe the other nodes: {error}"));
            self.problems.set(ProblemKind::Probes, problem);
            sleep(backoff.next_delay()).await;
        }
    }

    /// Probes until this is the only node.
    async fn probe_while_needed(&self) -> Result<(), PodNetworkError> {
        let Self { network, monitor, .. } = self;
        let endpoint = Endpoint::open(network).await?;
        self.problems.set(ProblemKind::Probes, None);

        let (mut reporter, mut host) = (Reporter::new(), Arc::<HostAddresses>::default());
        let (mut lone_tunnel, mut next_check) = (LoneTunnel::default(), Instant::now());
        loop {
            let assignments = self.assignments.borrow().clone();
            if !has_peers(&assignments) {
                return monitor.remove(network).await;
            }

            let mut has_changed = false;
            if Instant::now() >= next_check {
                endpoint.repair(network).await?;
                match HostAddresses::read(network.config(), network.kernel()).await {
                    Ok(addresses) => host = Arc::new(addresses),
                    Err(error) => warn!(%error, "cannot read the host's addresses"),
                }
                has_changed |= publish(&monitor.offer, Some(host.offer(endpoint.address)));
                next_check = Instant::now() + CHECK_INTERVAL;
            }

            let surroundings = Surroundings::of(network, assignments.clone(), host.clone())?;
            let (choices, has_link) = self.send_probes(&endpoint, surroundings);
            if !has_link {
                next_check = Instant::now();
            }
            has_changed |= self.choose(choices);

            if reporter.is_due() {
                let bad_paths = self.bad_paths(&assignments, &mut lone_tunnel);
                let report = reporter.explain(network, &assignments, bad_paths).await;
                has_changed |= publish(&monitor.report, report);
            }
            if has_changed {
                self.store().await;
            }

            drop(assignments);
            self.receive_until_due(&endpoint).await;
        }
    }

    /// Returns the choices, and whether the endpoint has a link.
    fn send_probes(&self, endpoint: &Endpoint, surroundings: Surroundings) -> (Arc<Choices>, bool) {
        let earlier = self.network.path_choices.borrow().clone();
        let mut slot = self.monitor.view.lock();
        let name = &self.network.config().node_name;
        let view = slot.get_or_insert_with(|| PathView::new(name, endpoint.address, &surroundings));
        if view.follow(surroundings, &earlier) {
            endpoint.listen_to(view.sources.values().copied());
        }

        let has_link = endpoint.send(&mut view.prober);
        (view.prober.choices().clone(), has_link)
    }

    async fn receive_until_due(&self, endpoint: &Endpoint) {
        let receive = || {
            let mut view = self.monitor.view.lock();
            let prober = &mut view.as_mut()?.prober;
            endpoint.receive(prober);
            Some(prober.due_at()).filter(|due_at| *due_at > Instant::now())
        };
        while let Some(due_at) = receive() {
            let choices =
                self.monitor.view.lock().as_ref().map(|view| view.prober.choices().clone());
            if self.choose(choices.unwrap_or_default()) {
                self.store().await;
            }

            tokio::select! {
                () = endpoint.readable() => {}
                () = sleep_until(due_at.into()) => {}
            }
        }
    }

    /// Publishes the choices, and returns whether they have changed.
    fn choose(&self, choices: Arc<Choices>) -> bool {
        let former = self.network.path_choices.borrow().clone();
        if Arc::ptr_eq(&former, &choices) {
            return false;
        }

        let ended = former.keys().filter(|node| !choices.contains_key(*node));
        for node in choices.keys().chain(ended) {
            let [old, new] =
                [&former, &choices].map(|choices| choices.get(node).copied().unwrap_or_default());
            // A cut path tries one address after the other.
            if old != new && !(old.is_unreachable && new.is_unreachable) {
                info!(
                    node,
                    mtu = new.mtu,
                    address = new.address.map(tracing::field::display),
                    direct = new.is_direct,
                    unreachable = new.is_unreachable,
                    "the path to a node has changed"
                );
            }
        }
        publish(&self.network.path_choices, choices)
    }

    fn bad_paths(&self, assignments: &Assignments, lone_tunnel: &mut LoneTunnel) -> PathReport {
        let view = self.monitor.view.lock();
        let tunnel = self.monitor.tunnel.borrow();
        let vxlan_port = self.network.config().vxlan_port;
        let probed = view.as_ref().map(|view| view.bad_paths(tunnel.status.as_ref(), vxlan_port));
        let mut report = probed.unwrap_or_default();

        let (now, partners) = (Instant::now(), self.tunnel_partners.borrow());
        let silent = lone_tunnel.bad_paths(now, &tunnel.silent, &assignments.tunnel, &partners);
        for (node, path) in silent.into_iter().take(REPORTED_PATHS_MAX - report.paths.len()) {
            report.paths.entry(node).or_insert(path);
        }
        report
    }

    async fn store(&self) {
        let paths = StoredPaths {
            offer: self.monitor.offer.borrow().clone(),
            report: self.monitor.report.borrow().clone(),
            choices: self.network.path_choices.borrow().clone(),
        };
        stored::write(&self.network.config().run_dir, paths).await;
    }
}

fn has_peers(assignments: &Assignments) -> bool {
    assignments.nodes.len() > 1
}

/// Sets the value. Returns whether it has changed, and notifies the receivers only then.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|present| std::mem::replace(present, value) != *present)
}
