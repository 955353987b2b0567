//! Tests for the EndpointSlices of `Network`s, and for the end of a network.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::Key;
use pontoon_model::names::{ANNOTATION_ALIASES, ANNOTATION_ATTACHMENTS, FINALIZER_NETWORK};
use pontoon_model::networks::NetworkAttachment;
use pontoon_model::resource;
use serde_json::{Value, json};

use super::{SEEDS, count};
use crate::plan::Propagation;
use crate::simulator::SimulatedWorld;

fn network_key() -> Key {
    Key::new(resource::NETWORKS, Some("default"), "n")
}

fn pod_key(name: &str) -> Key {
    Key::new(resource::PODS, Some("default"), name)
}

/// Creates a pod with an address in the network `n`, as the API server does.
fn create_member(world: &mut SimulatedWorld, name: &str, number: u8, image: &str) {
    let uid = world.api.objects[&network_key()]["metadata"]["uid"].as_str().unwrap().to_owned();
    let attachment = NetworkAttachment {
        namespace: "default".to_owned(),
        network: "n".to_owned(),
        uid,
        vni: 4096,
        address: [10, 0, 1, number].into(),
        subnet: "10.0.1.0/24".parse().unwrap(),
        gateway: [10, 0, 1, 1].into(),
        interface: String::new(),
        aliases: vec!["db".to_owned()],
        internal: false,
        encrypted: false,
        mtu: None,
    };
    let attachments = json!([attachment]).to_string();
    let meta = json!({"name": name, "annotations": {ANNOTATION_ATTACHMENTS: attachments}});
    let pod = json!({"metadata": meta, "spec": {"containers": [{"name": "c", "image": image}]}});
    world.create(resource::PODS, Some("default"), pod);
}

/// A cluster with the network `n`, which was deleted while it had members if it has the finalizer.
fn world_with_network(seed: u64, finalizers: &[&str]) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, 2);
    let meta = json!({
        "name": "n",
        "finalizers": finalizers,
        "annotations": {"pontoon.io/docker-name": "my_net"},
    });
    world.create(resource::NETWORKS, Some("default"), json!({"metadata": meta, "spec": {}}));
    world
}

/// The members in the slices of `n` by address: whether each is ready, and its names.
fn members(world: &SimulatedWorld) -> BTreeMap<String, (bool, BTreeSet<String>)> {
    let slices = world.api.list(resource::ENDPOINT_SLICES);
    let mut members = BTreeMap::new();
    for (_, slice) in slices.filter(|(_, s)| s["metadata"]["labels"]["pontoon.io/network"] == "n") {
        let annotations = &slice["metadata"]["annotations"];
        assert_eq!(annotations["pontoon.io/docker-name"], "my_net");
        let names: Value =
            serde_json::from_str(annotations[ANNOTATION_ALIASES].as_str().unwrap()).unwrap();
        for endpoint in slice["endpoints"].as_array().unwrap() {
            let address = endpoint["addresses"][0].as_str().unwrap().to_owned();
            let names = names[&address].as_array().unwrap().iter();
            let names = names.map(|name| name.as_str().unwrap().to_owned()).collect();
            let ready = endpoint["conditions"]["ready"] == true;
            assert!(members.insert(address, (ready, names)).is_none(), "an address is listed once");
        }
    }
    members
}

#[test]
fn the_slices_of_a_network_list_its_pods_with_their_names() {
    for seed in 0..SEEDS {
        let mut world = world_with_network(seed, &[]);
        for (name, number, image) in [("a", 2, "one"), ("b", 3, "broken"), ("c", 4, "succeeds")] {
            create_member(&mut world, name, number, image);
        }
        world.settle(30);
        let member = |name: &str, number: u8, ready: bool| {
            let names: BTreeSet<String> = [name.to_owned(), "db".to_owned()].into();
            (format!("10.0.1.{number}"), (ready, names))
        };
        assert_eq!(members(&world), [member("a", 2, true), member("b", 3, false)].into());
        world.delete(&pod_key("a"), Propagation::Background);
        world.settle(30);
        assert_eq!(members(&world), [member("b", 3, false)].into());
        world.delete(&network_key(), Propagation::Background);
        world.settle(30);
        assert!(members(&world).is_empty(), "the slices go with the network");
    }
}

#[test]
fn a_deleted_network_waits_for_its_members() {
    for seed in 0..SEEDS {
        let mut world = world_with_network(seed, &[FINALIZER_NETWORK]);
        for (name, number) in [("a", 2), ("b", 3)] {
            create_member(&mut world, name, number, "one");
        }
        world.settle(30);
        world.delete(&network_key(), Propagation::Background);
        // Checked after every step.
        world.invariant = Some(Box::new(|world| {
            let has_pods = count(world, resource::PODS) > 0;
            assert!(!has_pods || world.api.objects.contains_key(&network_key()));
        }));
        world.settle(30);
        assert_eq!(count(&world, resource::NETWORKS), 1);
        for name in ["a", "b"] {
            world.delete(&pod_key(name), Propagation::Background);
        }
        world.settle(30);
        assert_eq!(count(&world, resource::NETWORKS), 0);
    }
}
