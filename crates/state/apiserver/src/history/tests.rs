//! Tests of the rules, without a store.

use jiff::Timestamp;
use pontoon_model::names::{
    ANNOTATION_DOCKER_NAME, ANNOTATION_DOCKER_VOLUME, ANNOTATION_OUTAGES, ANNOTATION_UPDATE_STATUS,
    LABEL_DOCKER_STACK, TAINT_DRAINED,
};
use pontoon_model::object::Object;
use pontoon_model::resource::{
    DEPLOYMENTS, NODES, PERSISTENT_VOLUME_CLAIMS, PODS, REPLICA_SETS, Resource, STACK_DEPLOYMENTS,
};
use serde_json::{Value, json};

use super::rules::{self, Actor, Write};
use super::{EntryKey, HistoryEntry};

const ANN: Actor<'static> = Actor::User("ann");

fn object(resource: &'static Resource, patches: &[&Value]) -> Object {
    let mut value = json!({"metadata": {"name": "web", "uid": "u", "generation": 1}});
    if resource.namespaced {
        value["metadata"]["namespace"] = json!("default");
    }
    patches.iter().for_each(|patch| json_patch::merge(&mut value, patch));
    Object::from_value(resource, value, 7).unwrap()
}

/// What the entry says, and by whom. Empty if there is none.
fn said(write: Write<'_>, actor: Actor<'_>) -> String {
    let entry = rules::entry(write, actor, Timestamp::UNIX_EPOCH);
    entry.map(|entry| format!("{} [{}]", entry.what, entry.user)).unwrap_or_default()
}

fn update(resource: &'static Resource, base: &Value, patch: &Value, actor: Actor<'_>) -> String {
    let next = json!({"metadata": {"generation": 2}});
    let old = object(resource, &[base]);
    said(Write::Update { old: &old, new: &object(resource, &[base, &next, patch]) }, actor)
}

fn containers(container: Value) -> Value {
    json!({"spec": {"replicas": 1, "template": {"spec": {"containers": [container]}}}})
}

#[test]
fn a_workload_update_says_what_changed_but_no_values() {
    let base = containers(json!({"name": "web", "image": "web:1"}));
    let image = containers(json!({"name": "web", "image": "web:2"}));
    let mut rollback = image.clone();
    let status = r#"{"state":"rollback_started"}"#;
    rollback["metadata"] = json!({"annotations": {ANNOTATION_UPDATE_STATUS: status}});
    let env = json!([{"name": "KEY", "value": "secret"}]);
    let restart = json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}});
    for (patch, expected) in [
        (image, "image web:1 → web:2 [ann]"),
        (rollback, "rolled back: image web:1 → web:2 [ann]"),
        (containers(json!({"name": "web", "image": "web:1", "env": env})), "env KEY changed [ann]"),
        (
            containers(json!({"name": "web", "image": "web:1", "args": ["secret"]})),
            "command changed [ann]",
        ),
        (json!({"spec": {"template": {"metadata": restart}}}), "restarted [ann]"),
        (json!({"spec": {"replicas": 3}}), "scaled from 1 to 3 [ann]"),
        (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), "deleted [ann]"),
        (json!({"metadata": {"labels": {"a": "b"}}}), ""),
        (json!({"status": {"replicas": 2}}), ""),
    ] {
        assert_eq!(update(DEPLOYMENTS, &base, &patch, ANN), expected, "{patch}");
    }
}

#[test]
fn the_parts_of_stacks_and_deployments_make_no_entries() {
    let base = json!({
        "metadata": {
            "labels": {LABEL_DOCKER_STACK: "shop"}, "annotations": {ANNOTATION_DOCKER_NAME: "shop_web"},
        },
        "spec": {"replicas": 1},
    });
    let scale = json!({"spec": {"replicas": 2}});
    for (actor, expected) in [
        (Actor::Stack, ""),
        (Actor::Cluster, ""),
        (Actor::Autoscaler, "scaled from 1 to 2 [autoscaler]"),
        // A label must not hide what a user does.
        (ANN, "scaled from 1 to 2 [ann]"),
    ] {
        assert_eq!(update(DEPLOYMENTS, &base, &scale, actor), expected);
    }
    let service = object(DEPLOYMENTS, &[&base]);
    let entry = rules::entry(Write::Create(&service), ANN, Timestamp::UNIX_EPOCH).unwrap();
    assert_eq!((&*entry.stack, &*entry.title), ("shop", "shop_web"));

    let owner = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "d", "controller": true,
    });
    let set = object(REPLICA_SETS, &[&json!({"metadata": {"ownerReferences": [owner]}})]);
    assert_eq!(said(Write::Create(&set), Actor::Cluster), "");
}

#[test]
fn only_the_cluster_acts_as_the_cluster() {
    let account = "system:serviceaccount:kube-system:ci";
    assert_eq!(Actor::of(account, true), Actor::User(account));
    assert_eq!(Actor::of(account, false), Actor::Cluster);
    assert_eq!(Actor::of("system:stack:default:shop", true), Actor::Stack);
    assert_eq!(Actor::of("pontoon:docker", false), Actor::User("docker"));
}

#[test]
fn a_volume_is_deleted_once() {
    let claim = |metadata| object(PERSISTENT_VOLUME_CLAIMS, &[&json!({"metadata": metadata})]);
    let plain = claim(json!({}));
    let marked = claim(json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}));
    let named = claim(json!({"annotations": {ANNOTATION_DOCKER_VOLUME: "shop_data"}}));
    let anonymous = claim(json!({"annotations": {ANNOTATION_DOCKER_VOLUME: "a".repeat(64)}}));

    assert_eq!(said(Write::Update { old: &plain, new: &marked }, ANN), "deleted [ann]");
    assert_eq!(said(Write::Remove(&marked), ANN), "");
    assert_eq!(said(Write::Remove(&plain), Actor::Cluster), "");
    assert_eq!(said(Write::Remove(&named), Actor::Cluster), "deleted []");
    assert_eq!(said(Write::Remove(&named), ANN), "");
    assert_eq!(said(Write::Remove(&anonymous), Actor::Cluster), "");
}

#[test]
fn a_node_has_entries_for_its_availability_and_outages() {
    let ready = |status| json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
    let outages = |text: &str| json!({"metadata": {"annotations": {ANNOTATION_OUTAGES: text}}});
    let lost = outages(r#"{"last":"2026-01-01T00:00:00Z"}"#);
    let back = outages(r#"{"last":"2026-01-01T00:00:00Z","ended":"2026-01-01T00:00:09Z"}"#);
    let cordoned = json!({"spec": {"unschedulable": true}});
    let taint = |key| json!({"spec": {"taints": [{"key": key, "effect": "NoExecute"}]}});
    for (base, patch, expected) in [
        (&json!({}), &cordoned, "cordoned [ann]"),
        (&cordoned, &taint(TAINT_DRAINED), "drained [ann]"),
        (&cordoned, &taint("other"), ""),
        (&cordoned, &json!({"spec": {"unschedulable": null}}), "activated [ann]"),
        (&ready("True"), &lost, "was lost []"),
        (&lost, &back, "came back []"),
        (&ready("True"), &ready("Unknown"), ""),
        (&ready("Unknown"), &ready("True"), "came back []"),
        (&ready("True"), &ready("False"), "is not ready []"),
    ] {
        assert_eq!(update(NODES, base, patch, ANN), expected, "{base} {patch}");
    }
}

#[test]
fn an_entry_of_the_previous_release_keeps_its_key_and_its_readers() {
    let stored = json!({
        "kind": "Stack", "namespace": "a", "name": "b", "title": "b", "what": "deployment 1 failed",
        "at": "1970-01-01T00:00:09Z", "needs": ["stackdeployments"],
    });
    let entry: HistoryEntry = serde_json::from_value(stored).unwrap();
    let entry = HistoryEntry { id: "a,b,Stack,o1".to_owned(), ..entry };
    assert_eq!(entry.key(), "/pontoon/history/changes/000000000009/a/a,b,Stack,o1");
    assert_eq!(entry.required_resources().unwrap(), [STACK_DEPLOYMENTS, PODS]);

    let key = HistoryEntry { user: "https://id/\u{1b}ann".to_owned(), ..entry }.bounded().key();
    let key = EntryKey::parse(key.as_bytes()).unwrap();
    assert_eq!((key.second, key.id, key.user), (9, "a,b,Stack,o1", "https://id/ ann"));
}
