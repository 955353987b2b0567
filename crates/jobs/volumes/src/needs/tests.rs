//! The needs of the Docker volume `shop_old` on node `a`, in clusters with and without its stack.

use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE,
    ANNOTATION_PROVISIONED_BY, ANNOTATION_RECORDED_VOLUMES, LABEL_EXACT_DEVICE, LABEL_HOSTNAME,
    PROVISIONER_DOCKER,
};
use pontoon_model::object::Object;
use pontoon_model::resource::{
    DEPLOYMENTS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, Resource, STACK_DEPLOYMENTS,
    STATEFUL_SETS,
};
use pontoon_model::stack::DeploymentPhase::{self, RolledBack, RollingOut, Succeeded};
use serde_json::{Value, json};

use super::*;
use crate::locks::LockOwner;

const NAME: &str = "shop_old";

fn insert(cache: &mut Cache, resource: &'static Resource, mut value: Value) {
    let name = value["metadata"]["name"].as_str().unwrap().to_owned();
    let namespace = resource.namespaced.then_some("default");
    if resource.namespaced {
        value["metadata"]["namespace"] = json!("default");
    }
    value["metadata"]["uid"] = json!(format!("{}/{name}", resource.plural));
    let object = Object::from_value(resource, value, 1).unwrap();
    cache.apply(resource, namespace, &name, Some(object)).unwrap();
}

/// A cluster with only the volume, which has these labels. Its identity is `id`.
fn cluster(labels: &Value) -> Cache {
    let mut cache = Cache::default();
    add_volume(&mut cache, ["a", "id", "claim"], &json!({"labels": labels}));
    cache
}

fn add_volume(cache: &mut Cache, [node, id, claim]: [&str; 3], used: &Value) {
    insert(cache, NODES, json!({"metadata": {"name": node}}));
    let annotations = json!({
        ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: NAME,
        ANNOTATION_DOCKER_VOLUME_USE: used.to_string(),
    });
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
    let spec = json!({
        "claimRef": {"namespace": "default", "name": claim}, "local": {"path": "/v"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
    });
    let metadata = json!({"name": id, "annotations": annotations});
    insert(cache, PERSISTENT_VOLUMES, json!({"metadata": metadata, "spec": spec}));
    let metadata = json!({"name": claim, "annotations": {ANNOTATION_DOCKER_VOLUME: NAME}});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": id}});
    insert(cache, PERSISTENT_VOLUME_CLAIMS, claim);
}

fn recorded(id: &str, state: &str) -> Value {
    let volume =
        json!({"name": NAME, "id": id, "service": "shop_db", "path": "/db", "state": state});
    json!({ANNOTATION_RECORDED_VOLUMES: json!([volume]).to_string()})
}

/// Adds the stack `shop` with these deployments, each a phase and a version. They begin at 9, so
/// that their order isn't that of their names.
fn add_stack(cache: &mut Cache, annotations: &Value, deployments: &[(DeploymentPhase, Value)]) {
    insert(cache, STACKS, json!({"metadata": {"name": "shop", "annotations": annotations}}));
    let owner = json!({"apiVersion": "pontoon.io/v1", "kind": "Stack", "name": "shop", "uid": "stacks/shop"});
    for (number, (phase, version)) in (9..).zip(deployments) {
        let deployment = json!({
            "metadata": {"name": format!("shop-{number}"), "ownerReferences": [owner]},
            "spec": {"stack": "shop", "version": version}, "status": {"phase": phase},
        });
        insert(cache, STACK_DEPLOYMENTS, deployment);
    }
}

fn with_undo(volume: &str) -> Value {
    let previous = json!({"data": {"volume": volume, "path": "/db"}});
    json!({"controls": {"databases": {"db": {"previous": previous}}}})
}

fn add_service(cache: &mut Cache, replicas: u32) {
    let settings = json!({"volumes": {"data": {"name": NAME}}}).to_string();
    let template = json!({"metadata": {"annotations": {ANNOTATION_CONTAINER: settings}}});
    let spec = json!({"replicas": replicas, "selector": {}, "template": template});
    let metadata = json!({"name": "web", "labels": {LABEL_DOCKER_STACK: "shop"}});
    insert(cache, DEPLOYMENTS, json!({"metadata": metadata, "spec": spec}));
}

fn shown(cache: &Cache, claim: &str, locks: &[VolumeLock]) -> String {
    let claim = cache.get::<PersistentVolumeClaim>(Some("default"), claim).unwrap();
    let needs = VolumeNeeds::new(cache, locks).of(claim);
    Vec::from_iter(needs.iter().map(Need::to_string)).join(", ")
}

fn needs(cache: &Cache) -> String {
    shown(cache, "claim", &[])
}

#[test]
fn an_undo_needs_its_volume_until_a_deployment_without_it_has_succeeded() {
    for (first, second, expected) in [
        ((Succeeded, json!({})), (RollingOut, with_undo("old")), "undo of shop/db"),
        ((Succeeded, json!({})), (RolledBack, with_undo("old")), ""),
        ((Succeeded, with_undo("old")), (RollingOut, json!({})), "undo of shop/db"),
        ((Succeeded, with_undo("old")), (RolledBack, json!({})), "undo of shop/db"),
        ((Succeeded, with_undo("old")), (Succeeded, json!({})), ""),
    ] {
        let mut cache = cluster(&json!({}));
        let deployments = [first, second];
        add_stack(&mut cache, &json!({}), &deployments);
        assert_eq!(needs(&cache), expected, "{deployments:?}");
    }
}

#[test]
fn an_undo_needs_the_recorded_volume_and_no_namesake() {
    for volume in ["old", ""] {
        for (id, expected) in [("id", "undo of shop/db"), ("deleted", "")] {
            let mut cache = cluster(&json!({}));
            add_stack(&mut cache, &recorded(id, "former"), &[(Succeeded, with_undo(volume))]);
            assert_eq!(needs(&cache), expected, "{volume:?} {id}");
        }
    }
}

#[test]
fn a_stack_needs_a_volume_by_its_record_or_label_and_never_by_its_name() {
    let own = json!({LABEL_DOCKER_STACK: "shop"});
    for (labels, annotations, is_stopped, expected) in [
        (json!({}), json!({}), true, ""),
        (json!({}), recorded("id", "mounted"), true, "stack shop"),
        (json!({}), recorded("id", "required"), false, "stack shop"),
        (json!({}), recorded("id", "former"), true, "earlier version of shop"),
        (own.clone(), json!({}), true, "stack shop"),
        (own, json!({}), false, "earlier version of shop"),
    ] {
        let mut cache = cluster(&labels);
        add_stack(&mut cache, &annotations, &[(Succeeded, json!({"stopped": is_stopped}))]);
        assert_eq!(needs(&cache), expected, "{labels} {annotations}");
    }
}

#[test]
fn a_removed_stack_needs_its_volumes_unless_docker_deployed_it() {
    assert_eq!(needs(&cluster(&json!({LABEL_DOCKER_STACK: "shop"}))), "");
    let labels = json!({LABEL_DOCKER_STACK: "shop", LABEL_EXACT_DEVICE: "true"});
    assert_eq!(needs(&cluster(&labels)), "removed stack shop");

    let mut cache = cluster(&json!({}));
    let metadata = json!({
        "name": "shop-databases", "labels": {LABEL_RETAINED: "true"},
        "annotations": recorded("id", "former"),
    });
    let spec = json!({"stack": "shop", "version": with_undo("old")});
    insert(&mut cache, STACK_DEPLOYMENTS, json!({"metadata": metadata, "spec": spec}));
    assert_eq!(needs(&cache), "removed stack shop");
}

#[test]
fn a_service_without_replicas_needs_its_volume_and_its_copy() {
    let mut cache = cluster(&json!({}));
    add_service(&mut cache, 0);
    assert_eq!(needs(&cache), "web");

    let databases = json!({"db": {"copy": {"data": {"volume": "old"}}}});
    add_stack(
        &mut cache,
        &json!({}),
        &[(Succeeded, json!({"controls": {"databases": databases}}))],
    );
    assert_eq!(needs(&cache), "copy of shop/db, stack shop");
}

#[test]
fn a_service_does_not_need_the_volume_that_it_has_left_behind() {
    let mut cache = Cache::default();
    let last_used_at = |second: i64| json!({"bytes": 1, "slots": {"web.1": second}});
    add_volume(&mut cache, ["a", "id-a", "left"], &last_used_at(1));
    add_service(&mut cache, 1);
    assert_eq!(shown(&cache, "left", &[]), "web");

    add_volume(&mut cache, ["b", "id-b", "present"], &last_used_at(2));
    assert_eq!(shown(&cache, "left", &[]), "");
    assert_eq!(shown(&cache, "present", &[]), "web");
}

#[test]
fn a_stateful_set_needs_only_its_own_claims() {
    let mut cache = Cache::default();
    let templates = json!([{"metadata": {"name": "data"}}]);
    let spec = json!({"selector": {}, "template": {}, "volumeClaimTemplates": templates});
    insert(&mut cache, STATEFUL_SETS, json!({"metadata": {"name": "db"}, "spec": spec}));

    for (claim, expected) in [("data-db-7", "db"), ("data-db-old-7", ""), ("data-db-old", "")] {
        insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, json!({"metadata": {"name": claim}}));
        assert_eq!(shown(&cache, claim, &[]), expected, "{claim}");
    }
}

#[test]
fn an_operation_needs_the_volumes_that_it_has_locked() {
    for (name, expected) in [(NAME, "operation: move"), ("other", "")] {
        let lock = VolumeLock {
            owner: LockOwner::Operation { kind: "test".to_owned(), id: "1".to_owned() },
            title: "move".to_owned(),
            volumes: vec![LockedVolume::named("default", name)],
        };
        assert_eq!(shown(&cluster(&json!({})), "claim", &[lock]), expected);
    }
}

#[test]
fn a_volume_is_only_lost_once_its_node_is_known_to_be_off() {
    let mut cache = cluster(&json!({}));
    let volume = cache.get::<PersistentVolume>(None, "id").unwrap().clone();
    assert!(!is_lost(&volume, &cache));

    cache.apply(NODES, None, "a", None).unwrap();
    assert!(is_lost(&volume, &cache));
}

#[test]
fn each_deletion_yields_to_its_needs() {
    let deletions = [
        ('r', Deletion::Remove { is_forced: false }),
        ('R', Deletion::Remove { is_forced: true }),
        ('d', Deletion::Docker),
        ('p', Deletion::Prune),
        ('o', Deletion::Object { has_data: true }),
        ('O', Deletion::Object { has_data: false }),
    ];
    let stack = || StackName::new("default", "shop");
    let name = || "db".to_owned();
    for (need, refused, advice) in [
        (Need::Operation(name()), "rRdpoO", "try again"),
        (Need::Undo { stack: stack(), database: name() }, "rRdpoO", "db undo db --discard"),
        (Need::Copy { stack: stack(), database: name() }, "rRdpoO", "db rm db-copy"),
        (Need::Replica(name()), "rRdpo", "in use by db"),
        (Need::Pod(name()), "rR", "in use by db"),
        (Need::Stack(stack()), "rdpo", "--force"),
        (Need::Workload(name()), "rp", "--force"),
        (Need::Rollback(stack()), "p", "earlier version"),
        (Need::RemovedStack(stack()), "p", "removed stack"),
    ] {
        let needs = BTreeSet::from([need]);
        for (letter, deletion) in deletions {
            let refusal = deletion.refusal(NAME, &needs);
            assert_eq!(refusal.is_some(), refused.contains(letter), "{needs:?} {deletion:?}");
            assert!(refusal.is_none_or(|text| text.contains(advice)), "{needs:?}");
        }
    }
}
