//! Tests for watches and informers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_model::resource::{CONFIG_MAPS, EVENTS, PODS, SERVICES};
use pontoon_model::selector::{FieldSelector, ParsedLabelSelector};
use pontoon_store::{Put, Txn};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{ObjectsFixture, fixture, pod};
use crate::options::{DeleteOptions, ListOptions, Patch, WatchOptions, WriteOptions, WrittenPart};
use crate::{Informer, InformerUpdate, ObjectWatch, WatchEvent};

/// `added web`, `deleted web`, `bookmark`.
fn describe(event: &WatchEvent) -> String {
    let (word, object) = match event {
        WatchEvent::Added(o) => ("added", o),
        WatchEvent::Modified(o) => ("modified", o),
        WatchEvent::Deleted(o) => ("deleted", o),
        WatchEvent::Bookmark(_) => return "bookmark".to_owned(),
    };
    format!("{word} {}", object.meta.name)
}

async fn next(watch: &mut ObjectWatch) -> String {
    describe(&watch.next().await.expect("the watch must not end").expect("no error"))
}

/// Returns the revision of the write.
async fn create_config_map(fixture: &ObjectsFixture, name: &str) -> u64 {
    let body = json!({"metadata": {"name": name}});
    fixture.make(CONFIG_MAPS, body).await.unwrap().meta.resource_version
}

async fn set_labels(fixture: &ObjectsFixture, name: &str, labels: Value) {
    let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
    let options = WriteOptions::default();
    fixture
        .patch(CONFIG_MAPS, Some("default"), name, &patch, WrittenPart::None, &options)
        .await
        .unwrap();
}

fn watch_after(revision: u64) -> WatchOptions {
    WatchOptions { resource_version: Some(revision), ..WatchOptions::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_existing_objects_and_then_changes() {
    let fixture = fixture().await;
    create_config_map(&fixture, "a").await;
    let mut watch =
        fixture.watch(CONFIG_MAPS, Some("default"), WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut watch).await, "added a");
    create_config_map(&fixture, "b").await;
    set_labels(&fixture, "a", json!({"x": "y"})).await;
    let last = fixture.remove(CONFIG_MAPS, "a", &DeleteOptions::default()).await.unwrap();
    assert_eq!(next(&mut watch).await, "added b");
    assert_eq!(next(&mut watch).await, "modified a");
    let Some(Ok(WatchEvent::Deleted(deleted))) = watch.next().await else { panic!("a deletion") };
    assert_eq!(deleted.meta.labels["x"], "y", "the last state");
    assert_eq!(deleted.meta.resource_version, last.meta.resource_version, "at its deletion");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_share_the_metadata_that_watches_have_decoded() {
    let fixture = fixture().await;
    create_config_map(&fixture, "listed").await;
    let shutdown = CancellationToken::new();
    let mut informer = Informer::of(&fixture, &[CONFIG_MAPS], &shutdown);
    let mut next_change = async || loop {
        if let InformerUpdate::Change(change) = informer.next().await.unwrap() {
            return change.object;
        }
    };
    let listed = next_change().await.unwrap();
    create_config_map(&fixture, "added").await;
    let added = next_change().await.unwrap();
    for known in [&listed, &added] {
        let found = fixture.get(CONFIG_MAPS, Some("default"), &known.meta.name).await.unwrap();
        assert_eq!(found, *known);
        assert!(Arc::ptr_eq(&found.meta, &known.meta));
    }
    // Each version has its own.
    set_labels(&fixture, "added", json!({"x": "y"})).await;
    let found = fixture.get(CONFIG_MAPS, Some("default"), "added").await.unwrap();
    assert_eq!(found.meta.labels["x"], "y");
    assert_eq!(next_change().await.unwrap().meta.labels["x"], "y");
    fixture.remove(CONFIG_MAPS, "added", &DeleteOptions::default()).await.unwrap();
    assert!(next_change().await.is_none() && !fixture.exists(CONFIG_MAPS, "added").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_can_begin_before_the_cache() {
    let fixture = fixture().await;
    let first = create_config_map(&fixture, "a").await;
    for name in ["b", "c"] {
        create_config_map(&fixture, name).await;
    }
    // The first watch begins with the store's history and continues with the cache.
    let mut watch = fixture.watch(CONFIG_MAPS, None, watch_after(first)).await.unwrap();
    assert_eq!(next(&mut watch).await, "added b");
    assert_eq!(next(&mut watch).await, "added c");
    create_config_map(&fixture, "d").await;
    assert_eq!(next(&mut watch).await, "added d");
    // The next one begins with the changes in the cache. Each write is a revision of its own.
    let revision_of_c = first + 2;
    let mut second = fixture.watch(CONFIG_MAPS, None, watch_after(revision_of_c)).await.unwrap();
    assert_eq!(next(&mut second).await, "added d");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_a_compacted_revision_fails() {
    let fixture = fixture().await;
    let first = create_config_map(&fixture, "a").await;
    create_config_map(&fixture, "b").await;
    create_config_map(&fixture, "c").await;
    fixture.store().compact(fixture.store().revision()).await.unwrap();
    let error = fixture.watch(CONFIG_MAPS, None, watch_after(first)).await.unwrap_err();
    assert_eq!((error.code, error.reason.as_str()), (410, "Expired"));
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_added_and_deleted_as_they_match_the_selector() {
    let fixture = fixture().await;
    let created = create_config_map(&fixture, "a").await;
    let options = WatchOptions {
        labels: Some(ParsedLabelSelector::parse("x=y").unwrap()),
        ..watch_after(created)
    };
    let mut watch = fixture.watch(CONFIG_MAPS, None, options).await.unwrap();
    // There is no event for the first change: `a` did not match before, and does not after it.
    set_labels(&fixture, "a", json!({"x": "z"})).await;
    set_labels(&fixture, "a", json!({"x": "y"})).await;
    set_labels(&fixture, "a", json!({"x": "y", "more": ""})).await;
    set_labels(&fixture, "a", json!({"x": null})).await;
    set_labels(&fixture, "a", json!({"x": "y"})).await;
    fixture.remove(CONFIG_MAPS, "a", &DeleteOptions::default()).await.unwrap();
    for expected in ["added a", "modified a", "deleted a", "added a", "deleted a"] {
        assert_eq!(next(&mut watch).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_watches_only_its_own_pods() {
    let fixture = fixture().await;
    let options = WatchOptions {
        fields: Some(FieldSelector::equal("spec.nodeName", "n1")),
        ..watch_after(fixture.store().revision())
    };
    let mut watch = fixture.watch(PODS, None, options).await.unwrap();
    for (name, node) in [("a", "n2"), ("b", "n1"), ("c", "n1")] {
        fixture.make(PODS, pod(name)).await.unwrap();
        fixture.bind_pod(name, node).await.unwrap();
    }
    let now = DeleteOptions { grace_seconds: Some(0), ..DeleteOptions::default() };
    fixture.remove(PODS, "b", &now).await.unwrap();
    for expected in ["added b", "added c", "deleted b"] {
        assert_eq!(next(&mut watch).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_events_end_with_a_bookmark() {
    let fixture = fixture().await;
    create_config_map(&fixture, "a").await;
    let options =
        WatchOptions { send_initial: Some(true), bookmarks: true, ..WatchOptions::default() };
    let mut watch = fixture.watch(CONFIG_MAPS, None, options).await.unwrap();
    assert_eq!(next(&mut watch).await, "added a");
    let Some(Ok(WatchEvent::Bookmark(end))) = watch.next().await else { panic!("a bookmark") };
    assert_eq!(
        end.value().unwrap()["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    assert_eq!(end.meta.resource_version, fixture.store().revision());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_can_start_without_the_current_state() {
    let fixture = fixture().await;
    create_config_map(&fixture, "a").await;
    let options = WatchOptions { send_initial: Some(false), ..WatchOptions::default() };
    let mut watch = fixture.watch(CONFIG_MAPS, None, options).await.unwrap();
    create_config_map(&fixture, "b").await;
    assert_eq!(next(&mut watch).await, "added b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_at_its_timeout() {
    let fixture = fixture().await;
    let options = WatchOptions {
        timeout: Some(std::time::Duration::ZERO),
        ..watch_after(fixture.store().revision())
    };
    let mut watch = fixture.watch(SERVICES, None, options).await.unwrap();
    assert!(watch.next().await.is_none());
    assert!(watch.next().await.is_none());
}

/// The cache drops a slow watcher, which then catches up from the store.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_watcher_misses_nothing() {
    let fixture = fixture().await;
    // More than the cache queues for a watcher.
    const WRITES: usize = 1500;
    let created = create_config_map(&fixture, "a").await;
    let mut slow = fixture.watch(CONFIG_MAPS, None, watch_after(created)).await.unwrap();
    let mut quick = fixture.watch(CONFIG_MAPS, None, watch_after(created)).await.unwrap();
    for i in 0..WRITES {
        set_labels(&fixture, "a", json!({"i": i.to_string()})).await;
        assert_eq!(next(&mut quick).await, "modified a");
    }
    for i in 0..WRITES {
        let Some(Ok(WatchEvent::Modified(object))) = slow.next().await else {
            panic!("change {i}")
        };
        assert_eq!(object.meta.labels["i"], i.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_informer_reports_all_objects_and_then_the_changes() {
    let fixture = fixture().await;
    create_config_map(&fixture, "a").await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    fixture.make(EVENTS, event).await.unwrap();
    let stop = CancellationToken::new();
    let mut informer = Informer::start(&fixture, &stop);
    let mut names = BTreeSet::new();
    loop {
        match informer.next().await.expect("updates") {
            InformerUpdate::Registry(_)
            | InformerUpdate::Progress(..)
            | InformerUpdate::Listed(_) => {}
            InformerUpdate::Synced => break,
            InformerUpdate::Change(change) => {
                names.insert(change.name);
            }
        }
    }
    // The ConfigMap and the built-in namespaces, but no event.
    let expected = ["a", "default", "kube-node-lease", "kube-public", "kube-system"];
    assert_eq!(names, BTreeSet::from(expected.map(str::to_owned)));
    create_config_map(&fixture, "b").await;
    fixture.remove(CONFIG_MAPS, "a", &DeleteOptions::default()).await.unwrap();
    for (expected, exists) in [("b", true), ("a", false)] {
        let Some(InformerUpdate::Change(change)) = informer.next().await else {
            panic!("a change")
        };
        assert_eq!((change.name.as_str(), change.object.is_some()), (expected, exists));
    }
    stop.cancel();
    assert!(informer.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_informer_skips_a_damaged_object() {
    let fixture = fixture().await;
    create_config_map(&fixture, "a").await;
    // `etcdctl put` can write any value.
    let key = CONFIG_MAPS.key(Some("default"), "damaged");
    fixture.storage.commit(Txn::new().then(Put::new(key, "not JSON"))).await.unwrap();
    let list = fixture.list(CONFIG_MAPS, None, &ListOptions::default()).await;
    assert_eq!(list.unwrap_err().code, 500, "clients must know that the list is incomplete");
    let mut informer = Informer::of(&fixture, &[CONFIG_MAPS], &CancellationToken::new());
    let Some(InformerUpdate::Change(change)) = informer.next().await else { panic!("a change") };
    assert_eq!(change.name, "a");
    let Some(InformerUpdate::Progress(_, listed)) = informer.next().await else {
        panic!("progress")
    };
    assert!(listed > change.revision, "the damaged object was written later");
    assert!(matches!(informer.next().await, Some(InformerUpdate::Synced)));
}

/// Lists at various times are kept up to date by watches. In the end all must equal the last list.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_and_its_watch_give_the_same_state_as_a_new_list() {
    let fixture = fixture().await;
    let selector = ParsedLabelSelector::parse("x=1").unwrap();
    let selected = ListOptions { labels: Some(selector.clone()), ..Default::default() };
    // The revisions of the listed objects by name, and the watch that continues the list.
    let mut views: Vec<(BTreeMap<String, u64>, ObjectWatch)> = Vec::new();
    let mut seed: u64 = 0x5eed;
    for step in 0..400_u32 {
        // A random change of one of six objects.
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (name, choice) = (format!("m{}", (seed >> 33) % 6), (seed >> 40) % 5);
        let exists = fixture.exists(CONFIG_MAPS, &name).await;
        match (exists, choice) {
            (false, _) => drop(create_config_map(&fixture, &name).await),
            (true, 0) => {
                drop(fixture.remove(CONFIG_MAPS, &name, &DeleteOptions::default()).await.unwrap())
            }
            (true, choice) => {
                let labels = json!({"x": (choice % 2).to_string(), "n": step.to_string()});
                set_labels(&fixture, &name, labels).await;
            }
        }
        if step % 40 == 0 {
            let list = fixture.list(CONFIG_MAPS, None, &selected).await.unwrap();
            let revision = list.revision;
            let view = list.items.iter().map(|o| (o.meta.name.clone(), o.meta.resource_version));
            let options = WatchOptions { labels: Some(selector.clone()), ..watch_after(revision) };
            let watch = fixture.watch(CONFIG_MAPS, None, options).await.unwrap();
            views.push((view.collect(), watch));
        }
    }
    // The last change, which every watch must deliver.
    create_config_map(&fixture, "end").await;
    set_labels(&fixture, "end", json!({"x": "1"})).await;
    let list = fixture.list(CONFIG_MAPS, None, &selected).await.unwrap();
    let expected: BTreeMap<String, u64> =
        list.items.iter().map(|o| (o.meta.name.clone(), o.meta.resource_version)).collect();
    for (mut view, mut watch) in views {
        while !view.contains_key("end") {
            let name = |o: &pontoon_model::object::Object| o.meta.name.clone();
            match watch.next().await.unwrap().unwrap() {
                WatchEvent::Added(o) => {
                    assert_eq!(
                        view.insert(name(&o), o.meta.resource_version),
                        None,
                        "only unknown objects are added"
                    );
                }
                WatchEvent::Modified(o) => {
                    let old_revision = view.insert(name(&o), o.meta.resource_version);
                    assert!(
                        old_revision.is_some_and(|old| old < o.meta.resource_version),
                        "revisions must increase"
                    );
                }
                WatchEvent::Deleted(o) => {
                    assert!(view.remove(&name(&o)).is_some(), "only known objects are deleted")
                }
                WatchEvent::Bookmark(_) => {}
            }
        }
        assert_eq!(view, expected);
    }
}
