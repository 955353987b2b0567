//! Tests for `Network`s: their ranges, the addresses of their members, and their deletion.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use pontoon_model::names::{ANNOTATION_ATTACHMENTS, ANNOTATION_NETWORKS, ANNOTATION_SHARED};
use pontoon_model::networks::NetworkAttachment;
use pontoon_model::resource::{NAMESPACES, NETWORKS, NODES, PODS, Resource, SERVICES};
use pontoon_store::{DeleteRange, Range, Read, Txn};
use proptest::prelude::{ProptestConfig, Strategy, proptest};
use serde_json::{Value, json};

use super::{ObjectsFixture, assert_refused, fixture, pod, service};
use crate::allocation::networks::attachments_of;
use crate::objects::Objects;
use crate::options::{DeleteOptions, ListOptions, Patch, WriteOptions, WrittenPart};

/// A network with these fields of `spec`.
fn network(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// The same object, which asks for these networks.
fn in_networks(mut object: Value, networks: &str) -> Value {
    object["metadata"]["annotations"] = json!({ ANNOTATION_NETWORKS: networks });
    object
}

async fn ask_for(
    fixture: &ObjectsFixture,
    resource: &'static Resource,
    name: &str,
    networks: &str,
) {
    let patch = json!({"metadata": {"annotations": {ANNOTATION_NETWORKS: networks}}});
    let (patch, options) = (Patch::Merge(patch), WriteOptions::default());
    fixture
        .patch(resource, Some("default"), name, &patch, WrittenPart::None, &options)
        .await
        .unwrap();
}

/// The attachments of an object by network.
async fn attachments(
    fixture: &ObjectsFixture,
    resource: &'static Resource,
    name: &str,
) -> BTreeMap<String, NetworkAttachment> {
    let object = fixture.value(resource, name).await;
    let text = object["metadata"]["annotations"][ANNOTATION_ATTACHMENTS].as_str();
    let all: Vec<NetworkAttachment> = serde_json::from_str(text.unwrap_or("[]")).unwrap();
    all.into_iter().map(|attachment| (attachment.network.clone(), attachment)).collect()
}

/// The reserved addresses in networks, with the keys of those who have them.
async fn reserved(objects: &Objects) -> BTreeMap<String, String> {
    let range = Range::prefix("/pontoon/reservations/network-address/");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let kvs = objects.store().range(range, Read::Linearizable).await.unwrap().kvs;
    kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

/// Checks that no address was given twice, and that those who have one are registered.
async fn check_addresses(objects: &Objects) {
    let mut held = BTreeMap::new();
    for resource in [PODS, SERVICES] {
        let all = objects.list(resource, Some("default"), &ListOptions::default()).await.unwrap();
        for object in all.items {
            for allocation in attachments_of(&object.meta.annotations) {
                let key = allocation.key();
                assert_eq!(held.insert(key.clone(), object.key()), None, "{key} was given twice");
            }
        }
    }
    assert_eq!(reserved(objects).await, held);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_networks_get_distinct_subnets_and_identifiers() {
    let fixture = fixture().await;
    // Two managers.
    let (first, second): (&Objects, _) = (&fixture, Objects::new(fixture.store().clone()));
    let options = WriteOptions::default();
    let created = (0..10).map(|i| {
        let objects = if i % 2 == 0 { first } else { &second };
        objects.create(NETWORKS, Some("default"), network(&format!("n{i}"), json!({})), &options)
    });
    let (mut subnets, mut identifiers) = (BTreeSet::new(), BTreeSet::new());
    for created in join_all(created).await {
        let spec = created.unwrap().value().unwrap()["spec"].clone();
        let subnet = spec["subnet"].as_str().unwrap().to_owned();
        assert_eq!(spec["gateway"], subnet.replace(".0/24", ".1"));
        subnets.insert(subnet);
        identifiers.insert(spec["vni"].as_u64().unwrap());
    }
    let expected: BTreeSet<String> = (1..=10).map(|n| format!("10.0.{n}.0/24")).collect();
    assert_eq!((subnets, identifiers.len()), (expected, 10));
    assert!(identifiers.iter().all(|vni| *vni >= 4096));
}

#[tokio::test(flavor = "multi_thread")]
async fn subnets_overlap_with_nothing() {
    let fixture = fixture().await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "10.0.0.9"}]});
    let node = json!({"metadata": {"name": "n1"}, "status": status});
    fixture.make(NODES, node).await.unwrap();
    fixture.make(NETWORKS, network("a", json!({}))).await.unwrap();
    let subnet = fixture.value(NETWORKS, "a").await["spec"]["subnet"].clone();
    assert_eq!(subnet, "10.1.0.0/24", "away from the nodes");
    for (subnet, words) in [
        ("10.244.3.0/24", "overlaps with 10.244.0.0/16, the range of the cluster's pods"),
        ("10.96.0.0/12", "overlaps with 10.96.0.0/16, the range of the cluster's Services"),
        ("10.1.0.128/25", "overlaps with 10.1.0.0/24, the range of the network default/a"),
    ] {
        let overlapping = network("b", json!({ "subnet": subnet }));
        assert_refused(fixture.make(NETWORKS, overlapping).await, 422, words);
    }
    let vni = fixture.value(NETWORKS, "a").await["spec"]["vni"].clone();
    let same_identifier = network("b", json!({ "vni": vni }));
    assert_refused(fixture.make(NETWORKS, same_identifier).await, 422, "another network has it");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_keeps_what_was_allocated() {
    let fixture = fixture().await;
    fixture.make(NETWORKS, network("n", json!({}))).await.unwrap();
    let before = fixture.value(NETWORKS, "n").await["spec"].clone();
    let labelled = json!({"metadata": {"name": "n", "labels": {"a": "b"}}});
    fixture.put(NETWORKS, "n", labelled, WrittenPart::None).await.unwrap();
    assert_eq!(fixture.value(NETWORKS, "n").await["spec"], before);
    let moved = network("n", json!({"subnet": "192.168.1.0/24"}));
    let refused = fixture.put(NETWORKS, "n", moved, WrittenPart::None).await;
    assert_refused(
        refused,
        422,
        "spec.subnet: Invalid value: \"192.168.1.0/24\": field is immutable",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pods_of_two_managers_get_distinct_addresses() {
    let fixture = fixture().await;
    let spec = json!({"subnet": "192.168.10.0/24", "ipRange": "192.168.10.64/26", "mtu": 1400});
    fixture.make(NETWORKS, network("n", spec)).await.unwrap();
    let (first, second): (&Objects, _) = (&fixture, Objects::new(fixture.store().clone()));
    let options = WriteOptions::default();
    let created = (0..40).map(|i| {
        let objects = if i % 2 == 0 { first } else { &second };
        let body = in_networks(pod(&format!("p{i}")), "n");
        objects.create(PODS, Some("default"), body, &options)
    });
    for created in join_all(created).await {
        created.unwrap();
    }
    check_addresses(&fixture).await;
    assert_eq!(reserved(&fixture).await.len(), 40);
    let attachments = attachments(&fixture, PODS, "p7").await;
    let attachment = &attachments["n"];
    let range: ipnet::Ipv4Net = "192.168.10.64/26".parse().unwrap();
    assert!(range.contains(&attachment.address));
    let subnet = attachment.subnet.to_string();
    assert_eq!((subnet.as_str(), attachment.mtu), ("192.168.10.0/24", Some(1400)));
}

#[tokio::test(flavor = "multi_thread")]
async fn running_pods_join_and_leave_networks() {
    let fixture = fixture().await;
    for name in ["a", "b", "c"] {
        fixture.make(NETWORKS, network(name, json!({}))).await.unwrap();
    }
    fixture.make(PODS, in_networks(pod("p"), "a, b")).await.unwrap();
    let before = attachments(&fixture, PODS, "p").await;
    ask_for(&fixture, PODS, "p", r#"[{"name": "b", "aliases": ["db"]}, {"name": "c"}]"#).await;
    let after = attachments(&fixture, PODS, "p").await;
    assert_eq!(after.keys().collect::<Vec<_>>(), ["b", "c"]);
    assert_eq!(
        (after["b"].address, &after["b"].aliases[..]),
        (before["b"].address, &["db".to_owned()][..])
    );
    check_addresses(&fixture).await;
    // What a client writes there does not count.
    let forged = json!({"metadata": {"annotations": {ANNOTATION_ATTACHMENTS: "[]"}}});
    let (forged, options) = (Patch::Merge(forged), WriteOptions::default());
    for sub in [WrittenPart::None, WrittenPart::StatusAndMetadata] {
        fixture.patch(PODS, Some("default"), "p", &forged, sub, &options).await.unwrap();
    }
    assert_eq!(attachments(&fixture, PODS, "p").await, after);
    let mut copy = pod("q");
    copy["metadata"]["annotations"] =
        fixture.value(PODS, "p").await["metadata"]["annotations"].clone();
    fixture.make(PODS, copy).await.unwrap();
    check_addresses(&fixture).await;
    ask_for(&fixture, PODS, "p", "").await;
    assert!(attachments(&fixture, PODS, "p").await.is_empty());
    check_addresses(&fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_have_virtual_addresses_unless_they_are_headless() {
    let fixture = fixture().await;
    fixture.make(NETWORKS, network("n", json!({}))).await.unwrap();
    let mut without_ports = in_networks(service("web"), "n");
    without_ports["spec"]["ports"] = json!([]);
    fixture.make(SERVICES, without_ports).await.unwrap();
    assert_eq!(attachments(&fixture, SERVICES, "web").await.len(), 1);
    let mut headless = in_networks(service("db"), "n");
    headless["spec"]["clusterIP"] = json!("None");
    fixture.make(SERVICES, headless).await.unwrap();
    assert!(attachments(&fixture, SERVICES, "db").await.is_empty());
    fixture.remove(SERVICES, "web", &DeleteOptions::default()).await.unwrap();
    assert!(reserved(&fixture).await.is_empty());
    let in_use = fixture.remove(NETWORKS, "n", &DeleteOptions::default()).await;
    assert_refused(in_use, 403, "it is in use by the service default/db");
    fixture.remove(SERVICES, "db", &DeleteOptions::default()).await.unwrap();
    fixture.remove(NETWORKS, "n", &DeleteOptions::default()).await.unwrap();
    assert!(!fixture.exists(NETWORKS, "n").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_say_what_is_wrong() {
    let fixture = fixture().await;
    fixture.make(NAMESPACES, json!({"metadata": {"name": "other"}})).await.unwrap();
    let options = WriteOptions::default();
    let shared =
        json!({"metadata": {"name": "shared", "annotations": {ANNOTATION_SHARED: "true"}}});
    let on_node = json!({"driver": "bridge", "nodeName": "n1"});
    for body in [
        network("n", json!({"subnet": "10.5.0.0/30"})),
        network("closed", json!({"attachable": false})),
        network("local", on_node),
        shared,
    ] {
        fixture.make(NETWORKS, body).await.unwrap();
    }
    fixture.make(PODS, in_networks(pod("first"), "n")).await.unwrap();
    for (networks, code, words) in [
        ("m", 403, "the network default/m was not found"),
        ("closed", 403, "the network default/closed is not attachable"),
        ("local", 403, "the network default/local is on the node n1 only"),
        ("other/n", 403, "cannot join the network other/n"),
        ("n", 403, "all addresses of the network default/n are in use"),
        (
            r#"[{"name": "n", "ips": ["10.5.0.2"]}]"#,
            403,
            "the address 10.5.0.2 is that of the pod default/first",
        ),
        (
            r#"[{"name": "n", "ips": ["10.5.0.1"]}]"#,
            422,
            "10.5.0.1 is not an address for pods in 10.5.0.0/30",
        ),
        ("shared, shared", 422, "the network is named twice"),
        ("shared@lo", 422, "\"lo\" cannot be the name of another interface"),
    ] {
        let refused = fixture.make(PODS, in_networks(pod("p"), networks)).await;
        assert_refused(refused, code, words);
    }
    let mut on_host = in_networks(pod("p"), "shared");
    on_host["spec"]["hostNetwork"] = json!(true);
    assert_refused(fixture.make(PODS, on_host).await, 422, "a pod with `hostNetwork`");
    // From another namespace.
    let join = async |networks: &str| {
        fixture.create(PODS, Some("other"), in_networks(pod("p"), networks), &options).await
    };
    assert_refused(join("default/n").await, 403, "the annotation pontoon.io/shared=true");
    join("default/shared").await.unwrap();
    let mut controlled = in_networks(pod("p"), "closed");
    let owner =
        json!({"apiVersion": "v1", "kind": "X", "name": "x", "uid": "u", "controller": true});
    controlled["metadata"]["ownerReferences"] = json!([owner]);
    fixture.make(PODS, controlled).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_has_ended_gives_its_address_back() {
    let fixture = fixture().await;
    fixture.make(NETWORKS, network("n", json!({"subnet": "10.5.0.0/30"}))).await.unwrap();
    fixture.make(PODS, in_networks(pod("a"), "n")).await.unwrap();
    fixture.bind_pod("a", "n1").await.unwrap();
    fixture
        .put(PODS, "a", json!({"status": {"phase": "Failed"}}), WrittenPart::Status)
        .await
        .unwrap();
    fixture.make(PODS, in_networks(pod("b"), "n")).await.unwrap();
    // The new owner of the address keeps it.
    fixture.remove(PODS, "a", &DeleteOptions::default()).await.unwrap();
    check_addresses(&fixture).await;
    assert_eq!(reserved(&fixture).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_network_goes_with_its_last_member() {
    let fixture = fixture().await;
    fixture.make(NETWORKS, network("n", json!({}))).await.unwrap();
    for name in ["a", "b"] {
        fixture.make(PODS, in_networks(pod(name), "n")).await.unwrap();
        fixture.bind_pod(name, "n1").await.unwrap();
    }
    let delete = async || fixture.remove(NETWORKS, "n", &DeleteOptions::default()).await;
    assert_refused(delete().await, 403, "it is in use by the pod default/a, the pod default/b");
    fixture.remove(PODS, "a", &DeleteOptions::default()).await.unwrap();
    assert_refused(delete().await, 403, "it is in use by the pod default/b");
    // The workload of `b` was deleted: the garbage collector will delete the pod.
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "gone", "controller": true});
    let (orphan, options) =
        (json!({"metadata": {"ownerReferences": [owner]}}), WriteOptions::default());
    let orphan = Patch::Merge(orphan);
    fixture.patch(PODS, Some("default"), "b", &orphan, WrittenPart::None, &options).await.unwrap();
    let terminating = delete().await.unwrap();
    assert_eq!(terminating.meta.finalizers, ["pontoon.io/network-members"]);
    delete().await.unwrap();
    let late = fixture.make(PODS, in_networks(pod("c"), "n")).await;
    assert_refused(late, 403, "the network default/n is being deleted");
    // It cannot go before them, whoever removes the finalizer.
    let finalized = Patch::Merge(json!({"metadata": {"finalizers": null}}));
    let finalize = async || {
        fixture.patch(NETWORKS, Some("default"), "n", &finalized, WrittenPart::None, &options).await
    };
    assert_refused(finalize().await, 409, "has been modified");
    let at_once = DeleteOptions { grace_seconds: Some(0), ..DeleteOptions::default() };
    for name in ["a", "b"] {
        fixture.remove(PODS, name, &at_once).await.unwrap();
    }
    finalize().await.unwrap();
    assert!(!fixture.exists(NETWORKS, "n").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn allocations_of_lost_objects_are_released() {
    let fixture = fixture().await;
    fixture.make(NETWORKS, network("n", json!({}))).await.unwrap();
    for name in ["a", "b"] {
        fixture.make(PODS, in_networks(pod(name), "n")).await.unwrap();
        fixture.make(SERVICES, in_networks(service(name), "n")).await.unwrap();
    }
    assert_eq!(fixture.allocator().release_orphans().await.unwrap(), 0);
    // As with `etcdctl del`.
    for resource in [PODS, SERVICES] {
        let key = resource.key(Some("default"), "a");
        fixture.store().txn(Txn::new().then(DeleteRange::key(key))).await.unwrap();
    }
    assert_eq!(
        fixture.allocator().release_orphans().await.unwrap(),
        3,
        "two addresses and a cluster IP"
    );
    check_addresses(&fixture).await;
    assert_eq!(fixture.allocator().release_orphans().await.unwrap(), 0);
}

/// What happens to one of a few objects.
#[derive(Clone, Copy, Debug)]
enum MemberStep {
    CreatePod,
    CreateService,
    /// The pod ends by itself.
    End,
    /// The pod joins this number of networks.
    Join(usize),
    DeletePod,
    DeleteService,
}

fn member_step() -> impl Strategy<Value = (usize, MemberStep)> {
    let steps = vec![
        MemberStep::CreatePod,
        MemberStep::CreatePod,
        MemberStep::CreateService,
        MemberStep::End,
        MemberStep::Join(0),
        MemberStep::Join(1),
        MemberStep::Join(2),
        MemberStep::DeletePod,
        MemberStep::DeleteService,
    ];
    (0..5_usize, proptest::sample::select(steps))
}

/// Takes the steps in two networks with few addresses. Steps may be refused; afterwards, no address
/// was given twice or lost.
async fn take_steps(steps: Vec<(usize, MemberStep)>) {
    const NETWORKS_OF: [&str; 3] = ["", "a", "a, b"];
    let fixture = fixture().await;
    for (name, subnet) in [("a", "10.5.0.0/29"), ("b", "10.6.0.0/30")] {
        fixture.make(NETWORKS, network(name, json!({ "subnet": subnet }))).await.unwrap();
    }
    for (index, step) in steps {
        let name = format!("m{index}");
        let options = DeleteOptions::default();
        let result = match step {
            MemberStep::CreatePod => fixture.make(PODS, in_networks(pod(&name), "a, b")).await,
            MemberStep::CreateService => {
                fixture.make(SERVICES, in_networks(service(&name), "a")).await
            }
            MemberStep::End => {
                let status = json!({"status": {"phase": "Succeeded"}});
                fixture.put(PODS, &name, status, WrittenPart::Status).await
            }
            MemberStep::Join(count) => {
                let networks = NETWORKS_OF[count];
                let patch = json!({"metadata": {"annotations": {ANNOTATION_NETWORKS: networks}}});
                let (patch, options) = (Patch::Merge(patch), WriteOptions::default());
                fixture
                    .patch(PODS, Some("default"), &name, &patch, WrittenPart::None, &options)
                    .await
            }
            MemberStep::DeletePod => fixture.remove(PODS, &name, &options).await,
            MemberStep::DeleteService => fixture.remove(SERVICES, &name, &options).await,
        };
        if let Err(status) = result {
            assert!([403, 404, 409].contains(&status.code), "{step:?}: {status:?}");
        }
        check_addresses(&fixture).await;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 6, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn addresses_are_never_given_twice(steps in proptest::collection::vec(member_step(), 1..25)) {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(2).enable_all().build().unwrap().block_on(take_steps(steps));
    }
}

#[tokio::test]
async fn a_network_can_ask_for_any_subnet_of_a_size() {
    let fixture = fixture().await;
    fixture.make(NETWORKS, network("n", json!({"subnet": "0.0.0.0/22"}))).await.unwrap();
    let options = WriteOptions::default();
    // As when a manifest is applied again.
    for (subnet, is_same) in [("0.0.0.0/22", true), ("0.0.0.0/21", false)] {
        let patch = Patch::Merge(json!({"spec": {"subnet": subnet}}));
        let patched =
            fixture.patch(NETWORKS, Some("default"), "n", &patch, WrittenPart::None, &options);
        assert_eq!(patched.await.is_ok(), is_same, "{subnet}");
    }
    let spec = &fixture.value(NETWORKS, "n").await["spec"];
    assert_eq!((&spec["subnet"], &spec["gateway"]), (&json!("10.0.4.0/22"), &json!("10.0.4.1")));
}
