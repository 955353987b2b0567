//! The cases of `testdata/apply.yaml`, the rules of `testdata/merge_rules.yaml`, and properties of
//! sets and of applies.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

use super::field_set::FieldSet;
use super::*;
use crate::patch::{Atomic, ListType, MergeType};
use crate::resource::{ALL, CONFIG_MAPS, PODS, Resource};

const NOW: &str = "2026-12-21T10:00:00Z";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ApplyCase {
    name: String,
    kind: String,
    #[serde(default)]
    live: Option<Value>,
    steps: Vec<ApplyStep>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ApplyStep {
    #[serde(default)]
    apply: Option<Value>,
    #[serde(default)]
    update: Option<Value>,
    manager: String,
    #[serde(default)]
    subresource: String,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    object: Option<Value>,
    #[serde(default)]
    owners: Option<BTreeMap<String, Vec<String>>>,
    #[serde(default)]
    conflicts: Vec<String>,
    #[serde(default)]
    error: Option<String>,
}

/// An object with its `managedFields`.
#[derive(Clone, Debug, PartialEq)]
struct TestObject {
    resource: &'static Resource,
    object: Value,
    managed_fields: Option<String>,
}

impl TestObject {
    fn new(resource: &'static Resource) -> Self {
        Self { resource, object: json!({}), managed_fields: None }
    }

    fn apply(
        &mut self,
        writer: FieldManager<'_>,
        applied: &Value,
        force: bool,
    ) -> Result<(), ApplyError> {
        let live =
            LiveObject { object: &self.object, managed_fields: self.managed_fields.as_deref() };
        let AppliedObject { object, managed_fields } =
            apply(self.resource, writer, live, applied, force)?;
        (self.object, self.managed_fields) = (object, managed_fields);
        Ok(())
    }

    fn update(&mut self, writer: FieldManager<'_>, object: &Value) {
        self.managed_fields = match self.managed_fields.as_deref() {
            Some(fields) => after_update(self.resource, writer, fields, &self.object, object),
            None => after_create(self.resource, writer, None, object),
        };
        self.object = object.clone();
    }

    /// The fields of each manager.
    fn owners(&self) -> BTreeMap<String, Vec<String>> {
        let entries = entry::parse(self.managed_fields.as_deref().unwrap_or("[]")).unwrap();
        let owner = |entry: &entry::ManagerEntry<'_>| {
            let operation = format!("{:?}", entry.operation).to_lowercase();
            let text = format!("{operation} {} {}", entry.manager, entry.subresource);
            let mut paths = Vec::new();
            entry.fields().each_path(&mut |elements| paths.push(path::display(elements)));
            (text.trim_end().to_owned(), paths)
        };
        entries.iter().map(owner).collect()
    }
}

fn writer<'w>(manager: &'w str, subresource: &'w str) -> FieldManager<'w> {
    FieldManager { manager, subresource, now: NOW }
}

#[test]
fn a_long_key_is_not_repeated_in_each_conflict() {
    let with = |value: u8| {
        let members: Value = (0..1000).map(|index| (format!("{index}"), value)).collect();
        json!({"k".repeat(100_000): members})
    };
    let mut state = TestObject::new(CONFIG_MAPS);
    state.apply(writer("a", ""), &with(1), false).unwrap();
    let message = state.apply(writer("b", ""), &with(2), false).unwrap_err().to_string();
    assert!(message.starts_with("Apply failed with 1000 conflicts") && message.len() < 2 << 20);
}

fn check(case: &ApplyCase) {
    let resource = ALL.iter().find(|r| r.kind == case.kind).expect("a known kind");
    let mut state = TestObject::new(resource);
    if let Some(live) = &case.live {
        state.object = live.clone();
    }
    for (index, step) in case.steps.iter().enumerate() {
        let at = format!("{}, step {}", case.name, index + 1);
        let before = state.clone();
        let writer = writer(&step.manager, &step.subresource);
        let result = match (&step.apply, &step.update) {
            (Some(applied), None) => state.apply(writer, applied, step.force),
            (None, Some(object)) => {
                state.update(writer, object);
                Ok(())
            }
            _ => panic!("{at}: either apply or update"),
        };
        match result {
            Ok(()) => assert!(step.conflicts.is_empty() && step.error.is_none(), "{at}"),
            Err(ApplyError::Conflict { causes, .. }) => {
                let found = causes.iter().map(|c| format!("{}: {}", c.message, c.field));
                assert_eq!(found.collect::<Vec<_>>(), step.conflicts, "{at}");
            }
            Err(ApplyError::Malformed(found)) => {
                let expected = step.error.as_deref().unwrap_or_else(|| panic!("{at}: {found}"));
                assert!(found.contains(expected), "{at}: {found}");
            }
        }
        if !step.conflicts.is_empty() || step.error.is_some() {
            assert_eq!(state, before, "{at}: a failed apply must change nothing");
        }
        if let Some(object) = &step.object {
            assert_eq!(&state.object, object, "{at}");
        }
        if let Some(owners) = &step.owners {
            assert_eq!(&state.owners(), owners, "{at}");
        }
    }
}

#[test]
fn a_configuration_without_owners_replaces_nothing_atomic() {
    let pod = |containers: Value| json!({"spec": {"containers": containers}});
    let live = pod(json!([{"name": "a", "args": ["x"]}]));
    let merged = merge_configuration(PODS, &live, &pod(json!([{"name": "b"}])));
    assert_eq!(merged, Ok(pod(json!([{"name": "a", "args": ["x"]}, {"name": "b"}]))));
    let refused = merge_configuration(PODS, &live, &pod(json!([{"name": "a", "args": ["y"]}])));
    let why = "may not mutate atomic arrays, maps or structs: .spec.containers[0].args";
    assert_eq!(refused, Err(why.to_owned()));
    let many = (0..50).map(|index| json!({"name": index.to_string(), "args": ["y"]})).collect();
    let refused = merge_configuration(PODS, &live, &pod(many)).unwrap_err();
    assert_eq!(refused.matches(".args").count(), 10);
}

#[test]
fn cases() {
    let cases: Vec<ApplyCase> =
        serde_saphyr::from_str(include_str!("../../testdata/apply.yaml")).unwrap();
    assert!(cases.len() > 20);
    cases.iter().for_each(check);
}

/// An item of a list with keys, which identify it, or of a set.
fn list_item(list_type: ListType<'_>, id: &str, value: &str) -> Value {
    match list_type {
        ListType::Map(keys) => {
            let mut item = json!({ "value": value });
            for key in keys {
                item[*key] = json!(id);
            }
            item
        }
        ListType::Set | ListType::Atomic => json!(id),
    }
}

/// Two managers apply one item each to a list. Neither may change the item of the other. `put` puts
/// the list into an object.
fn check_list(resource: &'static Resource, list_type: ListType<'_>, put: &dyn Fn(Value) -> Value) {
    let item = |id: &str, value: &str| list_item(list_type, id, value);
    let first = put(json!([item("a", "1")]));
    let at = format!("{resource}: {first}");
    let subresource = if first.get("status").is_some() { "status" } else { "" };
    let mut state = TestObject::new(resource);
    state.apply(writer("a", subresource), &first, false).unwrap();
    let second = put(json!([item("b", "1")]));
    state.apply(writer("b", subresource), &second, false).unwrap();
    assert_eq!(state.object, put(json!([item("a", "1"), item("b", "1")])), "{at}");
    let changed = put(json!([item("a", "2")]));
    let result = state.apply(writer("b", subresource), &changed, false);
    let is_conflict = matches!(result, Err(ApplyError::Conflict { .. }));
    assert_eq!(is_conflict, list_type != ListType::Set, "{at}");
}

/// Checks all lists below a type whose items have owners, and returns their number. `put` puts a
/// value of this type into an object.
fn check_lists(
    resource: &'static Resource,
    merge_type: &'static MergeType,
    put: &dyn Fn(Value) -> Value,
) -> usize {
    let mut count = 0;
    for field in merge_type.fields {
        let list_type = field.list_type();
        let put_field = |value: Value| put(json!({ field.name: value }));
        if list_type != ListType::Atomic {
            check_list(resource, list_type, &put_field);
            let put_in_item = |value: Value| {
                let mut item = list_item(list_type, "parent", "1");
                for (name, value) in value.as_object().into_iter().flatten() {
                    item[name] = value.clone();
                }
                put_field(json!([item]))
            };
            count += 1 + check_lists(resource, field.of, &put_in_item);
        } else if field.atomic == Atomic::Nothing {
            count += check_lists(resource, field.of, &put_field);
        }
    }
    count
}

#[test]
fn the_items_of_lists_with_keys_and_of_sets_have_owners_in_all_kinds() {
    let put: &dyn Fn(Value) -> Value = &|object| object;
    let count: usize = ALL.iter().map(|resource| check_lists(resource, resource.merge, put)).sum();
    assert!(count > 200, "only {count} lists");
}

/// How Kubernetes merges a field.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FieldRule {
    set: bool,
    keys: Vec<String>,
    atomic: bool,
    of: Option<String>,
}

/// The rules of each type by its name.
type TypeRules = BTreeMap<String, BTreeMap<String, FieldRule>>;

/// Checks that a type and those below it have exactly these rules. `path` leads to the type.
fn check_rules(types: &TypeRules, type_name: &str, merge_type: &MergeType, path: &str) {
    let rules = &types[type_name];
    let own_names = merge_type.fields.iter().map(|field| field.name);
    let names: BTreeSet<&str> = rules.keys().map(String::as_str).chain(own_names).collect();
    let no_rule = FieldRule::default();
    for name in names {
        let path = format!("{path}.{name}");
        let rule = rules.get(name).unwrap_or(&no_rule);
        let field = merge_type.field(name);
        let keys = if let ListType::Map(keys) = field.list_type() { keys } else { &[] };
        assert_eq!(keys, rule.keys, "{path}");
        assert_eq!(field.list_type() == ListType::Set, rule.set, "{path}");
        assert_eq!(field.atomic == Atomic::Map, rule.atomic, "{path}");
        match &rule.of {
            Some(below) => check_rules(types, below, field.of, &path),
            // The rules below this atomic list are only for the OpenAPI schemas.
            None if name == "containerStatuses" => {}
            None => assert!(field.of.fields.is_empty(), "{path}"),
        }
    }
}

#[test]
fn fields_are_merged_as_in_kubernetes() {
    let types: TypeRules =
        serde_saphyr::from_str(include_str!("../../testdata/merge_rules.yaml")).unwrap();
    for resource in ALL.iter().filter(|resource| resource.group != "pontoon.io") {
        let group = resource.group.split('.').next().filter(|group| !group.is_empty());
        let name = format!("{}.{}.{}", group.unwrap_or("core"), resource.version, resource.kind);
        check_rules(&types, &name, resource.merge, resource.kind);
    }
}

#[test]
fn the_encoding_is_that_of_kubernetes() {
    let pod = json!({
        "metadata": {"name": "p", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": {}}]},
        "status": {"phase": "Pending"},
    });
    let managed_fields = after_create(PODS, writer("kubectl-create", ""), None, &pod).unwrap();
    let expected = concat!(
        r#"[{"apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:metadata":{"#,
        r#""f:labels":{".":{},"f:app":{}}},"f:spec":{"f:containers":{"#,
        r#""k:{\"name\":\"c\"}":{".":{},"f:image":{},"f:name":{},"f:resources":{}}}}},"#,
        r#""manager":"kubectl-create","operation":"Update","time":"2026-12-21T10:00:00Z"}]"#,
    );
    assert_eq!(managed_fields, expected);
    let sent: Value = serde_json::from_str(&managed_fields).unwrap();
    assert_eq!(sent.to_string(), managed_fields, "clients send it back unchanged");
    assert_eq!(SentManagedFields::read(Some(&sent), Some(expected)), SentManagedFields::Keep);
}

#[test]
fn one_conflict_and_several_have_the_messages_of_kubernetes() {
    let mut state = TestObject::new(CONFIG_MAPS);
    state.apply(writer("a", ""), &json!({"data": {"x": "1", "y": "1"}}), false).unwrap();
    let mut message =
        |applied: Value| state.apply(writer("b", ""), &applied, false).unwrap_err().to_string();
    let one = message(json!({"data": {"x": "2"}}));
    assert_eq!(one, r#"Apply failed with 1 conflict: conflict with "a": .data.x"#);
    let two = message(json!({"data": {"x": "2", "y": "2"}}));
    let expected = "Apply failed with 2 conflicts: conflicts with \"a\":\n- .data.x\n- .data.y";
    assert_eq!(two, expected);
}

#[test]
fn clients_can_reset_and_replace_managed_fields_but_not_break_them() {
    let read = |sent: Value| SentManagedFields::read(Some(&sent), None);
    assert_eq!(SentManagedFields::read(None, None), SentManagedFields::Keep);
    assert_eq!(read(json!([])), SentManagedFields::Reset);
    assert_eq!(read(json!([{}])), SentManagedFields::Reset);
    let entry = |change: Value| {
        let mut entry = json!({
            "manager": "m", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1",
            "fieldsV1": {"f:data": {"f:a": {}}}, "time": "2026-12-21T12:00:00+02:00",
        });
        entry.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        json!([entry])
    };
    let SentManagedFields::Replace(text) = read(entry(json!({}))) else {
        panic!("the entry is valid")
    };
    assert!(text.contains(r#""time":"2026-12-21T10:00:00Z""#), "{text}");
    let fields = json!({"f:data": {r#"k:{ "name": "a" }"#: {}, "future:x": {}}});
    let SentManagedFields::Replace(text) = read(entry(json!({"fieldsV1": fields}))) else {
        panic!("the fields are valid")
    };
    assert!(text.contains(r#"{"f:data":{"k:{\"name\":\"a\"}":{}}}"#), "{text}");
    for change in [
        json!({"operation": "Patch"}),
        json!({"fieldsType": "FieldsV2"}),
        json!({"apiVersion": ""}),
        json!({"fieldsV1": {"data": {}}}),
        json!({"fieldsV1": [1]}),
        json!({"time": "yesterday"}),
        json!({"manager": 1}),
    ] {
        assert_eq!(read(entry(change.clone())), SentManagedFields::Keep, "{change}");
    }
    for nonsense in [json!("x"), json!(null), json!([1])] {
        assert_eq!(read(nonsense.clone()), SentManagedFields::Keep, "{nonsense}");
    }
}

#[test]
fn the_oldest_updaters_are_merged() {
    let mut state = TestObject::new(CONFIG_MAPS);
    for n in 0..15 {
        let manager = format!("m{n:02}");
        let now = format!("2026-12-21T10:00:{n:02}Z");
        let mut object = state.object.clone();
        object["data"][&manager] = json!("x");
        state.update(FieldManager { manager: &manager, subresource: "", now: &now }, &object);
    }
    let owners = state.owners();
    assert_eq!(owners.len(), 10);
    let merged = &owners["update ancient-changes"];
    assert_eq!(merged.len(), 7, "the list of data and the fields of m00 to m05: {merged:?}");
    assert!(owners.contains_key("update m14"));
}

#[test]
fn an_apply_without_changes_keeps_the_time() {
    let mut state = TestObject::new(CONFIG_MAPS);
    let configuration = json!({"data": {"a": "1"}});
    state.apply(writer("a", ""), &configuration, false).unwrap();
    let before = state.clone();
    let later = FieldManager { now: "2027-01-01T00:00:00Z", ..writer("a", "") };
    state.apply(later, &configuration, false).unwrap();
    assert_eq!(state, before);
    state.apply(later, &json!({"data": {"a": "2"}}), false).unwrap();
    let (old, new) = (before.managed_fields.unwrap(), state.managed_fields.unwrap());
    assert!(old != new && differ_only_in_times(&old, &new));
}

/// A set of fields in their encoding.
fn field_sets() -> impl Strategy<Value = FieldSet> {
    let leaf = Just(json!({})).boxed();
    let elements = prop_oneof![
        "[a-c]".prop_map(|name| format!("f:{name}")),
        "[a-c]".prop_map(|name| format!(r#"k:{{"name":"{name}"}}"#)),
        "[a-c]".prop_map(|text| format!(r#"v:"{text}""#)),
        Just(".".to_owned()),
    ];
    let tree = leaf.prop_recursive(4, 40, 5, move |below| {
        proptest::collection::btree_map(elements.clone(), below, 0..5).prop_map(|map| json!(map))
    });
    tree.prop_map(|tree| serde_json::from_value(tree).expect("the path elements are well formed"))
}

/// A part of a pod, as an applier could have it.
fn configurations() -> impl Strategy<Value = Value> {
    let entries = || proptest::collection::btree_map("[a-c]", "[12]", 0..3);
    let env = entries().prop_map(|map| {
        let variables = map.into_iter().map(|(name, value)| json!({"name": name, "value": value}));
        variables.collect::<Vec<Value>>()
    });
    let containers = proptest::collection::btree_map("[a-c]", env, 0..3);
    (entries(), containers).prop_map(|(labels, containers)| {
        let container = |(name, env): (String, Vec<Value>)| json!({"name": name, "env": env});
        let containers: Vec<Value> = containers.into_iter().map(container).collect();
        json!({"metadata": {"labels": labels}, "spec": {"containers": containers}})
    })
}

proptest! {
    #[test]
    fn sets_have_the_usual_algebra(a in field_sets(), b in field_sets()) {
        let union = |a: &FieldSet, b: &FieldSet| {
            let mut union = a.clone();
            union.add(b.clone());
            union
        };
        let common = a.common(&b);
        prop_assert_eq!(union(&a, &b), union(&b, &a));
        prop_assert_eq!(&common, &b.common(&a));
        prop_assert_eq!(union(&a, &common), a.clone());
        prop_assert!(a.clone().without(&b).common(&b).is_empty());
        prop_assert_eq!(union(&a.clone().without(&b), &common), a.clone());
        prop_assert!(a.clone().without(&a).is_empty());
    }

    #[test]
    fn sets_survive_their_encoding(set in field_sets()) {
        let text = serde_json::to_string(&set).unwrap();
        prop_assert_eq!(serde_json::from_str::<FieldSet>(&text).unwrap(), set);
    }

    #[test]
    fn to_apply_twice_is_the_same_as_once(
        first in configurations(), other in configurations(), second in configurations(),
    ) {
        let mut state = TestObject::new(PODS);
        for (manager, configuration) in [("a", &first), ("b", &other), ("a", &second)] {
            state.apply(writer(manager, ""), configuration, true).unwrap();
            let once = state.clone();
            state.apply(writer(manager, ""), configuration, false).unwrap();
            prop_assert_eq!(&state, &once);
        }
    }

    #[test]
    fn who_gives_everything_up_leaves_nothing(configuration in configurations()) {
        let mut state = TestObject::new(PODS);
        state.apply(writer("a", ""), &json!({"spec": {"nodeName": "n"}}), false).unwrap();
        let before = state.clone();
        state.apply(writer("b", ""), &configuration, false).unwrap();
        state.apply(writer("b", ""), &json!({}), false).unwrap();
        prop_assert_eq!(state.owners(), before.owners());
        prop_assert_eq!(&state.object["spec"]["nodeName"], "n");
        prop_assert!(state.object.pointer("/spec/containers/0").is_none());
        prop_assert!(state.object.pointer("/metadata/labels/a").is_none());
    }
}
