//! The host's own firewall. Where it has a documented place for the rules of other programs, rules
//! that accept pods' packets are added. Otherwise the node reports which chain drops the packets,
//! and the command that allows them.

mod needs;
mod peer;

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pontoon_agent_state::{Assignments, ProblemKind, Problems};
use pontoon_network::bridges::HostBridge;
use pontoon_network::{
    BlockedTraffic, DockerUser, Firewall, FirewallWatch, Network, NetworkError, OverlayPeer,
    RequiredTraffic,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::config::NetworkConfig;
use crate::external_access::is_excluded;
use crate::firewalld;
use crate::network::NodeNetwork;
use crate::pod_network::PodNetworkError;
use crate::topology::peers;
pub use needs::{BuildNetwork, DEFAULT_BRIDGE, FIREWALL_ADVICE, SITE_PORTS, describe_missing};
pub use peer::firewall_finding;

/// The nftables table of firewalld, by which it is recognized.
const FIREWALLD: &str = "inet firewalld";
/// How often the firewall is checked without a notification: `iptables-legacy` sends none.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest interval between two checks, for hosts whose rules change all the time.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a failed check is repeated. While a firewall is reloaded, it may drop
/// everything, or change while it is read.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// For how many peers the firewall is checked before the node counts as closed to all.
const SAMPLE_MAX: usize = 16;

/// Keeps the host's firewall open for pods, or reports what it drops. It runs in its own task,
/// because firewalld takes seconds to respond while it reloads, and updates of services cannot wait
/// for that.
pub(crate) struct FirewallReconciler {
    pub network: Arc<NodeNetwork>,
    pub assignments: watch::Receiver<Arc<Assignments>>,
    pub problems: Arc<Problems>,
}

impl FirewallReconciler {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled_owned(self.check_repeatedly()).await;
    }

    async fn check_repeatedly(mut self) {
        // This cannot fail: the network owns the sender.
        drop(self.network.up().wait_for(|up| *up).await);
        let mut was_open = false;
        let mut is_first_check = true;
        let mut proxy_ports = self.network.proxy_ports.subscribe();
        loop {
            proxy_ports.mark_unchanged();
            let checked_at = Instant::now();
            let assignments = self.assignments.borrow().clone();
            let sample = sample_of(peers(&assignments, &self.network.config().node_name));
            let is_encrypted = assignments.is_encrypted();
            drop(assignments);

            let mut result = self.check(&sample).await;
            if may_be_temporary(&result, was_open) {
                sleep(RECHECK_DELAY).await;
                result = self.check(&sample).await;
            }
            let is_open = result.as_ref().is_ok_and(Vec::is_empty);
            let is_first = std::mem::take(&mut is_first_check);
            if std::mem::replace(&mut was_open, is_open) != is_open && !is_first {
                // `iptables-legacy` sends no notification.
                self.network.firewall.changes.send_replace(());
            }
            report(&self.problems, result);
            self.check_site_ports().await;
            tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
                            _ = proxy_ports.changed() => sleep_until(checked_at + MIN_INTERVAL).await,
                            () = self.changed(&sample, is_encrypted) => {
                                sleep_until(checked_at + MIN_INTERVAL).await;
                            }
                        }
        }
    }

    /// The chains that drop pods' packets, whichever peer is tried. If only some peers are dropped,
    /// the node stays ready: the probes of those paths fail, and their report names the chain.
    async fn check(&self, sample: &[OverlayPeer]) -> Result<Vec<String>, PodNetworkError> {
        let blocked = self.network.open_firewall(sample.first().copied()).await?;
        if blocked.is_empty() {
            return Ok(Vec::new());
        }

        for peer in sample.iter().skip(1) {
            if self.network.open_firewall(Some(*peer)).await?.is_empty() {
                return Ok(Vec::new());
            }
        }
        Ok(blocked.iter().map(BlockedTraffic::cause).collect())
    }

    /// Reports the ports of sites that the firewall closes. The node stays ready.
    async fn check_site_ports(&self) {
        let ports = self.public_site_ports();
        let mut closed = self.network.closed_site_ports(&ports).await;
        let is_reported = self.problems.all().contains_key(&ProblemKind::SitePorts);
        if matches!(closed, Ok(Some(_))) && !is_reported {
            sleep(RECHECK_DELAY).await;
            closed = self.network.closed_site_ports(&ports).await;
        }
        // The check of the pods' traffic reports rules that cannot be read.
        if let Ok(problem) = closed {
            self.problems.set(ProblemKind::SitePorts, problem);
        }
    }

    /// The ports at which this node serves sites; none if visitors aren't meant to reach it.
    fn public_site_ports(&self) -> Vec<u16> {
        let assignments = self.assignments.borrow();
        let own = assignments.tunnel.get(&self.network.config().node_name);
        if is_excluded(&assignments) || own.is_some_and(|own| own.is_behind_nat) {
            return Vec::new();
        }
        let held = self.network.proxy_ports.borrow();
        held.iter().flatten().copied().filter(|port| SITE_PORTS.contains(port)).collect()
    }

    /// Waits until the firewall may have changed, or must be checked for other peers.
    async fn changed(&mut self, checked: &[OverlayPeer], was_encrypted: bool) {
        let Self { network, assignments, .. } = self;
        let name = &network.config().node_name;
        let has_other_peer = |newest: &Arc<Assignments>| {
            // Among many nodes, one sample is as good as another.
            if newest.nodes.len() > SAMPLE_MAX && checked.len() > SAMPLE_MAX / 2 {
                return newest.is_encrypted() != was_encrypted;
            }
            sample_of(peers(newest, name)) != checked
        };
        let peer_changed = async {
            if assignments.wait_for(has_other_peer).await.is_err() {
                // The agent is shutting down, which ends this task, too.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = network.firewall_changed() => network.firewall.changes.send_replace(()),
            () = peer_changed => {}
        }
    }
}

/// Some of the peers, from all over the list.
fn sample_of(peers: Vec<OverlayPeer>) -> Vec<OverlayPeer> {
    let step = peers.len().div_ceil(SAMPLE_MAX).max(1);
    peers.into_iter().step_by(step).collect()
}

/// Whether the result of a check may be temporary: the firewall could not be read, or began to drop
/// packets just now. `was_open` is the result of the check before.
fn may_be_temporary(result: &Result<Vec<String>, PodNetworkError>, was_open: bool) -> bool {
    match result {
        Ok(blocked) => was_open && !blocked.is_empty(),
        Err(_) => true,
    }
}

/// Updates the node's problems with the result of a check: a sentence for each chain that drops
/// packets, or why the firewall could not be read.
fn report(problems: &Problems, result: Result<Vec<String>, PodNetworkError>) {
    let check_error = result.as_ref().err().map(|error| {
        format!("cannot check whether the host's firewall drops packets of pods: {error}")
    });
    problems.set(ProblemKind::FirewallCheck, check_error);
    if let Ok(blocked) = result {
        let problem = || format!("{}; {FIREWALL_ADVICE}", blocked.join("; "));
        problems.set(ProblemKind::Firewall, (!blocked.is_empty()).then(problem));
    }
}

/// The firewalls of the host: nftables and iptables, with Docker's and firewalld's places for
/// rules.
pub(crate) struct HostFirewall {
    firewall: Firewall,
    watch: FirewallWatch,
    docker: DockerUser,
    config: NetworkConfig,
    /// Notified when another program may have changed the rules.
    pub(crate) changes: watch::Sender<()>,
}

impl HostFirewall {
    /// The firewalls of the calling thread's network namespace.
    pub(crate) fn new(config: NetworkConfig) -> Result<Self, NetworkError> {
        let devices = vec![config.bridge.clone(), config.vxlan.clone(), config.tunnel.clone()];
        let docker = DockerUser::new(&config.table, devices)?;
        let watch = FirewallWatch::new(&config.table)?;
        let changes = watch::Sender::new(());
        Ok(Self { firewall: Firewall::new(&config.table)?, watch, docker, config, changes })
    }

    /// Waits until another program may have changed a firewall.
    pub(crate) async fn changed(&self) {
        if let Err(error) = self.watch.changed().await {
            warn!(%error, "no notifications of firewall changes; relying on the periodic check");
            std::future::pending().await
        }
    }

    /// Adds rules for pods where possible; returns the chains that still drop pods' packets. `peer`
    /// is another node, if any, and `local` this node's end of the overlay.
    pub(crate) async fn open(
        &self,
        network: &Network,
        (local, gateway): (Ipv4Addr, Ipv4Addr),
        peer: Option<OverlayPeer>,
    ) -> Result<Vec<BlockedTraffic>, NetworkError> {
        if self.docker.ensure().await? {
            info!("accepted pods' packets in Docker's chain DOCKER-USER");
        }
        let config = &self.config;
        let addresses = network.addresses().await?;
        let node_address = addresses.into_iter().find(|one| one.address.addr() == local);
        let required = RequiredTraffic {
            bridge: config.bridge.clone(),
            gateway,
            overlay: config.vxlan.clone(),
            overlay_port: config.vxlan_port,
            tunnel: Some(config.tunnel.clone()),
            node: local,
            underlay: node_address.map(|address| address.link),
            uplink: uplink(network).await?.filter(|link| *link != config.bridge),
            peer: peer.map(|peer| (peer.underlay, first_pod_address(&peer))),
        };
        let blocked = self.firewall.check(required.clone()).await?;
        if blocked.iter().all(|chain| chain.table != FIREWALLD) {
            return Ok(blocked);
        }
        if let Err(error) = firewalld::trust(Path::new(firewalld::BUS), &self.devices()).await {
            debug!(%error, "cannot change firewalld's trusted zone");
        }
        self.firewall.check(required).await
    }

    /// The devices that carry the pods' traffic.
    fn devices(&self) -> [String; 3] {
        [self.config.bridge.clone(), self.config.vxlan.clone(), self.config.tunnel.clone()]
    }

    /// Removes what was added to the host's firewall.
    pub(crate) async fn remove(&self) -> Result<(), NetworkError> {
        if self.firewall.has(FIREWALLD).await?
            && let Err(error) = firewalld::untrust(Path::new(firewalld::BUS), &self.devices()).await
        {
            debug!(%error, "cannot change firewalld's trusted zone");
        }
        self.docker.remove().await.map(|_| ())
    }
}

/// The firewalls of the host, for the members of bridge networks.
pub(crate) struct BridgeFirewall {
    firewall: Firewall,
    /// Identifies the rules in Docker's chain.
    comment: String,
}

impl BridgeFirewall {
    /// Tables whose names begin with `own_prefix` are the node's own.
    pub(crate) fn new(own_prefix: &str, comment: &str) -> Result<Self, NetworkError> {
        Ok(Self { firewall: Firewall::new(own_prefix)?, comment: comment.to_owned() })
    }

    /// Accepts the packets of these bridges in Docker's chain, and no longer those of the ones
    /// `before`.
    pub(crate) async fn accept(
        &self,
        before: &[HostBridge],
        bridges: &[HostBridge],
    ) -> Result<(), NetworkError> {
        let names = |all: &[HostBridge]| all.iter().map(|one| one.name.clone()).collect::<Vec<_>>();
        let (mut removed, present) = (names(before), names(bridges));
        removed.retain(|name| !present.contains(name));
        if !removed.is_empty()
            && self.firewall.has(FIREWALLD).await?
            && let Err(error) = firewalld::untrust(Path::new(firewalld::BUS), &removed).await
        {
            debug!(%error, "cannot change firewalld's trusted zone");
        }
        DockerUser::new(&self.comment, present)?.ensure().await.map(drop)
    }

    /// Opens firewalld for these bridges. Returns a sentence for each chain that still drops their
    /// packets.
    pub(crate) async fn open(
        &self,
        network: &Network,
        bridges: &[HostBridge],
    ) -> Result<Vec<String>, NetworkError> {
        let (uplink, mut sentences) = (uplink(network).await?, Vec::new());
        for bridge in bridges {
            let mut blocked = self.firewall.check_bridge(bridge, uplink.clone()).await?;
            if blocked.iter().any(|chain| chain.table == FIREWALLD) {
                let device = std::slice::from_ref(&bridge.name);
                if let Err(error) = firewalld::trust(Path::new(firewalld::BUS), device).await {
                    debug!(%error, "cannot change firewalld's trusted zone");
                }
                blocked = self.firewall.check_bridge(bridge, uplink.clone()).await?;
            }
            sentences
                .extend(blocked.iter().map(|chain| format!("bridge {}: {chain}", bridge.name)));
        }
        Ok(sentences)
    }
}

/// The device of the default route.
async fn uplink(network: &Network) -> Result<Option<String>, NetworkError> {
    let routes = network.routes().await?;
    let defaults = routes.iter().filter(|route| route.destination.prefix_len() == 0);
    let Some(route) = defaults.min_by_key(|route| route.metric) else { return Ok(None) };
    let links = network.links().await?;
    Ok(links.into_iter().find(|link| link.index == route.link).map(|link| link.name))
}

/// The first address of a pod on a node.
fn first_pod_address(peer: &OverlayPeer) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(peer.subnet.network()).saturating_add(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_is_a_problem_of_its_own() {
        // The possible results of a check. Any error will do.
        let failed = || Err(PodNetworkError::NoRange);
        let blocked = || Ok(vec!["chain f drops".to_owned()]);
        let open = || Ok(Vec::new());
        let problems = Problems::default();
        let report_and_list = |result| {
            report(&problems, result);
            problems.all().into_keys().collect::<Vec<_>>()
        };
        assert_eq!(report_and_list(failed()), [ProblemKind::FirewallCheck]);
        assert_eq!(report_and_list(blocked()), [ProblemKind::Firewall]);
        assert_eq!(
            report_and_list(failed()),
            [ProblemKind::Firewall, ProblemKind::FirewallCheck],
            "the firewall may still drop packets"
        );
        assert!(report_and_list(open()).is_empty());
    }

    #[test]
    fn a_check_is_repeated_if_it_failed_or_the_firewall_was_open_before() {
        let (was_open, was_not_open) = (true, false);
        let blocked = Ok(vec!["chain f drops".to_owned()]);
        assert!(may_be_temporary(&Err(PodNetworkError::NoRange), was_not_open));
        assert!(may_be_temporary(&blocked, was_open));
        assert!(!may_be_temporary(&blocked, was_not_open), "it has dropped packets from the start");
        assert!(!may_be_temporary(&Ok(Vec::new()), was_open));
    }
}
