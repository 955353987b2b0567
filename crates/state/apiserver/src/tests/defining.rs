//! Tests that the registry follows the stored definitions, and how custom objects are converted,
//! listed and watched.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::api::admissionregistration::v1::WebhookClientConfig;
use parking_lot::Mutex;
use pontoon_model::object::Object;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource};
use pontoon_model::selector::FieldSelector;
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{ObjectsFixture, assert_refused, fixture};
use crate::options::{DeleteOptions, ListOptions, Patch, WatchOptions, WriteOptions, WrittenPart};
use crate::{ConversionWebhooks, Informer, InformerUpdate, ObjectWatch, Objects, WatchEvent};

const GROUP: &str = "example.com";
const NAME: &str = "widgets.example.com";

/// A version in which widgets have one string in their `spec`, which is selectable.
fn version(name: &str, field: &str, storage: bool) -> Value {
    let spec = json!({"type": "object", "properties": {field: {"type": "string"}}});
    json!({
        "name": name, "served": true, "storage": storage,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        "selectableFields": [{"jsonPath": format!(".spec.{field}")}],
    })
}

/// A webhook for which `spec.color` of v1 is `spec.colour` of v2.
struct Renamer {
    /// The number of objects in each review.
    reviews: Mutex<Vec<usize>>,
    /// Changes the answer.
    fault: Mutex<Option<(&'static str, Value)>>,
}

impl Renamer {
    fn take_reviews(&self) -> Vec<usize> {
        std::mem::take(&mut self.reviews.lock())
    }

    fn answer_with(&self, pointer: &'static str, value: Value) {
        *self.fault.lock() = Some((pointer, value));
    }
}

impl ConversionWebhooks for Renamer {
    fn post<'a>(
        &'a self,
        _config: &'a WebhookClientConfig,
        review: Vec<u8>,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        let mut review: Value = serde_json::from_slice(&review).unwrap();
        let mut request = review["request"].take();
        let to = request["desiredAPIVersion"].take();
        let (old, new) =
            if to == "example.com/v2" { ("color", "colour") } else { ("colour", "color") };
        let objects = request["objects"].as_array_mut().unwrap();
        self.reviews.lock().push(objects.len());
        for object in objects {
            object["apiVersion"] = to.clone();
            object["spec"] = json!({new: object["spec"][old], "undeclared": 1});
            object["metadata"]["finalizers"] = json!(["example.com/ignored"]);
            object["metadata"]["labels"] = json!({"converted": "yes"});
        }
        review["response"] = json!({
            "uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": request["objects"],
        });
        if let Some((pointer, value)) = &*self.fault.lock() {
            *review.pointer_mut(pointer).unwrap() = value.clone();
        }
        Box::pin(async move { Ok(review.to_string().into()) })
    }
}

impl ObjectsFixture {
    async fn define_widgets(&self, versions: &[Value], conversion: Value) {
        let names = json!({"plural": "widgets", "kind": "Widget"});
        let spec = json!({
            "group": GROUP, "scope": "Namespaced", "names": names, "versions": versions,
            "conversion": conversion,
        });
        let definition = json!({"metadata": {"name": NAME}, "spec": spec});
        self.make(CUSTOM_RESOURCE_DEFINITIONS, definition).await.unwrap();
        self.establish(NAME).await.unwrap();
    }

    fn widgets_in(&self, version: &str) -> &'static Resource {
        self.kinds().registry().find_version(GROUP, version, "widgets").unwrap()
    }

    async fn merge_into(&self, resource: &'static Resource, name: &str, patch: Value) -> Object {
        let (namespace, patch) = (resource.namespaced.then_some("default"), Patch::Merge(patch));
        let options = WriteOptions::default();
        self.patch(resource, namespace, name, &patch, WrittenPart::None, &options).await.unwrap()
    }

    async fn redefine_widgets(&self, versions: &[Value]) {
        let patch = json!({"spec": {"versions": versions}});
        self.merge_into(CUSTOM_RESOURCE_DEFINITIONS, NAME, patch).await;
    }

    /// Removes the definition, and leaves its objects in the store.
    async fn remove_widgets_by_force(&self) {
        self.store().delete(CUSTOM_RESOURCE_DEFINITIONS.key(None, NAME)).await.unwrap();
    }

    async fn stored_widget(&self, name: &str) -> Value {
        let key = self.widgets_in("v1").key(Some("default"), name);
        let stored = self.storage.key_value(key, Read::Local).await.unwrap().unwrap();
        serde_json::from_slice(&stored.value).unwrap()
    }

    async fn all_widgets(&self, version: &str) -> Result<Vec<Object>, Status> {
        Ok(self.list(self.widgets_in(version), None, &ListOptions::default()).await?.items)
    }
}

async fn with_one_version() -> ObjectsFixture {
    let fixture = fixture().await;
    fixture.define_widgets(&[version("v1", "color", true)], json!({"strategy": "None"})).await;
    fixture
}

/// Widgets are stored as v1, and a [`Renamer`] converts them.
async fn with_webhook() -> (ObjectsFixture, Arc<Renamer>) {
    let fixture = fixture().await;
    let renamer = Arc::new(Renamer { reviews: Mutex::default(), fault: Mutex::default() });
    fixture.kinds().set_conversion_webhooks(renamer.clone());
    let config = json!({"url": "https://renamer.invalid/"});
    let webhook = json!({"clientConfig": config, "conversionReviewVersions": ["v9", "v1"]});
    let versions = [version("v1", "color", true), version("v2", "colour", false)];
    fixture.define_widgets(&versions, json!({"strategy": "Webhook", "webhook": webhook})).await;
    (fixture, renamer)
}

fn widget(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// The type of the next event, and its object.
async fn next_event(watch: &mut ObjectWatch) -> (&'static str, Value) {
    let (kind, object) = match watch.next().await.unwrap().unwrap() {
        WatchEvent::Added(object) => ("added", object),
        WatchEvent::Modified(object) => ("modified", object),
        WatchEvent::Deleted(object) => ("deleted", object),
        WatchEvent::Bookmark(object) => ("bookmark", object),
    };
    (kind, object.value().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_manager_serves_what_is_established() {
    let fixture = fixture().await;
    let running = Objects::new(fixture.store().clone());
    fixture.define_widgets(&[version("v1", "color", true)], json!({"strategy": "None"})).await;
    let mut changes = running.kinds().watch_registry();
    changes.wait_for(|registry| registry.find(GROUP, "widgets").is_some()).await.unwrap();
    let started = Objects::new(fixture.store().clone());
    let registry = started.kinds().loaded_registry().await.unwrap();
    assert!(started.kinds().definition(registry.find(GROUP, "widgets").unwrap()).is_some());
    let widgets = fixture.widgets_in("v1");
    fixture.remove_widgets_by_force().await;
    let registry = started.kinds().loaded_registry().await.unwrap();
    assert!(registry.versions(GROUP).is_empty());
    assert_eq!(fixture.make(widgets, widget("a", json!({}))).await.unwrap_err().code, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_definition_does_not_get_the_keys_of_a_built_in_kind() {
    let fixture = with_one_version().await;
    let stored = fixture.get(CUSTOM_RESOURCE_DEFINITIONS, None, NAME).await.unwrap().stored();
    for (group, plural) in [("core", "secrets"), ("networking.k8s.io", "ingresses"), ("a.b", "cs")]
    {
        let forged =
            String::from_utf8_lossy(&stored).replace(GROUP, group).replace("widgets", plural);
        let key = CUSTOM_RESOURCE_DEFINITIONS.key(None, &format!("{plural}.{group}"));
        fixture.store().put(key, forged).await.unwrap();
    }
    fixture.store().put(CUSTOM_RESOURCE_DEFINITIONS.key(None, "x.y.z"), "not JSON").await.unwrap();
    let registry = fixture.kinds().newest_registry().await.unwrap();
    assert!(registry.iter().filter(|r| r.is_custom).map(|r| r.plural).eq(["cs", "widgets"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminating_definition_gets_no_new_objects() {
    let fixture = with_one_version().await;
    let widgets = fixture.widgets_in("v1");
    fixture.make(widgets, widget("a", json!({}))).await.unwrap();
    // A creation that has passed its checks, and is about to be committed.
    let late = Object::from_value(widgets, widget("late", json!({})), 0).unwrap();
    let condition = fixture.storage.encode(&late).await.unwrap().condition.unwrap();
    fixture.remove(CUSTOM_RESOURCE_DEFINITIONS, NAME, &DeleteOptions::default()).await.unwrap();
    assert!(
        !fixture.storage.commit(pontoon_store::Txn::new().when(condition)).await.unwrap().succeeded
    );
    assert_refused(fixture.make(widgets, widget("b", json!({}))).await, 403, "is terminating");
    fixture.merge_into(widgets, "a", json!({"spec": {"color": "red"}})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_objects_get_new_defaults_and_migrate_when_they_are_written() {
    let fixture = with_one_version().await;
    let widgets = fixture.widgets_in("v1");
    let created = fixture.make(widgets, widget("a", json!({}))).await.unwrap();
    let mut v1 = version("v1", "color", false);
    let color = "/schema/openAPIV3Schema/properties/spec/properties/color";
    v1.pointer_mut(color).unwrap()["default"] = json!("red");
    fixture.redefine_widgets(&[v1, version("v2", "color", true)]).await;
    let read = fixture.get(widgets, Some("default"), "a").await.unwrap();
    assert_eq!(read.value().unwrap()["spec"], json!({"color": "red"}));
    assert_eq!(read.meta.resource_version, created.meta.resource_version);
    let red = ListOptions {
        fields: Some(FieldSelector::equal("spec.color", "red")),
        ..Default::default()
    };
    // The registry learns of a version a moment after the definition is known.
    fixture.kinds().newest_registry().await.unwrap();
    let listed = fixture.list(fixture.widgets_in("v2"), None, &red).await.unwrap();
    assert_eq!(listed.items[0].api_version(), "example.com/v2");
    assert_eq!(fixture.stored_widget("a").await["apiVersion"], "example.com/v1");

    let migrated = fixture.merge_into(widgets, "a", json!({})).await;
    let stored = fixture.stored_widget("a").await;
    assert_eq!(
        (&stored["apiVersion"], &stored["spec"]["color"]),
        (&json!("example.com/v2"), &json!("red"))
    );
    assert_eq!(fixture.merge_into(widgets, "a", json!({})).await, migrated, "only once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_converts_a_list_in_one_review() {
    let (fixture, renamer) = with_webhook().await;
    let (v1, v2) = (fixture.widgets_in("v1"), fixture.widgets_in("v2"));
    fixture.make(v1, widget("a", json!({"color": "red"}))).await.unwrap();
    assert!(renamer.take_reviews().is_empty());
    fixture.make(v2, widget("b", json!({"colour": "grey"}))).await.unwrap();
    assert_eq!(fixture.stored_widget("b").await["spec"], json!({"color": "grey"}));
    fixture.redefine_widgets(&[version("v1", "color", false), version("v2", "colour", true)]).await;
    fixture.make(v2, widget("c", json!({"colour": "blue"}))).await.unwrap();
    renamer.take_reviews();
    let all = fixture.all_widgets("v2").await.unwrap();
    assert_eq!(renamer.take_reviews(), [2], "only the objects of other versions");
    let specs: Vec<Value> = all.iter().map(|one| one.value().unwrap()["spec"].take()).collect();
    assert_eq!(specs, ["red", "grey", "blue"].map(|colour| json!({"colour": colour})));
    assert_eq!(all[0].meta.labels["converted"], "yes");
    assert!(all[0].meta.finalizers.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_answers_of_a_webhook_are_refused() {
    let (fixture, renamer) = with_webhook().await;
    fixture.make(fixture.widgets_in("v1"), widget("a", json!({"color": "red"}))).await.unwrap();
    for (pointer, value, words) in [
        ("", json!([]), "apiVersion"),
        ("/response/uid", json!("other"), "response.uid"),
        ("/response/result", json!({"status": "Failure", "message": "no paint"}), "no paint"),
        ("/response/convertedObjects", json!([]), "returned 0 objects, expected 1"),
        ("/response/convertedObjects/0", json!(3), "apiVersion"),
        ("/response/convertedObjects/0/apiVersion", json!("example.com/v1"), "apiVersion"),
        ("/response/convertedObjects/0/kind", json!("Other"), "kind"),
        ("/response/convertedObjects/0/metadata/name", json!("b"), "metadata.name"),
        ("/response/convertedObjects/0/metadata/namespace", json!("b"), "metadata.namespace"),
        ("/response/convertedObjects/0/metadata/uid", json!("b"), "metadata.uid"),
        ("/response/convertedObjects/0/metadata/labels", json!({"a b": "c"}), "metadata.labels"),
        ("/response/convertedObjects/0/metadata/labels", json!({"a": 1}), "metadata.labels"),
    ] {
        renamer.answer_with(pointer, value);
        let status = fixture.all_widgets("v2").await.unwrap_err();
        assert!(status.code == 500 && status.message.contains(words), "{pointer}: {status:?}");
    }
    assert_eq!(fixture.all_widgets("v1").await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_finalize_and_delete_objects_without_the_webhook() {
    let (fixture, renamer) = with_webhook().await;
    let mut body = widget("a", json!({"color": "red"}));
    body["metadata"]["finalizers"] = json!(["orphan", "example.com/f"]);
    let options = WriteOptions::by("user");
    fixture.create(fixture.widgets_in("v1"), Some("default"), body, &options).await.unwrap();
    fixture.redefine_widgets(&[version("v1", "color", false), version("v2", "colour", true)]).await;
    let found = fixture.resources_in("default").await.unwrap();
    let [unversioned] = found[..] else { panic!("{found:?}") };
    assert!(unversioned.is_unversioned());
    assert!(fixture.resources_in("kube-system").await.unwrap().is_empty());
    fixture.remove(unversioned, "a", &DeleteOptions::default()).await.unwrap();
    fixture
        .merge_into(unversioned, "a", json!({"metadata": {"finalizers": ["example.com/f"]}}))
        .await;
    let stored = fixture.stored_widget("a").await;
    assert_eq!(
        (&stored["apiVersion"], &stored["spec"]["color"]),
        (&json!("example.com/v1"), &json!("red"))
    );
    assert_eq!(stored["metadata"]["finalizers"], json!(["example.com/f"]));
    let owners = stored["metadata"]["managedFields"].as_array().unwrap();
    assert!(owners.iter().all(|entry| entry["apiVersion"] == "example.com/v1"), "{owners:?}");
    fixture.merge_into(unversioned, "a", json!({"metadata": {"finalizers": []}})).await;
    assert!(!fixture.exists(unversioned, "a").await);
    assert!(renamer.take_reviews().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_converted_once_for_all_watchers_of_a_version() {
    let (fixture, renamer) = with_webhook().await;
    let (v1, v2) = (fixture.widgets_in("v1"), fixture.widgets_in("v2"));
    fixture.make(v1, widget("a", json!({"color": "red"}))).await.unwrap();
    let list = WatchOptions { send_initial: Some(true), bookmarks: true, ..Default::default() };
    let fields = Some(FieldSelector::equal("spec.colour", "red"));
    let mut red = fixture.watch(v2, None, WatchOptions { fields, ..list.clone() }).await.unwrap();
    let mut all = fixture.watch(v2, None, list.clone()).await.unwrap();
    let mut stored = fixture.watch(v1, None, list).await.unwrap();
    for (watch, version) in [(&mut red, v2), (&mut all, v2), (&mut stored, v1)] {
        assert_eq!(next_event(watch).await.0, "added");
        let (_, end) = next_event(watch).await;
        assert_eq!(end["apiVersion"], version.api_version());
        assert_eq!(end["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    }
    renamer.take_reviews();
    fixture.merge_into(v1, "a", json!({"spec": {"color": "blue"}})).await;
    for (watch, kind, spec) in [
        (&mut red, "deleted", json!({"colour": "red"})),
        (&mut all, "modified", json!({"colour": "blue"})),
        (&mut stored, "modified", json!({"color": "blue"})),
    ] {
        let (found, object) = next_event(watch).await;
        assert_eq!((found, &object["spec"]), (kind, &spec));
    }
    assert_eq!(renamer.take_reviews(), [2], "the old and the new state");

    // A failure ends the watch, and is not remembered for the next one.
    renamer.answer_with("/response/uid", json!("other"));
    let before = fixture.store().revision();
    fixture.remove(v1, "a", &DeleteOptions::default()).await.unwrap();
    assert_eq!(all.next().await.unwrap().unwrap_err().code, 500);
    assert!(all.next().await.is_none());
    renamer.fault.lock().take();
    let resumed = WatchOptions { resource_version: Some(before), ..Default::default() };
    let mut resumed = fixture.watch(v2, None, resumed).await.unwrap();
    assert_eq!(next_event(&mut resumed).await.0, "deleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_change_of_the_spec_ends_watches() {
    let fixture = with_one_version().await;
    let widgets = fixture.widgets_in("v1");
    let mut watch = fixture.watch(widgets, None, WatchOptions::default()).await.unwrap();
    let (registry, kind) =
        (fixture.kinds().registry(), fixture.kinds().converter().kind(widgets).await.unwrap());
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    fixture.merge_into(CUSTOM_RESOURCE_DEFINITIONS, NAME, labels).await;
    assert!(fixture.kinds().newest_registry().await.unwrap().ptr_eq(&registry));
    assert!(!kind.replaced.is_cancelled());

    fixture.redefine_widgets(&[version("v1", "shade", true)]).await;
    assert!(!fixture.kinds().newest_registry().await.unwrap().ptr_eq(&registry));
    fixture.make(fixture.widgets_in("v1"), widget("a", json!({"shade": "dark"}))).await.unwrap();
    // Until the watch ends, it must not prune what only the new schema has.
    while let Some(event) = watch.next().await {
        let Ok(WatchEvent::Added(added)) = event else { panic!("{event:?}") };
        assert_eq!(added.value().unwrap()["spec"], json!({"shade": "dark"}));
    }
    let old = Arc::downgrade(&kind);
    drop((kind, watch));
    assert!(old.upgrade().is_none(), "the old schema is freed");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_informer_follows_custom_kinds_but_not_their_schemas() {
    let fixture = with_one_version().await;
    let widgets = fixture.widgets_in("v1");
    fixture.make(widgets, widget("a", json!({}))).await.unwrap();
    let mut informer = Informer::start(&fixture, &CancellationToken::new());
    // What the informer says about widgets, up to an update with this text.
    let mut until = async |last: &str| {
        let mut seen: Vec<String> = Vec::new();
        while seen.last().is_none_or(|seen| seen != last) {
            seen.push(match informer.next().await.unwrap() {
                InformerUpdate::Registry(new) => format!("{:?}", new.versions(GROUP)),
                InformerUpdate::Change(change) if change.resource.is_unversioned() => change.name,
                InformerUpdate::Change(_) | InformerUpdate::Progress(..) => continue,
                InformerUpdate::Listed(resource) => format!("listed {resource}"),
                InformerUpdate::Synced => "synced".to_owned(),
            });
        }
        seen
    };
    assert_eq!(until("synced").await, [r#"["v1"]"#, "a", "listed widgets.example.com", "synced"]);
    fixture.redefine_widgets(&[version("v1", "color", false), version("v2", "color", true)]).await;
    assert_eq!(until(r#"["v2", "v1"]"#).await.len(), 1);
    fixture.make(widgets, widget("b", json!({}))).await.unwrap();
    assert_eq!(until("b").await, ["b"]);
    fixture.remove_widgets_by_force().await;
    assert_eq!(until("[]").await, ["[]"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_definition_takes_over_the_objects_of_a_provided_one() {
    let fixture = fixture().await;
    let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    let versions = [version("v1", "color", true)];
    let provided = json!({
        "metadata": {"name": NAME},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": names, "versions": versions},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
    });
    fixture.kinds().provide([provided].into_iter());
    fixture.kinds().loaded_registry().await.unwrap();
    let widget = json!({"metadata": {"name": "w"}, "spec": {"color": "red"}});
    let created = fixture.make(fixture.widgets_in("v1"), widget).await.unwrap();

    let is_stored =
        || !fixture.kinds().definition(fixture.widgets_in("v1")).unwrap().uid.is_empty();
    assert!(!is_stored());
    fixture.define_widgets(&versions, json!({"strategy": "None"})).await;
    assert!(is_stored());
    let kept = fixture.get(fixture.widgets_in("v1"), Some("default"), "w").await.unwrap();
    assert_eq!(kept.meta.uid, created.meta.uid);

    fixture.remove_widgets_by_force().await;
    fixture.kinds().newest_registry().await.unwrap();
    assert!(!is_stored());
}
