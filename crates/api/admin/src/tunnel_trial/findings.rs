//! Which pairs a trial probes, and what follows from the nodes' reports. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_admin_types::cluster::nodes::TunnelVerdict;
use pontoon_model::paths::FirewallFinding;
use pontoon_model::tunnel::trial::{PEERS_MAX, TrialLink, TrialReport, TrialRequest};

/// The most nodes that a sentence names.
const NAMED_MAX: usize = 5;

/// The last that was heard of a node.
pub(super) enum Answer {
    Report(TrialReport),
    /// It should be up, but a request has failed for this reason.
    Silent(String),
    Down,
}

impl Default for Answer {
    fn default() -> Self {
        Self::Report(TrialReport::default())
    }
}

/// The answers by the nodes' names.
#[derive(Default)]
pub(super) struct Findings(BTreeMap<String, Answer>);

impl Findings {
    pub(super) fn note(&mut self, node: String, answer: Answer) {
        self.0.insert(node, answer);
    }

    /// The nodes that answer.
    pub(super) fn reporters(&self) -> impl Iterator<Item = &str> {
        self.nodes(|answer| matches!(answer, Answer::Report(_))).into_iter()
    }

    /// What to ask of each node.
    pub(super) fn requests(&self, checks_firewall: bool) -> Vec<(String, TrialRequest)> {
        let mut requests: BTreeMap<String, TrialRequest> = BTreeMap::new();
        for (node, peer) in self.pairs() {
            let request = requests.entry(node.to_owned()).or_default();
            request.peers.insert(peer.to_owned());
            request.checks_firewall = checks_firewall;
        }
        requests.into_iter().collect()
    }

    /// Whether all nodes have their peers' keys.
    pub(super) fn is_set_up(&self) -> bool {
        self.pairs().into_iter().all(|(node, peer)| self.link(node, peer).is_some())
    }

    pub(super) fn have_all_met(&self) -> bool {
        self.pairs().into_iter().all(|(node, peer)| self.hears(node, peer))
    }

    /// `relays` are the managers.
    pub(super) fn verdict(&self, relays: &[&str]) -> TunnelVerdict {
        let of_nodes = self.0.iter().filter_map(|(node, answer)| match answer {
            Answer::Report(report) => Some(format!("node {node} {}", report.problem.as_ref()?)),
            Answer::Silent(why) => Some(format!("node {node} cannot try the tunnel: {why}")),
            Answer::Down => None,
        });
        let faults = of_nodes.chain(self.faults_of_pairs()).collect();

        let down = self.nodes(|answer| matches!(answer, Answer::Down));
        let untried = (!down.is_empty()).then(|| {
format!(
                "the tunnel was not tried on nodes that are down: {}; check them with `pontoon doctor`",
list(&down)
)
});
        let is_sample = self.reporters().count() > PEERS_MAX + 1;
        let sample = is_sample.then(|| format!("each node has tried only {PEERS_MAX} others"));

        let have_met = |node: &str, peer: &str| self.hears(node, peer) && self.hears(peer, node);
        let cut =
            self.pairs().into_iter().filter(|(node, peer)| node < peer && !have_met(node, peer));
        let relayed = cut.filter_map(|(node, peer)| {
            let mut candidates = relays.iter().copied();
            let relay = candidates.find(|relay| have_met(node, relay) && have_met(peer, relay))?;
            Some(format!("{node} and {peer} would need the manager {relay} as a relay"))
        });
        TunnelVerdict {
            faults,
            warnings: untried.into_iter().chain(sample).collect(),
            relayed: relayed.collect(),
        }
    }

    /// One sentence for all the peers whose packets to a node meet the same fate.
    fn faults_of_pairs(&self) -> Vec<String> {
        let mut senders: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
        for (node, peer) in self.pairs() {
            if self.report(node).is_some()
                && self.report(peer).is_some()
                && let Some(fate) = self.fate(peer, node)
            {
                senders.entry((node, fate)).or_default().push(peer);
            }
        }

        let sentences = senders
            .iter()
            .map(|((node, fate), peers)| format!("packets from {} to {node} {fate}", list(peers)));
        sentences.collect()
    }

    /// What goes wrong with the packets of one direction, as the rest of a sentence.
    fn fate(&self, from: &str, to: &str) -> Option<String> {
        let Some((sender, receiver)) = self.link(from, to).zip(self.link(to, from)) else {
            return Some("were not tried, because the keys did not arrive in time".to_owned());
        };
        if self.hears(to, from) {
            let FirewallFinding::Drops(rule) = &receiver.overlay_firewall else { return None };
            return Some(format!("would be dropped inside the tunnel. On {to}, {rule}"));
        }

        let place = sender.endpoint.map(|at| format!("at {} on {}/udp ", at.ip(), at.port()));
        let direction = if sender.hears_peer { "; the other direction works" } else { "" };
        let advice = match (&receiver.port_firewall, &sender.port_firewall) {
            (FirewallFinding::Drops(rule), _) => format!("On {to}, {rule}"),
            (_, FirewallFinding::Drops(rule)) => format!("On {from}, {rule}"),
            (FirewallFinding::Admits, _) => {
                format!("The firewall of {to} admits them, so open that port at the provider")
            }
            (FirewallFinding::Unknown, _) => format!("Open that port on {to} and at the provider"),
        };
        Some(format!("{}do not arrive{direction}. {advice}", place.unwrap_or_default()))
    }

    /// The pairs to probe, each in both orders. In a large cluster, a node's peers are spread over
    /// all names, since similar names are often in one place.
    fn pairs(&self) -> BTreeSet<(&str, &str)> {
        let nodes = self.nodes(|answer| match answer {
            Answer::Report(report) => report.problem.is_none(),
            Answer::Silent(_) => true,
            Answer::Down => false,
        });
        let stride = (nodes.len() / PEERS_MAX).max(1);

        let mut pairs = BTreeSet::new();
        for (index, node) in nodes.iter().copied().enumerate() {
            for distance in (1..nodes.len()).step_by(stride).take(PEERS_MAX / 2) {
                let peer = nodes[(index + distance) % nodes.len()];
                pairs.extend([(node, peer), (peer, node)]);
            }
        }
        pairs
    }

    /// Whether the peer's packets reach the node. That needs no echo, which a firewall may drop.
    fn hears(&self, node: &str, peer: &str) -> bool {
        let links = self.link(node, peer).zip(self.link(peer, node));
        links.is_some_and(|(own, other)| own.hears_peer || other.is_answered)
    }

    fn nodes(&self, is_wanted: fn(&Answer) -> bool) -> Vec<&str> {
        let wanted = self.0.iter().filter(|(_, answer)| is_wanted(answer));
        wanted.map(|(node, _)| node.as_str()).collect()
    }

    fn report(&self, node: &str) -> Option<&TrialReport> {
        match self.0.get(node)? {
            Answer::Report(report) => Some(report),
            _ => None,
        }
    }

    fn link(&self, node: &str, peer: &str) -> Option<&TrialLink> {
        self.report(node)?.links.get(peer)
    }
}

fn list(nodes: &[&str]) -> String {
    match nodes.split_at(nodes.len().min(NAMED_MAX)) {
        (named, []) => named.join(", "),
        (named, rest) => format!("{} and {} more", named.join(", "), rest.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes whose firewalls drop echoes. Packets in the `closed` directions are lost.
    fn findings(closed: &[(&str, &str)], firewall_of_c: &FirewallFinding) -> Findings {
        let mut findings = Findings::default();
        for node in ["a", "b", "c"] {
            let firewall = if node == "c" { firewall_of_c } else { &FirewallFinding::Admits };
            let links = [("a", 1), ("b", 2), ("c", 3)].map(|(peer, host)| {
                let link = TrialLink {
                    endpoint: Some(([10, 0, 0, host], 51_877).into()),
                    is_answered: false,
                    hears_peer: !closed.contains(&(peer, node)),
                    port_firewall: firewall.clone(),
                    overlay_firewall: firewall.clone(),
                };
                (peer.to_owned(), link)
            });
            findings.note(
                node.into(),
                Answer::Report(TrialReport { problem: None, links: links.into() }),
            );
        }
        findings
    }

    #[test]
    fn a_closed_port_is_named_once_with_its_direction() {
        assert_eq!(findings(&[], &FirewallFinding::Admits).verdict(&[]), TunnelVerdict::default());

        let verdict = findings(&[("a", "c"), ("b", "c")], &FirewallFinding::Admits).verdict(&[]);
        let fault = "packets from a, b to c at 10.0.0.3 on 51877/udp do not arrive; the other \
                     direction works. The firewall of c admits them, so open that port at the \
                     provider";
        assert_eq!(
            verdict,
            TunnelVerdict { faults: vec![fault.into()], ..TunnelVerdict::default() }
        );
    }

    #[test]
    fn a_pair_that_needs_a_relay_is_a_fault() {
        let verdict = findings(&[("b", "c")], &FirewallFinding::Unknown).verdict(&["a"]);
        assert_eq!(verdict.faults.len(), 1);
        assert_eq!(verdict.relayed, ["b and c would need the manager a as a relay"]);
    }

    #[test]
    fn a_firewall_inside_a_working_tunnel_is_a_fault() {
        let verdict = findings(&[], &FirewallFinding::Drops("ufw drops".into())).verdict(&[]);
        let fault = "packets from a, b to c would be dropped inside the tunnel. On c, ufw drops";
        assert_eq!(verdict.faults, [fault]);
    }

    #[test]
    fn the_firewall_of_the_sender_can_be_at_fault() {
        let findings = findings(&[("c", "a")], &FirewallFinding::Drops("ufw drops".into()));
        assert!(findings.fate("c", "a").unwrap().ends_with("direction works. On c, ufw drops"));
    }

    #[test]
    fn nodes_that_take_no_part_are_named() {
        let mut findings = findings(&[], &FirewallFinding::Admits);
        findings.note("d".into(), Answer::Down);
        assert!(findings.have_all_met());

        findings.note("f".into(), Answer::Silent("refused".into()));
        let TunnelVerdict { faults, warnings, .. } = findings.verdict(&[]);
        assert_eq!(faults, ["node f cannot try the tunnel: refused"]);
        assert!(warnings[0].contains("down: d;"));
    }

    #[test]
    fn each_node_tries_all_others_up_to_a_limit() {
        for count in [2, 33, 34, 64, 500] {
            let nodes = (0..count).map(|node: usize| (node.to_string(), Answer::default()));
            let requests = Findings(nodes.collect()).requests(false);
            let sizes = Vec::from_iter(requests.iter().map(|(_, request)| request.peers.len()));
            assert_eq!(sizes, vec![PEERS_MAX.min(count - 1); count]);
        }
    }
}
