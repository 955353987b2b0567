//! Words closed ports: between which nodes, and in whose firewall.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::paths::FirewallFinding;

use super::ports::{Purpose, Reading};

/// How many clauses about nodes a message has, and how many about chains of firewalls.
const CLAUSES_MAX: usize = 4;

/// A port of the node `to` that the node `from` cannot reach.
pub struct Closure<'a> {
    pub from: &'a str,
    pub to: &'a str,
    pub reading: &'a Reading,
}

/// One message for all of them; `None` if there are none.
#[must_use]
pub fn describe(closures: &[Closure<'_>]) -> Option<String> {
    (!closures.is_empty()).then(|| format!("{}. {}", symptoms(closures), advice(closures)))
}

/// The ports of a pair share a clause. So do both directions, and all nodes that miss the same ports.
fn symptoms(closures: &[Closure<'_>]) -> String {
    let mut pairs: BTreeMap<_, BTreeMap<Purpose, u16>> = BTreeMap::new();
    for &Closure { from, to, reading: Reading { port, .. } } in closures {
        let ports = pairs.entry((from, to, port.address.ip())).or_default();
        ports.insert(port.purpose, port.address.port());
    }

    let mut clauses = Vec::new();
    let mut callers: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (&(from, to, host), ports) in &pairs {
        let reverse = pairs.iter().find(|((back_from, back_to, _), back_ports)| {
            (*back_from, *back_to, *back_ports) == (to, from, ports)
        });
        let ports = port_list(ports);
        match reverse {
            None => callers.entry((to, host, ports)).or_default().push(from),
            Some(((_, _, source), _)) if from < to => clauses.push(format!(
                "{from} ({source}) and {to} ({host}) cannot reach each other on {ports}"
            )),
            Some(_) => {}
        }
    }
    for ((to, host, ports), from) in callers {
        clauses.push(format!("{} cannot reach {to} at {host} on {ports}", list(&from)));
    }
    shortened(clauses).join("; ")
}

fn port_list(ports: &BTreeMap<Purpose, u16>) -> String {
    let has_both =
        ports.contains_key(&Purpose::Gossip) && ports.contains_key(&Purpose::GossipDatagrams);
    let described = ports.iter().filter_map(|(purpose, port)| {
        let rest = match purpose {
            Purpose::Manager => "tcp (requests to managers)",
            Purpose::Kube => "tcp (the Kubernetes API, for pods)",
            Purpose::NodeApi => "tcp (logs, exec and images)",
            Purpose::Gossip if has_both => "tcp+udp (gossip)",
            Purpose::Gossip => "tcp (gossip)",
            Purpose::GossipDatagrams if has_both => return None,
            Purpose::GossipDatagrams => "udp (gossip)",
        };
        Some(format!("{port}/{rest}"))
    });
    list(&described.collect::<Vec<_>>())
}

/// The commands come last, so that no full stop follows them.
fn advice(closures: &[Closure<'_>]) -> String {
    let (mut drops, mut unread) = (BTreeSet::new(), BTreeSet::new());
    for &Closure { from, to, reading } in closures {
        for (host, finding) in [(from, &reading.sender), (to, &reading.receiver)] {
            if let FirewallFinding::Drops(sentence) = finding {
                drops.insert(format!("On {host}, {sentence}"));
            } else if *finding == FirewallFinding::Unknown && !reading.is_dropped() {
                unread.insert(host);
            }
        }
    }

    let commands = shortened(Vec::from_iter(drops)).join(" ; ");
    if closures.iter().all(|closure| closure.reading.is_dropped()) {
        return commands;
    }

    let places = match unread.is_empty() {
        true => "at the provider".to_owned(),
        false => {
            format!("in the firewall of {}, and at the provider", list(&Vec::from_iter(&unread)))
        }
    };
    match (commands.is_empty(), unread.is_empty()) {
        (true, true) => format!("The hosts' own firewalls admit that, so open it {places}"),
        (true, false) => format!("Open that {places}"),
        (false, _) => format!("Open that {places}. {commands}"),
    }
}

fn shortened(mut clauses: Vec<String>) -> Vec<String> {
    if clauses.len() > CLAUSES_MAX {
        clauses.truncate(CLAUSES_MAX);
        clauses.push("and more".to_owned());
    }
    clauses
}

fn list(items: &[impl AsRef<str>]) -> String {
    let items: Vec<&str> = items.iter().map(AsRef::as_ref).collect();
    match items.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => items.concat(),
    }
}

#[cfg(test)]
mod tests {
    use FirewallFinding::{Admits, Drops, Unknown};

    use super::*;
    use crate::trial::knock::PortState;
    use crate::trial::ports::Port;

    fn blocked(purpose: Purpose, host: u8, receiver: FirewallFinding) -> Reading {
        let port = Port::new(purpose, [192, 0, 2, host].into(), 7946);
        Reading { port, state: PortState::Blocked, sender: Admits, receiver }
    }

    #[test]
    fn both_directions_and_protocols_share_a_clause() {
        let gossip = [Purpose::Gossip, Purpose::GossipDatagrams];
        let [of_a, of_b] = [1, 2].map(|host| gossip.map(|purpose| blocked(purpose, host, Admits)));
        let to_a = of_a.iter().map(|reading| Closure { from: "b", to: "a", reading });
        let to_b = of_b.iter().map(|reading| Closure { from: "a", to: "b", reading });
        assert_eq!(
            describe(&to_a.chain(to_b).collect::<Vec<_>>()).unwrap(),
            "a (192.0.2.1) and b (192.0.2.2) cannot reach each other on 7946/tcp+udp (gossip). The \
             hosts' own firewalls admit that, so open it at the provider"
        );
    }

    #[test]
    fn the_firewall_that_drops_or_may_drop_is_named() {
        for (finding, advice) in [
            (Drops("chain c drops".into()), "On a, chain c drops"),
            (Unknown, "Open that in the firewall of a, and at the provider"),
        ] {
            let reading = &blocked(Purpose::Gossip, 1, finding);
            let message = describe(&["b", "c"].map(|from| Closure { from, to: "a", reading }));
            let symptom = "b and c cannot reach a at 192.0.2.1 on 7946/tcp (gossip)";
            assert_eq!(message, Some(format!("{symptom}. {advice}")));
        }
    }
}
