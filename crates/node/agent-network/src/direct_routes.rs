//! The task that keeps the direct routes. It finds the *candidates*: the nodes on this node's link.
//! It admits their pods' packets, and routes probes to them. Pods follow where the probes succeed.

mod candidates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use pontoon_agent_state::Assignments;
use pontoon_backoff::Schedule;
use pontoon_network::{
    DirectBorder, DirectObstacle, DirectPeer, NetworkError, OuterLink, OverlayPeer, PeerMac,
};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::network::NodeNetwork;
use crate::services::same_nodes;
use crate::stored_border;
use candidates::{OfferingNodes, Offers, Wanted};

/// How often the MACs of the nodes on the link are read, and one route is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the link is examined, and all routes are compared with the kernel.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const BACKOFF: Schedule = Schedule::new(CHECK_INTERVAL, RESYNC_INTERVAL);
/// How long the peers are still admitted once direct routes are off. They may hear of it later.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Follows the assignments and the probes' choices until `shutdown`. The routes stay then.
pub(crate) async fn run(
    network: Arc<NodeNetwork>,
    assignments: watch::Receiver<Arc<Assignments>>,
    shutdown: CancellationToken,
) {
    let (sender, wanted) = watch::channel(Wanted::Unknown);
    let subnet = watch::Sender::default();
    let deciding = decide(&network.config().node_name, assignments, subnet.subscribe(), sender);
    let reconciler = DirectRouteReconciler {
        network: &network,
        subnet,
        link: Err(DirectObstacle::NoNeighbours),
        border: stored_border::load(network.config()),
        next_resync: Instant::now(),
        admits_until: None,
    };
    tokio::join!(shutdown.run_until_cancelled(deciding), reconciler.run(wanted));
}

async fn decide(
    node_name: &str,
    mut assignments: watch::Receiver<Arc<Assignments>>,
    mut subnet: watch::Receiver<Option<Ipv4Net>>,
    wanted: watch::Sender<Wanted>,
) {
    let mut known = OfferingNodes::default();
    let mut last: Option<Arc<Assignments>> = None;
    loop {
        let newest = assignments.borrow_and_update().clone();
        let is_same = last.filter(|_| *wanted.borrow() != Wanted::Unknown).is_some_and(|last| {
            (last.complete, last.settings()) == (newest.complete, newest.settings())
                && same_nodes(&last, &newest)
        });
        if !is_same {
            let new = Wanted::of(&mut known, &newest, node_name, *subnet.borrow_and_update());
            if *wanted.borrow() != new {
                wanted.send_replace(new);
            }
        }

        last = Some(newest);
        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return },
            Ok(()) = subnet.changed() => last = None,
        }
    }
}

struct DirectRouteReconciler<'a> {
    network: &'a NodeNetwork,
    /// Gets the subnet of the node's address, so that other nodes' changes cause no resync.
    subnet: watch::Sender<Option<Ipv4Net>>,
    /// As of the last resync.
    link: Result<OuterLink, DirectObstacle>,
    /// What the forward guard has.
    border: Option<DirectBorder>,
    next_resync: Instant,
    /// The end of the grace period.
    admits_until: Option<Instant>,
}

impl DirectRouteReconciler<'_> {
    /// Runs until the sender of `wanted` is dropped.
    async fn run(mut self, mut wanted: watch::Receiver<Wanted>) {
        let mut choices = self.network.path_choices.subscribe();
        let mut last = Wanted::Unknown;
        let (mut has_failed, mut backoff) = (false, BACKOFF.start());
        loop {
            let newest = wanted.borrow_and_update().clone();
            if std::mem::replace(&mut last, newest.clone()) != newest {
                self.next_resync = Instant::now();
            }

            let before = self.link.as_ref().err().copied();
            let result = self.apply(&newest).await;
            if let Err(reason) = self.link
                && before != Some(reason)
            {
                info!(%reason, "this node has no direct routes; pods use the overlay");
            }
            if let Err(error) = &result {
                if !has_failed {
                    warn!(%error, "cannot set up direct routes; pods use the overlay");
                }
                if let Err(error) = self.route(BTreeMap::new(), false).await {
                    debug!(%error, "cannot remove the direct routes");
                }
            }
            has_failed = result.is_err();

            let is_on_link = self.link.is_ok() && matches!(newest, Wanted::On(_));
            let pause = if has_failed {
                backoff.next_delay()
            } else {
                backoff.reset();
                if is_on_link || self.border.is_some() { CHECK_INTERVAL } else { RESYNC_INTERVAL }
            };
            tokio::select! {
                changed = wanted.changed() => if changed.is_err() { return },
                Ok(()) = choices.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn apply(&mut self, wanted: &Wanted) -> Result<(), NetworkError> {
        match wanted {
            Wanted::Unknown => Ok(()),
            Wanted::Forbidden => self.stop(Duration::ZERO).await,
            Wanted::Off => self.stop(GRACE_PERIOD).await,
            Wanted::On(offers) => self.follow(offers).await,
        }
    }

    async fn stop(&mut self, grace_period: Duration) -> Result<(), NetworkError> {
        let routed = self.route(BTreeMap::new(), false).await;

        let end = *self.admits_until.get_or_insert(Instant::now() + grace_period);
        if grace_period.is_zero() || end <= Instant::now() {
            self.set_border(None).await?;
        }
        routed.map(drop)
    }

    async fn follow(&mut self, offers: &Offers) -> Result<(), NetworkError> {
        let (routes, config) = (&self.network.direct_routes, self.network.config());
        let resync = self.next_resync <= Instant::now();
        if resync {
            self.link = self.find_link(offers).await?;
            self.next_resync = Instant::now() + RESYNC_INTERVAL;
        }
        let link = match self.link.clone() {
            Ok(link) => link,
            Err(DirectObstacle::TooManyNodes) => return self.stop(GRACE_PERIOD).await,
            // The peers learn of the other obstacles only when their probes are no longer admitted.
            Err(_) => return self.stop(Duration::ZERO).await,
        };
        self.admits_until = None;

        let (link, macs) = (link.index, routes.macs(link).await?);
        let candidates = offers.candidates(&macs, self.border.as_ref());
        let peers = candidates.iter().map(|(node, mac)| (node.subnet, *mac)).collect();
        let border =
            DirectBorder { bridge: config.bridge.clone(), range: offers.range, link, peers };
        self.set_border((!candidates.is_empty()).then_some(border)).await?;

        let choices = self.network.path_choices.borrow().clone();
        let peers = candidates.iter().map(|(node, _)| {
            let choice = choices.get(&node.name).copied().unwrap_or_default();
            (node.name.clone(), node.peer(link, choice))
        });
        let peers: BTreeMap<_, _> = peers.collect();
        if !self.route(peers, resync).await? {
            self.link = Err(DirectObstacle::RoutingRules);
        } else if macs.values().all(|mac| *mac == PeerMac::Shared) {
            self.link = Err(DirectObstacle::ProxyArp);
        }
        Ok(())
    }

    async fn find_link(
        &self,
        offers: &Offers,
    ) -> Result<Result<OuterLink, DirectObstacle>, NetworkError> {
        let (own, nodes) = (self.network.config().node_address, offers.nodes.keys().copied());
        let addresses = self.network.kernel().addresses().await?;
        let subnet = addresses.iter().map(|host| host.address).find(|subnet| subnet.addr() == own);
        self.subnet.send_if_modified(|old| std::mem::replace(old, subnet) != subnet);

        let found = self.network.direct_routes.outer_link(own, nodes.collect()).await?;
        let Ok(link) = &found else { return Ok(found) };

        let underlay = *link.peers.first().expect("a link has peers");
        let peer = OverlayPeer { underlay, subnet: offers.nodes[&underlay].subnet };
        let is_open = self.network.forwards_all_ports(offers.range, &link.name, peer).await;
        Ok(if is_open { found } else { Err(DirectObstacle::Firewall) })
    }

    /// Sets the routes, and tells the probes which nodes have one. Returns whether they are used.
    async fn route(
        &self,
        peers: BTreeMap<String, DirectPeer>,
        resync: bool,
    ) -> Result<bool, NetworkError> {
        let (names, peers): (BTreeSet<_>, Vec<_>) = peers.into_iter().unzip();
        let are_used = self.network.direct_routes.set(peers, resync).await;

        let names = Some(if matches!(are_used, Ok(true)) { names } else { BTreeSet::new() });
        if *self.network.direct_candidates.borrow() != names {
            self.network.direct_candidates.send_replace(names);
        }
        are_used
    }

    async fn set_border(&mut self, border: Option<DirectBorder>) -> Result<(), NetworkError> {
        if self.border != border {
            self.network.forward_guard.set_direct(border.clone()).await?;
            stored_border::save(self.network.config(), border.clone()).await;
            self.border = border;
        }
        Ok(())
    }
}
