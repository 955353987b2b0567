//! Writes and their entries in the history.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{NAMESPACES, NODES, PODS};
use pontoon_model::settings::HISTORY_RETENTION;
use pontoon_rbac::Identity;
use pontoon_store::Read;
use serde_json::{Value, json};

use super::fixture;
use crate::{
    DeleteOptions, EvictOptions, ObjectRef, Objects, Patch, WriteOptions, WrittenPart, history,
};

async fn entries(objects: &Objects) -> Vec<String> {
    let all = history::read(objects.store(), Timestamp::UNIX_EPOCH, Read::Local).await.unwrap();
    all.iter().map(|entry| format!("{} [{}]", entry.what, entry.user)).collect()
}

async fn cordon(objects: &Objects, is_cordoned: bool, dry_run: bool) {
    let patch = Patch::Merge(json!({"spec": {"unschedulable": is_cordoned}}));
    let options = WriteOptions { dry_run, ..WriteOptions::default() };
    objects.patch(NODES, None, "a", &patch, WrittenPart::None, &options).await.unwrap();
}

fn pod(name: &str) -> Value {
    let containers = json!([{"name": "web", "image": "web:1"}]);
    json!({"metadata": {"name": name}, "spec": {"nodeName": "a", "containers": containers}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_and_a_removal_are_recorded_once_with_their_user() {
    let fixture = fixture().await;
    let ann = fixture.as_user(Arc::new(Identity::new("ann", []))).for_client(Arc::default());
    fixture.make(NODES, json!({"metadata": {"name": "a"}})).await.unwrap();

    cordon(&ann, true, true).await;
    for names in [["p", "q"], ["r", "s"]] {
        for name in names {
            cordon(&ann, true, false).await;
            fixture.make(PODS, pod(name)).await.unwrap();
            let evicted = ann.evict("default", name, &EvictOptions::default()).await.unwrap();
            ann.record_drain(&evicted).await;
        }
        cordon(&ann, false, false).await;
    }
    let options = DeleteOptions::default();
    let node = ObjectRef { resource: NODES, namespace: None, name: "a" };
    fixture.deleting_for("bob", node, fixture.remove(NODES, "a", &options)).await.unwrap();

    let drain = ["cordoned [ann]", "drained [ann]", "activated [ann]"];
    let expected = [&["joined as worker []"][..], &drain, &drain, &["removed [bob]"]].concat();
    assert_eq!(entries(&fixture).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_recorded_without_a_retention() {
    let fixture = fixture().await;
    let annotations = json!({HISTORY_RETENTION.annotation(): "0"});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let options = WriteOptions::default();
    let part = WrittenPart::None;
    fixture.patch(NAMESPACES, None, NAMESPACE_SYSTEM, &patch, part, &options).await.unwrap();

    fixture.make(NODES, json!({"metadata": {"name": "a"}})).await.unwrap();
    assert!(entries(&fixture).await.is_empty());
}
