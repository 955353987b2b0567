//! Finds the cluster's ports that a firewall closes between members which are otherwise fine. Each
//! manager tries the ports of a few nodes in turn, and has one of them try its own.

mod ledger;

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_gossip::GossipStatus;
use pontoon_http::Body;
use pontoon_join::trial::knock::{PortState, knock, knock_udp};
use pontoon_model::node_paths::current_report;
use pontoon_model::node_state::NodeExt;

use super::ClusterMember;
use super::manager::Manager;
use ledger::{Ledger, Pair, Purpose, Reading};

/// The path in the node API at which a manager has its ports tried.
pub(super) const PATH: &str = "/knock";
const PORTS_MAX: usize = 3;
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a port fails, but does not count as closed yet.
const SHORT_INTERVAL: Duration = Duration::from_secs(3);
const WITNESS_TIMEOUT: Duration = Duration::from_secs(6);
/// How many nodes are tried in a round without a suspicion.
const TURN: usize = 8;

/// Never returns.
pub(super) async fn run(member: ClusterMember, manager: Manager) {
    let (own, mut ledger) = (member.membership().node, Ledger::default());
    for round in 0_usize.. {
        let mut pairs = ledger.suspects();
        tokio::time::sleep(if ledger.is_undecided() { SHORT_INTERVAL } else { INTERVAL }).await;

        let records = manager.assignment_source.node_records.borrow().clone();
        let others: Vec<&NodeRecord> = records.iter().filter(|node| node.name != own).collect();
        let other = |index: usize| Some(others[index.checked_rem(others.len())?].name.clone());
        let turn = (round * TURN..(round + 1) * TURN).filter_map(other);
        pairs.extend(turn.map(|to| Pair { from: own.clone(), to }));
        pairs.extend(other(round).map(|from| Pair { from, to: own.clone() }));

        let survey = Survey { member: &member, manager: &manager, own: &own, records: &records };
        let reads: Vec<_> =
            pairs.iter().map(|pair| survey.read(pair, ledger.is_suspect(pair))).collect();
        let results = join_all(reads).await;
        for (pair, readings) in pairs.into_iter().zip(results) {
            if let Some(readings) = readings {
                let is_alive = survey.is_alive(&pair.to);
                ledger.record(pair, &readings, is_alive);
            } else {
                ledger.miss(&pair);
            }
        }
        *member.inner.problems.closed_ports.lock() = ledger.describe();
    }
}

/// Tries the ports that a manager names.
pub(super) async fn serve(body: Incoming) -> Response<Body> {
    match read_json::<Vec<SocketAddr>, _>(body).await {
        Ok(ports) if ports.len() > PORTS_MAX => {
            RpcError::bad_request(format!("a node tries at most {PORTS_MAX} ports")).into_response()
        }
        Ok(ports) => json(&join_all(ports.into_iter().map(knock)).await),
        Err(error) => error.into_response(),
    }
}

struct Survey<'a> {
    member: &'a ClusterMember,
    manager: &'a Manager,
    own: &'a str,
    records: &'a [NodeRecord],
}

impl Survey<'_> {
    /// Empty if the pair has a greater problem, and `None` if the node that should try is busy or
    /// too old.
    async fn read(&self, pair: &Pair, is_suspect: bool) -> Option<Vec<Reading>> {
        let nodes = self.record(&pair.from).zip(self.record(&pair.to));
        let Some((source, target)) = nodes.filter(|_| self.is_sound(pair)) else {
            return Some(Vec::new());
        };
        let (purposes, addresses): (Vec<_>, Vec<_>) = tcp_ports(target).into_iter().unzip();

        let states: Vec<PortState> = match pair.from == self.own {
            true => join_all(addresses.clone().into_iter().map(knock)).await,
            false => self
                .manager
                .dialer
                .post(&pair.from, PATH, &addresses, WITNESS_TIMEOUT)
                .await
                .ok()?,
        };
        let ports = purposes.into_iter().zip(addresses).zip(states);
        let mut readings: Vec<_> =
            ports.map(|((purpose, address), state)| Reading { purpose, address, state }).collect();

        // Gossip that works shows that its datagrams arrive.
        let is_in_doubt = is_suspect || !self.is_alive(&pair.from) || !self.is_alive(&pair.to);
        let can_be_asked = pair.to == self.own || readings.first()?.state == PortState::Open;
        if is_in_doubt && can_be_asked && !source.is_behind_nat() && !target.is_behind_nat() {
            readings.extend(self.read_datagrams(source, target).await);
        }
        Some(readings)
    }

    async fn read_datagrams(&self, source: &NodeRecord, target: &NodeRecord) -> Option<Reading> {
        let is_outbound = source.name == self.own;
        let (own, other) = if is_outbound { (source, target) } else { (target, source) };
        let [outbound, inbound] = knock_udp(
            &self.manager.dialer,
            own.gossip_address(),
            &other.name,
            other.gossip_address(),
        )
        .await?;

        let state = if is_outbound { outbound } else { inbound };
        Some(Reading { purpose: Purpose::GossipDatagrams, address: target.gossip_address(), state })
    }

    fn record(&self, name: &str) -> Option<&NodeRecord> {
        self.records.iter().find(|node| node.name == name)
    }

    /// Whether both nodes are ready, and their pods reach each other.
    fn is_sound(&self, Pair { from, to }: &Pair) -> bool {
        let view = self.manager.view.read();
        [(from, to), (to, from)].into_iter().all(|(name, other)| {
            view.node(name).is_some_and(|node| {
                let report = current_report(node).unwrap_or_default();
                node.is_ready() && !report.paths.contains_key(other)
            })
        })
    }

    fn is_alive(&self, name: &str) -> bool {
        let members = self.member.gossip().members();
        let members = members.borrow();
        members.iter().any(|member| member.name == name && member.status == GossipStatus::Alive)
    }
}

/// The node API comes first.
fn tcp_ports(node: &NodeRecord) -> Vec<(Purpose, SocketAddr)> {
    let mut ports = vec![
        (Purpose::NodeApi, SocketAddr::new(node.addresses().tunnel, node.ports.node_api)),
        (Purpose::Gossip, node.gossip_address()),
    ];
    if node.role == NodeRole::Manager {
        ports.push((Purpose::Manager, node.manager_address()));
    }
    ports
}
