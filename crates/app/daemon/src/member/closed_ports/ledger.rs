//! Decides when a port that does not answer counts as closed, and words the problem.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use pontoon_join::trial::knock::PortState;
use pontoon_model::tunnel::is_tunnel_address;

/// In how many rounds in a row a port must be blocked.
const BLOCKED_ROUNDS: u32 = 3;
/// The same for other failures, which a daemon that starts slowly causes, too.
const FAILING_ROUNDS: u32 = 20;
/// For how many rounds without a result a pair keeps its failures.
const MISSES_MAX: u32 = 2;
/// How many pairs are followed, and how many ports the message names.
const PAIRS_MAX: usize = 16;
const NAMED_MAX: usize = 4;

/// A node that connects, and the node whose ports it tries.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub from: String,
    pub to: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Manager,
    NodeApi,
    Gossip,
    GossipDatagrams,
}

impl Purpose {
    fn describe(self, port: u16) -> String {
        match self {
            Self::Manager => format!("{port}/tcp (requests to managers)"),
            Self::NodeApi => format!("{port}/tcp (logs, exec and images)"),
            Self::Gossip => format!("{port}/tcp (gossip)"),
            Self::GossipDatagrams => format!("{port}/udp (gossip)"),
        }
    }
}

/// How a port has answered in one round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Reading {
    pub purpose: Purpose,
    pub address: SocketAddr,
    pub state: PortState,
}

impl Reading {
    fn is_closed_after(self, rounds: u32) -> bool {
        rounds >= if self.state == PortState::Blocked { BLOCKED_ROUNDS } else { FAILING_ROUNDS }
    }
}

#[derive(Default)]
struct Suspect {
    /// The ports that have failed in their last rounds, with the number of those rounds.
    failures: Vec<(Reading, u32)>,
    misses: u32,
}

#[derive(Default)]
pub(super) struct Ledger(BTreeMap<Pair, Suspect>);

impl Ledger {
    pub(super) fn is_undecided(&self) -> bool {
        let mut failures = self.0.values().flat_map(|suspect| &suspect.failures);
        failures.any(|(reading, rounds)| !reading.is_closed_after(*rounds))
    }

    /// Notes a round in which the node that should try has not answered.
    pub(super) fn miss(&mut self, pair: &Pair) {
        match self.0.get_mut(pair) {
            Some(suspect) if suspect.misses < MISSES_MAX => suspect.misses += 1,
            _ => drop(self.0.remove(pair)),
        }
    }

    pub(super) fn suspects(&self) -> BTreeSet<Pair> {
        self.0.keys().cloned().collect()
    }

    pub(super) fn is_suspect(&self, pair: &Pair) -> bool {
        self.0.contains_key(pair)
    }

    /// A failure counts only while the node shows life: by another port at the same address, or by
    /// gossip, which says nothing about the tunnel.
    pub(super) fn record(&mut self, pair: Pair, readings: &[Reading], is_alive: bool) {
        let (open, failed): (Vec<Reading>, Vec<Reading>) =
            readings.iter().partition(|reading| reading.state == PortState::Open);
        let shows_life = |reading: &Reading| {
            let host = reading.address.ip();
            open.iter().any(|other| other.address.ip() == host)
                || (is_alive && !is_tunnel_address(host))
        };

        let before = self.0.remove(&pair).unwrap_or_default().failures;
        let count = |reading: Reading| {
            let earlier = before.iter().find(|(earlier, _)| *earlier == reading);
            (reading, earlier.map_or(1, |(_, rounds)| rounds.saturating_add(1)))
        };
        let failures: Vec<_> = failed.into_iter().filter(shows_life).map(count).collect();
        if !failures.is_empty() && self.0.len() < PAIRS_MAX {
            self.0.insert(pair, Suspect { failures, misses: 0 });
        }
    }

    pub(super) fn describe(&self) -> Option<String> {
        let mut closed: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for (Pair { from, to }, suspect) in &self.0 {
            for (reading, rounds) in &suspect.failures {
                if reading.is_closed_after(*rounds) {
                    closed.entry((to, reading.purpose, reading.address)).or_default().push(from);
                }
            }
        }

        let mut parts = Vec::new();
        for ((node, purpose, address), callers) in closed.iter().take(NAMED_MAX) {
            let (callers, port) = (callers.join(", "), purpose.describe(address.port()));
            parts.push(format!("{callers} cannot reach {node} at {} on {port}", address.ip()));
        }
        if closed.len() > NAMED_MAX {
            parts.push("and more".to_owned());
        }
        let advice = "open that between all nodes, in the hosts' firewalls and at the provider";
        (!parts.is_empty()).then(|| format!("{}: {advice}", parts.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use PortState::{Blocked, Failing, Open};

    use super::*;

    const HOST: [u8; 4] = [192, 0, 2, 2];

    /// The problem after these rounds, each with the states of the node API and of gossip.
    fn problem(host: [u8; 4], rounds: &[[PortState; 2]], is_alive: bool) -> Option<String> {
        let mut ledger = Ledger::default();
        for &[node_api, gossip] in rounds {
            let readings = [
                Reading {
                    purpose: Purpose::NodeApi,
                    address: (host, 10250).into(),
                    state: node_api,
                },
                Reading { purpose: Purpose::Gossip, address: (host, 7946).into(), state: gossip },
            ];
            ledger.record(Pair { from: "a".into(), to: "b".into() }, &readings, is_alive);
        }
        ledger.describe()
    }

    #[test]
    fn a_port_is_closed_after_several_rounds_in_a_row() {
        let (bad, good) = ([Blocked, Open], [Open, Open]);
        let message = problem(HOST, &[bad; 3], false).unwrap();
        assert!(message.starts_with("a cannot reach b at 192.0.2.2 on 10250/tcp"), "{message}");
        assert!(!message.contains("7946"), "{message}");
        assert_eq!(problem(HOST, &[bad, bad, good, bad, bad], true), None);
        assert_eq!(problem(HOST, &[bad, bad, bad, good], true), None);
    }

    #[test]
    fn a_verdict_outlasts_a_busy_witness_but_not_a_silent_one() {
        let (mut ledger, pair) = (Ledger::default(), Pair { from: "b".into(), to: "a".into() });
        let reading =
            Reading { purpose: Purpose::Manager, address: (HOST, 2377).into(), state: Blocked };
        for is_undecided in [true, true, false] {
            ledger.record(pair.clone(), &[reading], true);
            assert_eq!(ledger.is_undecided(), is_undecided);
        }
        for is_kept in [true, true, false] {
            ledger.miss(&pair);
            assert_eq!(ledger.describe().is_some(), is_kept);
        }
    }

    #[test]
    fn a_daemon_has_time_to_open_its_ports() {
        assert_eq!(problem(HOST, &[[Open, Failing]; 19], true), None);
        assert!(problem(HOST, &[[Open, Failing]; 20], true).is_some());
    }

    #[test]
    fn a_dead_node_or_tunnel_has_no_closed_ports() {
        let silence = [[Blocked; 2]; 30];
        assert_eq!(problem(HOST, &silence, false), None);
        assert_eq!(problem([241, 76, 0, 2], &silence, true), None);
        assert!(problem(HOST, &silence, true).is_some());
    }
}
