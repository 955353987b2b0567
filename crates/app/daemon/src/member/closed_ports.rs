//! Finds the cluster's ports that a firewall closes between members. Each manager tries the ports of
//! a few nodes in turn, and has one of them try its own.

mod ledger;
mod silent_tunnels;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use http::Response;
use hyper::body::Incoming;
use pontoon_admin::RunningMember;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_gossip::GossipStatus;
use pontoon_http::Body;
use pontoon_join::trial::knock::knock_udp;
use pontoon_join::trial::ports::{self, End, PORTS_MAX, Port, Purpose, Reading};
use pontoon_metrics::usage::UsageSource;
use pontoon_model::node_paths::current_report;
use pontoon_model::node_state::NodeExt;
use pontoon_model::paths::PathState;
use serde::{Deserialize, Serialize};

use super::ClusterMember;
use super::manager::Manager;
use ledger::{Ledger, Life, Pair};
use silent_tunnels::{SilentTunnel, SilentTunnels};

/// The path in the node API at which a manager has its ports tried.
pub(super) const PATH: &str = "/knock";
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval while a port fails, but does not count as closed yet.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
const WITNESS_TIMEOUT: Duration = Duration::from_secs(5);
/// How many nodes are tried in a round without a suspicion.
const TURN: usize = 8;
/// With more paths, the last probe of a node that has died may be too old to show that.
const FRESH_PATHS_MAX: usize = 64;

/// Never returns.
pub(super) async fn run(member: ClusterMember, manager: Manager) {
    let (own, mut ledger) = (member.membership().node, Ledger::default());
    let mut tunnels = SilentTunnels::default();
    for round in 0..=usize::MAX {
        let mut pairs = ledger.suspects();
        tokio::time::sleep(if ledger.is_undecided() { SHORT_INTERVAL } else { INTERVAL }).await;

        let records = manager.assignment_source.node_records.borrow().clone();
        let others: Vec<&NodeRecord> = records.iter().filter(|node| node.name != own).collect();
        let other = |index: usize| Some(others[index.checked_rem(others.len())?].name.clone());
        let turn = (round * TURN..(round + 1) * TURN).filter_map(other);
        pairs.extend(turn.map(|to| Pair { from: own.clone(), to }));
        pairs.extend(other(round).map(|from| Pair { from, to: own.clone() }));

        let talkers = manager.usage.nodes().await.into_keys().collect();
        let survey =
            Survey { member: &member, manager: &manager, own: &own, records: &records, talkers };
        let reads: Vec<_> = pairs.iter().map(|pair| survey.read(pair, &ledger)).collect();
        let (results, blocked_tunnels) =
            tokio::join!(join_all(reads), survey.check_tunnels(&mut tunnels));
        for (pair, readings) in pairs.into_iter().zip(results) {
            match readings {
                Some(readings) => ledger.record(&pair, readings, survey.life_of(&pair.to)),
                None => ledger.miss(&pair),
            }
        }

        let findings = ledger.describe().into_iter().chain(blocked_tunnels);
        let problem = findings.reduce(|ports, tunnels| format!("{ports}; {tunnels}"));
        let slot = &member.inner.problems.closed_ports;
        let former = std::mem::replace(&mut *slot.lock(), problem.clone());
        if former != problem {
            member.publish_conditions();
        }
    }
}

/// What a manager asks of a node.
#[derive(Serialize, Deserialize)]
enum Question {
    Read(Vec<Port>),
    Judge(Vec<Reading>, End),
}

impl Question {
    async fn answer(self) -> Result<Vec<Reading>, RpcError> {
        match self {
            Self::Read(ports) if ports.len() <= PORTS_MAX => Ok(ports::read(ports).await),
            Self::Judge(readings, end) if readings.len() <= PORTS_MAX => {
                Ok(ports::judge(readings, end).await)
            }
            _ => Err(RpcError::bad_request(format!("a node tries at most {PORTS_MAX} ports"))),
        }
    }
}

/// Answers a manager's [`Question`].
pub(super) async fn serve(body: Incoming) -> Response<Body> {
    let readings = async { read_json::<Question, _>(body).await?.answer().await };
    readings.await.map_or_else(RpcError::into_response, |readings| json(&readings))
}

struct Survey<'a> {
    member: &'a ClusterMember,
    manager: &'a Manager,
    own: &'a str,
    records: &'a [NodeRecord],
    /// The nodes that have recently reported their usage to any manager.
    talkers: BTreeSet<String>,
}

impl Survey<'_> {
    /// Empty if the pair has a greater problem, and `None` if a node takes no part.
    async fn read(&self, pair: &Pair, ledger: &Ledger) -> Option<Vec<Reading>> {
        let nodes = self.record(&pair.from).zip(self.record(&pair.to));
        let Some((source, target)) = nodes.filter(|_| self.is_sound(pair)) else {
            return Some(Vec::new());
        };
        let is_inbound = pair.to == self.own;
        if self.life_of(&pair.to).is_gone() || (is_inbound && ledger.lacks_node_api(&pair.from)) {
            return None;
        }

        let kube_port = self.member.inner.context.membership.cluster_ports.kube;
        let question = Question::Read(Port::all_of(target, kube_port));
        let mut readings = self.ask(&pair.from, question).await?;
        let can_be_asked = is_inbound || ports::is_open(&readings, Purpose::NodeApi);

        // Gossip that works shows that its datagrams arrive.
        let is_in_doubt = ledger.is_suspect(pair)
            || !ports::is_open(&readings, Purpose::Gossip)
            || !self.gossips(&pair.from)
            || !self.gossips(&pair.to);
        if is_in_doubt && can_be_asked && !source.is_behind_nat() && !target.is_behind_nat() {
            readings.extend(self.read_datagrams(source, target).await);
        }

        if ledger.is_suspect(pair) {
            readings = self.judge(&pair.from, readings, End::Sender).await;
            if can_be_asked {
                let end = End::ReceiverFrom(source.addresses().public);
                readings = self.judge(&pair.to, readings, end).await;
            }
        }
        Some(readings)
    }

    /// The problem of the lost nodes behind NAT that still run.
    async fn check_tunnels(&self, tunnels: &mut SilentTunnels) -> Option<String> {
        let port = self.record(self.own)?.tunnel.as_ref()?.offer.port;
        let homes = self.records.iter().filter(|node| node.is_behind_nat());
        let checks: Vec<_> = homes.map(|node| self.silent_tunnel(node)).collect();
        let silent: Vec<_> = join_all(checks).await.into_iter().flatten().collect();
        tunnels.record(&silent, self.own, port)
    }

    async fn silent_tunnel(&self, node: &NodeRecord) -> Option<SilentTunnel> {
        let is_lost = self.manager.view.read().node(&node.name)?.is_recorded_lost();
        let state = self.member.agent().tunnel();
        let link = state.borrow().status.as_ref()?.links.get(&node.name)?.clone();
        let is_silent = is_lost && link.round_trip_ms.is_none();

        let is_heard = link.hears_peer == Some(true);
        (is_silent && self.manager.instances.answers(node.node_id).await)
            .then(|| SilentTunnel { node: node.name.clone(), is_heard })
    }

    async fn ask(&self, node: &str, question: Question) -> Option<Vec<Reading>> {
        match node == self.own {
            true => question.answer().await.ok(),
            false => self.manager.dialer.post(node, PATH, &question, WITNESS_TIMEOUT).await.ok(),
        }
    }

    /// Adds the findings of a node's firewall, if the node answers.
    async fn judge(&self, node: &str, readings: Vec<Reading>, end: End) -> Vec<Reading> {
        self.ask(node, Question::Judge(readings.clone(), end)).await.unwrap_or(readings)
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

        let port = Port { purpose: Purpose::GossipDatagrams, address: target.gossip_address() };
        Some(Reading::new(port, if is_outbound { outbound } else { inbound }))
    }

    fn record(&self, name: &str) -> Option<&NodeRecord> {
        self.records.iter().find(|node| node.name == name)
    }

    /// Whether the node that connects is ready, and neither reports a bad path to the other.
    fn is_sound(&self, Pair { from, to }: &Pair) -> bool {
        let view = self.manager.view.read();
        [(from, to), (to, from)].into_iter().all(|(name, other)| {
            view.node(name).is_some_and(|node| {
                let report = current_report(node).unwrap_or_default();
                (name == to || node.is_ready()) && !report.paths.contains_key(other)
            })
        })
    }

    fn life_of(&self, name: &str) -> Life {
        let is_ready = self.manager.view.read().node(name).is_some_and(|node| node.is_ready());
        let talks = self.talkers.contains(name);
        if is_ready {
            return Life::Ready { gossips: self.gossips(name), talks };
        }

        let answers_probes = self.records.len() <= FRESH_PATHS_MAX
            && self.member.paths().get(name).is_some_and(|path| path.state == PathState::Up);
        Life::Lost { answers_probes, talks }
    }

    fn gossips(&self, name: &str) -> bool {
        let members = self.member.gossip().members();
        let members = members.borrow();
        members.iter().any(|member| member.name == name && member.status == GossipStatus::Alive)
    }
}
