//! Property tests: whatever is patched into a custom object, the answer is no 500, and what is
//! stored can be read and written again.

use pontoon_model::resource::Resource;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use super::custom_writes::{DEFAULT, widget, with_widgets};
use super::{ObjectsFixture, assert_refused};
use crate::{Configuration, Patch, WriteOptions, WrittenPart};

const CASES: usize = 1500;
const NAMES: &[&str] = &["port", "name", "protocol", "a", "size", "count", "replicas", "free"];
const PATHS: &[&str] = &[
    "",
    "/apiVersion",
    "/metadata",
    "/metadata/annotations",
    "/metadata/creationTimestamp",
    "/metadata/finalizers",
    "/metadata/generation",
    "/metadata/labels",
    "/metadata/managedFields",
    "/metadata/managedFields/0/fieldsV1",
    "/metadata/ownerReferences",
    "/metadata/resourceVersion",
    "/spec",
    "/spec/count",
    "/spec/free",
    "/spec/free/a",
    "/spec/note",
    "/spec/numbers",
    "/spec/ports",
    "/spec/replicas",
    "/status",
    "/status/count",
    "/status/selector",
];

fn any_value() -> impl Strategy<Value = Value> {
    let numbers = [json!(0), json!(3), json!(-1), json!(1.5), json!(u64::MAX), json!(1e300)];
    let others = [Value::Null, json!(true), json!(""), json!("a"), json!("TCP"), json!({})];
    select([numbers, others].concat()).prop_recursive(3, 12, 3, |inner| {
        let members = prop::collection::vec((select(NAMES), inner.clone()), 0..3);
        prop_oneof![
            prop::collection::vec(inner, 0..3).prop_map(Value::Array),
            members.prop_map(|members| members.into_iter().collect::<Value>()),
        ]
    })
}

/// An object that has only this value, at this path.
fn at(path: &str, value: Value) -> Value {
    path.rsplit('/').filter(|name| !name.is_empty()).fold(value, |inner, name| json!({name: inner}))
}

fn any_patch() -> impl Strategy<Value = Patch> {
    let operations = select(&["add", "add", "replace", "remove", "move", "copy"][..]);
    (0..3, operations, select(PATHS), select(PATHS), any_value()).prop_map(
        |(kind, op, path, from, value)| match kind {
            0 => Patch::Json(json!([{"op": op, "path": path, "from": from, "value": value}])),
            1 => Patch::Merge(at(path, value)),
            _ => {
                let mut value = at(path, value);
                if let Some(members) = value.as_object_mut() {
                    members.entry("apiVersion").or_insert(json!("example.com/v1"));
                    members.insert("kind".to_owned(), json!("Widget"));
                }
                Patch::Apply(Configuration { value, force: op != "add" })
            }
        },
    )
}

/// Checks that the stored object is the one that a write has returned, and that it stays the same
/// if it is sent back.
async fn check_stored(fixture: &ObjectsFixture, widgets: &'static Resource, written: &Value) {
    let stored = fixture.value(widgets, "w").await;
    assert_eq!(&stored, written);
    let again = fixture.put(widgets, "w", stored, WrittenPart::None).await.unwrap();
    assert_eq!(&again.value().unwrap(), written);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_patch_is_an_internal_error_or_stores_what_cannot_be_read() {
    let (fixture, widgets) = with_widgets().await;
    let body = widget(json!({"count": 1, "free": {}}));
    fixture.create(widgets, DEFAULT, body, &WriteOptions::by("a")).await.unwrap();
    let parts =
        [WrittenPart::None, WrittenPart::None, WrittenPart::StatusAndMetadata, WrittenPart::Scale];
    let cases = (any_patch(), select(parts.to_vec()), select(&["a", "b"][..]));
    let (mut runner, mut accepted) = (TestRunner::deterministic(), 0);
    for _ in 0..CASES {
        let (patch, sub, manager) = cases.new_tree(&mut runner).unwrap().current();
        let options = WriteOptions::by(manager);
        match fixture.patch(widgets, DEFAULT, "w", &patch, sub, &options).await {
            Ok(patched) => {
                accepted += 1;
                check_stored(&fixture, widgets, &patched.value().unwrap()).await;
            }
            Err(status) => assert!(status.code < 500, "{patch:?} to {sub:?}: {status:?}"),
        }
    }
    assert!((CASES / 10..CASES * 9 / 10).contains(&accepted), "{accepted}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_is_nested_only_as_deeply_as_it_can_be_read() {
    let (fixture, widgets) = with_widgets().await;
    let options = WriteOptions::by("a");
    fixture.create(widgets, DEFAULT, widget(json!({"free": {}})), &options).await.unwrap();
    let add = async |below: usize| {
        let path = format!("/spec/free{}/a", "/a".repeat(below));
        let value = at(&"/a".repeat(95), json!(1));
        let patch = Patch::Json(json!([{"op": "add", "path": path, "value": value}]));
        fixture.patch(widgets, DEFAULT, "w", &patch, WrittenPart::None, &options).await
    };
    check_stored(&fixture, widgets, &add(0).await.unwrap().value().unwrap()).await;
    let refused = add(90).await;
    let code = refused.as_ref().map_or_else(|status| status.code, |_| 0);
    assert!([400, 413].contains(&code), "{code}");
    assert_refused(refused, code, "100");
}
