//! Tests for volumes: binding, provisioning, resizing and reclaiming, and pods with volumes when
//! their node is lost.
//!
//! Each simulated node has 10 GiB for volumes, and creates, resizes and removes them as a real one.

use pontoon_cache::{Key, Liveness};
use pontoon_model::resource::{self, Resource};
use serde_json::{Value, json};

use super::{SEEDS, count};
use crate::plan::Propagation;
use crate::simulator::SimulatedWorld;
use crate::volumes::why_pods_avoid;

const CLAIMS: &Resource = resource::PERSISTENT_VOLUME_CLAIMS;
const VOLUMES: &Resource = resource::PERSISTENT_VOLUMES;

/// A cluster with three nodes and the class `local`, whose volumes have this reclaim policy.
pub(super) fn world(seed: u64, reclaim_policy: &str) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 3);
    let class = json!({
        "metadata": {
            "name": "local",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "pontoon.io/local",
        "reclaimPolicy": reclaim_policy,
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    });
    world.create(resource::STORAGE_CLASSES, None, class);
    world
}

fn claim(name: &str, class: Option<&str>, size: &str) -> Value {
    json!({
        "metadata": {"name": name, "finalizers": ["kubernetes.io/pvc-protection"]},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": class,
            "resources": {"requests": {"storage": size}},
        },
        "status": {"phase": "Pending"},
    })
}

/// Creates a claim and a pod that uses it, both with this name.
fn create_with_pod(world: &mut SimulatedWorld, name: &str, class: Option<&str>, size: &str) {
    world.create(CLAIMS, Some("default"), claim(name, class, size));
    create_pod(world, name);
}

fn create_pod(world: &mut SimulatedWorld, name: &str) {
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": name}});
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "volumes": [volume]});
    world.create(
        resource::PODS,
        Some("default"),
        json!({"metadata": {"name": name}, "spec": spec}),
    );
}

fn key(resource: &'static Resource, name: &str) -> Key {
    Key::new(resource, resource.namespaced.then_some("default"), name)
}

fn phase<'w>(world: &'w SimulatedWorld, resource: &'static Resource, name: &str) -> &'w str {
    world.api.objects[&key(resource, name)]["status"]["phase"].as_str().unwrap_or_default()
}

/// The node of a pod; empty if it has none.
fn node_of(world: &SimulatedWorld, pod: &str) -> String {
    let pod = &world.api.objects[&key(resource::PODS, pod)];
    pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned()
}

/// The only volume.
fn volume(world: &SimulatedWorld) -> &Value {
    let mut volumes = world.api.list(VOLUMES).map(|(_, volume)| volume);
    let volume = volumes.next().expect("a volume");
    assert!(volumes.next().is_none(), "one volume");
    volume
}

#[test]
fn a_claim_gets_a_volume_where_its_first_pod_runs() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        world.create(CLAIMS, Some("default"), claim("db", None, "1Gi"));
        world.settle(10);
        let waiting = &world.api.objects[&key(CLAIMS, "db")];
        assert_eq!(waiting["spec"]["storageClassName"], "local", "the default class");
        assert_eq!(waiting["status"]["conditions"][0]["reason"], "WaitForFirstConsumer");
        assert_eq!(count(&world, VOLUMES), 0);

        create_pod(&mut world, "db");
        world.settle(60);
        let node = node_of(&world, "db");
        let bound = &world.api.objects[&key(CLAIMS, "db")]["status"];
        assert_eq!((&bound["phase"], &bound["conditions"]), (&json!("Bound"), &Value::Null));
        assert_eq!(bound["capacity"]["storage"], "1Gi");
        assert_eq!(volume(&world)["status"]["phase"], "Bound");

        for _ in 0..3 {
            world.delete(&key(resource::PODS, "db"), Propagation::Background);
            world.settle(10);
            create_pod(&mut world, "db");
            world.settle(10);
            assert_eq!(node_of(&world, "db"), node, "the pod goes where its volume is");
        }

        world.delete(&key(CLAIMS, "db"), Propagation::Background);
        world.settle(10);
        assert_eq!(phase(&world, CLAIMS, "db"), "Bound", "a pod still uses the claim");
        world.delete(&key(resource::PODS, "db"), Propagation::Background);
        world.settle(60);
        assert_eq!((count(&world, CLAIMS), count(&world, VOLUMES)), (0, 0));
    }
}

#[test]
fn local_path_is_an_alias_until_a_class_has_that_name() {
    let mut world = world(0, "Delete");
    create_with_pod(&mut world, "db", Some("local-path"), "1Gi");
    world.settle(60);
    assert_eq!(phase(&world, CLAIMS, "db"), "Bound");
    assert_eq!(volume(&world)["spec"]["storageClassName"], "local-path");

    let class = json!({"metadata": {"name": "local-path"}, "provisioner": "rancher.io/local-path"});
    world.create(resource::STORAGE_CLASSES, None, class);
    world.settle(10);
    create_with_pod(&mut world, "other", Some("local-path"), "1Gi");
    world.settle(60);
    assert_eq!((phase(&world, CLAIMS, "other"), count(&world, VOLUMES)), ("Pending", 1));
}

#[test]
fn taints_and_labels_can_keep_the_pods_of_a_claim_from_a_node() {
    let mut world = world(0, "Delete");
    let create = |world: &mut SimulatedWorld, name: &str, labels: Value| {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "db"}});
        let spec = json!({"containers": [{"name": "c", "image": "i"}], "volumes": [volume],
                          "nodeSelector": labels});
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        world.create(resource::PODS, Some("default"), pod);
        world.settle(60);
    };
    let reasons = |world: &SimulatedWorld| {
        ["a", "b", "c"].map(|node| why_pods_avoid(&world.cache, node, "default", "db"))
    };
    let taints = json!([{"key": "gpu", "effect": "NoSchedule"}]);
    world.patch(&key(resource::NODES, "c"), json!({"spec": {"taints": taints}}));
    world.create(CLAIMS, Some("default"), claim("db", None, "1Gi"));
    world.settle(10);
    assert_eq!(reasons(&world), [None, None, None], "no pod uses the claim");
    create(&mut world, "db", json!({"kubernetes.io/hostname": "a"}));
    let labels = "it does not match the node selector or affinity of the pod db".to_owned();
    let taint = "the pod db does not tolerate its taint gpu".to_owned();
    assert_eq!(reasons(&world), [None, Some(labels), Some(taint.clone())]);
    create(&mut world, "updated", json!({"kubernetes.io/hostname": "b"}));
    assert_eq!(reasons(&world), [None, None, Some(taint)]);
}

#[test]
fn retained_volumes_stay() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Retain");
        create_with_pod(&mut world, "db", Some("local"), "1Gi");
        world.settle(60);
        world.delete(&key(resource::PODS, "db"), Propagation::Background);
        world.delete(&key(CLAIMS, "db"), Propagation::Background);
        world.settle(60);
        assert_eq!(volume(&world)["status"]["phase"], "Released");
        assert!(volume(&world)["metadata"]["deletionTimestamp"].is_null());
    }
}

#[test]
fn data_is_kept_if_that_is_decided_just_before_the_claim_is_deleted() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        create_with_pod(&mut world, "db", Some("local"), "1Gi");
        world.settle(60);
        world.delete(&key(resource::PODS, "db"), Propagation::Background);
        world.settle(10);
        let name = volume(&world)["metadata"]["name"].as_str().unwrap().to_owned();
        let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        world.patch(&key(VOLUMES, &name), retain);
        world.delete(&key(CLAIMS, "db"), Propagation::Background);
        world.settle(60);
        assert_eq!(volume(&world)["status"]["phase"], "Released");
        assert!(volume(&world)["metadata"]["deletionTimestamp"].is_null());
    }
}

#[test]
fn claims_are_spread_over_the_storage_of_the_nodes() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        for name in ["a", "b", "c", "d"] {
            create_with_pod(&mut world, name, Some("local"), "6Gi");
        }
        world.settle(120);
        let nodes: Vec<String> = ["a", "b", "c", "d"].map(|pod| node_of(&world, pod)).into();
        assert_eq!(nodes.iter().filter(|node| node.is_empty()).count(), 1, "{nodes:?}");
        assert_eq!(count(&world, VOLUMES), 3);
    }
}

#[test]
fn bound_claims_grow_up_to_the_storage_of_the_node() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        create_with_pod(&mut world, "db", Some("local"), "1Gi");
        world.settle(60);
        let request = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
        world.patch(&key(CLAIMS, "db"), request("5Gi"));
        world.settle(10);
        let status =
            |world: &SimulatedWorld| world.api.objects[&key(CLAIMS, "db")]["status"].clone();
        assert_eq!(status(&world)["capacity"]["storage"], "5Gi");
        assert_eq!(volume(&world)["spec"]["capacity"]["storage"], "5Gi");
        world.patch(&key(CLAIMS, "db"), request("50Gi"));
        world.settle(10);
        assert_eq!(status(&world)["capacity"]["storage"], "5Gi");
        assert_eq!(status(&world)["conditions"][0]["type"], "ControllerResizeError");
    }
}

#[test]
fn static_volumes_are_bound_by_size_and_reclaimed_by_hand() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        for (name, size) in [("large", "9Gi"), ("small", "1Gi"), ("medium", "3Gi")] {
            let spec = json!({
                "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                "capacity": {"storage": size},
                "nfs": {"server": "s", "path": "/"},
                "persistentVolumeReclaimPolicy": "Delete",
                "storageClassName": "manual",
            });
            world.create(VOLUMES, None, json!({"metadata": {"name": name}, "spec": spec}));
        }
        world.settle(10);
        world.create(CLAIMS, Some("default"), claim("db", Some("manual"), "2Gi"));
        world.settle(10);
        let phases = |world: &SimulatedWorld| {
            ["small", "medium", "large"].map(|v| phase(world, VOLUMES, v).to_owned())
        };
        assert_eq!(phases(&world), ["Available", "Bound", "Available"]);
        assert_eq!(phase(&world, CLAIMS, "db"), "Bound");
        world.delete(&key(CLAIMS, "db"), Propagation::Background);
        world.settle(10);
        assert_eq!(phases(&world), ["Available", "Failed", "Available"]);
    }
}

#[test]
fn a_pod_waits_for_the_node_with_its_volume() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        create_with_pod(&mut world, "db", Some("local"), "1Gi");
        world.settle(60);
        let node = node_of(&world, "db");
        world.stop_node(&node);
        world.settle(200);
        assert_eq!(node_of(&world, "db"), node, "no other node could run it");
        world.settle(200);
        assert_eq!(count(&world, resource::PODS), 0, "evicted, and deleted without its node");
        // As a controller would.
        create_pod(&mut world, "db");
        world.settle(30);
        assert_eq!(node_of(&world, "db"), "");
        world.start_node(&node);
        world.settle(30);
        assert_eq!(node_of(&world, "db"), node);
    }
}

#[test]
fn a_shared_volume_moves_only_after_fencing() {
    let faults = [Liveness::Lost, Liveness::DaemonDown];
    for (seed, fault) in (0..SEEDS).flat_map(|seed| faults.map(|fault| (seed, fault))) {
        let mut world = world(seed, "Delete");
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "nfs": {"server": "s", "path": "/"},
            "persistentVolumeReclaimPolicy": "Retain",
        });
        world.create(VOLUMES, None, json!({"metadata": {"name": "nfs"}, "spec": spec}));
        create_with_pod(&mut world, "db", Some(""), "1Gi");
        world.settle(10);
        let node = node_of(&world, "db");
        world.set_liveness(&node, fault);
        let is_terminating = |world: &SimulatedWorld| {
            let pod = &world.api.objects[&key(resource::PODS, "db")];
            !pod["metadata"]["deletionTimestamp"].is_null()
        };
        world.settle(200);
        assert!(!is_terminating(&world), "it continues if the node returns");
        let mut events = world.api.events.iter().map(|(_, message)| message);
        let is_explained = events.any(|message| message.contains("may run only once"));
        assert!(is_explained || world.interrupts_plans, "a leader that stops can lose Events");
        world.settle(400);
        assert!(is_terminating(&world), "it may still run");
        world.end_lease(&node);
        world.settle(10);
        assert_eq!(count(&world, resource::PODS), 0);
        create_pod(&mut world, "db");
        world.settle(10);
        assert!(!["", node.as_str()].contains(&node_of(&world, "db").as_str()));
    }
}

#[test]
fn a_lost_node_does_not_keep_a_new_claim() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        create_with_pod(&mut world, "db", Some("local"), "1Gi");
        // Somewhere between the choice of the node and the binding.
        let steps = world.random_below(60);
        world.run(steps);
        let chosen = world.api.objects[&key(CLAIMS, "db")]["metadata"]["annotations"]
            ["volume.kubernetes.io/selected-node"]
            .as_str()
            .map(str::to_owned);
        let is_bound = phase(&world, CLAIMS, "db") == "Bound"
            || world
                .api
                .list(VOLUMES)
                .any(|(_, v)| !v["metadata"]["annotations"]["pontoon.io/volume-size"].is_null());
        let Some(node) = chosen.filter(|_| !is_bound) else { continue };
        world.stop_node(&node);
        world.settle(120);
        assert_ne!(node_of(&world, "db"), node);
        assert_eq!(phase(&world, CLAIMS, "db"), "Bound");
        // The node removes what it has left over.
        world.start_node(&node);
        world.settle(60);
        assert_eq!(count(&world, VOLUMES), 1);
    }
}

#[test]
fn ephemeral_claims_live_as_long_as_their_pod() {
    for seed in 0..SEEDS {
        let mut world = world(seed, "Delete");
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": claim("", Some("local"), "1Gi")["spec"]});
        let volume = json!({"name": "cache", "ephemeral": {"volumeClaimTemplate": template}});
        let spec = json!({"containers": [{"name": "c", "image": "i"}], "volumes": [volume]});
        world.create(
            resource::PODS,
            Some("default"),
            json!({"metadata": {"name": "web"}, "spec": spec}),
        );
        world.settle(60);
        assert_ne!(node_of(&world, "web"), "");
        assert_eq!(phase(&world, CLAIMS, "web-cache"), "Bound");
        world.delete(&key(resource::PODS, "web"), Propagation::Background);
        world.settle(60);
        assert_eq!((count(&world, CLAIMS), count(&world, VOLUMES)), (0, 0));
    }
}
