//! From the datagrams that have arrived to sentences: the nodes, the port, the direction, and whose
//! firewall it is.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use pontoon_model::paths::FirewallFinding;

use super::Outcome;
use super::messages::{FirewallFindings, Observation};

/// In how many rounds a direction must lose everything.
pub(super) const ROUNDS: usize = 3;
pub(super) const SERVER: &str = "this server";

/// What the server knows about its path to one node.
pub(super) struct Path {
    pub node: String,
    pub endpoint: SocketAddr,
    pub mark: u64,
    /// In how many rounds the node has taken part.
    pub rounds: usize,
    /// The source of the node's datagrams, if any has arrived.
    pub heard_from: Option<IpAddr>,
    pub own_firewall: FirewallFindings,
    pub theirs: Observation,
    /// Other addresses of the node, which are tried if the advertised one fails.
    pub detours: Vec<Ipv4Addr>,
}

impl Path {
    pub(super) fn new(node: &str, endpoint: SocketAddr, mark: u64) -> Self {
        Self {
            node: node.to_owned(),
            endpoint,
            mark,
            rounds: 0,
            heard_from: None,
            own_firewall: FirewallFindings::default(),
            theirs: Observation::default(),
            detours: Vec::new(),
        }
    }

    /// Adds the node's answer to a round.
    pub(super) fn observe(&mut self, observation: Observation, detours: Vec<Ipv4Addr>) {
        self.theirs = Observation {
            heard_from: observation.heard_from.or(self.theirs.heard_from),
            has_sent: observation.has_sent || self.theirs.has_sent,
            ..observation
        };
        if self.theirs.heard_from.is_none() {
            self.detours = detours;
        }
        self.rounds += 1;
    }

    pub(super) fn is_complete(&self) -> bool {
        self.heard_from.is_some() && self.theirs.heard_from.is_some()
    }

    /// What is wrong with the direction to the node, and with the one from it.
    fn faults(&self, server: IpAddr, is_encrypted: bool) -> [Option<String>; 2] {
        let (own, theirs, node) = (&self.own_firewall, &self.theirs.firewall, self.node.as_str());
        // VXLAN's packets are accepted only from the addresses of nodes.
        let translation = |source: IpAddr, expected: IpAddr| {
            (!is_encrypted && source != expected).then(|| {
                format!(
                    "arrive from {source} instead of {expected}. Through NAT, pods need the tunnel: \
                     run `pontoon settings set encryption=true` on a manager"
                )
            })
        };

        let outbound = match self.theirs.heard_from {
            Some(source) => translation(source, server),
            None => Some(loss([(SERVER, &own.outbound), (node, &theirs.inbound)], self.heard_from)),
        };
        let inbound = match self.heard_from {
            Some(source) => translation(source, self.endpoint.ip()),
            None => self.theirs.has_sent.then(|| {
                loss([(node, &theirs.outbound), (SERVER, &own.inbound)], self.theirs.heard_from)
            }),
        };
        [outbound, inbound]
    }
}

/// Explains a lost direction by the firewalls of its two hosts.
fn loss(hosts: [(&str, &FirewallFinding); 2], heard_in_reverse: Option<IpAddr>) -> String {
    let drops = hosts.iter().filter_map(|(host, finding)| match finding {
        FirewallFinding::Drops(sentence) => Some(format!("On {host}, {sentence}")),
        _ => None,
    });
    let mut advice = drops.collect::<Vec<_>>().join(" ; ");
    if hosts.iter().all(|(_, finding)| **finding == FirewallFinding::Admits) {
        advice += "The hosts' own firewalls admit them, so open that port at the provider, or in \
                   the router between them";
    } else if advice.is_empty() {
        advice += "Open that port in the hosts' firewalls, and at the provider";
    }

    let reverse = if heard_in_reverse.is_some() { "; the other direction works" } else { "" };
    format!("do not arrive{reverse}. {advice}")
}

/// Nodes with the same fault share a sentence. `server` is where this server receives.
pub(super) fn diagnose(paths: &[Path], server: SocketAddr, is_encrypted: bool) -> Outcome {
    let mut outcome = Outcome::default();
    let mut outbound: BTreeMap<(u16, String), Vec<String>> = BTreeMap::new();
    let mut inbound: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for path in paths.iter().filter(|path| path.is_complete() || path.rounds == ROUNDS) {
        let node = format!("{} ({})", path.node, path.endpoint.ip());
        let [to_node, from_node] = path.faults(server.ip(), is_encrypted);
        if to_node.is_none() && from_node.is_none() {
            outcome.reached.push(path.node.clone());
            outcome.warnings.extend(path.detours.first().map(|_| {
                format!(
                    "packets from {} reach {node} only at another of its addresses, which pods \
                     will use after some seconds",
                    server.ip()
                )
            }));
        }
        if let Some(fault) = to_node {
            outbound.entry((path.endpoint.port(), fault)).or_default().push(node.clone());
        }
        if let Some(fault) = from_node {
            inbound.entry(fault).or_default().push(node);
        }
    }

    let own = format!("{SERVER} ({})", server.ip());
    for ((port, fault), nodes) in outbound {
        let nodes = nodes.join(", ");
        outcome.faults.push(format!("packets from {own} to {nodes} on {port}/udp {fault}"));
    }
    for (fault, nodes) in inbound {
        let (nodes, port) = (nodes.join(", "), server.port());
        outcome.faults.push(format!("packets from {nodes} to {own} on {port}/udp {fault}"));
    }
    outcome.has_closed_port = !outcome.faults.is_empty();
    if outcome == Outcome::default() { Outcome::untried("no node has taken part") } else { outcome }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(host: u8) -> SocketAddr {
        ([192, 0, 2, host], 4789).into()
    }

    /// A path of the server 9 between open firewalls. Each round has the source that the node saw.
    fn path(host: u8, rounds: &[Option<u8>], hears_node: bool) -> Path {
        let (inbound, outbound) = (FirewallFinding::Admits, FirewallFinding::Admits);
        let mut path = Path::new(&format!("n{host}"), endpoint(host), 0);
        path.own_firewall = FirewallFindings { inbound, outbound };
        path.heard_from = hears_node.then(|| endpoint(host).ip());
        for source in rounds {
            let observation = Observation {
                heard_from: source.map(|source| endpoint(source).ip()),
                has_sent: true,
                firewall: path.own_firewall.clone(),
                other_addresses: Vec::new(),
            };
            path.observe(observation, Vec::new());
        }
        path
    }

    fn only_fault(paths: &[Path]) -> String {
        let faults = diagnose(paths, endpoint(9), false).faults;
        assert_eq!(faults.len(), 1, "{faults:?}");
        faults.concat()
    }

    #[test]
    fn losses_and_nodes_that_stop_answering_are_no_faults() {
        let paths = [
            path(1, &[None, Some(9), None], true),
            path(2, &[None; 2], false),
            path(3, &[], false),
        ];
        let outcome = diagnose(&paths, endpoint(9), false);
        assert_eq!(outcome, Outcome { reached: vec!["n1".into()], ..Outcome::default() });
        assert!(diagnose(&paths[1..], endpoint(9), false).warnings[0].contains("not tried"));
    }

    #[test]
    fn one_cause_is_one_sentence() {
        let fault = only_fault(&[1, 2].map(|host| path(host, &[Some(9); ROUNDS], false)));
        let expected = "packets from n1 (192.0.2.1), n2 (192.0.2.2) to this server (192.0.2.9) on \
                        4789/udp do not arrive; the other direction works. The hosts' own firewalls";
        assert!(fault.starts_with(expected), "{fault}");
    }

    #[test]
    fn the_provider_is_blamed_only_if_both_hosts_admit() {
        for (finding, advice) in [
            (FirewallFinding::Drops("chain c drops".into()), "works. On n1, chain c drops"),
            (FirewallFinding::Unknown, "in the hosts' firewalls, and at the provider"),
        ] {
            let mut path = path(1, &[None; ROUNDS], true);
            path.theirs.firewall.inbound = finding;
            let fault = only_fault(&[path]);
            assert!(fault.starts_with("packets from this") && fault.ends_with(advice), "{fault}");
        }
    }

    #[test]
    fn a_direction_in_which_nothing_was_sent_is_not_blamed() {
        let mut path = path(1, &[None; ROUNDS], false);
        path.theirs.has_sent = false;
        assert!(only_fault(&[path]).starts_with("packets from this server"));
    }

    #[test]
    fn only_the_tunnel_works_through_nat() {
        let paths = [path(1, &[Some(7)], true)];
        assert!(only_fault(&paths).contains("arrive from 192.0.2.7 instead of 192.0.2.9"));
        assert_eq!(diagnose(&paths, endpoint(9), true).reached, ["n1"]);
    }
}
