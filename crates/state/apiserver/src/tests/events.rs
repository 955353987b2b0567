//! Tests for events, which expire and are in two API groups.

use pontoon_model::resource::{EVENTS, EVENTS_V1};
use pontoon_model::selector::FieldSelector;
use serde_json::{Value, json};

use super::fixture;
use crate::WatchEvent;
use crate::options::{DeleteOptions, ListOptions, Patch, WatchOptions, WriteOptions, WrittenPart};

#[tokio::test(flavor = "multi_thread")]
async fn events_expire_with_their_lease() {
    let fixture = fixture().await;
    let event = json!({
        "metadata": {"name": "e"},
        "involvedObject": {"kind": "Pod", "name": "a", "namespace": "default"},
        "reason": "Started",
        "count": 1,
    });
    let created = fixture.make(EVENTS, event).await.unwrap();
    let patch = Patch::Merge(json!({"count": 2}));
    let options = WriteOptions::default();
    fixture.patch(EVENTS, Some("default"), "e", &patch, WrittenPart::None, &options).await.unwrap();
    let kv = fixture
        .storage
        .key_value(created.key(), pontoon_store::Read::Linearizable)
        .await
        .unwrap()
        .unwrap();
    assert_ne!(kv.lease, 0);
    let lease = fixture.store().lease_status(kv.lease).await.unwrap();
    assert_eq!(lease.keys, std::slice::from_ref(&kv.key));
    fixture.store().lease_revoke(kv.lease).await.unwrap();
    assert!(!fixture.exists(EVENTS, "e").await);
    // The current lease is revoked; the next event gets another one.
    let event = json!({"metadata": {"name": "f"}, "involvedObject": {"namespace": "default"}});
    fixture.make(EVENTS, event).await.unwrap();
    assert!(fixture.exists(EVENTS, "f").await);
}

/// Clients of the core group and of `events.k8s.io` see the same events, each with their fields.
#[tokio::test(flavor = "multi_thread")]
async fn events_are_the_same_in_both_groups() {
    let fixture = fixture().await;
    let about = json!({"kind": "Pod", "name": "a", "namespace": "default"});
    let event = json!({
        "metadata": {"name": "new"}, "eventTime": "2026-11-23T10:00:00.000000Z", "type": "Normal",
        "reportingController": "c", "reportingInstance": "i", "action": "Start",
        "reason": "Started", "note": "It runs", "regarding": about,
    });
    let mut watch = fixture.watch(EVENTS, None, WatchOptions::default()).await.unwrap();
    let created = fixture.make(EVENTS_V1, event).await.unwrap();
    let Some(Ok(WatchEvent::Added(added))) = watch.next().await else { panic!("no event") };
    assert_eq!(added.meta.resource_version, created.meta.resource_version);
    let core = fixture.value(EVENTS, "new").await;
    assert_eq!((&core["message"], &core["involvedObject"]), (&json!("It runs"), &about));
    assert_eq!((&core["reportingComponent"], &core["note"]), (&json!("c"), &Value::Null));
    for (resource, selector) in [(EVENTS, "source=c"), (EVENTS_V1, "regarding.name=a,type=Normal")]
    {
        let fields = Some(FieldSelector::parse(selector).unwrap());
        let options = ListOptions { fields, ..ListOptions::default() };
        assert_eq!(fixture.list(resource, None, &options).await.unwrap().items.len(), 1);
    }

    let event = json!({"metadata": {"name": "old"}, "involvedObject": about, "message": "m"});
    fixture.make(EVENTS, event).await.unwrap();
    let series = json!({"count": 2, "lastObservedTime": "2026-11-23T11:00:00.000000Z"});
    let patch = Patch::Strategic(json!({"series": series}));
    let options = WriteOptions::default();
    let namespace = Some("default");
    let patched = fixture
        .patch(EVENTS_V1, namespace, "old", &patch, WrittenPart::None, &options)
        .await
        .unwrap();
    assert_eq!(patched.value().unwrap()["note"], "m");
    let core = fixture.value(EVENTS, "old").await;
    assert_eq!((&core["series"], &core["message"]), (&series, &json!("m")));
    fixture.remove(EVENTS_V1, "old", &DeleteOptions::default()).await.unwrap();
    assert!(!fixture.exists(EVENTS, "old").await);
}
