//! Tests for the setting that widens the range of pods.

use pontoon_model::names::ANNOTATION_HOST_NETWORKS;
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, NETWORKS, NODES};
use pontoon_model::status::Status;
use serde_json::json;

use super::{ObjectsFixture, assert_refused, fixture};
use crate::options::{Patch, WriteOptions, WrittenPart};

async fn widen(fixture: &ObjectsFixture, range: &str) -> Result<Object, Status> {
    set(fixture, "cluster-cidr", range).await
}

async fn set(fixture: &ObjectsFixture, name: &str, value: &str) -> Result<Object, Status> {
    let annotation = format!("settings.pontoon.io/{name}");
    let settings = json!({annotation: value});
    let patch = Patch::Merge(json!({"metadata": {"annotations": settings}}));
    let options = WriteOptions::default();
    fixture.patch(NAMESPACES, None, "kube-system", &patch, WrittenPart::None, &options).await
}

async fn add_node(fixture: &ObjectsFixture, name: &str, address: &str) {
    let node = json!({
        "metadata": {"name": name},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    });
    fixture.create(NODES, None, node, &WriteOptions::default()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_range_of_pods_grows_only_over_unused_addresses() {
    let fixture = fixture().await;
    add_node(&fixture, "a", "10.230.0.1").await;
    let network = json!({"metadata": {"name": "back"}, "spec": {"subnet": "10.200.0.0/24"}});
    fixture.create(NETWORKS, Some("default"), network, &WriteOptions::default()).await.unwrap();

    for setting in ["load-balancer-pool", "ingress-address", "external-ip-ranges"] {
        set(&fixture, setting, "10.250.0.1").await.unwrap();
        assert_refused(widen(&fixture, "10.240.0.0/12").await, 403, "overlaps");
        set(&fixture, setting, "").await.unwrap();
    }

    widen(&fixture, "10.240.0.0/12").await.unwrap();
    let inside = json!({"metadata": {"name": "late"}, "spec": {"subnet": "10.250.0.0/24"}});
    let created = fixture.create(NETWORKS, Some("default"), inside, &WriteOptions::default()).await;
    assert_refused(created, 422, "the cluster's pods");

    for (range, code, why) in [
        ("10.244.0.0/11", 422, "host bits"),
        ("10.244.0.0/16", 403, "must contain 10.240.0.0/12"),
        ("", 403, "can only grow"),
        ("10.224.0.0/11", 403, "the address of node a"),
        ("10.192.0.0/10", 403, "default/back"),
        ("10.0.0.0/8", 403, "Services"),
    ] {
        assert_refused(widen(&fixture, range).await, code, why);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_range_of_pods_does_not_hide_a_network_of_a_node() {
    let fixture = fixture().await;
    let networks = json!({"routes": ["10.0.0.0/8", "10.244.0.0/15", "10.250.0.0/24"]});
    let annotations = json!({ANNOTATION_HOST_NETWORKS: networks.to_string()});
    let node = json!({"metadata": {"name": "a", "annotations": annotations}});
    fixture.create(NODES, None, node, &WriteOptions::default()).await.unwrap();

    let refused = widen(&fixture, "10.240.0.0/12").await;
    assert_refused(refused, 403, "10.250.0.0/24, a network of node a");
    widen(&fixture, "10.244.0.0/14").await.unwrap();
}
