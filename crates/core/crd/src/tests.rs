//! What kube-apiserver's answers cannot show: deletion, and the differences from it.

mod limits;
mod properties;
mod recorded;

use bytes::Bytes;
use jiff::Timestamp;
use pontoon_model::patch;
use serde_json::{Value, json};

use crate::{
    CLEANUP_FINALIZER, Definition, ScalePaths, ScaleValues, next_status, prepare_for_create,
    prepare_for_delete, set_defaults, validate, validate_status,
};

const NOW: &str = "2026-12-21T10:00:00Z";

fn merged(mut base: Value, patch: &Value) -> Value {
    if patch.is_object() {
        patch::merge(&mut base, patch).unwrap();
    }
    base
}

/// A CRD with its defaults. `parts` may have its `schema` or that of the field `spec`, merge
/// patches for its `versions`, and one for the whole `crd`.
fn crd(parts: &Value) -> Value {
    let schema = match parts.get("spec") {
        Some(spec) => json!({"type": "object", "properties": {"spec": spec}}),
        None => parts.get("schema").cloned().unwrap_or(json!({"type": "object"})),
    };
    let first = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let patches = parts["versions"].as_array().cloned().unwrap_or(vec![json!({})]);
    let versions: Value = patches.iter().map(|patch| merged(first.clone(), patch)).collect();
    let names = json!({"plural": "widgets", "kind": "Widget"});
    let spec =
        json!({"group": "example.com", "scope": "Cluster", "names": names, "versions": versions});
    let mut crd = merged(json!({"spec": spec}), &parts["crd"]);
    if crd["metadata"]["name"].is_null() {
        let parts = [&crd["spec"]["names"]["plural"], &crd["spec"]["group"]];
        crd["metadata"]["name"] = parts.map(|part| part.as_str().unwrap()).join(".").into();
    }
    set_defaults(&mut crd);
    crd
}

fn new_crd(parts: &Value) -> Value {
    let mut crd = crd(parts);
    prepare_for_create(&mut crd);
    crd
}

fn parse(crd: &Value) -> Definition {
    Definition::parse(&Bytes::from(crd.to_string())).unwrap()
}

fn valid(parts: &Value) -> Definition {
    let crd = new_crd(parts);
    assert_eq!(validate(&crd, None).causes, []);
    parse(&crd)
}

/// Gives a CRD the status that the controller would write.
fn settle(crd: &mut Value, others: &[Value]) {
    let others: Vec<Definition> = others.iter().map(parse).collect();
    if let Some(status) = next_status(&parse(crd), &others, NOW) {
        crd["status"] = status;
    }
    assert_eq!(next_status(&parse(crd), &others, "2027-01-01T00:00:00Z"), None);
    assert_eq!(validate_status(crd).causes, []);
}

fn reason(crd: &Value, kind: &str) -> Value {
    let mut conditions = crd["status"]["conditions"].as_array().unwrap().iter();
    conditions.find(|condition| condition["type"] == kind).unwrap()["reason"].clone()
}

#[test]
fn a_built_in_kind_is_never_replaced() {
    let names = json!({"plural": "ingresses", "singular": "door", "kind": "Door"});
    let mut crd =
        new_crd(&json!({"crd": {"spec": {"group": "networking.k8s.io", "names": names}}}));
    settle(&mut crd, &[]);
    assert_eq!(reason(&crd, "NamesAccepted"), "PluralConflict");
    assert!(!parse(&crd).is_established());
}

#[test]
fn a_name_is_accepted_once_it_is_free() {
    let mut first = new_crd(&json!({}));
    settle(&mut first, &[]);
    let mut second = new_crd(&json!({"crd": {"spec": {"names": {"plural": "others"}}}}));
    settle(&mut second, &[first]);
    let waiting = parse(&second);
    assert!(!waiting.is_established());
    settle(&mut second, &[]);
    let served = parse(&second);
    assert!(served.is_established() && !served.serves_like(&waiting));
    assert_eq!(served.accepted_names, served.names);
}

#[test]
fn a_deleted_definition_waits_for_its_objects() {
    let mut crd = new_crd(&json!({}));
    settle(&mut crd, &[]);
    let before = parse(&crd);
    crd["metadata"]["deletionTimestamp"] = NOW.into();
    prepare_for_delete(&mut crd, NOW);
    prepare_for_delete(&mut crd, NOW);
    assert_eq!(crd["metadata"]["finalizers"], json!([CLEANUP_FINALIZER]));
    assert_eq!(reason(&crd, "Terminating"), "InstanceDeletionPending");
    settle(&mut crd, &[]);
    assert_eq!(reason(&crd, "Terminating"), "InstanceDeletionInProgress");
    assert!(parse(&crd).serves_like(&before));
    crd["metadata"]["finalizers"] = json!(["example.org/other"]);
    settle(&mut crd, &[]);
    assert_eq!(reason(&crd, "Terminating"), "InstanceDeletionCompleted");
}

#[test]
fn accepted_names_must_be_valid() {
    let causes = validate_status(&json!({"status": {"acceptedNames": {"plural": "A b"}}})).causes;
    assert_eq!(causes[0].field, "status.acceptedNames.plural");
}

#[test]
fn the_webhook_of_a_conversion_is_read() {
    let client = json!({"caBundle": "cGVt", "service": {"namespace": "a", "name": "b"}});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": client});
    let conversion = json!({"strategy": "Webhook", "webhook": webhook});
    let webhook = valid(&json!({"crd": {"spec": {"conversion": conversion}}})).conversion.unwrap();
    assert_eq!((webhook.ca_bundle, webhook.service.unwrap().port), (b"pem".to_vec(), 443));
    assert_eq!(valid(&json!({})).conversion, None);
}

#[test]
fn fields_are_read_for_selectors_scales_and_ages() {
    let definition = valid(&json!({}));
    let version = definition.storage_version();
    let metadata = json!({"name": "w", "creationTimestamp": "1970-01-01T00:00:00Z"});
    let mut object = json!({"metadata": metadata, "spec": {"a": "x", "b": 2, "c": false}});
    let fields =
        ["spec.a", "spec.b", "spec.c", "spec.a.d"].map(|name| version.field(&object, name));
    assert_eq!(fields, ["x", "2", "false", ""]);
    assert_eq!(version.cells(&object, Timestamp::from_second(180).unwrap()), ["w", "3m"]);

    let paths = |spec: &str| ScalePaths {
        spec_replicas: spec.to_owned(),
        status_replicas: ".status.size".to_owned(),
        label_selector: Some(".spec.a".to_owned()),
    };
    let scale = paths(".spec.pool.size");
    assert_eq!(scale.read(&object).unwrap().replicas, None);
    scale.set_replicas(&mut object, 3).unwrap();
    let expected = ScaleValues { replicas: Some(3), status_replicas: 0, selector: "x".to_owned() };
    assert_eq!(scale.read(&object), Ok(expected));
    assert!(paths(".spec.a.size").set_replicas(&mut object, 3).is_err());
}

/// kube-apiserver checks these only after 1.34.
#[test]
fn the_formats_of_names_are_checked() {
    let is_valid = |format: &str, name: &str| {
        let definition = valid(&json!({"spec": {"type": "string", "format": format}}));
        definition.storage_version().validate(&json!({"spec": name}), None).causes.is_empty()
    };
    assert!(is_valid("k8s-short-name", "a-b") && !is_valid("k8s-short-name", "a.b"));
    assert!(is_valid("k8s-long-name", "a.b") && !is_valid("k8s-long-name", "a..b"));
}

/// kube-apiserver checks these only after 1.34.
#[test]
fn a_number_must_fit_its_format() {
    let messages = |kind: &str, format: &str, number: Value| {
        let definition = valid(&json!({"spec": {"type": kind, "format": format}}));
        let causes = definition.storage_version().validate(&json!({"spec": number}), None).causes;
        causes.into_iter().map(|cause| cause.message).collect::<String>()
    };
    let refusal =
        |of: &str| format!("Invalid value: \"\": Checked value must be of type {of} in spec");
    for (fits, beyond) in [(i32::MAX, 1), (i32::MIN, -1)] {
        let beyond = json!(i64::from(fits) + beyond);
        assert_eq!(messages("integer", "int32", fits.into()), "");
        assert_eq!(messages("number", "int32", beyond.clone()), "");
        assert_eq!(messages("integer", "int32", beyond), refusal("integer with format int32"));
    }
    assert_eq!(messages("number", "float", json!(3e38)), "");
    assert_eq!(messages("number", "float", json!(4e38)), refusal("number with format float"));
}

#[test]
fn a_typical_definition_works() {
    let mut examples = include_str!("../testdata/example.yaml")
        .split("---\n")
        .map(|document| serde_saphyr::from_str::<Value>(document).unwrap());
    let (crd, mut object) = (examples.next().unwrap(), examples.next().unwrap());
    let definition = valid(&json!({"crd": crd}));
    let version = definition.storage_version();
    assert_eq!(version.prune(&mut object), Ok(Vec::new()));
    version.set_defaults(&mut object);
    assert_eq!(version.validate(&object, None).causes, []);
    assert_eq!(version.cells(&object, Timestamp::UNIX_EPOCH), [json!("shop"), json!(7)]);
}
