//! The sets of small clusters.

use pontoon_cache::{CachedObject, ClusterSettings, Key};
use pontoon_model::names::{ANNOTATION_BACKUP, ANNOTATION_BACKUP_DUMP, ANNOTATION_BIND};
use pontoon_model::object::Object;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, Resource};
use serde_json::{Value, json};

use super::*;

struct Cluster(Cache);

impl Cluster {
    fn new() -> Self {
        Self(Cache::new(ClusterSettings::default()))
    }

    fn add(&mut self, resource: &'static Resource, mut value: Value) {
        value["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        let object = Object::from_value(resource, value, 1).unwrap();
        let key = Key::of(&object);
        let entry = CachedObject::read(&key, object).unwrap();
        self.0.insert(key, entry);
    }

    /// A claim, and its volume with this source.
    fn claim(&mut self, name: &str, option: Option<&str>, mut spec: Value) {
        let annotations = option.map_or(json!({}), |option| json!({ANNOTATION_BACKUP: option}));
        let meta = json!({"namespace": "n", "name": name, "uid": name, "annotations": annotations});
        self.add(PERSISTENT_VOLUME_CLAIMS, json!({"metadata": meta, "spec": {"volumeName": name}}));

        spec["claimRef"] = json!({"namespace": "n", "name": name, "uid": name});
        let meta = json!({"name": name, "uid": format!("volume-{name}")});
        self.add(PERSISTENT_VOLUMES, json!({"metadata": meta, "spec": spec}));
    }

    fn pod(&mut self, name: &str, node: &str, claims: &[&str]) {
        let volume = |claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
        let volumes: Vec<Value> = claims.iter().map(volume).collect();
        let pod = json!({
            "metadata": {"namespace": "n", "name": name, "uid": name},
            "spec": {"nodeName": node, "containers": [], "volumes": volumes},
            "status": {"phase": "Running"},
        });
        self.add(PODS, pod);
    }

    fn sets(&self) -> Vec<String> {
        let BackupVolumes { sets, unreachable } = BackupVolumes::of(&self.0);
        let describe = |set: BackupSet| {
            let names: Vec<_> = set.volumes.into_iter().map(|(it, _)| it.volume).collect();
            format!("{} on {}, {} s", names.join("+"), set.node, set.pause_seconds)
        };
        let skipped = unreachable.into_iter().map(|(it, why)| format!("{}: {why}", it.volume));
        sets.into_iter().map(describe).chain(skipped).collect()
    }
}

fn local(node: &str) -> Value {
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
    json!({"local": {"path": "/srv/data"}, "nodeAffinity": affinity})
}

fn share() -> Value {
    json!({"nfs": {"server": "nas", "path": "/"}})
}

#[test]
fn the_volumes_of_a_pod_are_one_set_with_the_longest_pause() {
    let mut cluster = Cluster::new();
    cluster.claim("data", None, local("a"));
    cluster.claim("wal", Some("pause=0"), local("a"));
    cluster.claim("cache", Some("false"), local("a"));
    cluster.claim("idle", Some("pause=0"), local("b"));
    cluster.pod("db", "a", &["data", "wal", "cache"]);

    assert_eq!(cluster.sets(), ["data+wal on a, 10 s", "idle on b, 0 s"]);
}

#[test]
fn a_directory_without_a_label_respects_the_pauses_of_its_pod() {
    let sets = |option: Option<&str>, is_suspended: bool| {
        let mut cluster = Cluster::new();
        cluster.claim("data", option, local("a"));
        cluster.claim("bind", None, local("a"));
        let automatic = json!({"users": ["n/web"], "isSuspended": is_suspended});
        let stored = json!({"path": "/srv", "automatic": automatic}).to_string();
        let mut volume = json!(cluster.0.get::<PersistentVolume>(None, "bind").unwrap().as_ref());
        volume["metadata"]["annotations"] = json!({ANNOTATION_BIND: stored});
        let newer = Object::from_value(PERSISTENT_VOLUMES, volume, 2).unwrap();
        cluster.0.apply(PERSISTENT_VOLUMES, None, "bind", Some(newer)).unwrap();

        let volumes = json!([
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "host", "hostPath": {"path": "/srv"}},
        ]);
        let container = json!({"name": "c", "volumeMounts": [{"name": "host", "mountPath": "/h"}]});
        let pod = json!({
            "metadata": {"namespace": "n", "name": "web", "uid": "web"},
            "spec": {"nodeName": "a", "containers": [container], "volumes": volumes},
        });
        cluster.add(PODS, pod);
        cluster.sets()
    };

    assert_eq!(sets(Some("false"), false), ["bind on a, 10 s"]);
    assert_eq!(sets(Some("pause=2s"), false), ["bind+data on a, 2 s"]);
    assert_eq!(sets(Some("pause=0"), false), ["bind on a, 0 s", "data on a, 0 s"]);
    assert_eq!(sets(None, true), ["data on a, 10 s".to_owned(), format!("bind: {SUSPENDED}")]);
}

#[test]
fn a_volume_with_a_dump_is_a_set_of_its_own_while_its_database_runs() {
    let sets_while = |state: &str| {
        let mut cluster = Cluster::new();
        let names = ["import", "mysql"];
        names.iter().for_each(|name| cluster.claim(name, None, local("a")));
        let mounts =
            names.map(|name| json!({"name": name, "mountPath": format!("/var/lib/{name}")}));
        let volumes =
            names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let annotations = json!({ANNOTATION_BACKUP_DUMP: "mysql"});
        let container = json!({"name": "db", "volumeMounts": mounts});
        let pod = json!({
            "metadata": {"namespace": "n", "name": "db", "uid": "db", "annotations": annotations},
            "spec": {"nodeName": "a", "containers": [container], "volumes": volumes},
            "status": {"containerStatuses": [{"name": "db", "state": {state: {}}}]},
        });
        cluster.add(PODS, pod);

        let sets = BackupVolumes::of(&cluster.0).sets.into_iter();
        Vec::from_iter(sets.map(|set| (set.volumes.len(), set.dump.is_some())))
    };

    assert_eq!(sets_while("running"), [(1, false), (1, true)]);
    assert_eq!(sets_while("waiting"), [(2, false)]);
}

#[test]
fn other_storage_is_saved_through_a_pod_or_named_as_unreachable() {
    let mut cluster = Cluster::new();
    for name in ["own", "shared", "unused"] {
        cluster.claim(name, None, share());
    }
    cluster.claim("disk", None, json!({"volumeMode": "Block", "local": {"path": "/dev/sdb"}}));
    cluster.pod("one", "b", &["own", "shared"]);
    cluster.pod("two", "a", &["shared"]);

    let expected = [
        "own on b, 10 s",
        "shared on a, 0 s",
        "disk: it is a block device, and only files can be backed up",
        "unused: no running pod has it mounted",
    ];
    assert_eq!(cluster.sets(), expected);
}

#[test]
fn a_claim_for_another_claims_volume_is_not_saved() {
    let mut cluster = Cluster::new();
    cluster.claim("data", None, local("a"));
    let meta = json!({"namespace": "other", "name": "mine", "uid": "other"});
    cluster
        .add(PERSISTENT_VOLUME_CLAIMS, json!({"metadata": meta, "spec": {"volumeName": "data"}}));

    assert_eq!(cluster.sets(), ["data on a, 10 s"]);
}

#[test]
fn only_a_directory_that_had_data_must_not_be_empty() {
    let mut cluster = Cluster::new();
    cluster.claim("data", None, local("a"));
    cluster.claim("share", None, share());
    cluster.pod("db", "a", &["data", "share"]);
    let mut set = BackupVolumes::of(&cluster.0).sets.remove(0);

    for (bytes, expected) in [(None, ""), (Some(0), ""), (Some(1), "n/data")] {
        set.volumes.iter_mut().for_each(|(volume, _)| volume.record.bytes = bytes);
        let filled: String = set.filled_directories().iter().map(ToString::to_string).collect();
        assert_eq!(filled, expected);
    }
}
