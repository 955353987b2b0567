//! Tests of where tasks with named volumes start, in a simulated cluster of the nodes `a` to `c`.

use pontoon_cache::Key;
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_CONTAINER, ANNOTATION_DOCKER_VOLUME,
    ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY, ANNOTATION_RECORDS_VOLUMES,
    ANNOTATION_UPDATE, ANNOTATION_VOLUME_HOLD, LABEL_DOCKER_SERVICE, LABEL_HOSTNAME,
    PROVISIONER_DOCKER,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{DEPLOYMENTS, NODES, PERSISTENT_VOLUMES};
use serde_json::{Value, json};

use crate::Propagation;
use crate::simulator::SimulatedWorld;

/// A cluster in which these nodes have a volume `data`, each with this use.
fn with_records(seed: u64, records: &[(&str, Value)]) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 3);
    for node in ["a", "b", "c"] {
        let patch = json!({"metadata": {"annotations": {ANNOTATION_RECORDS_VOLUMES: "true"}}});
        world.patch(&Key::new(NODES, None, node), patch);
    }
    records.iter().for_each(|(node, used)| add_record(&mut world, node, used));
    world
}

fn add_record(world: &mut SimulatedWorld, node: &str, used: &Value) {
    let annotations = json!({
        ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: "data",
        ANNOTATION_DOCKER_VOLUME_USE: used.to_string(),
    });
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, "local": {"path": "/v"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
    });
    let metadata = json!({"name": format!("on-{node}"), "annotations": annotations});
    world.create(PERSISTENT_VOLUMES, None, json!({"metadata": metadata, "spec": spec}));
    world.settle(1);
}

/// Creates the service `web` with the volume `data`.
fn deploy(world: &mut SimulatedWorld, replicas: usize) {
    let labels = json!({LABEL_DOCKER_SERVICE: "web"});
    let settings = json!({"volumes": {"mount-0": {"name": "data"}}}).to_string();
    let template = json!({
        "metadata": {"labels": labels, "annotations": {ANNOTATION_CONTAINER: settings}},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    let metadata =
        json!({"name": "web", "labels": labels, "annotations": {ANNOTATION_UPDATE: "{}"}});
    world.create(DEPLOYMENTS, Some("default"), json!({"metadata": metadata, "spec": spec}));
    world.settle(30);
}

/// The nodes of the tasks, with `-` for one that waits.
fn nodes(world: &SimulatedWorld) -> String {
    let pods = world.pods();
    let mut nodes: Vec<&str> = pods.iter().map(|pod| pod.node_name().unwrap_or("-")).collect();
    nodes.sort_unstable();
    nodes.concat()
}

#[test]
fn a_new_service_finds_the_volumes_of_its_slots() {
    let slot = |slot: &str, time: i64| json!({"bytes": 9, "slots": {slot: time}});
    for seed in 0..4 {
        for (records, replicas, expected) in [
            (vec![("c", json!({"bytes": 9}))], 1, "c"),
            (vec![("a", json!({"bytes": 0})), ("b", json!({"bytes": 9}))], 1, "b"),
            (vec![("a", slot("web.1", 1)), ("c", slot("web.1", 2))], 1, "c"),
            (vec![("b", slot("web.1", 1)), ("c", slot("web.2", 1))], 2, "bc"),
            (vec![("c", json!({"bytes": 9}))], 3, "abc"),
        ] {
            let mut world = with_records(seed, &records);
            deploy(&mut world, replicas);
            assert_eq!(nodes(&world), expected, "{records:?}");
        }
    }
}

#[test]
fn a_task_waits_for_a_held_volume_and_follows_it() {
    let used = json!({"bytes": 9, "slots": {"web.1": 1}});
    let mut world = with_records(0, &[("c", used.clone())]);
    deploy(&mut world, 1);

    let record = Key::new(PERSISTENT_VOLUMES, None, "on-c");
    world.patch(&record, json!({"metadata": {"annotations": {ANNOTATION_VOLUME_HOLD: "me"}}}));
    world.settle(1);
    world.delete(&Key::of_pod(&world.pods()[0]), Propagation::Background);
    world.settle(30);
    assert_eq!(nodes(&world), "-");

    // The history of the slot still says `c`.
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["b"]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
    let metadata = json!({"annotations": {ANNOTATION_VOLUME_HOLD: null}});
    world.patch(&record, json!({"metadata": metadata, "spec": {"nodeAffinity": affinity}}));
    world.settle(30);
    assert_eq!(nodes(&world), "b");
}

#[test]
fn no_task_makes_a_new_volume_while_one_of_its_name_awaits_its_data() {
    let mut world = with_records(0, &[("lost", json!({"bytes": 9}))]);
    let annotations = json!({ANNOTATION_VOLUME_HOLD: "x", ANNOTATION_AWAITS_RESTORE: "x"});
    let record = Key::new(PERSISTENT_VOLUMES, None, "on-lost");
    world.patch(&record, json!({"metadata": {"annotations": annotations}}));

    deploy(&mut world, 2);
    assert_eq!(nodes(&world), "--");
}
