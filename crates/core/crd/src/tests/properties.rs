//! Properties over random schemas and objects.

use jiff::Timestamp;
use pontoon_model::managed_fields::{FieldManager, LiveObject, apply};
use pontoon_model::resource::LEASES;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::recorded::cases;
use super::{NOW, merged, new_crd, parse};
use crate::format::Format;
use crate::json::{list, members};
use crate::json_path::JsonPath;
use crate::schema::{CONSTRAINTS, STRUCTURE};
use crate::{Definition, OpenApi, Version, prepare_for_create, set_defaults, validate};

/// Few names, so that objects often fit schemas. Schemas do not describe the first.
const NAMES: &[&str] = &["metadata", "a", "b", "c", "kind", "apiVersion", "name", "labels"];

fn any_json(names: Vec<&'static str>) -> BoxedStrategy<Value> {
    let texts = &["", "a", "é", "v1", "object", "array", "map", "set", ".a", "self.a == 1"][..];
    let leaf = prop_oneof![
        select(vec![Value::Null, true.into(), false.into(), json!({}), json!([])]),
        select(vec![
            json!(0),
            json!(-1),
            json!(2.0),
            json!(0.5),
            json!(1e300),
            json!(u64::MAX),
            json!(i64::MIN)
        ]),
        select(texts).prop_map(Value::from),
    ];
    let branch = move |inner: BoxedStrategy<Value>| {
        prop_oneof![
            1 => vec(inner.clone(), 0..3).prop_map(Value::from),
            3 => btree_map(select(names.clone()), inner, 0..4).prop_map(Value::from_iter),
        ]
    };
    leaf.prop_recursive(4, 40, 4, branch).boxed()
}

/// Structural schemas, whose defaults and constraints need not make sense.
fn any_schema() -> BoxedStrategy<Value> {
    let extras = select(vec![
        json!({}),
        json!({"nullable": true}),
        json!({"x-kubernetes-preserve-unknown-fields": true}),
        json!({"x-kubernetes-embedded-resource": true}),
        json!({"x-kubernetes-map-type": "atomic"}),
        json!({"x-kubernetes-list-type": "set"}),
        json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"]}),
        json!({"x-kubernetes-validations": [{"rule": "self != self"}, {"rule": "has(self.a)"}]}),
        json!({"minimum": 0.5, "multipleOf": 1e300, "maxLength": 0, "minItems": 1, "required": ["a"]}),
        json!({"oneOf": [{"required": ["a"]}, {"not": {"enum": [0]}}], "format": "date"}),
    ]);
    let default = proptest::option::weighted(0.3, any_json(NAMES.to_vec()));
    let decorate = move |schemas: BoxedStrategy<Value>| {
        (schemas, extras.clone(), default.clone()).prop_map(|(schema, extras, default)| {
            let mut schema = merged(schema, &extras);
            schema["default"] = default.unwrap_or_default();
            schema
        })
    };
    let scalar = select(&["string", "integer", "number", "boolean"][..]);
    let leaf = decorate(scalar.prop_map(|kind| json!({"type": kind})).boxed());
    let branch = move |inner: BoxedStrategy<Value>| {
        let properties = btree_map(select(&NAMES[1..]), inner.clone(), 0..5);
        let schemas = prop_oneof![
            3 => properties.prop_map(|all| json!({"type": "object", "properties": all})),
            1 => inner.clone().prop_map(|items| json!({"type": "array", "items": items})),
            1 => inner.prop_map(|values| json!({"type": "object", "additionalProperties": values})),
        ];
        decorate(schemas.boxed())
    };
    leaf.prop_recursive(4, 30, 4, branch).boxed()
}

/// The JSON pointers of all parts of a value.
fn pointers(value: &Value, at: &str, all: &mut Vec<String>) {
    let items = list(value).iter().enumerate().map(|(index, item)| (index.to_string(), item));
    for (step, part) in members(value).map(|(name, part)| (name.clone(), part)).chain(items) {
        let at = format!("{at}/{step}");
        pointers(part, &at, all);
        all.push(at);
    }
}

/// Does everything with an object that a request can.
fn use_fully(version: &Version, object: &Value) {
    let mut stored = object.clone();
    version.prepare_stored(&mut stored);
    version.validate(object, None);
    version.validate(&stored, Some(object));
    version.validate_status(&stored, object);
    version.cells(object, Timestamp::UNIX_EPOCH);
    version.openapi(OpenApi::V2);
    version.openapi(OpenApi::V3);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn pruning_and_defaults_are_idempotent(
        schema in any_schema(),
        specs in vec(any_json(NAMES.to_vec()), 8),
    ) {
        let definition = parse(&new_crd(&json!({"spec": schema})));
        let version = definition.storage_version();
        for spec in specs {
            let mut object = json!({"spec": spec});
            use_fully(version, &object);
            let before = object.clone();
            prop_assert!(version.prepare_stored(&mut object) || object == before);
            let once = object.clone();
            prop_assert_eq!(version.prune(&mut object), Ok(Vec::new()));
            prop_assert_eq!(&object, &once);
            version.set_defaults(&mut object);
            prop_assert_eq!(&object, &once);
        }
    }

    #[test]
    fn an_unchanged_object_fails_no_constraint(
        schema in any_schema(),
        spec in any_json(NAMES.to_vec()),
    ) {
        // Errors of embedded resources, and of rules that cannot be evaluated, are never ratcheted.
        let schema = schema.to_string().replace("embedded", "x").replace("validations", "x");
        let schema: Value = serde_json::from_str(&schema).unwrap();
        let definition = parse(&new_crd(&json!({"spec": schema})));
        let (old, new) = (json!({"spec": spec}), json!({"spec": spec, "metadata": {"name": "a"}}));
        prop_assert_eq!(definition.storage_version().validate(&new, Some(&old)).causes, []);
    }

    #[test]
    fn a_forced_apply_leaves_no_conflict(
        schema in any_schema(),
        specs in vec(any_json(NAMES.to_vec()), 3),
    ) {
        let definition = parse(&new_crd(&json!({"spec": schema})));
        let rules = definition.storage_version().merge_rules(LEASES);
        let (mut object, mut managed_fields) = (json!({}), None::<String>);
        for (manager, spec) in ["a", "b", "c"].into_iter().zip(specs) {
            let (writer, body) = (FieldManager { manager, subresource: "", now: NOW }, json!({"spec": spec}));
            let live = LiveObject { object: &object, managed_fields: managed_fields.as_deref() };
            let Ok(first) = apply(rules, writer, live, &body, true) else { continue };
            (object, managed_fields) = (first.object, first.managed_fields);
            let live = LiveObject { object: &object, managed_fields: managed_fields.as_deref() };
            prop_assert_eq!(&apply(rules, writer, live, &body, false).unwrap().object, &object);
        }
    }

    #[test]
    fn no_damaged_definition_panics(
        case in select(cases()),
        damages in vec((any::<Index>(), any_json([&CONSTRAINTS[..], &STRUCTURE[..]].concat())), 1..4),
    ) {
        let mut crd = new_crd(&case);
        for (index, value) in damages {
            let mut all = Vec::new();
            pointers(&crd, "", &mut all);
            if let Some(part) = crd.pointer_mut(index.get::<String>(&all)) {
                *part = value;
            }
        }
        set_defaults(&mut crd);
        prepare_for_create(&mut crd);
        validate(&crd, None);
        for version in Definition::parse(&crd.to_string().into()).iter().flat_map(|d| &d.versions) {
            list(&case["steps"]).iter().take(3).for_each(|step| use_fully(version, &step["create"]));
        }
    }

    #[test]
    fn no_path_or_formatted_text_panics(
        text in r#"([.\[\]'"?()@*:,<>=\\ é-]|\[\?\(|\)\]|a|0|-1|rgb\(){0,12}"#,
        object in any_json(NAMES.to_vec()),
    ) {
        if let Some(path) = JsonPath::parse(&text) {
            path.first(&object);
        }
        for name in ["cidr", "creditcard", "email", "hostname", "isbn", "mac", "rgbcolor", "uuid4"] {
            (Format::named(name).unwrap().accepts)(&text);
        }
    }
}
