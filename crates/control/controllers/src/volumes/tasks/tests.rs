//! Tests of where tasks with named volumes start, in a simulated cluster of the nodes `a` to `c`.

use pontoon_cache::Key;
use pontoon_model::docker_volumes::required_volumes;
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_CONTAINER, ANNOTATION_DOCKER_LABELS,
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PLACEMENT,
    ANNOTATION_PROVISIONED_BY, ANNOTATION_RECORDED_VOLUMES, ANNOTATION_RECORDS_VOLUMES,
    ANNOTATION_RESTORED_AT, ANNOTATION_UPDATE, ANNOTATION_VOLUME_HOLD, ANNOTATION_WAIT_FOR_NODE,
    LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK, LABEL_HOSTNAME, LABEL_LEAVE_VOLUMES,
    LABEL_VOLUME_GROUP, PROVISIONER_DOCKER, TAINT_DRAINED,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{DAEMON_SETS, DEPLOYMENTS, JOBS, NODES, PERSISTENT_VOLUMES, STACKS};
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
    world.create(DEPLOYMENTS, Some("default"), service("web", replicas, &["data"]));
    world.settle(30);
}

/// Creates a service of the stack `shop` in this [`pontoon_model::stack_volumes::VolumeGroup`].
fn create_in_group(world: &mut SimulatedWorld, mut service: Value, group: &Value) {
    let labels = json!({LABEL_VOLUME_GROUP: group.to_string()});
    service["metadata"]["annotations"][ANNOTATION_DOCKER_LABELS] = json!(labels.to_string());
    service["metadata"]["labels"][LABEL_DOCKER_STACK] = json!("shop");
    world.create(DEPLOYMENTS, Some("default"), service);
}

fn service(name: &str, replicas: usize, volumes: &[&str]) -> Value {
    let labels = json!({LABEL_DOCKER_SERVICE: name});
    let volumes = Value::from_iter(volumes.iter().map(|name| (*name, json!({"name": name}))));
    let settings = json!({"volumes": volumes}).to_string();
    let template = json!({
        "metadata": {"labels": labels, "annotations": {ANNOTATION_CONTAINER: settings}},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    let metadata =
        json!({"name": name, "labels": labels, "annotations": {ANNOTATION_UPDATE: "{}"}});
    json!({"metadata": metadata, "spec": spec})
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

/// Deploys `web` in a stack that requires the volume `data` which node `c` once had.
fn deploy_with_required_volume(world: &mut SimulatedWorld) {
    create_stack_that_requires(world, &json!("first"));
    let mut web = service("web", 1, &["data"]);
    web["metadata"]["labels"][LABEL_DOCKER_STACK] = json!("shop");
    world.create(DEPLOYMENTS, Some("default"), web);
    world.settle(30);
}

fn create_stack_that_requires(world: &mut SimulatedWorld, user: &Value) {
    let recorded = json!([
        {"name": "data", "id": "on-c", "service": "web", "user": user, "state": "required"},
    ]);
    let annotations = json!({ANNOTATION_RECORDED_VOLUMES: recorded.to_string()});
    let stack = json!({"metadata": {"name": "shop", "annotations": annotations}, "spec": {}});
    world.create(STACKS, Some("default"), stack);
    world.settle(1);
}

#[test]
fn only_the_replica_or_node_of_a_missing_volume_waits_for_it() {
    for (resource, user, waiting, running) in [
        (DEPLOYMENTS, json!({"replica": 2}), "-a", "ac"),
        (DAEMON_SETS, json!({"node": "c"}), "-ab", "abc"),
    ] {
        let mut world = with_records(0, &[("a", json!({"bytes": 9, "slots": {"web.1": 1}}))]);
        create_stack_that_requires(&mut world, &user);
        let mut web = service("web", 2, &["data"]);
        web["metadata"]["labels"][LABEL_DOCKER_STACK] = json!("shop");
        if user["node"].is_string() {
            web["spec"].as_object_mut().unwrap().remove("replicas");
        }
        world.create(resource, Some("default"), web);
        world.settle(30);
        assert_eq!(nodes(&world), waiting);

        add_record(&mut world, "c", &json!({"bytes": 9, "slots": {"web.2": 1}}));
        world.settle(30);
        assert_eq!(nodes(&world), running);
        let pods = world.pods();
        let required = pods.iter().flat_map(|pod| required_volumes(pod).into_values());
        assert_eq!(Vec::from_iter(required), ["on-c"]);
    }
}

#[test]
fn a_task_gets_its_required_volume_and_no_namesake() {
    let used = json!({"bytes": 9});
    for seed in 0..4 {
        let mut world = with_records(seed, &[("a", used.clone()), ("c", used.clone())]);
        deploy_with_required_volume(&mut world);

        assert_eq!(nodes(&world), "c");
        assert_eq!(required_volumes(&world.pods()[0])["data"], "on-c");
    }
}

#[test]
fn a_task_waits_until_its_required_volume_is_restored() {
    let mut world = with_records(0, &[]);
    deploy_with_required_volume(&mut world);
    assert_eq!(nodes(&world), "-");

    add_record(&mut world, "b", &json!({"bytes": 9}));
    world.settle(30);
    assert_eq!(nodes(&world), "-");

    let restored = json!({"metadata": {"annotations": {ANNOTATION_RESTORED_AT: "now"}}});
    world.patch(&Key::new(PERSISTENT_VOLUMES, None, "on-b"), restored);
    world.settle(30);
    assert_eq!(nodes(&world), "b");
    assert_eq!(required_volumes(&world.pods()[0])["data"], "on-b");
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
fn a_task_leaves_a_drained_or_excluded_node_only_by_consent() {
    let service = Key::new(DEPLOYMENTS, Some("default"), "web");
    let taints = json!([{"key": TAINT_DRAINED, "effect": "NoExecute"}]);
    let drain = json!({"spec": {"unschedulable": true, "taints": taints}});
    let placement = json!({ANNOTATION_PLACEMENT: r#"{"constraints":["node.hostname!=c"]}"#});
    let exclude = json!({"spec": {"template": {"metadata": {"annotations": placement}}}});
    let leave = |item: &str| json!({ANNOTATION_DOCKER_LABELS: json!({LABEL_LEAVE_VOLUMES: item}).to_string()});

    for (key, change, consent, leaves) in [
        (&Key::new(NODES, None, "c"), &drain, json!({ANNOTATION_WAIT_FOR_NODE: "false"}), true),
        (&service, &exclude, leave("data@c"), true),
        (&service, &exclude, leave("data@b"), false),
    ] {
        let mut world = with_records(0, &[("c", json!({"bytes": 9, "slots": {"web.1": 1}}))]);
        deploy(&mut world, 1);
        world.patch(key, change.clone());
        world.settle(60);
        assert_eq!(nodes(&world), "-", "{change}");

        world.patch(&service, json!({"metadata": {"annotations": consent}}));
        world.settle(60);
        assert_eq!(["a", "b"].contains(&nodes(&world).as_str()), leaves, "{consent}");
    }
}

#[test]
fn a_job_runs_where_its_data_is() {
    for node in ["a", "b", "c"] {
        let mut world = with_records(0, &[(node, json!({"bytes": 9}))]);
        let mut job = service("report", 1, &["data"]);
        job["spec"].as_object_mut().unwrap().remove("replicas");
        job["spec"]["template"]["spec"]["restartPolicy"] = json!("Never");

        world.create(JOBS, Some("default"), job);
        world.settle(10);
        assert_eq!(nodes(&world), node);
    }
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

#[test]
fn the_services_of_a_group_get_one_node() {
    let group = json!({
        "volumes": ["x", "y"], "constraints": ["node.hostname!=a"], "allReplicas": true,
    });
    for seed in 0..16 {
        let mut world = with_records(seed, &[]);
        create_in_group(&mut world, service("first", 2, &["x"]), &group);
        create_in_group(&mut world, service("second", 1, &["y"]), &group);
        world.settle(30);
        create_in_group(&mut world, service("later", 1, &["x", "y"]), &group);
        world.settle(30);
        assert!(["bbbb", "cccc"].contains(&nodes(&world).as_str()), "{}", nodes(&world));
    }
}

#[test]
fn a_group_goes_to_its_data_and_a_split_stays() {
    let slot = |slot: &str| json!({"bytes": 9, "slots": {slot: 1}});
    for (records, replicas, all_replicas, expected) in [
        (vec![("a", json!({"bytes": 0})), ("c", json!({"bytes": 9}))], 2, true, "ccc"),
        (vec![("a", slot("web.1")), ("b", slot("media.1"))], 1, true, "ab"),
        (vec![("b", slot("media.1"))], 3, false, "abbc"),
    ] {
        let mut world = with_records(0, &records);
        let group = json!({"volumes": ["data"], "allReplicas": all_replicas});
        create_in_group(&mut world, service("web", replicas, &["data"]), &group);
        create_in_group(&mut world, service("media", 1, &["data"]), &group);
        world.settle(30);
        assert_eq!(nodes(&world), expected, "{records:?}");
    }
}

#[test]
fn the_replicas_of_a_stack_spread_although_they_start_before_the_old_ones_stop() {
    for seed in 0..16 {
        let mut world = with_records(seed, &[]);
        let spec = json!({"version": {"files": {"compose.yaml": "services: {}"}}});
        world.create(STACKS, Some("default"), json!({"metadata": {"name": "shop"}, "spec": spec}));
        let mut web = service("web", 2, &[]);
        let policy = json!({"update": {"Parallelism": 0, "Order": "start-first"}});
        web["metadata"]["annotations"][ANNOTATION_UPDATE] = json!(policy.to_string());
        create_in_group(&mut world, web, &json!({}));
        world.settle(30);

        let template = json!({"metadata": {"annotations": {"version": "2"}}});
        let key = Key::new(DEPLOYMENTS, Some("default"), "web");
        world.patch(&key, json!({"spec": {"template": template}}));
        world.settle(120);
        assert!(["ab", "ac", "bc"].contains(&nodes(&world).as_str()), "{}", nodes(&world));
    }
}
