//! Decides when a port that does not answer counts as closed.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_join::trial::closures::{self, Closure};
use pontoon_join::trial::knock::PortState;
use pontoon_join::trial::ports::{Purpose, Reading};
use pontoon_model::tunnel::is_tunnel_address;

/// In how many rounds in a row a port must be blocked.
const BLOCKED_ROUNDS: u32 = 3;
/// The same for other failures, which a daemon that starts slowly causes, too. These rounds also
/// outlast the time for which a node that has died still counts as talking.
const FAILING_ROUNDS: u32 = 30;
/// For how many rounds without a result a pair keeps its failures.
const MISSES_MAX: u32 = 2;
/// How many pairs are followed.
const PAIRS_MAX: usize = 16;

/// A node that connects, and the node whose ports it tries.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub from: String,
    pub to: String,
}

/// The signs of life of a node whose ports are tried.
#[derive(Clone, Copy)]
pub(super) enum Life {
    Ready {
        gossips: bool,
        talks: bool,
    },
    /// Its kernel answers probes even if the daemon is down. Only a daemon talks to managers.
    Lost {
        answers_probes: bool,
        talks: bool,
    },
}

impl Life {
    pub(super) fn is_gone(self) -> bool {
        matches!(self, Self::Lost { answers_probes: false, talks: false })
    }
}

/// A port that has failed in its last rounds.
struct Failure {
    reading: Reading,
    rounds: u32,
    /// How many of the last rounds in a row have pointed to a firewall.
    blocked_rounds: u32,
    is_closed: bool,
}

#[derive(Default)]
struct Suspect {
    failures: Vec<Failure>,
    misses: u32,
}

#[derive(Default)]
pub(super) struct Ledger {
    suspects: BTreeMap<Pair, Suspect>,
    /// Nodes that were lost with all ports open. A frozen daemon's ports look blocked later, when
    /// their queues are full.
    frozen: BTreeSet<String>,
}

impl Ledger {
    fn failures(&self) -> impl Iterator<Item = (&Pair, &Failure)> {
        let suspects = self.suspects.iter();
        suspects.flat_map(|(pair, suspect)| std::iter::repeat(pair).zip(&suspect.failures))
    }

    pub(super) fn is_undecided(&self) -> bool {
        self.failures().any(|(_, failure)| !failure.is_closed)
    }

    /// Whether a question to this node would only wait for its timeout.
    pub(super) fn lacks_node_api(&self, node: &str) -> bool {
        self.failures().any(|(pair, failure)| {
            pair.to == node && failure.reading.port.purpose == Purpose::NodeApi
        })
    }

    /// Notes a round in which a node has taken no part.
    pub(super) fn miss(&mut self, pair: &Pair) {
        match self.suspects.get_mut(pair) {
            Some(suspect) if suspect.misses < MISSES_MAX => suspect.misses += 1,
            _ => drop(self.suspects.remove(pair)),
        }
    }

    pub(super) fn suspects(&self) -> BTreeSet<Pair> {
        self.suspects.keys().cloned().collect()
    }

    pub(super) fn is_suspect(&self, pair: &Pair) -> bool {
        self.suspects.contains_key(pair)
    }

    /// A failure counts only while the node shows life. Gossip and talk say nothing about the tunnel.
    pub(super) fn record(&mut self, pair: &Pair, readings: Vec<Reading>, life: Life) {
        if life.is_gone() {
            return self.miss(pair);
        }

        let (open, failed): (Vec<_>, Vec<_>) = readings.into_iter().partition(Reading::is_open);
        if !matches!(life, Life::Lost { talks: false, .. }) {
            self.frozen.remove(&pair.to);
        } else if failed.is_empty() && !open.is_empty() {
            self.frozen.insert(pair.to.clone());
        }

        let is_frozen = self.frozen.contains(&pair.to);
        // `None` for a failure that does not count at all.
        let is_surely_blocked = |reading: &Reading| {
            let (host, is_blocked) =
                (reading.port.address.ip(), reading.state == PortState::Blocked);
            let has_open_port = open.iter().any(|other| other.port.address.ip() == host);
            match life {
                Life::Ready { gossips, .. }
                    if has_open_port || (gossips && !is_tunnel_address(host)) =>
                {
                    Some(is_blocked)
                }
                Life::Lost { answers_probes: true, .. } if is_blocked && !is_frozen => Some(true),
                // Behind closed ports, a node may be ready and lost in turn.
                Life::Ready { talks: true, .. } | Life::Lost { talks: true, .. }
                    if !is_tunnel_address(host) =>
                {
                    Some(false)
                }
                _ => None,
            }
        };

        let before = self.suspects.remove(pair).unwrap_or_default().failures;
        let count = |reading: Reading| {
            // A firewall's refusals have a rate limit, so the state may change between rounds.
            let earlier = before.iter().find(|earlier| earlier.reading.port == reading.port);
            let rounds = earlier.map_or(1, |earlier| earlier.rounds.saturating_add(1));
            let was_closed = earlier.is_some_and(|earlier| earlier.is_closed);
            let blocked_rounds = match is_surely_blocked(&reading)? {
                true => earlier.map_or(1, |earlier| earlier.blocked_rounds.saturating_add(1)),
                false => 0,
            };
            let is_closed =
                was_closed || blocked_rounds >= BLOCKED_ROUNDS || rounds >= FAILING_ROUNDS;
            Some(Failure { reading, rounds, blocked_rounds, is_closed })
        };
        let failures: Vec<_> = failed.into_iter().filter_map(count).collect();
        if !failures.is_empty() && self.suspects.len() < PAIRS_MAX {
            self.suspects.insert(pair.clone(), Suspect { failures, misses: 0 });
        }
    }

    pub(super) fn describe(&self) -> Option<String> {
        let closed = self.failures().filter(|(_, failure)| failure.is_closed);
        let closed = closed.map(|(Pair { from, to }, Failure { reading, .. })| Closure {
            from,
            to,
            reading,
        });
        closures::describe(&closed.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use PortState::{Blocked, Failing, Open};
    use pontoon_join::trial::ports::Port;

    use super::*;

    const HOST: [u8; 4] = [192, 0, 2, 2];

    /// The problem after these rounds, each with the states of the node API and of gossip.
    fn problem_with(host: [u8; 4], rounds: &[[PortState; 2]], life: Life) -> Option<String> {
        let mut ledger = Ledger::default();
        for &[node_api, gossip] in rounds {
            let readings = vec![
                Reading::new(Port::new(Purpose::NodeApi, host.into(), 10250), node_api),
                Reading::new(Port::new(Purpose::Gossip, host.into(), 7946), gossip),
            ];
            ledger.record(&Pair { from: "a".into(), to: "b".into() }, readings, life);
        }
        ledger.describe()
    }

    fn problem(host: [u8; 4], rounds: &[[PortState; 2]], gossips: bool) -> Option<String> {
        problem_with(host, rounds, Life::Ready { gossips, talks: false })
    }

    #[test]
    fn a_lost_node_that_answers_probes_has_closed_ports_unless_its_daemon_is_down() {
        let life = Life::Lost { answers_probes: true, talks: false };
        let message = problem_with(HOST, &[[Blocked; 2]; 3], life).unwrap();
        assert!(message.contains("on 7946/tcp (gossip) and 10250/tcp"), "{message}");

        assert_eq!(problem_with(HOST, &[[Failing; 2]; 40], life), None);
        let freeze = [Open, Blocked, Blocked, Blocked].map(|state| [state; 2]);
        assert_eq!(problem_with(HOST, &freeze, life), None);
    }

    #[test]
    fn a_lost_node_that_only_talks_must_keep_talking() {
        let life = |talks| Life::Lost { answers_probes: false, talks };
        for state in [Blocked, Failing] {
            assert_eq!(problem_with(HOST, &[[state; 2]; 29], life(true)), None);
            assert!(problem_with(HOST, &[[state; 2]; 30], life(true)).is_some());
            assert_eq!(problem_with(HOST, &[[state; 2]; 30], life(false)), None);

            let returning = Life::Ready { gossips: false, talks: true };
            assert!(problem_with(HOST, &[[state; 2]; 30], returning).is_some());
        }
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
        let reading = Reading::new(Port::new(Purpose::Manager, HOST.into(), 2377), Blocked);
        for is_undecided in [true, true, false] {
            ledger.record(&pair, vec![reading.clone()], Life::Ready { gossips: true, talks: true });
            assert_eq!(ledger.is_undecided(), is_undecided);
        }
        for is_kept in [true, true, false] {
            ledger.miss(&pair);
            assert_eq!(ledger.describe().is_some(), is_kept);
        }
    }

    #[test]
    fn refusals_and_silence_add_up() {
        let rounds = [[Open, Failing], [Open, Blocked]].repeat(15);
        assert_eq!(problem(HOST, &rounds[1..], true), None);
        assert!(problem(HOST, &rounds, true).is_some());
    }

    #[test]
    fn a_daemon_has_time_to_open_its_ports() {
        assert_eq!(problem(HOST, &[[Open, Failing]; 29], true), None);
        assert!(problem(HOST, &[[Open, Failing]; 30], true).is_some());
    }

    #[test]
    fn a_dead_node_or_tunnel_has_no_closed_ports() {
        let silence = [[Blocked; 2]; 30];
        assert_eq!(problem(HOST, &silence, false), None);
        assert_eq!(problem([241, 76, 0, 2], &silence, true), None);
        assert!(problem(HOST, &silence, true).is_some());
    }
}
