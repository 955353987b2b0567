//! Tests for the setting that widens the range of pods.

use pontoon_model::names::ANNOTATION_SERVES_HANDOVERS;
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, NETWORKS, NODES};
use pontoon_model::status::Status;
use serde_json::json;

use super::{ObjectsFixture, assert_refused, fixture, fixture_with_protocol};
use crate::options::{Patch, WriteOptions, WrittenPart};

async fn widen(fixture: &ObjectsFixture, range: &str) -> Result<Object, Status> {
    let settings = json!({
        "settings.pontoon.io/cluster-cidr": range,
        "settings.pontoon.io/load-balancer-pool": "10.130.0.0/28",
    });
    let patch = Patch::Merge(json!({"metadata": {"annotations": settings}}));
    let options = WriteOptions::default();
    fixture.patch(NAMESPACES, None, "kube-system", &patch, WrittenPart::None, &options).await
}

async fn add_node(fixture: &ObjectsFixture, name: &str, address: &str, annotation: &str) {
    let node = json!({
        "metadata": {"name": name, "annotations": {annotation: "true"}},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    });
    fixture.create(NODES, None, node, &WriteOptions::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_range_of_pods_grows_only_over_unused_addresses() {
    let fixture = fixture().await;
    add_node(&fixture, "a", "10.230.0.1", ANNOTATION_SERVES_HANDOVERS).await;
    let network = json!({"metadata": {"name": "back"}, "spec": {"subnet": "10.200.0.0/24"}});
    fixture.create(NETWORKS, Some("default"), network, &WriteOptions::default()).await.unwrap();

    widen(&fixture, "10.240.0.0/12").await.unwrap();
    for (range, code, why) in [
        ("10.244.0.0/11", 422, "host bits"),
        ("10.244.0.0/16", 403, "must contain 10.240.0.0/12"),
        ("", 403, "can only grow"),
        ("10.224.0.0/11", 403, "the address of node a"),
        ("10.192.0.0/10", 403, "default/back"),
        ("10.128.0.0/9", 403, "load balancers"),
        ("10.0.0.0/8", 403, "Services"),
    ] {
        assert_refused(widen(&fixture, range).await, code, why);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_range_of_pods_waits_for_older_versions() {
    let range = "10.240.0.0/12";
    assert_refused(widen(&fixture_with_protocol(8).await, range).await, 403, "all managers");

    let fixture = fixture().await;
    add_node(&fixture, "old", "192.0.2.1", "example.com/other").await;
    assert_refused(widen(&fixture, range).await, 403, "node old");
}
