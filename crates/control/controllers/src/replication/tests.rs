//! Tests of the controller: each gives it a cluster, and looks at the volume afterwards.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::Liveness;
use pontoon_model::replicated::{CopyReport, Record, Report, Status};
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PODS};

use super::*;
use crate::cases::{add_object, now};

struct Cluster {
    replication: Replication,
    volume: Value,
    nodes: Vec<Value>,
    pods: Vec<Value>,
    lost: Vec<&'static str>,
}

impl Cluster {
    /// The nodes a, b and c, and a healthy volume on a and b.
    fn new() -> Self {
        let mut replication = Replication::new("a", "b");
        let (phase, record) = (Phase::Mirrored, replication.record);
        replication.record =
            Record { epoch: 3, phase, link: 2, first_link: 2, confirmed: 2, ..record };

        let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
        let volume = json!({
            "metadata": {"name": "v", "uid": "v", "annotations": {"pv.kubernetes.io/provisioned-by": "pontoon.io/local"}},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                "claimRef": {"namespace": "default", "name": "db", "uid": "db"},
                "local": {"path": "/a/replicas/v/mount/replicated"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
            },
        });
        let nodes = ["a", "b", "c"].map(node).into();
        Self { replication, volume, nodes, pods: Vec::new(), lost: Vec::new() }
    }

    fn cache(&self) -> Cache {
        let (mut cache, mut volume) = (Cache::default(), self.volume.clone());
        self.replication.write_to(&mut volume);
        add_object(&mut cache, PERSISTENT_VOLUMES, volume);
        let claim = json!({"metadata": named("db"), "spec": {"volumeName": "v"}});
        add_object(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);

        self.nodes.iter().for_each(|node| add_object(&mut cache, NODES, node.clone()));
        self.pods.iter().for_each(|pod| add_object(&mut cache, PODS, pod.clone()));
        self.lost.iter().for_each(|node| drop(cache.set_liveness(node, Liveness::Lost)));
        cache
    }

    fn report(&mut self, node: &str, status: Status, mounted: Option<u64>) {
        let report = Report { epoch: self.replication.record.epoch, status };
        let report = CopyReport { report, mounted, ..CopyReport::default() };
        self.replication.reports.insert(node.to_owned(), report);
    }

    /// Reconciles until the volume stays as it is. Returns the pods that are evicted then.
    fn settle(&mut self, seconds: i64) -> Vec<String> {
        let (key, time) = (
            Key::new(PERSISTENT_VOLUMES, None, "v"),
            now() + jiff::SignedDuration::from_secs(seconds),
        );
        for _ in 0..10 {
            let actions = reconcile(time, &key, &self.cache()).actions;
            let Some(PlanAction::Relocate { patch, .. }) = actions.first() else {
                let evicted = |action: &PlanAction| match action {
                    PlanAction::Evict { key, .. } => key.name.clone(),
                    other => panic!("{other:?}"),
                };
                return actions.iter().map(evicted).collect();
            };
            self.replication.write_to(&mut self.volume);
            pontoon_model::patch::merge(&mut self.volume, patch).unwrap();
            self.volume["metadata"].as_object_mut().unwrap().remove("resourceVersion");
            self.replication = Replication::of_value(&self.volume).unwrap();
        }
        panic!("the volume does not settle: {}", self.volume);
    }

    fn typed(&self) -> PersistentVolume {
        serde_json::from_value(self.volume.clone()).unwrap()
    }

    fn lose_mirror(&mut self) {
        self.lost.push("b");
        self.report("a", Status::Lost, None);
        self.settle(0);
    }
}

fn named(name: &str) -> Value {
    json!({"name": name, "namespace": "default", "uid": name})
}

fn node(name: &str) -> Value {
    let annotations = json!({
        ANNOTATION_VOLUMES_DIRECTORY: format!("/{name}/volumes"),
        "pontoon.io/replication-support": "true",
    });
    let status = json!({"allocatable": {pontoon_model::names::RESOURCE_VOLUMES: "10Gi"}});
    json!({"metadata": {"name": name, "uid": name, "annotations": annotations}, "status": status})
}

fn pod(name: &str, node: Option<&str>) -> Value {
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]);
    json!({"metadata": named(name), "spec": {"nodeName": node, "containers": [], "volumes": volumes}})
}

#[test]
fn pods_leave_a_lost_writer_once_the_mirror_has_the_volume() {
    let mut cluster = Cluster::new();
    cluster.pods.push(pod("db-0", Some("a")));
    cluster.lost.push("a");
    assert!(cluster.settle(0).is_empty());
    assert_eq!(cluster.replication.record.phase, Phase::Sealing);

    cluster.report("b", Status::Sealed, None);
    assert!(cluster.settle(0).is_empty());
    assert_eq!(volumes::only_node(&cluster.typed()), Some("a"));

    cluster.report("b", Status::Working, Some(1 << 30));
    assert_eq!(cluster.settle(0), ["db-0"]);
    assert_eq!(volumes::only_node(&cluster.typed()), Some("b"));
    assert_eq!(cluster.volume["spec"]["local"]["path"], "/b/replicas/v/mount/replicated");
    let problem = VolumeState::of(&cluster.typed()).problem.unwrap();
    assert_eq!(problem, "only node b has a current copy: node a does not respond");
}

#[test]
fn a_mirror_that_stays_away_is_rebuilt_in_another_zone() {
    let mut cluster = Cluster::new();
    cluster.nodes.push(node("d"));
    cluster.nodes[2]["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "far"});
    cluster.lose_mirror();
    cluster.settle(599);
    assert_eq!(cluster.replication.record.mirror.as_deref(), Some("b"));

    cluster.settle(600);
    assert_eq!(cluster.replication.record.mirror.as_deref(), Some("c"));
    assert_eq!(Vec::from_iter(&cluster.replication.retired), ["b"]);

    cluster.report("b", Status::Retired, None);
    cluster.settle(600);
    assert_eq!(Vec::from_iter(cluster.replication.nodes()), ["a", "c"]);
}

#[test]
fn a_stale_mirror_is_kept_while_the_writer_is_lost() {
    let mut cluster = Cluster::new();
    cluster.lose_mirror();
    cluster.lost.push("a");
    cluster.settle(86_400);
    assert_eq!(Vec::from_iter(cluster.replication.nodes()), ["a", "b"]);
}

#[test]
fn a_drained_writer_hands_over_when_its_pods_are_gone() {
    let mut cluster = Cluster::new();
    cluster.nodes[0]["spec"] = json!({"unschedulable": true});
    cluster.pods.push(pod("db-0", Some("a")));
    cluster.settle(0);
    assert_eq!(cluster.volume["metadata"]["annotations"].get(ANNOTATION_MOVE_TO), None);

    cluster.pods[0] = pod("db-0", None);
    cluster.settle(0);
    assert_eq!(cluster.volume["metadata"]["annotations"][ANNOTATION_MOVE_TO], "b");

    // The wish ends when it cannot be granted.
    cluster.lose_mirror();
    assert_eq!(cluster.volume["metadata"]["annotations"].get(ANNOTATION_MOVE_TO), None);
}

#[test]
fn only_a_pod_without_a_place_is_offered_the_mirror() {
    let mut cluster = Cluster::new();
    cluster.settle(0);
    let nodes = |pod: &Value| {
        nodes_for_pod(
            &cluster.cache(),
            &serde_json::from_value(pod.clone()).unwrap(),
            &cluster.typed(),
        )
    };

    let mut waiting = pod("db-0", None);
    assert_eq!(nodes(&waiting), None);
    waiting["status"] = json!({"conditions": [{"type": "PodScheduled", "status": "False"}]});
    assert_eq!(nodes(&waiting).unwrap(), ["a", "b"]);
}

#[test]
fn a_restored_record_decides_nothing_until_its_nodes_have_answered() {
    let mut cluster = Cluster::new();
    cluster.replication.doubt("restore".to_owned());
    cluster.lose_mirror();

    assert_eq!(cluster.replication.record.epoch, 3);
    let problem = VolumeState::of(&cluster.typed()).problem.unwrap();
    assert!(problem.contains("node a has not shown its copy"), "{problem}");
}

#[test]
fn a_deleted_volume_is_removed_when_both_nodes_have_given_it_up() {
    let mut cluster = Cluster::new();
    cluster.volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    cluster.volume["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    cluster.volume["metadata"]["finalizers"] = json!([pontoon_model::names::FINALIZER_PROVISIONER]);
    cluster.settle(0);

    for (node, is_removed) in [("a", false), ("b", true)] {
        cluster.report(node, Status::Retired, None);
        cluster.settle(0);
        assert_eq!(VolumeState::of(&cluster.typed()).removed, is_removed);
    }
}
