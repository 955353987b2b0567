//! Tests of the reports about CSI, on a real store.

use std::sync::Arc;

use pontoon_apiserver::Objects;
use pontoon_cache::ClusterSettings;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::testing;
use pontoon_model::resource::{PERSISTENT_VOLUMES, PODS, Resource};
use pontoon_store::StoreConfig;

use super::*;
use crate::events::Recorder;
use crate::report::{Reporter, WireReport};
use crate::view::View;

struct Fixture {
    handler: ReportHandler,
    _dir: tempfile::TempDir,
}

fn key(resource: &'static Resource, name: &str) -> Key {
    Key::new(resource, resource.namespaced.then_some("default"), name)
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        objects.bootstrap().await.unwrap();
        let recorder = Arc::new(Recorder::new(objects.clone()));
        let view = View::new(ClusterSettings::default());
        Self { handler: ReportHandler::new(objects, view, recorder, &[]), _dir: dir }
    }

    /// Sends a heartbeat, whose status claims that another volume is attached.
    async fn report(&self, node: &str, csi: Value) {
        let status = json!({"volumesAttached": [{"name": "forged", "devicePath": ""}]});
        let report = json!({"nodeStatus": {"status": status, "labels": {}, "csi": csi}});
        let report: WireReport = serde_json::from_value(report).unwrap();
        let reporter = Reporter { name: node, role: NodeRole::Worker };
        self.handler.apply(reporter, vec![report]).await.unwrap();
    }

    /// Returns the uid.
    async fn create(&self, resource: &'static Resource, body: Value) -> String {
        let (namespace, options) = (key(resource, "").namespace, WriteOptions::default());
        let objects = &self.handler.objects;
        let created = objects.create(resource, namespace.as_deref(), body, &options).await.unwrap();
        self.handler.view.apply_written(created.clone());
        created.meta.uid.clone()
    }

    /// Null if the object does not exist.
    async fn get(&self, resource: &'static Resource, name: &str) -> Value {
        let namespace = key(resource, name).namespace;
        let found = self.handler.objects.get(resource, namespace.as_deref(), name).await;
        found.map_or(Value::Null, |object| object.value().unwrap())
    }
}

#[tokio::test]
async fn drivers_become_a_csi_node_and_labels_that_a_node_may_set() {
    let fixture = Fixture::new().await;
    fixture.report("a", json!({"drivers": []})).await;
    assert_eq!(fixture.get(CSI_NODES, "a").await, Value::Null);

    let restricted = "node-restriction.kubernetes.io/secure";
    for id in ["first", "second"] {
        let topology = json!({"example.com/zone": id, restricted: "true"});
        let driver = json!({"name": "d", "nodeId": id, "topology": topology, "volumesMax": 3});
        fixture.report("a", json!({"drivers": [driver]})).await;
        // The daemon has restarted.
        fixture.report("a", json!({})).await;

        let (node, csi_node) = (fixture.get(NODES, "a").await, fixture.get(CSI_NODES, "a").await);
        let keys = ["example.com/zone", restricted];
        let entry =
            json!({"name": "d", "nodeID": id, "topologyKeys": keys, "allocatable": {"count": 3}});
        assert_eq!(csi_node["spec"]["drivers"], json!([entry]));
        assert_eq!(csi_node["metadata"]["ownerReferences"][0]["uid"], node["metadata"]["uid"]);
        let ids = &node["metadata"]["annotations"][ANNOTATION_CSI_NODE_IDS];
        assert_eq!(*ids, json!({"d": id}).to_string());
        assert_eq!(node["metadata"]["labels"]["example.com/zone"], "first");
        assert_eq!(node["metadata"]["labels"][restricted], Value::Null);
    }

    fixture.report("a", json!({"drivers": []})).await;
    let drivers = &fixture.get(CSI_NODES, "a").await["spec"]["drivers"];
    assert!(drivers.as_array().is_none_or(Vec::is_empty), "{drivers}");
}

#[tokio::test]
async fn a_late_report_releases_no_volume_and_none_changes_the_attached_ones() {
    let fixture = Fixture::new().await;
    fixture.report("a", json!({})).await;
    let attached = json!([{"name": "x", "devicePath": ""}]);
    let (node, patch) = (key(NODES, "a"), json!({"status": {"volumesAttached": attached}}));
    fixture.handler.patch(&node, patch, WrittenPart::StatusAndMetadata).await.unwrap();

    let in_use = |session: u64, count: u64, names: &[&str]| json!({"inUse": {"version": {"session": session, "count": count}, "names": names}});
    for (report, expected, version) in [
        (in_use(7, 2, &["x"]), json!(["x"]), json!("7.2")),
        (in_use(7, 1, &[]), json!(["x"]), json!("7.2")),
        (json!({}), json!(["x"]), json!("7.2")),
        (in_use(3, 1, &["x"]), json!(["x"]), json!("3.1")),
        (in_use(3, 2, &[]), Value::Null, Value::Null),
    ] {
        fixture.report("a", report.clone()).await;
        let node = fixture.get(NODES, "a").await;
        assert_eq!(node["status"]["volumesInUse"], expected, "{report}");
        assert_eq!(node["metadata"]["annotations"][ANNOTATION_VOLUMES_REPORT], version, "{report}");
        assert_eq!(node["status"]["volumesAttached"], attached);
    }
}

#[tokio::test]
async fn only_the_node_of_a_claim_finishes_its_expansion() {
    let fixture = Fixture::new().await;
    let (modes, requests) = (["ReadWriteOnce"], json!({"requests": {"storage": "2"}}));
    let spec = json!({"accessModes": modes, "resources": requests, "volumeName": "v"});
    let claim = json!({"metadata": {"name": "c"}, "spec": spec});
    let uid = fixture.create(PERSISTENT_VOLUME_CLAIMS, claim).await;
    let spec = json!({
        "accessModes": modes, "capacity": {"storage": "2"},
        "csi": {"driver": "d", "volumeHandle": "h"},
        "claimRef": {"namespace": "default", "name": "c", "uid": uid},
    });
    fixture.create(PERSISTENT_VOLUMES, json!({"metadata": {"name": "v"}, "spec": spec})).await;
    let spec = json!({
        "nodeName": "a", "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}],
    });
    fixture.create(PODS, json!({"metadata": {"name": "p"}, "spec": spec})).await;
    let handed_over = json!({"status": {
        "capacity": {"storage": "1"}, "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        "conditions": [{"type": "FileSystemResizePending", "status": "True"}],
    }});
    let claim = key(PERSISTENT_VOLUME_CLAIMS, "c");
    fixture.handler.patch(&claim, handed_over, WrittenPart::Status).await.unwrap();

    for (node, bytes, outcome, size, conditions) in [
        ("b", 2, json!("done"), "1", 1),
        ("a", 9, json!("done"), "1", 1),
        ("a", 2, json!({"failed": "busy"}), "1", 2),
        ("a", 2, json!("done"), "2", 0),
    ] {
        let expansion = json!({
            "namespace": "default", "claim": "c", "uid": uid, "bytes": bytes, "outcome": outcome,
        });
        fixture.report(node, json!({"expansions": [expansion]})).await;
        let status = &fixture.get(PERSISTENT_VOLUME_CLAIMS, "c").await["status"];
        assert_eq!(status["capacity"]["storage"], size, "{expansion}");
        assert_eq!(status["conditions"].as_array().map_or(0, Vec::len), conditions, "{status}");
        assert_eq!(status["allocatedResourceStatuses"].is_null(), size == "2");
    }
}
