//! Tests of the findings, each for a pair on the nodes a and b.

use pontoon_model::object::Object;
use pontoon_model::postgres_pair::{Candidate, Phase, Point, Recalled, Record, Report};
use pontoon_model::resource::{NODES, POSTGRES_PAIRS};
use serde_json::json;

use super::*;

fn pair(phase: Phase) -> PostgresPair {
    let mut pair = PostgresPair::default();
    pair.metadata.namespace = Some("default".to_owned());
    pair.metadata.name = Some("shop-db".to_owned());
    pair.spec.stack = "shop".to_owned();
    pair.spec.database = "db".to_owned();
    pair.spec.home.node = "a".to_owned();
    pair.spec.peer.node = "b".to_owned();
    pair.status.record =
        Some(Record { phase, ..Record::new(1, "a".to_owned(), 1, "b".to_owned()) });

    let status = Status::Streaming(Candidate { run: 2, copy: Point { term: 1, position: 1 } });
    pair.status.reports.entry("b".to_owned()).or_default().report =
        Some(Report { epoch: 1, status });
    pair
}

/// The sentences at second 100, in a cluster that has only these nodes, all of them managers. The
/// one named `drained` is cordoned.
fn sentences(pair: &PostgresPair, nodes: &[&str]) -> String {
    let mut cache = Cache::default();
    for name in nodes {
        let metadata = json!({"name": name, "uid": name, "labels": {LABEL_CONTROL_PLANE: ""}});
        let node = json!({"metadata": metadata, "spec": {"unschedulable": *name == "drained"}});
        cache.apply(NODES, None, name, Some(Object::from_value(NODES, node, 1).unwrap())).unwrap();
    }
    let object = Object::from_value(POSTGRES_PAIRS, json!(pair), 1).unwrap();
    cache.apply(POSTGRES_PAIRS, Some("default"), "shop-db", Some(object)).unwrap();

    let mut stack = Stack::default();
    stack.metadata.namespace = Some("default".to_owned());
    stack.metadata.name = Some("shop".to_owned());
    let found = findings(&cache, &stack, &Clock::new(100));
    Vec::from_iter(found.iter().map(|finding| finding.cause.sentence())).join("\n")
}

#[test]
fn a_healthy_pair_and_a_new_standby_are_no_problem() {
    assert_eq!(sentences(&pair(Phase::Promotable), &["a", "b", "c"]), "");
    assert_eq!(sentences(&pair(Phase::Syncing), &["a", "b", "c"]), "");
}

#[test]
fn a_primary_that_commits_alone_is_a_problem_unless_the_standby_has_just_restarted() {
    let mut pair = pair(Phase::Syncing);
    pair.status.alone_since = Timestamp::from_second(90).ok();
    assert_eq!(sentences(&pair, &["a", "b", "c"]), "");
    assert!(sentences(&pair, &["a", "c", "d"]).contains("`pontoon db standby rm db --stack shop`"));

    pair.status.alone_since = Timestamp::from_second(10).ok();
    assert!(sentences(&pair, &["a", "b", "c"]).contains("runs without its standby"));
}

#[test]
fn without_a_safe_candidate_the_choices_are_named() {
    assert_eq!(sentences(&pair(Phase::Promotable), &["b", "c", "d"]), "");

    let text = sentences(&pair(Phase::Syncing), &["b", "c", "d"]);
    assert!(text.contains("`pontoon db failover db --stack shop --force`"), "{text}");
    let text = sentences(&pair(Phase::Promotable), &["c", "d", "e"]);
    assert!(text.contains("`pontoon db restore db --stack shop`"), "{text}");
}

#[test]
fn weak_settings_and_too_few_managers_are_problems() {
    let mut pair = pair(Phase::Promotable);
    let problem = ServerProblem::WeakSetting {
        name: "synchronous_commit".to_owned(),
        value: "off".to_owned(),
        scope: "role app".to_owned(),
    };
    pair.status.reports.entry("a".to_owned()).or_default().problems.push(problem);

    let text = sentences(&pair, &["a", "b"]);
    assert!(text.contains("role app has synchronous_commit = off"), "{text}");
    assert!(text.contains("would lose their quorum"), "{text}");
}

#[test]
fn after_a_restore_of_the_store_both_copies_can_be_chosen() {
    for forgotten_uid in [None, Some("uid".to_owned())] {
        let mut pair = pair(Phase::Promotable);
        pair.spec.forgotten_uid = forgotten_uid;
        pair.doubt("id".to_owned());
        assert_eq!(sentences(&pair, &["a", "b", "c"]), "", "the nodes have yet to answer");

        for node in ["a", "b"] {
            pair.status.reports.entry(node.to_owned()).or_default().recalled = Some(Recalled {
                id: "id".to_owned(),
                note: None,
                candidate: None,
                is_ordinary: true,
            });
        }
        let text = sentences(&pair, &["a", "b", "c"]);
        assert!(text.contains("--force --node a`") && text.contains("--force --node b`"), "{text}");
    }
}

#[test]
fn a_drained_standby_is_a_problem_at_once() {
    let mut pair = pair(Phase::Syncing);
    pair.spec.peer.node = "drained".to_owned();

    let text = sentences(&pair, &["a", "drained", "c"]);

    assert!(text.contains("`pontoon node activate drained`"), "{text}");
}
