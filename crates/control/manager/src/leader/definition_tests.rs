//! Tests the life of a CustomResourceDefinition, with a real store, view and controllers. No
//! conversion webhook can be reached.

use std::sync::Arc;
use std::time::Duration;

use pontoon_apiserver::{DeleteOptions, Objects, Patch, Propagation, WriteOptions, WrittenPart};
use pontoon_model::object::Object;
use pontoon_model::resource::{CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES, Resource};
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::context::Leader;
use super::enqueue::Runners;
use super::testing;

const NAME: &str = "widgets.example.com";
const CONTROLLERS: [&str; 4] =
    ["crd-naming-controller", "crd-finalizer", "garbage-collector", "namespace-controller"];

async fn run_controllers(leader: &Leader) -> DropGuard {
    let (view, stop) = (Arc::clone(&leader.view), CancellationToken::new());
    tokio::spawn(Arc::clone(&view).run(leader.objects.clone(), stop.clone()));
    view.wait_until_synced().await;
    let runners = Arc::new(Runners::new());
    for index in 0..runners.all.len() {
        if CONTROLLERS.contains(&runners.all[index].controller.name) {
            let (leader, runners, stop) = (leader.clone(), Arc::clone(&runners), stop.clone());
            tokio::spawn(
                async move { runners.all[index].run(leader, &runners.resync, stop).await },
            );
        }
    }
    let guard = stop.clone().drop_guard();
    tokio::spawn(async move { runners.enqueue_changes(&view, stop).await });
    guard
}

async fn until(what: &str, is_true: impl AsyncFn() -> bool) {
    let poll = async {
        while !is_true().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), poll).await.expect(what);
}

/// The object as it is stored now, if it still exists.
async fn stored(objects: &Objects, object: &Object) -> Option<Object> {
    let resource = object.resource.stored_as.unwrap_or(object.resource);
    match objects.get(resource, object.meta.namespace.as_deref(), &object.meta.name).await {
        Err(status) if status.is_not_found() => None,
        found => Some(found.unwrap()),
    }
}

async fn create(objects: &Objects, resource: &'static Resource, body: Value) -> Object {
    let namespace = body["metadata"]["namespace"].as_str().unwrap_or("default").to_owned();
    let namespace = resource.namespaced.then_some(namespace.as_str());
    objects.create(resource, namespace, body, &WriteOptions::by("user")).await.unwrap()
}

async fn patch(objects: &Objects, resource: &'static Resource, object: &Object, patch: Value) {
    let (namespace, name) = (object.meta.namespace.as_deref(), &object.meta.name);
    let (patch, options) = (Patch::Merge(patch), WriteOptions::default());
    objects.patch(resource, namespace, name, &patch, WrittenPart::None, &options).await.unwrap();
}

async fn delete(objects: &Objects, object: &Object, propagation: Propagation) {
    let options = DeleteOptions { propagation: Some(propagation), ..DeleteOptions::default() };
    let (namespace, name) = (object.meta.namespace.as_deref(), &object.meta.name);
    objects.delete(object.resource, namespace, name, &options).await.unwrap();
}

fn owned_by(name: &str, owner: &Object) -> Value {
    let owner = json!({
        "apiVersion": owner.api_version(), "kind": owner.resource.kind,
        "name": owner.meta.name, "uid": owner.meta.uid,
    });
    json!({"metadata": {"name": name, "ownerReferences": [owner]}})
}

fn versions(storage: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let version =
        |name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema});
    json!([version("v1"), version("v2")])
}

/// Creates the definition, and returns it with the resource of its first storage version.
async fn define(objects: &Objects) -> (Object, &'static Resource) {
    let config = json!({"url": "https://converter.invalid/"});
    let webhook = json!({"clientConfig": config, "conversionReviewVersions": ["v1"]});
    let spec = json!({
        "group": "example.com", "scope": "Namespaced", "versions": versions("v1"),
        "names": {"plural": "widgets", "kind": "Widget"},
        "conversion": {"strategy": "Webhook", "webhook": webhook},
    });
    let body = json!({"metadata": {"name": NAME}, "spec": spec});
    let definition = create(objects, CUSTOM_RESOURCE_DEFINITIONS, body).await;
    let served = || objects.kinds().registry().find_version("example.com", "v1", "widgets");
    until("the definition is established", async || served().is_some()).await;
    (definition, served().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_objects_are_collected_without_conversion() {
    let (leader, _dir) = testing::leader().await;
    let (objects, _running) = (&leader.objects, run_controllers(&leader).await);
    let (definition, widgets) = define(objects).await;
    let named = |name: &str| json!({"metadata": {"name": name}});
    let namespace = create(objects, NAMESPACES, named("n")).await;
    let inside =
        create(objects, widgets, json!({"metadata": {"name": "a", "namespace": "n"}})).await;
    let parent = create(objects, CONFIG_MAPS, named("parent")).await;
    let orphan = create(objects, widgets, owned_by("orphan", &parent)).await;
    let dependent = create(objects, CONFIG_MAPS, owned_by("dependent", &orphan)).await;
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.com/f"]}});
    let held = create(objects, widgets, held).await;
    let keeper = json!({"metadata": {"name": "keeper", "finalizers": ["orphan"]}});
    let keeper = create(objects, widgets, keeper).await;
    let kept = create(objects, CONFIG_MAPS, owned_by("kept", &keeper)).await;
    // From now on, each write of a client needs the webhook.
    let spec = json!({"spec": {"versions": versions("v2")}});
    patch(objects, definition.resource, &definition, spec).await;
    let is_gone = async |object: &Object| stored(objects, object).await.is_none();

    delete(objects, &namespace, Propagation::Background).await;
    until("the namespace is gone", async || is_gone(&namespace).await).await;
    assert!(is_gone(&inside).await);

    until("the view has all", async || leader.view.read().by_uid(&held.meta.uid).is_some()).await;
    delete(objects, &parent, Propagation::Orphan).await;
    until("the owner is gone", async || is_gone(&parent).await).await;
    assert!(stored(objects, &orphan).await.unwrap().meta.owner_references.is_empty());

    until("the view has it", async || leader.view.read().by_uid(&kept.meta.uid).is_some()).await;
    delete(objects, &definition, Propagation::Background).await;
    until("the dependent is gone", async || is_gone(&dependent).await).await;
    let is_terminating = async || stored(objects, &held).await.unwrap().meta.is_terminating();
    until("the last object is terminating", is_terminating).await;
    assert!(is_gone(&orphan).await && !is_gone(&definition).await);
    patch(objects, widgets.stored_as.unwrap(), &held, json!({"metadata": {"finalizers": []}}))
        .await;
    until("the definition is gone", async || is_gone(&definition).await).await;
    assert!(objects.kinds().newest_registry().await.unwrap().versions("example.com").is_empty());
    assert!(stored(objects, &kept).await.unwrap().meta.owner_references.is_empty());
}
