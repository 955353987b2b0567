//! Tests for Endpoints and EndpointSlices. `SimulatedWorld::with_nodes(seed, 3)` is a simulated
//! cluster with the nodes `a`, `b` and `c`, and `settle(30)` runs it for 30 seconds.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Endpoints;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pontoon_cache::{Key, Liveness};
use pontoon_model::names;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{self, Resource};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{SEEDS, count, deploy, deployment_key, image_patch};
use crate::Propagation;
use crate::failover::NOT_READY_SECONDS;
use crate::node_lifecycle::SERVING_SECONDS;
use crate::simulator::SimulatedWorld;

/// Creates a Service for the Deployment `web`.
pub(super) fn create_service(world: &mut SimulatedWorld) {
    world.create(
        resource::SERVICES,
        Some("default"),
        json!({
            "metadata": {"name": "web", "labels": {"team": "x"}},
            "spec": {"selector": {"app": "web"}, "clusterIP": "10.96.0.7",
                     "ports": [{"name": "http", "port": 80, "targetPort": 8080}]},
        }),
    );
}

/// All objects of a resource, typed.
fn list<K: DeserializeOwned>(world: &SimulatedWorld, resource: &'static Resource) -> Vec<K> {
    let objects = world.api.objects.iter().filter(|(k, _)| k.is(resource));
    objects.map(|(_, o)| serde_json::from_value(o.clone()).unwrap()).collect()
}

/// The uids of the pods that are ready in the EndpointSlices, which must be those in the Endpoints.
pub(super) fn ready_endpoints(world: &SimulatedWorld) -> BTreeSet<String> {
    let slices: Vec<EndpointSlice> = list(world, resource::ENDPOINT_SLICES);
    let endpoints = slices.iter().flat_map(|s| s.endpoints.iter().flatten());
    let ready = endpoints.filter(|e| e.conditions.as_ref().unwrap().ready == Some(true));
    let uids_in_slices: BTreeSet<String> =
        ready.map(|e| e.target_ref.clone().unwrap().uid.unwrap()).collect();
    let endpoints: Vec<Endpoints> = list(world, resource::ENDPOINTS);
    let subsets = endpoints.iter().flat_map(|e| e.subsets.iter().flatten());
    let addresses = subsets.flat_map(|s| s.addresses.iter().flatten());
    let uids_in_endpoints = addresses.map(|a| a.target_ref.clone().unwrap().uid.unwrap()).collect();
    assert_eq!(uids_in_slices, uids_in_endpoints);
    uids_in_slices
}

/// The uids of the ready pods.
fn ready_pods(world: &SimulatedWorld) -> BTreeSet<String> {
    let pods = world.pods();
    let ready = pods.iter().filter(|p| p.is_active() && p.is_ready());
    ready.map(|p| p.metadata.uid.clone().unwrap()).collect()
}

#[test]
fn endpoints_are_the_ready_pods() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        create_service(&mut world);
        deploy(&mut world, "web", 5);
        assert_eq!(ready_endpoints(&world).len(), 5);
        assert_eq!(ready_endpoints(&world), ready_pods(&world));
        world.patch(&deployment_key("web"), image_patch("two"));
        world.settle(30);
        assert_eq!(ready_endpoints(&world), ready_pods(&world));
        let slices: Vec<EndpointSlice> = list(&world, resource::ENDPOINT_SLICES);
        let labels = slices[0].metadata.labels.as_ref().unwrap();
        assert_eq!(labels["kubernetes.io/service-name"], "web");
        assert_eq!(labels["team"], "x");
        assert_eq!(slices[0].ports.as_ref().unwrap()[0].port, Some(8080));
        world
            .delete(&Key::new(resource::SERVICES, Some("default"), "web"), Propagation::Background);
        world.settle(30);
        assert_eq!(count(&world, resource::ENDPOINT_SLICES), 0);
        assert_eq!(count(&world, resource::ENDPOINTS), 0);
    }
}

#[test]
fn a_service_without_pods_has_an_empty_slice() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 2);
        let web = Key::new(resource::SERVICES, Some("default"), "web");
        // The slice of the cluster, which must be the only one.
        let only_slice = |world: &SimulatedWorld| -> EndpointSlice {
            let mut slices: Vec<EndpointSlice> = list(world, resource::ENDPOINT_SLICES);
            assert_eq!(slices.len(), 1);
            slices.pop().unwrap()
        };
        let is_empty = |slice: &EndpointSlice| {
            slice.endpoints.as_deref().unwrap_or_default().is_empty()
                && slice.ports.as_deref().unwrap_or_default().is_empty()
        };
        create_service(&mut world);
        world.settle(10);
        let first = only_slice(&world);
        assert!(is_empty(&first), "{first:?}");
        assert_eq!(first.metadata.labels.unwrap()["kubernetes.io/service-name"], "web");
        deploy(&mut world, "web", 2);
        assert_eq!(only_slice(&world).endpoints.unwrap().len(), 2);
        world.patch(&deployment_key("web"), json!({"spec": {"replicas": 0}}));
        world.settle(10);
        assert!(is_empty(&only_slice(&world)));
        // A new Service with the same name gets its own slices.
        world.delete(&web, Propagation::Background);
        create_service(&mut world);
        world.settle(10);
        let owners = only_slice(&world).metadata.owner_references.unwrap();
        assert_eq!(world.api.objects[&web]["metadata"]["uid"], owners[0].uid);
        world.delete(&web, Propagation::Background);
        world.settle(10);
        assert_eq!(count(&world, resource::ENDPOINT_SLICES), 0);
    }
}

#[test]
fn pods_of_a_lost_node_leave_the_endpoints_at_once() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        super::failover::set(&mut world, "failover-delay", "2s");
        create_service(&mut world);
        deploy(&mut world, "web", 6);
        world.stop_node("b");
        // No time passes: neither tolerations nor grace periods end.
        world.settle(0);
        assert_eq!(ready_endpoints(&world).len(), 4);
        world.start_node("b");
        world.settle(0);
        assert_eq!(ready_endpoints(&world).len(), 6, "pods that were not evicted are ready again");
    }
}

#[test]
fn pods_outlast_a_silent_agent() {
    let states = [Liveness::DaemonDown, Liveness::AgentSilent];
    for (seed, liveness) in (0..SEEDS).zip(states.into_iter().cycle()) {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        create_service(&mut world);
        deploy(&mut world, "web", 6);
        let before: BTreeSet<String> = ready_endpoints(&world);
        world.set_liveness("b", liveness);
        world.settle(SERVING_SECONDS - 1);
        assert_eq!(ready_endpoints(&world), before, "the containers still run");
        world.settle(2);
        assert_eq!(ready_endpoints(&world).len(), 4, "pods without probes become unready");
        // Two seconds before the default toleration of the taint `not-ready` ends.
        world.settle(NOT_READY_SECONDS - SERVING_SECONDS - 3);
        assert_eq!(world.pods().len(), 6, "no pod is evicted yet");
        world.set_liveness("b", Liveness::Alive);
        world.settle(1);
        assert_eq!(ready_endpoints(&world), before, "the same pods, ready again");
        world.set_liveness("b", liveness);
        world.settle(NOT_READY_SECONDS + 2);
        let nodes = world.ready_by_node();
        assert_eq!(
            (nodes["a"], nodes["c"], nodes.get("b")),
            (3, 3, None),
            "the pods were replaced elsewhere"
        );
        world.set_liveness("b", Liveness::Lost);
        world.settle(1);
        assert_eq!(world.pods().len(), 6, "terminating pods are deleted with the lost node");
    }
}

#[test]
fn a_node_whose_firewall_drops_packets_keeps_its_pods() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 3);
        create_service(&mut world);
        deploy(&mut world, "web", 6);
        let before = ready_endpoints(&world);
        let on_b = world.ready_by_node()["b"];
        let reason = names::FIREWALL_BLOCKS_PODS;
        let ready = json!({"type": "Ready", "status": "False", "reason": reason});
        let node = Key::new(resource::NODES, None, "b");
        world.report(&node, json!({"conditions": [ready]}));
        world.settle(NOT_READY_SECONDS + 2);
        assert_eq!(ready_endpoints(&world), before, "no pod was evicted");
        world.patch(&deployment_key("web"), json!({"spec": {"replicas": 12}}));
        world.settle(30);
        let nodes = world.ready_by_node();
        assert_eq!((nodes["b"], nodes.values().sum::<usize>()), (on_b, 12), "it gets no new pods");
    }
}

/// The name of the slice that contains a pod, by the pod's uid.
fn slices_by_pod(world: &SimulatedWorld) -> BTreeMap<String, String> {
    let slices: Vec<EndpointSlice> = list(world, resource::ENDPOINT_SLICES);
    let pods_of = |slice: EndpointSlice| {
        let name = slice.metadata.name.unwrap();
        let endpoints = slice.endpoints.unwrap_or_default().into_iter();
        endpoints.map(move |e| (e.target_ref.unwrap().uid.unwrap(), name.clone()))
    };
    slices.into_iter().flat_map(pods_of).collect()
}

#[test]
fn pods_stay_in_their_slice() {
    let mut world = SimulatedWorld::with_nodes(3, 3);
    create_service(&mut world);
    deploy(&mut world, "web", 110);
    let slices: Vec<EndpointSlice> = list(&world, resource::ENDPOINT_SLICES);
    let sizes: Vec<usize> = slices.iter().map(|s| s.endpoints.as_ref().unwrap().len()).collect();
    assert!(sizes.iter().all(|n| *n <= 100), "{sizes:?}");
    assert_eq!(sizes.iter().sum::<usize>(), 110);
    let before = slices_by_pod(&world);
    let pod = world.api.pods().next().unwrap().0.clone();
    world.delete(&pod, Propagation::Background);
    world.settle(30);
    let after = slices_by_pod(&world);
    let unmoved = before.iter().filter(|(pod, slice)| after.get(*pod) == Some(*slice)).count();
    assert_eq!(unmoved, 109, "all but the deleted pod");
    assert_eq!(ready_endpoints(&world), ready_pods(&world));
}

/// A Service without a selector, with Endpoints written by a user.
fn create_user_endpoints(world: &mut SimulatedWorld, addresses: &[&str]) -> Key {
    let service = json!({
        "metadata": {"name": "outside"},
        "spec": {"clusterIP": "10.96.0.8", "ports": [{"port": 80}]},
    });
    world.create(resource::SERVICES, Some("default"), service);
    let addresses: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    let user_endpoints = json!({"metadata": {"name": "outside"},
                      "subsets": [{"addresses": addresses, "ports": [{"port": 80}]}]});
    world.create(resource::ENDPOINTS, Some("default"), user_endpoints);
    world.settle(10);
    Key::new(resource::ENDPOINTS, Some("default"), "outside")
}

/// The address type and the addresses of each slice.
fn mirrored_addresses(world: &SimulatedWorld) -> Vec<(String, Vec<String>)> {
    let slices: Vec<EndpointSlice> = list(world, resource::ENDPOINT_SLICES);
    let addresses = |s: &EndpointSlice| {
        s.endpoints.iter().flatten().flat_map(|e| e.addresses.clone()).collect()
    };
    let mut mirrored: Vec<_> =
        slices.iter().map(|s| (s.address_type.clone(), addresses(s))).collect();
    mirrored.sort();
    mirrored
}

#[test]
fn user_endpoints_are_mirrored_unchanged() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        let user_endpoints =
            create_user_endpoints(&mut world, &["192.0.2.1", "2001:db8::1", "192.0.2.2"]);
        // The Endpoints controller leaves those of the user alone.
        let endpoints: Vec<Endpoints> = list(&world, resource::ENDPOINTS);
        let subset = &endpoints[0].subsets.as_ref().unwrap()[0];
        assert_eq!(subset.addresses.as_ref().unwrap()[0].ip, "192.0.2.1");
        let v4 = vec!["192.0.2.1".to_owned(), "192.0.2.2".to_owned()];
        let v6 = ("IPv6".to_owned(), vec!["2001:db8::1".to_owned()]);
        assert_eq!(mirrored_addresses(&world), [("IPv4".to_owned(), v4), v6]);
        let slices: Vec<EndpointSlice> = list(&world, resource::ENDPOINT_SLICES);
        assert_eq!(slices[0].ports.as_ref().unwrap()[0].port, Some(80));

        let fewer =
            json!({"subsets": [{"addresses": [{"ip": "192.0.2.2"}], "ports": [{"port": 80}]}]});
        world.patch(&user_endpoints, fewer);
        world.settle(10);
        assert_eq!(mirrored_addresses(&world), [("IPv4".to_owned(), vec!["192.0.2.2".to_owned()])]);
        world.delete(&user_endpoints, Propagation::Background);
        world.settle(30);
        assert_eq!(mirrored_addresses(&world), []);
    }
}

#[test]
fn endpoints_can_opt_out_of_mirroring() {
    let mut world = SimulatedWorld::with_nodes(3, 1);
    let user_endpoints = create_user_endpoints(&mut world, &["192.0.2.1"]);
    let skip = json!({"metadata": {"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}}});
    world.patch(&user_endpoints, skip);
    world.settle(10);
    assert_eq!(mirrored_addresses(&world), []);
}

#[test]
fn the_kubernetes_service_has_the_responding_managers() {
    for seed in 0..SEEDS {
        let mut world = SimulatedWorld::with_nodes(seed, 1);
        // The key of the Service or its Endpoints.
        let kubernetes = |resource| Key::new(resource, Some("default"), "kubernetes");
        assert!(
            !world.api.objects.contains_key(&kubernetes(resource::SERVICES)),
            "the only node is a worker"
        );
        let add_manager = |world: &mut SimulatedWorld, name: &str, address: &str| {
            let node = json!({
                "metadata": {"name": name, "labels": {"node-role.kubernetes.io/control-plane": ""}},
                "status": {"addresses": [{"type": "InternalIP", "address": address}],
                           "conditions": [{"type": "Ready", "status": "True"}]},
            });
            world.create(resource::NODES, None, node);
            world.start_node(name);
            world.settle(30);
        };
        // The addresses in the Endpoints, which must be those in the EndpointSlices.
        let addresses = |world: &SimulatedWorld| {
            let subset = &world.api.objects[&kubernetes(resource::ENDPOINTS)]["subsets"][0];
            assert_eq!(subset["ports"][0]["port"], 6443);
            let listed = subset["addresses"].as_array().unwrap().iter();
            let addresses: Vec<String> =
                listed.map(|a| a["ip"].as_str().unwrap().to_owned()).collect();
            let slices: Vec<EndpointSlice> = list(world, resource::ENDPOINT_SLICES);
            let mirrored = slices.into_iter().flat_map(|s| s.endpoints.unwrap_or_default());
            assert_eq!(mirrored.flat_map(|e| e.addresses).collect::<Vec<_>>(), addresses);
            addresses
        };
        add_manager(&mut world, "m1", "192.0.2.9");
        assert_eq!(addresses(&world), ["192.0.2.9"]);
        let service = &world.api.objects[&kubernetes(resource::SERVICES)];
        assert_eq!(service["spec"]["clusterIP"], "10.96.0.1");
        add_manager(&mut world, "m2", "192.0.2.10");
        assert_eq!(addresses(&world), ["192.0.2.9", "192.0.2.10"]);
        world.set_liveness("m1", Liveness::DaemonDown);
        world.settle(30);
        assert_eq!(addresses(&world), ["192.0.2.10"]);
        world.start_node("m1");
        // Both are created again.
        world.delete(&kubernetes(resource::ENDPOINTS), Propagation::Background);
        world.delete(&kubernetes(resource::SERVICES), Propagation::Background);
        world.settle(30);
        assert_eq!(addresses(&world), ["192.0.2.9", "192.0.2.10"]);
        assert!(world.api.objects.contains_key(&kubernetes(resource::SERVICES)));
    }
}
