//! Which volumes keep the pre-deploy command of the stack `shop` from running.

use pontoon_compose::DesiredStack;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{
    ANNOTATION_ARCHIVE_STATUS, ANNOTATION_PROVISIONED_BY, LABEL_HOSTNAME, PROVISIONER_LOCAL,
    TAINT_OUT_OF_SERVICE,
};
use pontoon_model::node_state::LOST;
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_stack_types::StackVersion;
use serde_json::{Value, json};

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};

const SHARE: &str = "driver_opts: {type: nfs, o: 'addr=10.0.0.9', device: ':/data'}";
const CLAIM: &str = "driver: ssd";
const OPT_OUT: &str = "labels: ['pontoon.io/pre-deploy-copy=false']";

/// Its volume has these fields.
fn version(fields: &str) -> DesiredStack {
    let service = "{image: a, volumes: ['data:/data'], x-pre_deploy: {command: migrate}}";
    let file = format!("services: {{db: {service}}}\nvolumes: {{data: {{{fields}}}}}");
    desired("default", "shop", &file)
}

/// Has the claim of that volume on node `a`. Its PersistentVolume has these annotations.
fn cluster(annotations: &Value) -> Cache {
    cluster_with(json!({"metadata": {"name": "a"}}), annotations)
}

fn cluster_with(node: Value, annotations: &Value) -> Cache {
    add_volume(cache_with(&[]), node, annotations)
}

fn add_volume(mut cache: Cache, node: Value, annotations: &Value) -> Cache {
    insert(&mut cache, NODES, node);
    let metadata = json!({"namespace": "default", "name": object_name("shop_data")});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "volume"}});
    insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
    let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [host]}]});
    let volume = json!({
        "metadata": {"name": "volume", "annotations": annotations},
        "spec": {"local": {"path": "/v"}, "nodeAffinity": {"required": terms}},
    });
    insert(&mut cache, PERSISTENT_VOLUMES, volume);
    cache
}

/// The refusal, an hour after the epoch.
fn refusal(desired: &DesiredStack, cache: &Cache) -> Option<String> {
    let scope = SnapshotScope::new(desired, &StackVersion::default(), &[], cache);
    let mut plan = DeploymentPlan::default();
    Copies::wanted(&scope, Timestamp::from_second(3600).unwrap(), cache).add_to(&mut plan);
    let conflict = plan.destructive_changes.pop()?;
    assert!(conflict.is_conflict && conflict.message.contains("pre-deploy-copy=false"));
    Some(conflict.message)
}

#[test]
fn a_volume_that_can_never_have_a_snapshot_needs_its_label_or_a_recorded_opt_out() {
    for fields in [SHARE, CLAIM] {
        let mut cache = cluster(&json!({}));
        assert!(refusal(&version(fields), &cache).is_some(), "{fields}");
        assert_eq!(refusal(&version(&format!("{fields}, {OPT_OUT}")), &cache), None);

        let annotations = json!({ANNOTATION_SNAPSHOT_OPT_OUTS: r#"["shop_data"]"#});
        let metadata = json!({"namespace": "default", "name": "shop", "annotations": annotations});
        insert(&mut cache, STACKS, json!({"metadata": metadata}));
        assert_eq!(refusal(&version(fields), &cache), None);

        // An earlier release has deployed it, so nothing is recorded yet.
        let node = json!({"metadata": {"name": "a"}});
        let upgraded = add_volume(cache_with(&[&version(fields)]), node, &json!({}));
        assert_eq!(refusal(&version(fields), &upgraded), None, "{fields}");
    }
    let memory = version("driver_opts: {type: tmpfs, device: tmpfs}");
    assert_eq!(refusal(&memory, &cluster(&json!({}))), None);
}

fn skipped(copies: &Copies) -> Vec<String> {
    let mut plan = DeploymentPlan::default();
    copies.add_to(&mut plan);
    assert!(plan.destructive_changes.is_empty(), "{plan:?}");
    let lines = plan.changes.into_iter().filter(|line| line.action == PlannedAction::Skip);
    lines.map(|line| line.name).collect()
}

#[test]
fn a_writable_host_path_is_listed_without_stopping_a_migration() {
    let mounts = "['/srv/files:/a', '/srv/themes:/b:ro', '/var/run/docker.sock:/c']";
    let service = format!("{{image: a, volumes: {mounts}, x-pre_deploy: {{command: migrate}}}}");
    let desired = desired("default", "shop", &format!("services: {{web: {service}}}"));
    let cache = cache_with(&[]);
    let scope = SnapshotScope::new(&desired, &StackVersion::default(), &[], &cache);

    assert_eq!(skipped(&Copies::wanted(&scope, Timestamp::UNIX_EPOCH, &cache)), ["/srv/files"]);
}

#[test]
fn a_snapshot_that_an_archive_has_replaced_is_listed_as_skipped() {
    let archived = ["shop_a", "shop_b"].map(|name| (name.to_owned(), "db".to_owned()));
    let mut copies = Copies { archived: archived.into(), ..Copies::default() };
    copies.skip_failed(&[DataCopy { volumes: vec!["shop_a".to_owned()], ..DataCopy::default() }]);

    assert_eq!(skipped(&copies), ["shop_b"]);
}

#[test]
fn only_a_current_archive_counts_as_a_snapshot() {
    let time = |second| Timestamp::from_second(second).unwrap();
    let failure =
        json!({"since": time(0), "at": time(0), "attempts": 1, "kind": "target", "message": ""});
    for (key, value, is_current) in [
        ("behindSince", Value::Null, true),
        ("behindSince", json!(time(3590)), true),
        ("behindSince", json!(time(3000)), false),
        ("position", Value::Null, false),
        ("noWindowSince", json!(time(3590)), false),
        ("isOff", json!(true), false),
        ("failure", failure, false),
    ] {
        let mut record = json!({"service": "db", "windows": [[time(0), time(9)]], "position": 7});
        record[key] = value;
        let cache = cluster(&json!({ANNOTATION_ARCHIVE_STATUS: record.to_string()}));
        assert_eq!(refusal(&version(CLAIM), &cache).is_none(), is_current, "{record}");
    }
}

#[test]
fn a_lost_node_stops_a_migration_until_it_is_declared_off() {
    let local = &json!({ANNOTATION_PROVISIONED_BY: PROVISIONER_LOCAL});
    assert_eq!(refusal(&version(CLAIM), &cluster(local)), None);

    let ready = json!({"type": "Ready", "status": "Unknown", "reason": LOST});
    let mut node = json!({"metadata": {"name": "a"}, "status": {"conditions": [ready]}});
    let cache = cluster_with(node.clone(), local);
    assert!(refusal(&version(CLAIM), &cache).unwrap().contains("pontoon node recover a"));

    node["spec"] = json!({"taints": [{"key": TAINT_OUT_OF_SERVICE, "effect": "NoExecute"}]});
    assert_eq!(refusal(&version(CLAIM), &cluster_with(node, local)), None);
}

#[test]
fn an_image_update_stops_unless_a_snapshot_is_never_possible() {
    let ready = json!({"type": "Ready", "status": "Unknown", "reason": LOST});
    let lost = json!({"metadata": {"name": "a"}, "status": {"conditions": [ready]}});
    let local = json!({ANNOTATION_PROVISIONED_BY: PROVISIONER_LOCAL});
    let opted_out = format!("{CLAIM}, {OPT_OUT}");
    for (fields, mode, annotations, stops) in [
        (CLAIM, "replicated", &local, true),
        (CLAIM, "global", &local, false),
        (opted_out.as_str(), "replicated", &local, false),
        (CLAIM, "replicated", &json!({}), false),
        (SHARE, "replicated", &local, false),
    ] {
        let service = format!("{{image: a, volumes: ['data:/data'], deploy: {{mode: {mode}}}}}");
        let file = format!("services: {{db: {service}}}\nvolumes: {{data: {{{fields}}}}}");
        let desired = &desired("default", "shop", &file);
        let scope = SnapshotScope { desired, upgraded: desired.services.iter().collect() };
        let cache = cluster_with(lost.clone(), annotations);

        let conflicts = Copies::wanted(&scope, Timestamp::UNIX_EPOCH, &cache).conflicts();
        let found = conflicts.iter().any(|it| it.message.contains("before the image update"));
        assert_eq!(found, stops, "{fields}, {mode}, {annotations}");
    }
}
