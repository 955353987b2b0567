//! Deletes: immediate, graceful, with finalizers, and of namespaces.

use pontoon_model::resource::{
    CONFIG_MAPS, DEPLOYMENTS, NAMESPACES, NODES, PODS, REPLICATION_CONTROLLERS,
};
use serde_json::{Value, json};

use super::{assert_refused, deployment, fixture, pod};
use crate::ObjectRef;
use crate::options::{
    DeleteOptions, EvictOptions, ListOptions, Patch, Propagation, WriteOptions, WrittenPart,
};

fn grace(seconds: i64) -> DeleteOptions {
    DeleteOptions { grace_seconds: Some(seconds), ..DeleteOptions::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unscheduled_pod_is_removed_at_once() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("a")).await.unwrap();
    fixture.remove(PODS, "a", &DeleteOptions::default()).await.unwrap();
    assert!(!fixture.exists(PODS, "a").await);
    assert_refused(
        fixture.remove(PODS, "a", &DeleteOptions::default()).await,
        404,
        "pods \"a\" not found",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_pod_gets_a_grace_period() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("a")).await.unwrap();
    fixture.bind_pod("a", "n1").await.unwrap();
    let terminating = fixture.remove(PODS, "a", &DeleteOptions::default()).await.unwrap();
    assert_eq!(terminating.meta.deletion_grace_period_seconds, Some(30));
    assert_eq!(terminating.meta.generation, 2, "a deletion increments the generation");
    let first_deadline = terminating.meta.deletion_timestamp.unwrap();
    // The grace period can only be shortened.
    let unchanged = fixture.remove(PODS, "a", &grace(60)).await.unwrap();
    assert_eq!(unchanged.meta.resource_version, terminating.meta.resource_version);
    let shortened = fixture.remove(PODS, "a", &grace(5)).await.unwrap();
    assert_eq!(shortened.meta.deletion_grace_period_seconds, Some(5));
    assert!(shortened.meta.deletion_timestamp.unwrap() < first_deadline);
    // A client cannot cancel the deletion by removing the timestamp.
    let mut value = fixture.value(PODS, "a").await;
    value["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
    fixture.put(PODS, "a", value, WrittenPart::None).await.unwrap();
    assert!(fixture.value(PODS, "a").await["metadata"]["deletionTimestamp"].is_string());
    fixture.remove(PODS, "a", &grace(0)).await.unwrap();
    assert!(!fixture.exists(PODS, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_completed_pod_is_removed_at_once() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("a")).await.unwrap();
    fixture.bind_pod("a", "n1").await.unwrap();
    fixture
        .put(PODS, "a", json!({"status": {"phase": "Succeeded"}}), WrittenPart::Status)
        .await
        .unwrap();
    fixture.evict("default", "a", &EvictOptions::default()).await.unwrap();
    assert!(!fixture.exists(PODS, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn finalizers_delay_a_deletion() {
    let fixture = fixture().await;
    let body = json!({"metadata": {"name": "a", "finalizers": ["x.y/z"]}});
    fixture.make(CONFIG_MAPS, body).await.unwrap();
    let terminating = fixture.remove(CONFIG_MAPS, "a", &DeleteOptions::default()).await.unwrap();
    assert!(terminating.meta.is_terminating());
    let set_finalizers = async |finalizers: Value| {
        let patch = Patch::Merge(json!({"metadata": {"finalizers": finalizers}}));
        let options = WriteOptions::default();
        fixture.patch(CONFIG_MAPS, Some("default"), "a", &patch, WrittenPart::None, &options).await
    };
    let with_another = set_finalizers(json!(["x.y/z", "a.b/c"])).await;
    assert_refused(with_another, 422, "no new finalizers can be added");
    set_finalizers(json!(null)).await.unwrap();
    assert!(!fixture.exists(CONFIG_MAPS, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_propagation_policy_becomes_a_finalizer() {
    let fixture = fixture().await;
    for (propagation, finalizer) in
        [(Propagation::Foreground, "foregroundDeletion"), (Propagation::Orphan, "orphan")]
    {
        fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
        let options = DeleteOptions { propagation: Some(propagation), ..DeleteOptions::default() };
        let terminating = fixture.remove(DEPLOYMENTS, "d", &options).await.unwrap();
        assert_eq!(terminating.meta.finalizers, [finalizer]);
        assert!(terminating.meta.is_terminating());
        // The last policy wins: this one removes the finalizer, and with that the object.
        let background = DeleteOptions {
            propagation: Some(Propagation::Background),
            ..DeleteOptions::default()
        };
        fixture.remove(DEPLOYMENTS, "d", &background).await.unwrap();
        assert!(!fixture.exists(DEPLOYMENTS, "d").await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replication_controller_leaves_its_pods_by_default() {
    let fixture = fixture().await;
    let mut controller = deployment("r");
    controller["spec"]["selector"] = json!({"a": "b"});
    let created = fixture.make(REPLICATION_CONTROLLERS, controller).await.unwrap();
    assert_eq!(fixture.scale_of(&created).unwrap()["status"]["selector"], "a=b");
    // The second request keeps the policy of the first.
    for _ in 0..2 {
        let default = DeleteOptions::default();
        let terminating = fixture.remove(REPLICATION_CONTROLLERS, "r", &default).await.unwrap();
        assert_eq!(terminating.meta.finalizers, ["orphan"]);
    }
    let propagation = Some(Propagation::Background);
    let background = DeleteOptions { propagation, ..DeleteOptions::default() };
    fixture.remove(REPLICATION_CONTROLLERS, "r", &background).await.unwrap();
    assert!(!fixture.exists(REPLICATION_CONTROLLERS, "r").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_check_their_preconditions() {
    let fixture = fixture().await;
    let created = fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "a"}})).await.unwrap();
    let wrong_uid = DeleteOptions { uid: Some("another".to_owned()), ..DeleteOptions::default() };
    let refused = fixture.remove(CONFIG_MAPS, "a", &wrong_uid).await;
    assert_refused(refused, 409, "Precondition failed: UID");
    let wrong_version = DeleteOptions { resource_version: Some(1), ..DeleteOptions::default() };
    assert_refused(
        fixture.remove(CONFIG_MAPS, "a", &wrong_version).await,
        409,
        "Precondition failed: ResourceVersion",
    );
    let dry_run = DeleteOptions { dry_run: true, ..DeleteOptions::default() };
    fixture.remove(CONFIG_MAPS, "a", &dry_run).await.unwrap();
    assert!(fixture.exists(CONFIG_MAPS, "a").await);
    let matching = DeleteOptions {
        uid: Some(created.meta.uid.clone()),
        resource_version: Some(created.meta.resource_version),
        ..DeleteOptions::default()
    };
    fixture.remove(CONFIG_MAPS, "a", &matching).await.unwrap();
    assert!(!fixture.exists(CONFIG_MAPS, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_deleted_only_if_its_node_is_unchanged() {
    let fixture = fixture().await;
    let node = fixture.make(NODES, json!({"metadata": {"name": "n1"}})).await.unwrap();
    fixture.make(PODS, pod("a")).await.unwrap();
    fixture.bind_pod("a", "n1").await.unwrap();
    let status = json!({"status": {"phase": "x"}});
    let reported = fixture.put(NODES, "n1", status, WrittenPart::Status).await.unwrap();
    let delete = async |node_version: u64| {
        let target = ObjectRef { resource: PODS, namespace: Some("default"), name: "a" };
        let node = ObjectRef { resource: NODES, namespace: None, name: "n1" };
        fixture.delete_if_unchanged(target, &grace(0), node, node_version).await
    };
    assert_refused(delete(node.meta.resource_version).await, 409, "has been modified");
    assert!(fixture.exists(PODS, "a").await);
    delete(reported.meta.resource_version).await.unwrap();
    assert!(!fixture.exists(PODS, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_removed_when_it_is_finalized() {
    let fixture = fixture().await;
    fixture.make(NAMESPACES, json!({"metadata": {"name": "ns"}})).await.unwrap();
    let options = WriteOptions::default();
    fixture.create(PODS, Some("ns"), pod("a"), &options).await.unwrap();
    let terminating = fixture.remove(NAMESPACES, "ns", &DeleteOptions::default()).await.unwrap();
    assert_eq!(terminating.value().unwrap()["status"]["phase"], "Terminating");
    let late = fixture.create(PODS, Some("ns"), pod("b"), &options).await;
    assert_refused(late, 403, "because it is being terminated");
    // An ordinary update cannot remove the finalizer.
    fixture
        .put(NAMESPACES, "ns", json!({"spec": {"finalizers": []}}), WrittenPart::None)
        .await
        .unwrap();
    assert!(fixture.exists(NAMESPACES, "ns").await);
    // What the namespace controller does: it deletes the objects and then finalizes the namespace.
    let deleted = fixture
        .delete_collection(PODS, Some("ns"), &ListOptions::default(), &DeleteOptions::default())
        .await
        .unwrap();
    assert_eq!(deleted.items.len(), 1);
    fixture
        .put(NAMESPACES, "ns", json!({"spec": {"finalizers": []}}), WrittenPart::Finalize)
        .await
        .unwrap();
    assert!(!fixture.exists(NAMESPACES, "ns").await);
    let built_in = fixture.remove(NAMESPACES, "default", &DeleteOptions::default()).await;
    assert_refused(built_in, 403, "this namespace may not be deleted");
}
