//! Tests for nodes, evictions, garbage collection, and the content and deletion of namespaces.
//!
//! `SimulatedWorld::with_nodes(seed, 3)` is a simulated cluster with the nodes `a`, `b` and `c`,
//! and `settle(30)` runs it for 30 seconds.

use std::collections::BTreeSet;

use pontoon_cache::{Key, Liveness};
use pontoon_model::node_images::{self, ImageKey, NodeImage};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use serde_json::json;

use super::{SEEDS, count, deploy, deployment_key};
use crate::plan::Propagation;
use crate::simulator::{SimulatedWorld, namespace};

fn node_key(name: &str) -> Key {
    Key::new(resource::NODES, None, name)
}

#[test]
fn pods_of_a_lost_node_are_replaced_in_seconds() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 6);
        world.stop_node("c");
        world.settle(3);
        assert_eq!(
            world.ready_by_node().into_iter().collect::<Vec<_>>(),
            [("a".into(), 3), ("b".into(), 3)]
        );
        assert_eq!(world.pods().len(), 6, "the pods of the lost node are deleted");
        let lost_node = &world.api.objects[&node_key("c")];
        let taints = lost_node["spec"]["taints"].as_array().unwrap();
        assert_eq!(taints.len(), 2, "NoSchedule and NoExecute");
        assert_eq!(lost_node["status"]["conditions"][0]["status"], "Unknown");
        world.start_node("c");
        world.settle(3);
        let returned_node = &world.api.objects[&node_key("c")];
        assert_eq!(returned_node["spec"]["taints"], json!([]));
        assert_eq!(returned_node["status"]["conditions"][0]["status"], "True");
    }
}

#[test]
fn a_replacement_goes_to_the_node_with_its_image() {
    let image = NodeImage { megabytes: 500, keys: vec![ImageKey::of("one")] };
    let annotations = json!({node_images::ANNOTATION: node_images::encode(&[image])});
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 5);
        deploy(&mut world, "web", 1);
        let (lost, _) = world.ready_by_node().pop_first().unwrap();
        let spare = if lost == "a" { "b" } else { "a" };
        for node in [lost.as_str(), spare] {
            world.patch(&node_key(node), json!({"metadata": {"annotations": annotations}}));
        }
        world.settle(1);

        world.stop_node(&lost);
        world.settle(3);
        assert_eq!(Vec::from_iter(world.ready_by_node()), [(spare.to_owned(), 1)], "seed {seed}");
    }
}

#[test]
fn a_briefly_unreachable_node_keeps_its_pods() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        super::failover::set(&mut world, "failover-delay", "2s");
        deploy(&mut world, "web", 6);
        let before: BTreeSet<Key> = world.api.pods().map(|(k, _)| k.clone()).collect();
        world.stop_node("c");
        // Less than the delay.
        world.settle(1);
        world.start_node("c");
        world.settle(30);
        assert_eq!(world.api.pods().map(|(k, _)| k.clone()).collect::<BTreeSet<_>>(), before);
        assert!(world.pods().iter().all(PodExt::is_ready));
    }
}

#[test]
fn toleration_seconds_delay_eviction() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    let toleration = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                             "effect": "NoExecute", "tolerationSeconds": 60}]);
    let pod_on_a = |name: &str, tolerations| {
        json!({
            "metadata": {"name": name},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}], "tolerations": tolerations},
        })
    };
    world.create(resource::PODS, Some("default"), pod_on_a("tolerates-60-s", toleration));
    world.create(resource::PODS, Some("default"), pod_on_a("tolerates-nothing", json!([])));
    let unlimited = json!([{"operator": "Exists"}]);
    world.create(resource::PODS, Some("default"), pod_on_a("tolerates-all", unlimited));
    world.settle(10);
    world.stop_node("a");
    world.settle(30);
    let names = |world: &SimulatedWorld| -> Vec<String> {
        world.api.pods().map(|(k, _)| k.name.clone()).collect()
    };
    assert_eq!(names(&world), ["tolerates-60-s", "tolerates-all", "tolerates-nothing"]);
    world.settle(40);
    assert_eq!(names(&world), ["tolerates-all", "tolerates-nothing"]);
    world.settle(240);
    assert_eq!(names(&world), ["tolerates-all"]);
    assert!(world.api.events.iter().any(|(reason, _)| reason == "TaintManagerEviction"));
}

#[test]
fn a_user_taint_evicts_at_once() {
    let mut world = SimulatedWorld::with_nodes(1, 2);
    deploy(&mut world, "web", 4);
    let taint = json!([{"key": "maintenance", "effect": "NoExecute"}]);
    world.patch(&node_key("a"), json!({"spec": {"taints": taint}}));
    world.settle(1);
    assert_eq!(world.ready_by_node().into_iter().collect::<Vec<_>>(), [("b".into(), 4)]);
}

#[test]
fn pods_tolerate_a_user_taint_for_their_time_only() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    let tolerations =
        json!([{"key": "maintenance", "operator": "Exists", "tolerationSeconds": 60}]);
    let containers = json!([{"name": "c", "image": "i"}]);
    let spec = json!({"nodeName": "a", "containers": containers, "tolerations": tolerations});
    let pod = json!({"metadata": {"name": "p"}, "spec": spec});
    world.create(resource::PODS, Some("default"), pod);
    world.settle(10);
    // As `kubectl taint` writes it: without `timeAdded`.
    let taint = json!([{"key": "maintenance", "effect": "NoExecute"}]);
    world.patch(&node_key("a"), json!({"spec": {"taints": taint}}));
    world.settle(50);
    assert_eq!(world.pods().len(), 1);
    world.settle(50);
    assert_eq!(world.pods().len(), 0, "the toleration has expired");
}

#[test]
fn each_node_gets_its_own_pod_cidr() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::start(seed, 9);
        let subnets = |world: &SimulatedWorld| -> BTreeSet<String> {
            let nodes = world.api.objects.iter().filter(|(k, _)| k.is(resource::NODES));
            nodes.map(|(_, n)| n["spec"]["podCIDR"].as_str().unwrap().to_owned()).collect()
        };
        assert_eq!(subnets(&world).len(), 9);
        world.delete(&node_key("d"), Propagation::Background);
        world.settle(10);
        world.add_node("x");
        world.add_node("y");
        world.settle(10);
        assert_eq!(subnets(&world).len(), 10, "8 remaining nodes and 2 new ones");
    }
}

#[test]
fn deleting_a_deployment_deletes_its_pods() {
    let policies = [Propagation::Background, Propagation::Foreground];
    for (seed, propagation) in (0..SEEDS).zip(policies.into_iter().cycle()) {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 5);
        if propagation == Propagation::Foreground {
            // Checked after every step.
            world.invariant = Some(Box::new(|w| {
                let owner_exists = w.api.objects.contains_key(&deployment_key("web"));
                assert!(owner_exists || count(w, resource::REPLICA_SETS) == 0, "dependents first");
            }));
        }
        world.delete(&deployment_key("web"), propagation);
        world.settle(30);
        assert_eq!(count(&world, resource::DEPLOYMENTS), 0);
        assert_eq!(count(&world, resource::REPLICA_SETS), 0);
        assert_eq!(count(&world, resource::PODS), 0);
    }
}

#[test]
fn owner_cycles_do_not_block_namespace_deletion() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        world.create(resource::NAMESPACES, None, namespace("shop"));
        let pod = |name: &str| Key::new(resource::PODS, Some("shop"), name);
        // Three pods own each other in a cycle, and one of them also owns the pod `guest`.
        for name in ["one", "two", "three", "guest"] {
            let body = json!({"metadata": {"name": name},
                              "spec": {"containers": [{"name": "c", "image": "i"}]}});
            world.create(resource::PODS, Some("shop"), body);
        }
        world.settle(10);
        let owners = [("one", "two"), ("two", "three"), ("three", "one"), ("guest", "one")];
        for (owned, owner) in owners {
            let uid = &world.api.objects[&pod(owner)]["metadata"]["uid"];
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": owner, "uid": uid,
                               "blockOwnerDeletion": true});
            world.patch(&pod(owned), json!({"metadata": {"ownerReferences": [owner]}}));
        }
        world.settle(10);
        world.invariant = Some(Box::new(move |w| {
            let exists = |name: &str| w.api.objects.contains_key(&pod(name));
            assert!(
                exists("one") || !exists("guest"),
                "dependents outside of the cycle are deleted first"
            );
        }));
        world.delete(&Key::new(resource::PODS, Some("shop"), "one"), Propagation::Foreground);
        world.settle(30);
        assert_eq!(count(&world, resource::PODS), 0, "the whole cycle is deleted");
        world.delete(&Key::new(resource::NAMESPACES, None, "shop"), Propagation::Background);
        world.settle(30);
        assert!(!world.api.objects.contains_key(&Key::new(resource::NAMESPACES, None, "shop")));
    }
}

#[test]
fn orphaned_pods_are_adopted_again() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        deploy(&mut world, "web", 3);
        world.delete(&deployment_key("web"), Propagation::Orphan);
        world.settle(30);
        assert_eq!(count(&world, resource::DEPLOYMENTS), 0);
        assert_eq!((count(&world, resource::REPLICA_SETS), count(&world, resource::PODS)), (1, 3));
        // The same Deployment again.
        deploy(&mut world, "web", 3);
        assert_eq!(count(&world, resource::REPLICA_SETS), 1);
        assert_eq!(world.api.created["pods"], 3, "none was created again");
    }
}

#[test]
fn one_remaining_owner_prevents_garbage_collection() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    for name in ["one", "two"] {
        let body = json!({"metadata": {"name": name}, "data": {}});
        world.create(resource::CONFIG_MAPS, Some("default"), body);
    }
    let owner = |name: &str| {
        let key = Key::new(resource::CONFIG_MAPS, Some("default"), name);
        let uid = world.api.objects[&key]["metadata"]["uid"].clone();
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": uid})
    };
    let unserved_owner =
        json!({"apiVersion": "example.com/v1", "kind": "Thing", "name": "t", "uid": "t"});
    let body =
        |name, owners| json!({"metadata": {"name": name, "ownerReferences": owners}, "data": {}});
    let with_two_owners = body("two-owners", json!([owner("one"), owner("two")]));
    // Its owner may exist: the cluster does not serve this kind, and cannot tell.
    let with_unserved_owner = body("unserved-owner", json!([unserved_owner]));
    world.create(resource::SECRETS, Some("default"), with_two_owners);
    world.create(resource::SECRETS, Some("default"), with_unserved_owner);
    world.settle(10);
    for (deleted_owner, remaining_secrets) in [("one", 2), ("two", 1)] {
        let key = Key::new(resource::CONFIG_MAPS, Some("default"), deleted_owner);
        world.delete(&key, Propagation::Background);
        world.settle(10);
        assert_eq!(count(&world, resource::SECRETS), remaining_secrets, "after {deleted_owner}");
    }
}

#[test]
fn deleting_a_namespace_deletes_its_content() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 2);
        world.create(resource::NAMESPACES, None, namespace("shop"));
        world.settle(5);
        let account = Key::new(resource::SERVICE_ACCOUNTS, Some("shop"), "default");
        assert!(world.api.objects.contains_key(&account));
        let mut body = super::deployment("web", 4, "one");
        body["metadata"]["namespace"] = json!("shop");
        world.create(resource::DEPLOYMENTS, Some("shop"), body);
        world.create(resource::SERVICES, Some("shop"), json!({
            "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
        }));
        // Another Deployment with the same name, in the namespace `default`.
        deploy(&mut world, "web", 2);
        let objects_in_shop =
            |w: &SimulatedWorld| w.api.objects.keys().filter(|k| k.namespace() == "shop").count();
        let pods_in_shop =
            |w: &SimulatedWorld| w.api.pods().filter(|(k, _)| k.namespace() == "shop").count();
        let other_objects = objects_in_shop(&world) - pods_in_shop(&world);
        world.invariant = Some(Box::new(move |w| {
            let pods = pods_in_shop(w);
            let are_others_kept = objects_in_shop(w) - pods >= other_objects;
            assert!(pods == 0 || are_others_kept, "pods are deleted first");
        }));
        world.delete(&Key::new(resource::NAMESPACES, None, "shop"), Propagation::Background);
        world.settle(30);
        let remaining = world.api.objects.keys().filter(|k| {
            k.namespace.as_deref() == Some("shop")
                || (k.is(resource::NAMESPACES) && k.name == "shop")
        });
        assert_eq!(remaining.count(), 0);
        assert_eq!(count(&world, resource::PODS), 2, "the pods of the other namespace");
    }
}

#[test]
fn namespace_conditions_report_remaining_content() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    world.create(resource::NAMESPACES, None, namespace("shop"));
    let map = json!({"metadata": {"name": "m", "finalizers": ["example.com/last"]}, "data": {}});
    world.create(resource::CONFIG_MAPS, Some("shop"), map);
    let mut body = super::deployment("web", 1, "one");
    body["metadata"]["namespace"] = json!("shop");
    world.create(resource::DEPLOYMENTS, Some("shop"), body);
    world.settle(10);
    let pod = world.api.pods().next().unwrap().0.clone();
    world.patch(&pod, json!({"metadata": {"finalizers": ["example.com/first"]}}));
    // Pods are deleted first: the finalizer of the pod blocks the deletion, then that of the
    // ConfigMap.
    let shop = Key::new(resource::NAMESPACES, None, "shop");
    world.delete(&shop, Propagation::Background);
    let conditions = |world: &SimulatedWorld| -> Vec<String> {
        let listed = world.api.objects[&shop]["status"]["conditions"].as_array().unwrap().iter();
        let text = |c: &serde_json::Value| {
            let field = |name: &str| c[name].as_str().unwrap().to_owned();
            let (status, reason) = (field("status"), field("reason"));
            format!("{} {status} {reason}: {}", field("type"), field("message"))
        };
        listed.map(text).collect()
    };
    for (blocking_object, objects, finalizer) in [
        (pod, "pods.", "example.com/first"),
        (Key::new(resource::CONFIG_MAPS, Some("shop"), "m"), "configmaps.", "example.com/last"),
    ] {
        world.settle(30);
        assert_eq!(
            conditions(&world),
            [
                "NamespaceDeletionDiscoveryFailure False ResourcesDiscovered: All resources successfully discovered".to_owned(),
                "NamespaceDeletionGroupVersionParsingFailure False ParsedGroupVersions: All legacy kube types successfully parsed".to_owned(),
                "NamespaceDeletionContentFailure False ContentDeleted: All content successfully deleted, may be waiting on finalization".to_owned(),
                format!("NamespaceContentRemaining True SomeResourcesRemain: Some resources are remaining: {objects} has 1 resource instances"),
                format!("NamespaceFinalizersRemaining True SomeFinalizersRemain: Some content in the namespace has finalizers remaining: {finalizer} in 1 resource instances"),
            ]
        );
        world.patch(&blocking_object, json!({"metadata": {"finalizers": []}}));
    }
    world.settle(30);
    assert!(!world.api.objects.contains_key(&shop));
}

#[test]
fn namespace_conditions_report_pods_that_do_not_terminate() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    world.create(resource::NAMESPACES, None, namespace("shop"));
    let containers = json!([{"name": "c", "image": "one"}]);
    let spec =
        json!({"nodeName": "a", "terminationGracePeriodSeconds": 20, "containers": containers});
    let pod = json!({"metadata": {"name": "stuck"}, "spec": spec});
    world.create(resource::PODS, Some("shop"), pod);
    world.settle(1);
    // Nothing stops the pod.
    world.set_liveness("a", Liveness::AgentSilent);
    let shop = Key::new(resource::NAMESPACES, None, "shop");
    world.delete(&shop, Propagation::Background);
    // Shortly before the end of the grace period of 20 seconds, and at its end.
    for (seconds, expected) in [
        (
            19,
            "False ContentDeleted: All content successfully deleted, may be waiting on finalization",
        ),
        (
            1,
            "True ContentDeletionFailed: Failed to delete all resource types, 1 remaining: \
             unexpected items still remain in namespace: shop for gvr: /v1, Resource=pods",
        ),
    ] {
        world.settle(seconds);
        let conditions = world.api.objects[&shop]["status"]["conditions"].as_array().unwrap();
        let failure = conditions.iter().find(|c| c["type"] == "NamespaceDeletionContentFailure");
        let text = |name: &str| failure.unwrap()[name].as_str().unwrap().to_owned();
        assert_eq!(format!("{} {}: {}", text("status"), text("reason"), text("message")), expected);
    }
    world.set_liveness("a", Liveness::Alive);
    world.settle(30);
    assert!(!world.api.objects.contains_key(&shop));
}

#[test]
fn each_namespace_has_the_root_ca() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    assert_eq!(count(&world, resource::CONFIG_MAPS), 0, "the CA is not known yet");
    world.cache.settings.root_ca = Some("PEM".to_owned());
    // A change of the settings alone does not start a reconciler.
    world.resync();
    world.create(resource::NAMESPACES, None, namespace("shop"));
    world.settle(10);
    for namespace in ["default", "shop"] {
        let map = Key::new(resource::CONFIG_MAPS, Some(namespace), "kube-root-ca.crt");
        let data = |world: &SimulatedWorld| world.api.objects[&map]["data"].clone();
        assert_eq!(data(&world), json!({"ca.crt": "PEM"}), "{namespace}");
        // Each change by a user is undone.
        for change in [
            json!({"data": {"ca.crt": ""}}),
            json!({"data": {"ca.crt": null, "other": "x"}}),
            json!({"data": {"ca.crt": "other"}, "immutable": true}),
        ] {
            world.patch(&map, change);
            world.settle(10);
            assert_eq!(data(&world), json!({"ca.crt": "PEM"}), "{namespace}");
        }
        world.delete(&map, Propagation::Background);
        world.settle(10);
        assert_eq!(data(&world), json!({"ca.crt": "PEM"}), "{namespace}");
    }
    world.delete(&Key::new(resource::NAMESPACES, None, "shop"), Propagation::Background);
    world.settle(10);
    assert_eq!(count(&world, resource::CONFIG_MAPS), 1);
}

#[test]
fn finished_pods_are_limited() {
    let mut world = SimulatedWorld::with_nodes(1, 1);
    world.cache.settings.finished_pods_kept = 3;
    // The node does not start pods of the image `broken`, so that they stay finished.
    for n in 0..8 {
        world.create(
            resource::PODS,
            Some("default"),
            json!({
                "metadata": {"name": format!("job-{n}")},
                "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "broken"}]},
                "status": {"phase": "Succeeded"},
            }),
        );
    }
    world.settle(10);
    assert_eq!(count(&world, resource::PODS), 3);
}
