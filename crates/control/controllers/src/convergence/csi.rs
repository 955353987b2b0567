//! Tests for the volumes of CSI drivers: where their pods go, and when they are attached.
//!
//! The tests play the attacher and the nodes' mounts. A simulated node removes a pod before it has
//! unmounted the volume, as if the pod were deleted by force.

use std::collections::BTreeSet;

use pontoon_cache::Key;
use pontoon_model::csi::VolumeId;
use pontoon_model::names::{ANNOTATION_SERVES_CSI, TAINT_OUT_OF_SERVICE};
use pontoon_model::resource::{
    CSI_DRIVERS, CSI_NODES, CSI_STORAGE_CAPACITIES, NODES, PERSISTENT_VOLUME_CLAIMS as CLAIMS,
    PERSISTENT_VOLUMES, PODS, Resource, STORAGE_CLASSES, VOLUME_ATTACHMENTS,
};
use serde_json::{Value, json};

use super::{SEEDS, count};
use crate::plan::Propagation;
use crate::simulator::SimulatedWorld;

const DISK: VolumeId<'static> = VolumeId { driver: "disks", handle: "db" };
const HOSTS: [&str; 3] = ["a", "b", "c"];

fn key(resource: &'static Resource, name: &str) -> Key {
    Key::new(resource, resource.namespaced.then_some("default"), name)
}

fn create(world: &mut SimulatedWorld, resource: &'static Resource, name: &str, mut body: Value) {
    body["metadata"]["name"] = json!(name);
    world.create(resource, resource.namespaced.then_some("default"), body);
}

/// Three nodes, of which these run the driver, each with room for two volumes.
fn world(seed: u64, nodes: &[&str]) -> SimulatedWorld {
    let mut world = SimulatedWorld::with_nodes(seed, HOSTS.len());
    for node in nodes {
        let annotations = json!({ANNOTATION_SERVES_CSI: "true"});
        world.patch(&key(NODES, node), json!({"metadata": {"annotations": annotations}}));
        let driver = json!({"name": DISK.driver, "nodeID": node, "allocatable": {"count": 2}});
        create(&mut world, CSI_NODES, node, json!({"spec": {"drivers": [driver]}}));
    }
    world
}

fn create_claim(world: &mut SimulatedWorld, name: &str, class: &str) {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "storageClassName": class,
        "resources": {"requests": {"storage": "2Gi"}},
    });
    create(world, CLAIMS, name, json!({"spec": spec}));
}

/// Creates a claim and its volume. `name` is also the volume's handle.
fn create_volume(world: &mut SimulatedWorld, name: &str) {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
        "csi": {"driver": DISK.driver, "volumeHandle": name},
        "claimRef": {"namespace": "default", "name": name},
    });
    create(world, PERSISTENT_VOLUMES, name, json!({"spec": spec}));
    create_claim(world, name, "");
    world.settle(1);
}

fn create_pod(world: &mut SimulatedWorld, name: &str, claim: &str, node: Option<&str>) {
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
    let containers = json!([{"name": "c", "image": "i"}]);
    let spec = json!({"containers": containers, "volumes": [volume], "nodeName": node});
    create(world, PODS, name, json!({"spec": spec}));
}

/// The world with the volume [`DISK`], and the nodes that have mounted it.
struct Mounts {
    world: SimulatedWorld,
    mounted: BTreeSet<&'static str>,
    /// A node that does nothing.
    off: Option<&'static str>,
}

impl Mounts {
    fn new(seed: u64) -> Self {
        let mut world = world(seed, &HOSTS);
        create_volume(&mut world, DISK.handle);
        Self { world, mounted: BTreeSet::new(), off: None }
    }

    /// Takes the next step of the attacher and of the node itself.
    fn step(&mut self, node: &'static str) {
        let attachment_key = key(VOLUME_ATTACHMENTS, &DISK.attachment_name(node));
        let attachment = self.world.api.objects.get(&attachment_key).cloned().unwrap_or_default();
        let finalizers = |all: Value| json!({"metadata": {"finalizers": all}});
        if !attachment["metadata"]["deletionTimestamp"].is_null() {
            self.world.patch(&attachment_key, finalizers(Value::Null));
        } else if attachment.is_object() && attachment["status"]["attached"] != true {
            self.world.patch(&attachment_key, finalizers(json!(["attacher"])));
            self.world.report(&attachment_key, json!({"attached": true}));
        }
        if self.off == Some(node) {
            return;
        }

        let has_pod = self.world.api.pods().any(|(_, pod)| pod["spec"]["nodeName"] == node);
        let status = &self.world.api.objects[&key(NODES, node)]["status"];
        let [is_in_use, is_listed] =
            ["volumesInUse", "volumesAttached"].map(|l| status[l].is_array());
        if has_pod && is_in_use && is_listed {
            self.mounted.insert(node);
        } else if has_pod != is_in_use && (has_pod || !self.mounted.remove(node)) {
            let in_use = has_pod.then(|| [DISK.to_string()]);
            self.world.report(&key(NODES, node), json!({"volumesInUse": in_use}));
        }
    }

    fn check(&self) {
        assert!(count(&self.world, VOLUME_ATTACHMENTS) <= 1, "two nodes have the volume");
        for node in self.mounted.iter().filter(|node| self.off != Some(**node)) {
            let attachment = key(VOLUME_ATTACHMENTS, &DISK.attachment_name(node));
            let meta =
                &self.world.api.objects.get(&attachment).expect("it is attached")["metadata"];
            assert!(meta["deletionTimestamp"].is_null(), "detached below the mount on {node}");
        }
    }

    fn settle(&mut self) {
        for node in HOSTS.repeat(8) {
            self.world.settle(1);
            self.step(node);
            self.check();
        }
        self.world.settle(1);
    }
}

#[test]
fn pods_come_and_go_and_one_node_at_a_time_has_their_volume() {
    for seed in 0..SEEDS {
        let mut mounts = Mounts::new(seed);
        for _ in 0..600 {
            let node = HOSTS[mounts.world.random_below(HOSTS.len())];
            let exists = mounts.world.api.objects.contains_key(&key(PODS, node));
            match mounts.world.random_below(16) {
                0 | 1 if exists => mounts.world.delete(&key(PODS, node), Propagation::Background),
                0 => create_pod(&mut mounts.world, node, DISK.handle, Some(node)),
                1..6 => mounts.step(node),
                _ => mounts.world.run(6),
            }
            mounts.check();
        }

        for node in HOSTS {
            mounts.world.delete(&key(PODS, node), Propagation::Background);
        }
        mounts.settle();
        assert_eq!(count(&mounts.world, VOLUME_ATTACHMENTS), 0, "seed {seed}");
        create_pod(&mut mounts.world, "last", DISK.handle, Some("c"));
        mounts.settle();
        assert_eq!(mounts.mounted, ["c"].into(), "seed {seed}");
    }
}

#[test]
fn a_silent_node_keeps_its_volume_until_it_is_fenced() {
    let fences: [fn(&mut SimulatedWorld); 3] = [
        |world| world.end_lease("a"),
        |world| {
            let taint = json!({"key": TAINT_OUT_OF_SERVICE, "effect": "NoExecute"});
            world.patch(&key(NODES, "a"), json!({"spec": {"taints": [taint]}}));
        },
        |world| world.delete(&key(NODES, "a"), Propagation::Background),
    ];
    for (seed, fence) in (0..SEEDS).zip(fences.into_iter().cycle()) {
        let mut mounts = Mounts::new(seed);
        create_pod(&mut mounts.world, "old", DISK.handle, Some("a"));
        mounts.settle();
        mounts.off = Some("a");
        mounts.world.delete(&key(PODS, "old"), Propagation::Background);
        mounts.world.settle(1);
        mounts.world.stop_node("a");

        create_pod(&mut mounts.world, "new", DISK.handle, Some("b"));
        mounts.world.settle(3600);
        mounts.settle();
        assert_eq!(mounts.mounted, ["a"].into(), "time alone forces nothing");
        let conditions = |mounts: &Mounts| {
            mounts.world.api.objects[&key(CLAIMS, DISK.handle)]["status"]["conditions"].clone()
        };
        assert_eq!(conditions(&mounts)[0]["reason"], "MultiAttach");

        fence(&mut mounts.world);
        mounts.settle();
        assert!(mounts.mounted.contains("b"), "seed {seed}");
        assert_eq!(conditions(&mounts), Value::Null);
    }
}

#[test]
fn the_end_of_a_lease_takes_no_volume_from_a_pod_without_one() {
    for seed in 0..SEEDS {
        let mut mounts = Mounts::new(seed);
        let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]});
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
            "local": {"path": "/data"}, "claimRef": {"namespace": "default", "name": "local"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        });
        create(&mut mounts.world, PERSISTENT_VOLUMES, "local", json!({"spec": spec}));
        create_claim(&mut mounts.world, "local", "");
        mounts.world.settle(1);

        let volumes = [DISK.handle, "local"]
            .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let containers = json!([{"name": "c", "image": "i"}]);
        let spec = json!({"containers": containers, "volumes": volumes, "nodeName": "a"});
        create(&mut mounts.world, PODS, "old", json!({"spec": spec}));
        mounts.settle();
        mounts.off = Some("a");
        mounts.world.delete(&key(PODS, "old"), Propagation::Background);
        mounts.world.settle(1);
        mounts.world.stop_node("a");

        create_pod(&mut mounts.world, "new", DISK.handle, Some("b"));
        mounts.world.settle(3600);
        mounts.world.end_lease("a");
        mounts.settle();
        assert!(!mounts.world.api.objects.contains_key(&key(PODS, "old")), "seed {seed}");
        assert_eq!(mounts.mounted, ["a"].into(), "seed {seed}");

        mounts.world.delete(&key(NODES, "a"), Propagation::Background);
        mounts.settle();
        assert!(mounts.mounted.contains("b"), "seed {seed}");
    }
}

#[test]
fn pods_go_to_nodes_whose_driver_can_have_another_volume() {
    for seed in 0..SEEDS {
        let mut world = world(seed, &["a", "b"]);
        let names = ["1", "2", "3", "4", "5"];
        names.iter().for_each(|name| create_volume(&mut world, name));
        names.iter().for_each(|name| create_pod(&mut world, name, name, None));
        world.settle(10);

        let nodes = world.api.pods().map(|(_, pod)| pod["spec"]["nodeName"].as_str());
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_unstable();
        assert_eq!(nodes, [None, Some("a"), Some("a"), Some("b"), Some("b")], "seed {seed}");
    }
}

#[test]
fn a_new_volume_is_requested_where_its_driver_has_room() {
    let mut world = world(0, &HOSTS);
    create(&mut world, CSI_DRIVERS, DISK.driver, json!({"spec": {"storageCapacity": true}}));
    let class = json!({"provisioner": DISK.driver, "volumeBindingMode": "WaitForFirstConsumer"});
    create(&mut world, STORAGE_CLASSES, "fast", class);
    create_claim(&mut world, "db", "fast");
    create_pod(&mut world, "db", "db", None);

    for (node, largest, selected) in [("a", "1Gi", Value::Null), ("b", "2Gi", json!("b"))] {
        let capacity = json!({
            "storageClassName": "fast", "capacity": "9Gi", "maximumVolumeSize": largest,
            "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": node}},
        });
        create(&mut world, CSI_STORAGE_CAPACITIES, node, capacity);
        world.settle(10);
        let annotations = &world.api.objects[&key(CLAIMS, "db")]["metadata"]["annotations"];
        assert_eq!(annotations["volume.kubernetes.io/selected-node"], selected);
    }
}
