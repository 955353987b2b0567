//! Tests for updates as in Swarm: order, parallelism, failures and rollbacks, and the slots of
//! tasks.
//!
//! `SimulatedWorld::with_nodes(seed, 3)` is a simulated cluster with the nodes `a`, `b` and `c`,
//! and `settle(30)` runs it for 30 seconds. Pods of the images `succeeds` and `fails` end by
//! themselves.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Key;
use pontoon_model::docker::{ObjectContent, PreviousService, previous_revision};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_PLACEMENT, ANNOTATION_RESTART, ANNOTATION_SLOT,
    ANNOTATION_STOP_FIRST, ANNOTATION_UPDATE, ANNOTATION_UPDATE_STATUS, CONDITION_DISK_UNWRITABLE,
    LABEL_CONTROL_PLANE, LABEL_DOCKER_SERVICE,
};
use pontoon_model::resource;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::rollouts::{PodLimits, images, limit_pods};
use super::{SEEDS, count, deploy, deployment_key, image_patch, random_histories};
use crate::plan::Propagation;
use crate::simulator::SimulatedWorld;

const NODES: [&str; 3] = ["a", "b", "c"];

/// The specification of a service that never restarts its tasks.
pub(super) fn spec(image: &str) -> Value {
    let labels = json!({LABEL_DOCKER_SERVICE: "web"});
    let annotations = json!({ANNOTATION_RESTART: r#"{"condition": "none"}"#});
    json!({
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels, "annotations": annotations},
                     "spec": {"containers": [{"name": "c", "image": image}]}},
    })
}

/// A replicated service. `update` has its settings, as in Docker's API.
pub(super) fn service(replicas: usize, update: &Value) -> Value {
    let mut spec = spec("one");
    spec["replicas"] = json!(replicas);
    let annotations = json!({ANNOTATION_UPDATE: json!({"update": update}).to_string()});
    let labels = json!({LABEL_DOCKER_SERVICE: "web"});
    json!({"metadata": {"name": "web", "labels": labels, "annotations": annotations}, "spec": spec})
}

/// A cluster in which the service runs.
fn start(seed: u64, replicas: usize, update: &Value) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, NODES.len());
    world.create(resource::DEPLOYMENTS, Some("default"), service(replicas, update));
    world.settle(30);
    assert_eq!(world.count_ready(), replicas);
    world
}

/// Updates the image as the API does: the state of the last update goes.
fn update(world: &mut SimulatedWorld, image: &str) {
    let mut patch = image_patch(image);
    patch["metadata"]["annotations"] = json!({ANNOTATION_UPDATE_STATUS: null});
    world.patch(&deployment_key("web"), patch);
}

/// The state and the message of the service's update.
fn update_status(world: &SimulatedWorld, workload: &Key) -> (String, String) {
    let annotations = &world.api.objects[workload]["metadata"]["annotations"];
    let Some(status) = annotations[ANNOTATION_UPDATE_STATUS].as_str() else {
        return Default::default();
    };
    let status: Value = serde_json::from_str(status).unwrap();
    let text = |field: &str| status[field].as_str().unwrap().to_owned();
    (text("state"), text("message"))
}

/// The images of the pods in each slot that are not terminating.
fn images_by_slot(world: &SimulatedWorld) -> BTreeMap<u32, Vec<String>> {
    let mut images: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    let pods = world.api.pods().map(|(_, pod)| pod);
    for pod in pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
        let slot = pod["metadata"]["annotations"][ANNOTATION_SLOT].as_str().unwrap();
        let image = pod["spec"]["containers"][0]["image"].as_str().unwrap();
        images.entry(slot.parse().unwrap()).or_default().push(image.to_owned());
    }
    images
}

/// Checks that the slots have one pod each, all of this image.
fn assert_slots(world: &SimulatedWorld, slots: impl IntoIterator<Item = u32>, image: &str) {
    let expected = slots.into_iter().map(|slot| (slot, vec![image.to_owned()]));
    let expected: BTreeMap<u32, Vec<String>> = expected.collect();
    assert_eq!(images_by_slot(world), expected);
}

/// Checks after every later step that no two pods of a slot may run.
fn forbid_two_tasks_in_a_slot(world: &mut SimulatedWorld) {
    world.invariant = Some(Box::new(|world: &SimulatedWorld| {
        let mut slots = BTreeSet::new();
        let may_run = |pod: &&Value| {
            let phase = pod["status"]["phase"].as_str().unwrap_or_default();
            let is_gone = pod["metadata"]["deletionGracePeriodSeconds"] == 0;
            !["Succeeded", "Failed"].contains(&phase) && !is_gone
        };
        for pod in world.api.pods().map(|(_, pod)| pod).filter(may_run) {
            let slot = &pod["metadata"]["annotations"][ANNOTATION_SLOT];
            assert!(slots.insert(slot.to_string()), "two tasks in slot {slot}");
        }
    }));
}

#[test]
fn a_task_stops_before_its_replacement_starts() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 5, &json!({"Parallelism": 2}));
        forbid_two_tasks_in_a_slot(&mut world);
        update(&mut world, "two");
        world.settle(60);
        assert_slots(&world, 1..=5, "two");
        let message = "update completed".to_owned();
        assert_eq!(
            update_status(&world, &deployment_key("web")),
            ("completed".to_owned(), message)
        );
        assert_eq!(world.api.created["pods"], 10);
    }
}

/// A global service with these settings of its updates.
fn global_service(update: &Value) -> Value {
    let mut service = service(0, update);
    service["spec"] = spec("one");
    service
}

/// A replicated service with one task, which writes to a volume with these options.
fn service_with_volume(options: &Value) -> Value {
    let mut service = service(1, &json!({}));
    let template = &mut service["spec"]["template"];
    let settings = json!({"volumes": {"v": {"name": "data", "options": options}}});
    template["metadata"]["annotations"][ANNOTATION_CONTAINER] = json!(settings.to_string());
    template["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    template["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    service
}

fn only_pod(world: &SimulatedWorld) -> Key {
    let pods: Vec<Key> = world.api.pods().map(|(key, _)| key.clone()).collect();
    assert_eq!(pods.len(), 1, "{pods:?}");
    pods[0].clone()
}

/// Sets or clears a condition of the node `a`.
fn set_condition(world: &mut SimulatedWorld, name: &str, status: &str) {
    let node = Key::new(resource::NODES, None, "a");
    let mut conditions = world.api.objects[&node]["status"]["conditions"].clone();
    let all = conditions.as_array_mut().unwrap();
    all.retain(|condition| condition["type"] != name);
    all.push(json!({"type": name, "status": status}));
    world.report(&node, json!({"conditions": conditions}));
    world.settle(30);
}

#[test]
fn tasks_tell_their_node_the_update_order() {
    for (order, expected) in [("stop-first", "true"), ("start-first", "false")] {
        let update = json!({"Order": order});
        for (kind, body) in [
            (resource::DEPLOYMENTS, service(1, &update)),
            (resource::DAEMON_SETS, global_service(&update)),
        ] {
            let mut world = SimulatedWorld::with_nodes(0, 1);
            world.create(kind, Some("default"), body);
            world.settle(30);
            let pod = &world.api.objects[&only_pod(&world)];
            assert_eq!(pod["metadata"]["annotations"][ANNOTATION_STOP_FIRST], expected);
        }
    }
}

#[test]
fn a_deleted_task_on_shared_storage_stops_before_any_node_gets_its_replacement() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, NODES.len());
        let service = service_with_volume(&json!({"type": "nfs", "device": ":/data"}));
        world.create(resource::DEPLOYMENTS, Some("default"), service);
        world.settle(30);

        forbid_two_tasks_in_a_slot(&mut world);
        for _ in 0..5 {
            world.delete(&only_pod(&world), Propagation::Background);
            world.settle(30);
        }
        assert_eq!((world.count_ready(), world.api.created["pods"]), (1, 6));
    }
}

#[test]
fn a_task_keeps_running_while_its_successor_could_not_start() {
    let mut world = SimulatedWorld::with_nodes(0, 1);
    world.create(resource::DEPLOYMENTS, Some("default"), service_with_volume(&json!({})));
    world.settle(30);
    set_condition(&mut world, CONDITION_DISK_UNWRITABLE, "True");

    let annotations = json!({"changed": "yes"});
    let change = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
    world.patch(&deployment_key("web"), change);
    world.settle(60);
    assert_eq!((world.count_ready(), world.api.created["pods"]), (1, 1));

    set_condition(&mut world, CONDITION_DISK_UNWRITABLE, "False");
    assert_eq!((world.count_ready(), world.api.created["pods"]), (1, 2));
}

#[test]
fn an_evicted_global_task_returns_when_the_pressure_has_ended() {
    let mut world = SimulatedWorld::with_nodes(0, 1);
    world.create(resource::DAEMON_SETS, Some("default"), global_service(&json!({})));
    world.settle(30);
    set_condition(&mut world, "MemoryPressure", "True");

    let evicted = json!({"phase": "Failed", "reason": "Evicted", "conditions": []});
    world.report(&only_pod(&world), evicted);
    world.settle(60);
    assert_eq!((world.count_ready(), world.api.created["pods"]), (0, 1));

    set_condition(&mut world, "MemoryPressure", "False");
    assert_eq!((world.count_ready(), world.api.created["pods"]), (1, 2));
}

#[test]
fn a_replacement_can_start_first() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 4, &json!({"Parallelism": 2, "Order": "start-first"}));
        limit_pods(&mut world, PodLimits { min_ready: 4, max_pods: 6 });
        update(&mut world, "two");
        world.settle(60);
        assert_slots(&world, 1..=4, "two");
    }
}

#[test]
fn one_task_is_replaced_after_the_other() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 3, &json!({"Delay": 20_000_000_000_u64}));
        limit_pods(&mut world, PodLimits { min_ready: 2, max_pods: 3 });
        update(&mut world, "two");
        for (seconds, updated) in [(10, 1), (20, 2), (20, 3)] {
            world.settle(seconds);
            let images = images_by_slot(&world).into_values().flatten();
            assert_eq!(images.filter(|image| image == "two").count(), updated);
        }
    }
}

#[test]
fn a_failed_task_pauses_the_update() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 4, &json!({"Delay": 10_000_000_000_u64}));
        update(&mut world, "fails");
        world.settle(60);
        let (state, message) = update_status(&world, &deployment_key("web"));
        assert_eq!(state, "paused");
        let cause = "update paused due to failure or early termination of task ";
        assert!(message.starts_with(cause), "{message}");
        assert_eq!(world.count_ready(), 3);
        // Another version resumes it. The failed task keeps its slot until then.
        assert_eq!(images_by_slot(&world).len(), 4);
        update(&mut world, "two");
        world.settle(60);
        assert_slots(&world, 1..=4, "two");
    }
}

/// Records the present state of the service, as the API does before an update.
fn record_previous(world: &mut SimulatedWorld) {
    let content = |key: &Key| {
        let object = &world.api.objects[key];
        let texts = |field: &str| {
            let texts = object["metadata"][field].clone();
            serde_json::from_value(texts).unwrap_or_default()
        };
        let (labels, annotations) = (texts("labels"), texts("annotations"));
        ObjectContent { labels, annotations, spec: object["spec"].clone() }
    };
    let service = Key::new(resource::SERVICES, Some("default"), "web");
    let (workload, service) = (content(&deployment_key("web")), Some(content(&service)));
    let owner = &world.api.objects[&deployment_key("web")]["metadata"]["uid"];
    let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": owner});
    let metadata = json!({"name": previous_revision("web"), "ownerReferences": [owner]});
    let data = PreviousService { workload, service };
    let body = json!({"metadata": metadata, "data": data, "revision": 1});
    world.create(resource::CONTROLLER_REVISIONS, Some("default"), body);
}

#[test]
fn a_failed_update_is_rolled_back() {
    for seed in 0..2 * SEEDS {
        let config = json!({"FailureAction": "rollback", "MaxFailureRatio": 0.3});
        let mut world = start(seed, 4, &config);
        let ports = |port: u16| json!({"spec": {"ports": [{"port": port}]}});
        let mut service = ports(80);
        service["metadata"] = json!({"name": "web"});
        world.create(resource::SERVICES, Some("default"), service);
        record_previous(&mut world);
        let service = Key::new(resource::SERVICES, Some("default"), "web");
        world.patch(&service, ports(81));
        world.patch(&deployment_key("web"), json!({"spec": {"replicas": 5}}));
        update(&mut world, "fails");
        // Leaders change during the update, and during the rollback.
        for _ in 0..4 {
            let steps = world.random_below(40);
            world.run(steps);
            world.change_leader();
        }
        world.settle(120);
        // Of the five slots, one is gone.
        let slots = images_by_slot(&world);
        assert!(slots.len() == 4 && slots.values().all(|images| *images == ["one"]), "{slots:?}");
        let message = "rollback completed".to_owned();
        let expected = ("rollback_completed".to_owned(), message);
        assert_eq!(update_status(&world, &deployment_key("web")), expected);
        assert_eq!(world.api.objects[&service]["spec"]["ports"][0]["port"], 80);
        let revision = previous_revision("web");
        let revision = Key::new(resource::CONTROLLER_REVISIONS, Some("default"), &revision);
        assert!(!world.api.objects.contains_key(&revision), "it can be restored once");
    }
}

#[test]
fn an_update_is_paused_if_another_service_has_taken_the_former_port() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 2, &json!({"FailureAction": "rollback"}));
        let service = |name: &str, port: u16| {
            let ports = json!([{"port": 80, "nodePort": port}]);
            json!({"metadata": {"name": name}, "spec": {"ports": ports}})
        };
        world.create(resource::SERVICES, Some("default"), service("web", 8080));
        record_previous(&mut world);
        let key = Key::new(resource::SERVICES, Some("default"), "web");
        world.patch(&key, service("web", 8081));
        world.create(resource::SERVICES, Some("default"), service("other", 8080));
        update(&mut world, "fails");
        world.settle(60);
        assert_eq!(update_status(&world, &deployment_key("web")).0, "paused");
        assert_eq!(world.api.objects[&key]["spec"]["ports"][0]["nodePort"], 8081);
    }
}

#[test]
fn an_update_is_not_paused_while_the_cache_lacks_the_record() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 2, &json!({"FailureAction": "rollback"}));
        let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
        world.create(resource::SERVICES, Some("default"), service);
        record_previous(&mut world);
        world.settle(10);
        let (revisions, name) = (resource::CONTROLLER_REVISIONS, previous_revision("web"));
        world.cache.apply(revisions, Some("default"), &name, None).unwrap();
        // Another leader would have the record.
        world.interrupts_plans = false;
        update(&mut world, "fails");
        world.run(400);
        assert_eq!(update_status(&world, &deployment_key("web")).0, "updating");
        world.change_leader();
        world.settle(60);
        assert_eq!(update_status(&world, &deployment_key("web")).0, "rollback_completed");
        assert_slots(&world, 1..=2, "one");
    }
}

#[test]
fn only_updates_of_docker_are_rolled_back() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 2, &json!({"FailureAction": "rollback"}));
        let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
        world.create(resource::SERVICES, Some("default"), service);
        record_previous(&mut world);
        update(&mut world, "two");
        world.settle(60);
        // Another client changes the image. The record is about the version before `two`.
        world.patch(&deployment_key("web"), image_patch("fails"));
        world.settle(60);
        assert_eq!(update_status(&world, &deployment_key("web")).0, "paused");
    }
}

#[test]
fn a_new_placement_moves_only_what_does_not_fit() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 3, &json!({}));
        let place = |constraint: &str| {
            let placement = json!({"constraints": [constraint]}).to_string();
            let annotations = json!({ANNOTATION_PLACEMENT: placement});
            json!({"spec": {"template": {"metadata": {"annotations": annotations}}}})
        };
        world.patch(&deployment_key("web"), place("node.hostname!=z"));
        world.settle(30);
        assert_eq!(world.api.created["pods"], 3);
        world.patch(&deployment_key("web"), place("node.hostname!=a"));
        world.settle(30);
        assert_eq!(world.ready_by_node().into_keys().collect::<Vec<_>>(), ["b", "c"]);
        assert_eq!(world.api.created["pods"], 4);
        // The labels of a node count while its tasks run.
        world.patch(&deployment_key("web"), place("node.labels.old!=yes"));
        let node = Key::new(resource::NODES, None, "b");
        world.patch(&node, json!({"metadata": {"labels": {"old": "yes"}}}));
        world.settle(30);
        assert!(!world.ready_by_node().contains_key("b"));
        assert_slots(&world, 1..=3, "one");
    }
}

#[test]
fn all_tasks_leave_a_node_that_stops_meeting_their_constraints() {
    let place = |constraints: &[&str]| {
        let placement = json!({"constraints": constraints}).to_string();
        json!({"spec": {"template": {"metadata": {"annotations": {ANNOTATION_PLACEMENT: placement}}}}})
    };
    let node = Key::new(resource::NODES, None, "a");
    for seed in 0..SEEDS {
        for (constraint, label) in
            [("node.labels.disk==fast", "disk"), ("node.role==manager", LABEL_CONTROL_PLANE)]
        {
            let mut world = SimulatedWorld::with_nodes(seed, 1);
            world.create(resource::DEPLOYMENTS, Some("default"), service(3, &json!({})));
            let mut change = |key: &Key, patch: Value| {
                world.patch(key, patch);
                world.settle(30);
                (world.count_ready(), world.api.created["pods"])
            };
            let labelled = |value: Value| json!({"metadata": {"labels": {label: value}}});
            assert_eq!(change(&node, labelled(json!("fast"))), (3, 3));
            // The tasks began without the constraint.
            assert_eq!(change(&deployment_key("web"), place(&[constraint])), (3, 3));
            change(&node, json!({"spec": {"unschedulable": true}}));
            assert_eq!(change(&node, labelled(Value::Null)), (3, 3), "a paused node keeps them");
            assert_eq!(change(&node, json!({"spec": {"unschedulable": false}})), (0, 6));
            assert_eq!(change(&deployment_key("web"), place(&[])), (3, 6), "those that wait run");
        }
    }
}

#[test]
fn scaling_uses_the_lowest_free_slots() {
    for seed in 0..SEEDS {
        let mut world = start(seed, 5, &json!({}));
        for replicas in [2, 4] {
            world.patch(&deployment_key("web"), json!({"spec": {"replicas": replicas}}));
            world.settle(30);
            assert_eq!(images_by_slot(&world).len(), replicas);
        }
        let slots: Vec<u32> = images_by_slot(&world).into_keys().collect();
        assert!(slots[..2] == [1, 2], "{slots:?}");
        // A Deployment that is not updated as in Swarm any more keeps its pods.
        let annotations = json!({ANNOTATION_UPDATE: null});
        world.patch(&deployment_key("web"), json!({"metadata": {"annotations": annotations}}));
        let created = world.api.created["pods"];
        world.settle(30);
        assert_eq!((world.count_ready(), world.api.created["pods"]), (4, created));
    }
}

#[test]
fn the_slots_of_every_deployment_survive_a_rolling_update() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, NODES.len());
        deploy(&mut world, "web", 6);
        assert_slots(&world, 1..=6, "one");
        world.patch(&deployment_key("web"), image_patch("two"));
        world.settle(30);
        assert_slots(&world, 1..=6, "two");
        // A user lets it be updated as in Swarm from now on.
        let annotations = json!({ANNOTATION_UPDATE: "{}"});
        world.patch(&deployment_key("web"), json!({"metadata": {"annotations": annotations}}));
        world.settle(30);
        assert_eq!(world.api.created["pods"], 12);
        world.patch(&deployment_key("web"), image_patch("three"));
        world.settle(90);
        assert_slots(&world, 1..=6, "three");
    }
}

/// What happens to the service.
#[derive(Clone, Debug)]
enum ServiceIncident {
    /// The image with this number.
    Update(u8),
    Scale(u8),
    StopNode(usize),
    /// A user deletes the pod with this index, modulo the number of pods.
    DeletePod(usize),
    ChangeLeader,
    Steps(usize),
    WaitSeconds(i64),
}

fn service_incident() -> impl Strategy<Value = ServiceIncident> {
    prop_oneof![
        3 => (0u8..4).prop_map(ServiceIncident::Update),
        1 => (0u8..7).prop_map(ServiceIncident::Scale),
        1 => (0..NODES.len()).prop_map(ServiceIncident::StopNode),
        1 => any::<u16>().prop_map(|index| ServiceIncident::DeletePod(index.into())),
        2 => Just(ServiceIncident::ChangeLeader),
        3 => (1usize..60).prop_map(ServiceIncident::Steps),
        1 => (0i64..20).prop_map(ServiceIncident::WaitSeconds),
    ]
}

proptest! {
    #![proptest_config(random_histories())]

    /// In the end each slot has one task of the last version, and no reconciler plans anything
    /// (`settle` checks that).
    #[test]
    fn every_history_ends_with_a_task_in_each_slot(
        seed in any::<u64>(), starts_first in any::<bool>(), parallelism in 0u8..4,
        incidents in prop::collection::vec(service_incident(), 1..16),
    ) {
        let order = if starts_first { "start-first" } else { "stop-first" };
        let mut world = start(seed, 4, &json!({"Parallelism": parallelism, "Order": order}));
        let (mut image, mut replicas) = ("one".to_owned(), 4);
        for incident in incidents {
            match incident {
                ServiceIncident::Update(number) => {
                    image = format!("v{number}");
                    update(&mut world, &image);
                }
                ServiceIncident::Scale(number) => {
                    replicas = usize::from(number);
                    world.patch(&deployment_key("web"), json!({"spec": {"replicas": number}}));
                }
                ServiceIncident::StopNode(index) => world.stop_node(NODES[index]),
                ServiceIncident::DeletePod(index) => {
                    let pods: Vec<Key> = world.api.pods().map(|(key, _)| key.clone()).collect();
                    if !pods.is_empty() {
                        world.delete(&pods[index % pods.len()], Propagation::Background);
                    }
                }
                ServiceIncident::ChangeLeader => world.change_leader(),
                ServiceIncident::Steps(steps) => world.run(steps),
                ServiceIncident::WaitSeconds(seconds) => world.settle(seconds),
            }
        }
        NODES.into_iter().for_each(|node| world.start_node(node));
        world.settle(180);
        let slots = images_by_slot(&world);
        prop_assert_eq!(slots.len(), replicas);
        prop_assert!(slots.values().all(|images| *images == [image.clone()]), "{:?}", slots);
        prop_assert!(images(&world).len() <= 1);
        prop_assert!(count(&world, resource::TASK_RECORDS) <= 4 * replicas);
    }
}
