//! No definition or object takes much time, memory or stack.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{merged, new_crd, valid};
use crate::schema::VALIDATIONS;
use crate::{OpenApi, validate};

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
    assert_eq!(version.validate(&object(20), None).causes, []);
    assert_eq!(version.validate_within(&object(2), None, false, 1000).unwrap().causes, []);
    assert_eq!(version.validate_within(&object(20), None, false, 1000), None);
    let causes = version.validate(&object(200), None).causes;
    assert!(causes[0].message.contains("call cost exceeds limit"), "{causes:?}");

    let plain = valid(&json!({"spec": list}));
    assert!(plain.storage_version().validate_within(&object(900), None, false, 1000).is_some());
    assert_eq!(plain.storage_version().validate_within(&object(1100), None, false, 1000), None);
    let wrong = json!({"spec": vec!["a"; 500]});
    assert_eq!(plain.storage_version().validate(&wrong, None).causes.len(), 100);
}

#[test]
fn a_quick_validation_compiles_nothing() {
    let keywords = [json!({"pattern": "a"}), json!({VALIDATIONS: [{"rule": "self == 'a'"}]})];
    for keyword in keywords {
        let definition = valid(&json!({"spec": merged(json!({"type": "string"}), &keyword)}));
        let (version, object) = (definition.storage_version(), json!({"spec": "a"}));
        assert_eq!(version.validate_within(&object, None, false, 1000), None);
        let findings = version.validate(&object, None);
        assert_eq!(findings.causes, []);
        assert_eq!(version.validate_within(&object, None, false, 1000), Some(findings));
    }
}

#[test]
fn a_search_costs_by_its_positions_and_not_by_its_classes() {
    let tag = json!({"type": "string", "pattern": r"^[\p{L}\p{N}]{0,64}$"});
    let definition = valid(&json!({"spec": {"type": "array", "items": tag}}));
    let version = definition.storage_version();
    let tags = |count: usize, length: usize| json!({"spec": vec!["a".repeat(length); count]});
    assert_eq!(version.validate(&tags(1000, 64), None).causes, []);
    assert!(version.validate_within(&tags(1, 64), None, false, 1000).is_some());
    assert_eq!(version.validate_within(&tags(1, 1000), None, false, 1000), None);
}

#[test]
fn the_patterns_of_all_versions_and_rules_have_one_limit() {
    let pattern = format!("({}){{1000}}", "a".repeat(30));
    let rules = json!([{"rule": format!("self.matches('{pattern}')")}]);
    for keyword in [json!({"pattern": pattern}), json!({VALIDATIONS: rules})] {
        let spec = merged(json!({"type": "string"}), &keyword);
        let causes = |count: usize| {
            let version = |index| json!({"name": format!("v{index}"), "storage": index == 1});
            let versions: Value = (1..=count).map(version).collect();
            validate(&new_crd(&json!({"spec": spec, "versions": versions})), None).causes
        };
        assert_eq!(causes(50), []);
        let causes = causes(100);
        assert!(matches!(&causes[..], [only] if only.message.contains("states")), "{causes:?}");
    }
}

#[test]
fn the_defaults_of_all_versions_have_one_budget() {
    // A search pays for its worst case.
    let text = json!({"type": "string", "pattern": "^a|b{1000}", "default": "a".repeat(15_000)});
    let causes = |count: usize| {
        let version = |index| {
            let schema = json!({"type": "object", "properties": {format!("a{index}"): text}});
            let schema = json!({"openAPIV3Schema": schema});
            json!({"name": format!("v{index}"), "storage": index == 1, "schema": schema})
        };
        let versions: Value = (1..=count).map(version).collect();
        validate(&new_crd(&json!({"versions": versions})), None).causes
    };
    assert_eq!(causes(2), []);
    let causes = causes(30);
    assert!(matches!(&causes[..], [only] if only.message.contains("all versions")), "{causes:?}");
}

#[test]
fn a_long_key_or_enum_is_not_repeated_in_each_cause() {
    let allowed: Value = (0..100).map(|index| format!("{index:01000}")).collect();
    let items = [
        json!({"type": "integer"}),
        json!({"type": "string", "enum": allowed}),
        json!({"type": "string", VALIDATIONS: [{"rule": "self == ''"}]}),
    ];
    let object = json!({"spec": {"é".repeat(100_000): vec!["a"; 200]}});
    for items in items {
        let lists = json!({"type": "array", "items": items});
        let definition = valid(&json!({"spec": {"type": "object", "additionalProperties": lists}}));
        let causes = definition.storage_version().validate(&object, None).causes;
        assert_eq!(causes.len(), 100);
        assert!(causes.iter().all(|c| c.field.len() < 1100 && c.message.len() < 33_000));
    }
}

#[test]
fn the_errors_of_alternatives_have_a_cost() {
    let allowed: Value = (0..20).map(|index| format!("{index:01000}")).collect();
    let spec = json!({"type": "string", "anyOf": [{"enum": allowed}, {"maxLength": 1}]});
    let definition = valid(&json!({"spec": spec}));
    let (version, object) = (definition.storage_version(), json!({"spec": "a"}));
    assert_eq!(version.validate(&object, None).causes, []);
    assert_eq!(version.validate_within(&object, None, false, 1000), None);
}

#[test]
fn skipped_rules_have_a_cost() {
    let rules = vec![json!({"rule": "self == oldSelf"}); 200];
    let values = json!({"type": "integer", VALIDATIONS: rules});
    let definition = valid(&json!({"spec": {"type": "object", "additionalProperties": values}}));
    let object = json!({"spec": (0..200).map(|key| (key.to_string(), 0)).collect::<Value>()});
    let version = definition.storage_version();
    assert_eq!(version.validate(&object, None).causes, []);
    assert_eq!(version.validate_within(&object, None, false, 1000), None);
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
