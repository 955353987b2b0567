//! Tests of the fold, on clusters whose nodes are `a`, `b` and so on.

use std::net::IpAddr;

use pontoon_model::paths::{BadPath, FirewallFinding};

use super::*;

type Reports = BTreeMap<String, PathReport>;

/// What so many nodes report if these packets are lost. `ab` are those from `a` to `b`.
fn reports(count: usize, lost: &str) -> Reports {
    let nodes = || ('a'..).take(count);
    let is_lost = |from: char, to: char| lost.contains(&format!("{from}{to}"));
    let path = |node: char, peer: char| BadPath {
        fault: PathFault::Cut,
        address: Some(IpAddr::from([10, 0, 0, peer as u8 - b'a' + 1])),
        port: 4789,
        is_encrypted: false,
        hears_peer: Some(!is_lost(peer, node)),
        firewall: FirewallFinding::Admits,
        routing: None,
    };

    let report = |node: char| {
        let peers = nodes().filter(|peer| is_lost(node, *peer) || is_lost(*peer, node));
        let paths = BTreeMap::from_iter(peers.map(|peer| (peer.to_string(), path(node, peer))));
        (node.to_string(), PathReport { is_isolated: paths.len() + 1 == count, paths })
    };
    nodes().map(report).collect()
}

/// Changes all paths that these nodes report.
fn edited(mut reports: Reports, nodes: &str, edit: impl Fn(&mut BadPath)) -> Reports {
    let selected = reports.iter_mut().filter(|(node, _)| nodes.contains(node.as_str()));
    selected.flat_map(|(_, report)| report.paths.values_mut()).for_each(edit);
    reports
}

/// The cluster is `*`.
fn subjects(reports: &Reports) -> String {
    let problems = fold(reports, |_| true);
    problems.iter().map(|problem| problem.node.as_deref().unwrap_or("*")).collect()
}

#[track_caller]
fn assert_says(reports: &Reports, subject: &str, words: &str) {
    assert_eq!(subjects(reports), subject);
    let sentence = fold(reports, |_| true)[0].finding.cause.sentence();
    assert!(sentence.contains(words), "{sentence}");
}

#[test]
fn one_cause_is_one_problem_with_its_direction() {
    let closed = "Packets from a and c to b (10.0.0.2) on 4789/udp do not arrive. Traffic in the \
         other direction works. The firewall of b already allows this traffic. Open the port at \
         your hosting provider";
    assert_says(&reports(3, "ab cb"), "b", closed);
    assert_says(&reports(3, "ba bc"), "b", "from b to a (10.0.0.1) and c (10.0.0.3) on");
    assert_says(
        &reports(2, "ba"),
        "a",
        "from b to a (10.0.0.1) on 4789/udp do not arrive. Traffic in the other direction works",
    );
    assert_says(
        &reports(3, "ab ba cb bc"),
        "b",
        "from a and c to b (10.0.0.2) on 4789/udp do not arrive. Traffic in the other direction \
         is lost",
    );

    let groups = reports(4, "ab ba ad da cb bc cd dc");
    assert_says(&groups, "*", "from a and c to b (10.0.0.2) and d (10.0.0.4) on");
    assert_says(&reports(3, "ab ba ac ca bc cb"), "*", "among a (10.0.0.1), b (10.0.0.2) and c");
}

#[test]
fn separate_causes_are_separate_problems() {
    assert_eq!(subjects(&reports(4, "ab dc")), "bc");
    assert_eq!(subjects(&reports(4, "ba ca da ab cb db")), "ab");
    assert_eq!(subjects(&reports(18, "ab cd ef gh ij kl mn op qr")), "*", "too many");
}

#[test]
fn any_of_the_reports_name_the_node_with_the_closed_port() {
    for reporters in ["a", "b", "c", "ab", "ac", "bc"] {
        let mut reports = reports(3, "ab cb");
        reports.retain(|node, _| reporters.contains(node.as_str()));
        assert_says(&reports, "b", " to b ");

        let advice =
            if reporters.contains('b') { "b already allows" } else { "in the firewall of b" };
        assert_says(&reports, "b", advice);

        let problem = fold(&reports, |_| true).remove(0);
        assert_eq!(
            problem.finding.cause.sentence().ends_with(" this problem"),
            reporters.len() == 1
        );
        assert!(problem.peers.keys().eq(reports.keys()));
    }
}

#[test]
fn nodes_that_are_not_ready_count_for_nothing() {
    let reports = reports(3, "ab cb");
    assert_eq!(fold(&reports, |node| node != "b"), []);
    assert!(fold(&reports, |node| node != "c")[0].peers.keys().eq(["a", "b"]));
}

#[test]
fn a_host_that_finds_its_own_fault_has_the_problem() {
    let drops = |path: &mut BadPath| path.firewall = FirewallFinding::Drops("run `ufw`".into());
    assert_says(&edited(reports(3, "ab ba"), "a", drops), "a", "Node a reports: run `ufw`");
    assert_eq!(subjects(&edited(reports(3, "ab ba"), "ab", drops)), "ab");

    let misrouted = edited(reports(3, "ab"), "a", |path| path.routing = Some("A VPN".into()));
    assert_says(&misrouted, "a", "Node a reports: A VPN");
}

#[test]
fn a_silent_tunnel_counts_only_with_both_ends_and_a_deaf_one() {
    let mut silent = edited(reports(3, "ab"), "ab", |path| path.fault = PathFault::TunnelCut);
    assert_says(&silent, "b", "Encrypted networks fail");

    let drops_echoes = edited(silent.clone(), "b", |path| path.hears_peer = Some(true));
    silent.remove("a");
    assert_eq!([subjects(&drops_echoes), subjects(&silent)], ["", ""]);
}

#[test]
fn each_fault_has_its_words() {
    for (fault, state, words) in [
        (PathFault::CutInsideTunnel, State::Failing, "that they carry. Check that"),
        (PathFault::OverlayCut, State::Failing, "Direct pod-to-pod traffic"),
        (PathFault::TooNarrow, State::Failing, "Check the MTU"),
        (PathFault::Relayed("c".into()), State::Warning, "relayed through c"),
    ] {
        let reports = edited(reports(3, "ab"), "ab", |path| path.fault = fault.clone());
        assert_says(&reports, "b", words);
        assert_eq!(fold(&reports, |_| true)[0].finding.state, state);
    }

    let unsure = edited(reports(3, "ab"), "ab", |path| path.hears_peer = None);
    assert_says(&unsure, "b", "get no answer. The firewalls of a and b already allow");
}
