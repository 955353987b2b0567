//! Tests of the writes of custom objects, and of their definitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pontoon_model::object::Object;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource};
use pontoon_model::status::Status;
use serde_json::{Value, json};

use super::hook::Hook;
use super::{ObjectsFixture, assert_refused, fixture};
use crate::{
    ClientRequest, Configuration, DeleteOptions, FieldValidation, Patch, WriteOptions, WrittenPart,
};

pub(super) const DEFAULT: Option<&str> = Some("default");
const NAME: &str = "widgets.example.com";

fn definition() -> Value {
    let (text, number) = (json!({"type": "string"}), json!({"type": "integer"}));
    let port = json!({
        "type": "object",
        "required": ["port"],
        "properties": {"port": number, "name": text, "protocol": {"type": "string", "default": "TCP"}},
    });
    let spec = json!({
        "type": "object",
        "properties": {
            "size": {"type": "integer", "default": 1, "maximum": 10},
            "count": number,
            "color": text,
            "note": {"type": "string", "nullable": true},
            "id": {"type": "string", "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "is immutable"}]},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "ports": {
                "type": "array", "items": port,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"],
            },
            "numbers": {
                "type": "array", "items": number, "maxItems": 200,
                "x-kubernetes-validations": [{"rule": "self.all(a, self.exists_one(b, a == b))", "message": "has twins"}],
            },
        },
    });
    let phase = json!({"type": "string", "enum": ["New", "Ready"], "default": "New"});
    let status = json!({
        "type": "object", "default": {}, "properties": {"phase": phase, "count": number, "selector": text},
    });
    let scale = json!({
        "specReplicasPath": ".spec.count", "statusReplicasPath": ".status.count",
        "labelSelectorPath": ".status.selector",
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}});
    let mut beta = schema.clone();
    beta["openAPIV3Schema"]["properties"]["spec"]["properties"]["retired"] = text;
    json!({
        "metadata": {"name": NAME},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [
                {"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}, "scale": scale}},
                {"name": "v1beta1", "served": true, "storage": false, "schema": beta},
            ],
        },
    })
}

/// A cluster with the kind `Widget`, and its version `v1`.
pub(super) async fn with_widgets() -> (ObjectsFixture, &'static Resource) {
    let fixture = fixture().await;
    fixture.make(CUSTOM_RESOURCE_DEFINITIONS, definition()).await.unwrap();
    fixture.establish(NAME).await.unwrap();
    let widgets = fixture.kinds().registry().find_version("example.com", "v1", "widgets").unwrap();
    (fixture, widgets)
}

pub(super) fn widget(spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": spec})
}

impl ObjectsFixture {
    /// Merges a patch into the widget, and returns the result.
    async fn merge(
        &self,
        widgets: &'static Resource,
        sub: WrittenPart,
        patch: Value,
    ) -> Result<Object, Status> {
        self.patch(widgets, DEFAULT, "w", &Patch::Merge(patch), sub, &WriteOptions::by("m")).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_object_is_pruned_defaulted_and_validated() {
    let (fixture, widgets) = with_widgets().await;
    let mut body =
        widget(json!({"note": null, "color": null, "colour": "red", "free": {"a": [null]}}));
    body["status"] = json!({"phase": "Ready"});
    let options = |field_validation| WriteOptions {
        field_validation,
        decoding_errors: vec![r#"duplicate field "spec.note""#.to_owned()],
        ..WriteOptions::default()
    };
    let (strict, warn) = (options(FieldValidation::Strict), options(FieldValidation::Warn));
    let both = r#"duplicate field "spec.note", unknown field "spec.colour""#;
    assert_refused(fixture.create(widgets, DEFAULT, body.clone(), &strict).await, 400, both);
    let client = Arc::new(ClientRequest::default());
    let objects = fixture.for_client(client.clone());
    let created = objects.create(widgets, DEFAULT, body, &warn).await.unwrap().value().unwrap();
    assert_eq!(client.notes().warnings.join(", "), both);
    assert_eq!(created["spec"], json!({"size": 1, "note": null, "free": {"a": [null]}}));
    assert_eq!(created["status"], json!({"phase": "New"}));
    assert_eq!(created, fixture.value(widgets, "w").await);

    let mut invalid = widget(json!({"size": 11, "ports": [{}]}));
    invalid["metadata"]["name"] = json!("W");
    let causes = fixture.make(widgets, invalid).await.unwrap_err().details.unwrap().causes;
    for field in ["metadata.name", "spec.size", "spec.ports[0].port"] {
        assert!(causes.iter().any(|cause| cause.field == field), "{field}: {causes:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_hold_whether_they_are_cheap_or_dear() {
    let (fixture, widgets) = with_widgets().await;
    fixture.make(widgets, widget(json!({"id": "a"}))).await.unwrap();
    let change = |spec: Value| fixture.merge(widgets, WrittenPart::None, json!({"spec": spec}));
    assert_refused(change(json!({"id": "b"})).await, 422, "is immutable");
    for count in [2, 150] {
        let mut numbers: Vec<u32> = (0..count).collect();
        change(json!({"numbers": numbers})).await.unwrap();
        numbers.push(count - 1);
        assert_refused(change(json!({"numbers": numbers})).await, 422, "has twins");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_need_a_version_and_each_part_changes_only_its_own() {
    let (fixture, widgets) = with_widgets().await;
    let created = fixture.make(widgets, widget(json!({}))).await.unwrap();
    let put = |body: Value, sub| fixture.put(widgets, "w", body, sub);
    assert_refused(
        put(widget(json!({})), WrittenPart::None).await,
        422,
        "must be specified for an update",
    );
    assert_refused(fixture.put(widgets, "x", json!({}), WrittenPart::None).await, 404, "not found");
    assert_eq!(put(created.value().unwrap(), WrittenPart::None).await.unwrap(), created);
    let (strategic, options) = (Patch::Strategic(json!({})), WriteOptions::default());
    let patched = fixture.patch(widgets, DEFAULT, "w", &strategic, WrittenPart::None, &options);
    assert_refused(patched.await, 415, "accepted media types");

    let all = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"size": 2}, "status": {"phase": "Ready"}});
    let summary = |value: Value| {
        let meta = &value["metadata"];
        json!([
            meta["generation"],
            meta["labels"]["a"],
            value["spec"]["size"],
            value["status"]["phase"]
        ])
    };
    let merge = async |resource: &'static Resource, sub: WrittenPart, patch: Value| {
        summary(fixture.merge(resource, sub, patch).await.unwrap().value().unwrap())
    };
    let status = WrittenPart::StatusAndMetadata;
    assert_eq!(merge(widgets, status, all.clone()).await, json!([1, null, 1, "Ready"]));
    assert_eq!(merge(widgets, status, json!({"status": null})).await, json!([1, null, 1, "New"]));
    assert_eq!(merge(widgets, WrittenPart::None, all.clone()).await, json!([2, "b", 2, "New"]));
    for sub in [status, WrittenPart::Status] {
        let invalid = fixture.merge(widgets, sub, json!({"status": {"phase": "Odd"}}));
        assert_refused(invalid.await, 422, "Unsupported value");
    }
    // Without the subresource, the status is a field like any other.
    let beta =
        fixture.kinds().registry().find_version("example.com", "v1beta1", "widgets").unwrap();
    assert_eq!(merge(beta, WrittenPart::None, all.clone()).await, json!([3, "b", 2, "Ready"]));
    assert_refused(fixture.merge(beta, status, all).await, 404, "");
    // The storage version lacks the field, and the response shows that.
    let retired = fixture.merge(beta, WrittenPart::None, json!({"spec": {"retired": "x"}}));
    let retired = retired.await.unwrap().value().unwrap();
    assert_eq!(retired["spec"], json!({"size": 2}));
    assert_eq!(retired, fixture.value(beta, "w").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scale_follows_the_paths_of_the_definition() {
    let (fixture, widgets) = with_widgets().await;
    let mut body = widget(json!({}));
    body.as_object_mut().unwrap().remove("spec");
    fixture.make(widgets, body).await.unwrap();
    let scale = |spec: Value| fixture.merge(widgets, WrittenPart::Scale, json!({"spec": spec}));
    assert_refused(scale(json!({})).await, 400, "cannot be empty");
    assert_refused(scale(json!({"replicas": -1})).await, 422, "spec.count");
    let scaled = scale(json!({"replicas": 3})).await.unwrap().value().unwrap();
    assert_eq!(scaled["spec"], json!({"count": 3, "size": 1}));
    let status = json!({"status": {"count": 2, "selector": "a=b"}});
    fixture.merge(widgets, WrittenPart::StatusAndMetadata, status).await.unwrap();
    let value = json!({"metadata": {"name": "w"}, "spec": {"replicas": 4}});
    let (patch, options) =
        (Patch::Apply(Configuration { value, force: true }), WriteOptions::by("hpa"));
    fixture.patch(widgets, DEFAULT, "w", &patch, WrittenPart::Scale, &options).await.unwrap();
    let scale = fixture.scale(widgets, "default", "w").await.unwrap();
    assert_eq!(scale["spec"], json!({"replicas": 4}));
    assert_eq!(scale["status"], json!({"replicas": 2, "selector": "a=b"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_merges_lists_by_the_keys_of_the_schema() {
    let (fixture, widgets) = with_widgets().await;
    let ports =
        |ports: Value| Configuration { value: widget(json!({"ports": ports})), force: false };
    let (first, options) = (ports(json!([{"port": 1, "name": "a"}])), WriteOptions::by("first"));
    let created = fixture.create_applied(widgets, DEFAULT, "w", &first, &options).await.unwrap();
    let apply = async |manager: &str, configuration: Configuration| {
        let (patch, options) = (Patch::Apply(configuration), WriteOptions::by(manager));
        fixture.patch(widgets, DEFAULT, "w", &patch, WrittenPart::None, &options).await
    };
    assert_eq!(apply("first", first).await.unwrap(), created);
    apply("second", ports(json!([{"port": 2}]))).await.unwrap();
    assert_refused(apply("second", ports(json!([{"port": 1, "name": "b"}]))).await, 409, "first");
    assert_refused(apply("second", ports(json!([{"port": 2, "x": 1}]))).await, 400, "not declared");
    let applied = apply("first", ports(json!([]))).await.unwrap().value().unwrap();
    assert_eq!(applied["spec"]["ports"], json!([{"port": 2, "protocol": "TCP"}]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_can_be_finalized_under_a_stricter_and_terminating_definition() {
    let (fixture, widgets) = with_widgets().await;
    let mut body = widget(json!({"size": 9}));
    body["metadata"]["finalizers"] = json!(["example.com/f"]);
    fixture.make(widgets, body).await.unwrap();
    let definitions = CUSTOM_RESOURCE_DEFINITIONS;
    let mut stricter = fixture.value(definitions, NAME).await;
    let maximum = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/size/maximum";
    *stricter.pointer_mut(maximum).unwrap() = json!(0);
    let put = |body: Value| fixture.put(definitions, NAME, body, WrittenPart::None);
    assert_refused(put(stricter.clone()).await, 422, "default");
    *stricter.pointer_mut(maximum).unwrap() = json!(5);
    put(stricter).await.unwrap();
    let deleted = fixture.remove(definitions, NAME, &DeleteOptions::default()).await.unwrap();
    assert_eq!(deleted.meta.finalizers, [pontoon_crd::CLEANUP_FINALIZER]);
    assert_eq!(deleted.value().unwrap()["metadata"]["generation"], 2);
    fixture.kinds().newest_registry().await.unwrap();

    for dry_run in [false, true] {
        let (body, options) =
            (json!({"metadata": {"name": "x"}}), WriteOptions { dry_run, ..Default::default() });
        assert_refused(fixture.create(widgets, DEFAULT, body, &options).await, 403, "terminating");
    }
    let change = |patch: Value| fixture.merge(widgets, WrittenPart::None, patch);
    assert_refused(change(json!({"spec": {"size": 8}})).await, 422, "spec.size");
    fixture.remove(widgets, "w", &DeleteOptions::default()).await.unwrap();
    change(json!({"metadata": {"finalizers": null}})).await.unwrap();
    assert!(!fixture.exists(widgets, "w").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_garbage_collector_needs_no_version_but_hooks_see_one() {
    let (fixture, widgets) = with_widgets().await;
    let (stored, hook) = (widgets.stored_as.unwrap(), Hook::mutating(|_| ()));
    let (options, sub) = (WriteOptions::by("collector"), WrittenPart::None);
    for objects in [fixture.without_plugins(), hook.on(&fixture)] {
        let mut body = widget(json!({"note": null}));
        body["metadata"]["finalizers"] = json!(["example.com/f"]);
        fixture.create(widgets, DEFAULT, body, &WriteOptions::by("client")).await.unwrap();
        let deleted =
            objects.delete(stored, DEFAULT, "w", &DeleteOptions::default()).await.unwrap();
        assert_eq!(deleted.resource, stored);
        let value = fixture.value(widgets, "w").await;
        assert_eq!(value["spec"], json!({"note": null, "size": 1}));
        assert_eq!(value["metadata"]["managedFields"][0]["manager"], "client");
        let patch = Patch::Merge(json!({"metadata": {"finalizers": null}}));
        objects.patch(stored, DEFAULT, "w", &patch, sub, &options).await.unwrap();
        assert!(!fixture.exists(widgets, "w").await);
    }
    let versions: Vec<_> = hook.calls().iter().map(|call| call["version"].clone()).collect();
    assert_eq!(versions, ["v1"; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_fails_if_the_definition_is_deleted_just_before_its_transaction() {
    let (fixture, widgets) = with_widgets().await;
    let objects = fixture.without_plugins();
    let hook = Hook::validating(move || {
        let (objects, options) = (objects.clone(), DeleteOptions::default());
        async move { objects.delete(CUSTOM_RESOURCE_DEFINITIONS, None, NAME, &options).await.map(drop) }
    });
    let (objects, options) = (hook.on(&fixture), WriteOptions::default());
    assert_refused(
        objects.create(widgets, DEFAULT, widget(json!({})), &options).await,
        403,
        "terminating",
    );
    assert!(!fixture.exists(widgets, "w").await);
}

/// A hook during whose first call `spec.added` is declared, and stored in the widget if it exists.
fn redefining(fixture: &ObjectsFixture, widgets: &'static Resource) -> Arc<Hook> {
    let (objects, is_done) = (fixture.without_plugins(), AtomicBool::new(false));
    Hook::validating(move || {
        let (objects, is_done) = (objects.clone(), is_done.swap(true, Ordering::SeqCst));
        async move {
            if is_done {
                return Ok(());
            }
            let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/added";
            let declare = json!([{"op": "add", "path": path, "value": {"type": "string"}}]);
            let (declare, options) = (Patch::Json(declare), WriteOptions::default());
            let sub = WrittenPart::None;
            objects.patch(CUSTOM_RESOURCE_DEFINITIONS, None, NAME, &declare, sub, &options).await?;
            let set = Patch::Merge(json!({"spec": {"added": "kept"}}));
            let stored = objects.patch(widgets, DEFAULT, "w", &set, sub, &options).await;
            assert!(stored.err().is_none_or(|status| status.is_not_found()));
            Ok(())
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_keeps_a_field_that_is_declared_and_stored_meanwhile() {
    let scale = json!({"metadata": {"name": "w"}, "spec": {"replicas": 2}});
    let applied = Configuration { value: widget(json!({"count": 2})), force: true };
    for (sub, patch) in [
        (WrittenPart::None, Some(Patch::Merge(json!({"spec": {"count": 2}})))),
        (WrittenPart::None, Some(Patch::Apply(applied))),
        (WrittenPart::Scale, Some(Patch::Merge(scale.clone()))),
        (WrittenPart::Scale, None),
    ] {
        let (fixture, widgets) = with_widgets().await;
        fixture.make(widgets, widget(json!({"count": 1}))).await.unwrap();
        let (objects, options) =
            (redefining(&fixture, widgets).on(&fixture), WriteOptions::by("m"));
        let written = match &patch {
            Some(patch) => objects.patch(widgets, DEFAULT, "w", patch, sub, &options).await,
            None => objects.update(widgets, DEFAULT, "w", scale.clone(), sub, &options).await,
        };
        written.unwrap();
        let expected = json!({"count": 2, "size": 1, "added": "kept"});
        assert_eq!(fixture.value(widgets, "w").await["spec"], expected, "{patch:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_keeps_a_field_that_is_declared_meanwhile() {
    let (fixture, widgets) = with_widgets().await;
    let client = Arc::new(ClientRequest::default());
    let objects = redefining(&fixture, widgets).on(&fixture).for_client(client.clone());
    let options = WriteOptions { field_validation: FieldValidation::Warn, ..Default::default() };
    objects.create(widgets, DEFAULT, widget(json!({"added": "kept"})), &options).await.unwrap();
    assert_eq!(fixture.value(widgets, "w").await["spec"]["added"], "kept");
    assert_eq!(client.notes().warnings, ["seen by the hook"]);
}
