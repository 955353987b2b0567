//! Tests for the address families of Services, and for the setting that gives them IPv6.

use std::net::IpAddr;

use pontoon_ip_family::last_bits;
use pontoon_model::names::VERSION_TOO_OLD;
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, NODES, SERVICES};
use pontoon_model::status::Status;
use serde_json::{Value, json};

use super::services::{patch_service, service_with};
use super::{ObjectsFixture, assert_refused, fixture};
use crate::options::{Patch, WriteOptions, WrittenPart};

async fn set_prefix(fixture: &ObjectsFixture, prefix: &str) -> Result<Object, Status> {
    set(fixture, "ipv6-prefix", prefix).await
}

async fn set(fixture: &ObjectsFixture, name: &str, value: &str) -> Result<Object, Status> {
    let settings = json!({format!("settings.pontoon.io/{name}"): value});
    let patch = Patch::Merge(json!({"metadata": {"annotations": settings}}));
    let options = WriteOptions::default();
    fixture.patch(NAMESPACES, None, "kube-system", &patch, WrittenPart::None, &options).await
}

async fn create(fixture: &ObjectsFixture, name: &str, spec: Value) -> Result<Object, Status> {
    let body = service_with(name, spec);
    fixture.create(SERVICES, Some("default"), body, &WriteOptions::default()).await
}

/// The families, such as `46`, after a check that the cluster IPs are forms of one address in them.
fn families(service: &Value) -> String {
    let spec = &service["spec"];
    let addresses: Vec<IpAddr> = serde_json::from_value(spec["clusterIPs"].clone()).unwrap();
    assert_eq!(spec["clusterIP"], spec["clusterIPs"][0]);
    assert!(addresses.iter().all(|one| last_bits(*one) == last_bits(addresses[0])), "{spec}");

    let names =
        Vec::from_iter(addresses.iter().map(|it| if it.is_ipv4() { "IPv4" } else { "IPv6" }));
    assert_eq!(spec["ipFamilies"], json!(names));
    names.concat().replace("IPv", "")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_prefix_cannot_change() {
    let fixture = fixture().await;
    for spec in [json!({"ipFamilies": ["IPv6"]}), json!({"ipFamilyPolicy": "RequireDualStack"})] {
        assert_refused(create(&fixture, "web", spec).await, 422, "ipv6-prefix=RANGE");
    }
    create(&fixture, "old", json!({"ipFamilyPolicy": "PreferDualStack"})).await.unwrap();
    assert_refused(set_prefix(&fixture, "fe80::/64").await, 422, "unique local or global");

    set_prefix(&fixture, "fd00::/64").await.unwrap();
    for other in ["", "fd01::/64"] {
        assert_refused(set_prefix(&fixture, other).await, 403, "cannot change");
    }
    let old = patch_service(&fixture, "old", json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(families(&old.unwrap()), "4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_too_old_blocks_dual_stack_and_encryption() {
    let fixture = fixture().await;
    let status = |status: &str, reason: &str| json!({"conditions": [{"type": "Ready", "status": status, "reason": reason}]});
    let node = json!({"metadata": {"name": "n1"}, "status": status("False", VERSION_TOO_OLD)});
    fixture.create(NODES, None, node, &WriteOptions::default()).await.unwrap();

    let settings = [("encryption", "true"), ("ipv6-prefix", "fd00::/64")];
    for (name, value) in settings {
        assert_refused(set(&fixture, name, value).await, 403, "node n1 runs a version");
    }
    set(&fixture, "encryption", "false").await.unwrap();

    let upgraded = json!({"status": status("True", "KubeletReady")});
    fixture.put(NODES, "n1", upgraded, WrittenPart::Status).await.unwrap();
    for (name, value) in settings {
        set(&fixture, name, value).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_has_one_address_in_each_of_its_families() {
    let fixture = fixture().await;
    set_prefix(&fixture, "fd00::/64").await.unwrap();
    for (name, spec, expected) in [
        ("a", json!({}), "4"),
        ("b", json!({"ipFamilies": ["IPv6"]}), "6"),
        ("c", json!({"ipFamilyPolicy": "PreferDualStack"}), "46"),
        ("d", json!({"ipFamilyPolicy": "RequireDualStack", "clusterIP": "fd00::a60:9"}), "64"),
    ] {
        let created = create(&fixture, name, spec).await.unwrap();
        assert_eq!(families(&created.value().unwrap()), expected, "{name}");
    }

    let unlike = json!({"ipFamilyPolicy": "RequireDualStack", "clusterIP": "10.96.0.7",
        "clusterIPs": ["10.96.0.7", "fd00::a60:8"]});
    for (spec, words) in [
        (json!({"clusterIP": "10.96.0.9"}), "already allocated"),
        (json!({"clusterIP": "fd01::a60:7"}), "must be fd00::a60:7"),
        (unlike, "must be fd00::a60:7"),
    ] {
        assert_refused(create(&fixture, "e", spec).await, 422, words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_adds_and_drops_the_second_family() {
    let fixture = fixture().await;
    set_prefix(&fixture, "fd00::/64").await.unwrap();
    let created = create(&fixture, "web", json!({"ipFamilies": ["IPv6"]})).await.unwrap();
    let address = created.value().unwrap()["spec"]["clusterIP"].clone();

    let omitted =
        json!({"ipFamilyPolicy": null, "ipFamilies": null, "clusterIP": null, "clusterIPs": null});
    for (spec, expected) in [
        (json!({"ipFamilyPolicy": "RequireDualStack"}), "64"),
        (omitted, "64"),
        (json!({"ipFamilyPolicy": "SingleStack"}), "6"),
    ] {
        let service = patch_service(&fixture, "web", json!({"spec": spec})).await.unwrap();
        assert_eq!(
            (families(&service).as_str(), &service["spec"]["clusterIP"]),
            (expected, &address)
        );
    }
    let swapped = patch_service(&fixture, "web", json!({"spec": {"ipFamilies": ["IPv4"]}})).await;
    assert!(swapped.unwrap_err().message.contains("expected an IPv4 value"));
}
