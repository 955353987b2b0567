//! What kube-apiserver's answers cannot show: limits, deletion, and the differences from it.

mod properties;
mod recorded;

use bytes::Bytes;
use jiff::Timestamp;
use pontoon_model::patch;
use serde_json::{Value, json};

use crate::{
    CLEANUP_FINALIZER, Definition, OpenApi, ScalePaths, ScaleValues, next_status,
    prepare_for_create, prepare_for_delete, set_defaults, validate, validate_status,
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

#[test]
fn nested_defaults_cannot_fill_the_memory() {
    let mut schema = json!({"type": "string", "default": "x".repeat(1000)});
    for _ in 0..20 {
        let items = json!({"type": "object", "properties": {"a": schema}});
        schema = json!({"type": "array", "items": items, "default": [{}, {}, {}, {}]});
    }
    let mut object = json!({});
    valid(&json!({"spec": schema})).storage_version().set_defaults(&mut object);
    assert!((4 << 20..5 << 20).contains(&object.to_string().len()));
}

#[test]
fn a_column_cannot_search_for_ever() {
    let column = |path: String| json!({"name": "A", "type": "string", "jsonPath": path});
    let columns = [column(format!(".spec{}.b", "[0,0,0,0]".repeat(30))), column(".[".to_owned())];
    let definition = valid(&json!({"versions": [{"additionalPrinterColumns": columns}]}));
    let nested = (0..30).fold(json!({"a": 1}), |inner, _| json!([inner]));
    let cells = definition.storage_version().cells(&json!({"spec": nested}), Timestamp::UNIX_EPOCH);
    assert_eq!(cells[1..], [Value::Null, Value::Null]);
}

#[test]
fn validation_stops_at_its_cost() {
    let rules = json!([{"rule": "self.all(a, self.all(b, self.all(c, a + b + c >= 0)))"}]);
    let list = json!({"type": "array", "items": {"type": "integer"}});
    let with_rules =
        valid(&json!({"spec": merged(list.clone(), &json!({"x-kubernetes-validations": rules}))}));
    let object = |count: usize| json!({"spec": vec![1; count]});
    let version = with_rules.storage_version();
    assert_eq!(version.validate_within(&object(2), None, false, 1000).unwrap().causes, []);
    assert_eq!(version.validate_within(&object(20), None, false, 1000), None);
    assert_eq!(version.validate(&object(20), None).causes, []);
    let causes = version.validate(&object(200), None).causes;
    assert!(causes[0].message.contains("call cost exceeds limit"), "{causes:?}");

    let plain = valid(&json!({"spec": list}));
    assert!(plain.storage_version().validate_within(&object(900), None, false, 1000).is_some());
    assert_eq!(plain.storage_version().validate_within(&object(1100), None, false, 1000), None);
    let wrong = json!({"spec": vec!["a"; 500]});
    assert_eq!(plain.storage_version().validate(&wrong, None).causes.len(), 100);
}

#[test]
fn patterns_have_limits() {
    let string = |index: usize| json!({"type": "string", "pattern": format!("{index}.{{1000}}")});
    let definition = valid(&json!({"spec": string(0)}));
    let check = |length: usize| {
        let object = json!({"spec": "0".repeat(length)});
        definition.storage_version().validate_within(&object, None, false, 1000)
    };
    assert_eq!(check(1).unwrap().causes.len(), 1);
    assert_eq!(check(1001), None);

    let large = |index: usize| {
        let pattern = format!("{index}({}){{1000}}", "a".repeat(100));
        (index.to_string(), json!({"type": "string", "pattern": pattern}))
    };
    let spec = json!({"type": "object", "properties": (0..30).map(large).collect::<Value>()});
    let causes = validate(&new_crd(&json!({"spec": spec})), None).causes;
    assert!(matches!(&causes[..], [only] if only.message.contains("states")), "{causes:?}");
}

#[test]
fn the_deepest_schema_fits_the_stack() {
    let leaf = json!({"type": "integer", "default": 0, "x-kubernetes-validations": [{"rule": "self > -1"}]});
    let schema = (0..90).fold(leaf, |items, _| json!({"type": "array", "items": items}));
    let definition = valid(&json!({"spec": schema}));
    let version = definition.storage_version();
    let nested = |leaf: Value| json!({"spec": (0..90).fold(leaf, |item, _| json!([item]))});
    let mut old = nested(Value::Null);
    assert!(version.prepare_stored(&mut old));
    assert_eq!(version.validate(&nested(json!(-1)), Some(&old)).causes.len(), 1);
    assert!(version.openapi(OpenApi::V3).is_object());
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

#[test]
fn the_example_of_the_guide_works() {
    let guide = include_str!("../../../../docs/guides/custom-resources.md");
    let mut examples = guide
        .split("```yaml\n")
        .skip(1)
        .map(|rest| serde_saphyr::from_str::<Value>(rest.split_once("```").unwrap().0).unwrap());
    let (crd, mut object) = (examples.next().unwrap(), examples.next().unwrap());
    let definition = valid(&json!({"crd": crd}));
    let version = definition.storage_version();
    assert_eq!(version.prune(&mut object), Ok(Vec::new()));
    version.set_defaults(&mut object);
    assert_eq!(version.validate(&object, None).causes, []);
    assert_eq!(version.cells(&object, Timestamp::UNIX_EPOCH), [json!("shop"), json!(7)]);
}
