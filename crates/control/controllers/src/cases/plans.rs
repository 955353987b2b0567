//! Tests the plans of several controllers, which have little in common. A case has the objects, the
//! controller with its key, and the actions of its plan:
//!
//! ```text
//! persistentvolumeclaims/db {"spec": {"storageClassName": ""}}
//! persistentvolumes/v {"spec": {"claimRef": {"namespace": "default", "name": "db", "uid": "db"}}}
//! run persistentvolume-controller persistentvolumeclaims/db
//! patch persistentvolumeclaims/db {"spec": {"volumeName": "v"}}
//! ```
//!
//! The uid of an object is its name. Events and checks are left out. The object that is created, or
//! the patch, has these fields, and others; one that is `null` is removed or missing. A name that
//! ends with a hyphen is the beginning of a generated one.

use pontoon_cache::{Cache, Key};
use pontoon_model::patch;
use serde_json::{Value, json};

use super::{add_object, now, read_cases};
use crate::ALL;
use crate::plan::PlanAction;

/// The key in a text such as `pods/a`.
fn parse_key(cache: &Cache, text: &str) -> Key {
    let (plural, name) = text.split_once('/').unwrap();
    let resource = cache.registry.iter().find(|resource| resource.plural == plural).unwrap();
    Key::new(resource, resource.namespaced.then_some("default"), name)
}

fn add(cache: &mut Cache, line: &str) {
    let (key, fields) = line.split_once(' ').unwrap();
    let key = parse_key(cache, key);
    let mut body = json!({"metadata": {"name": key.name, "uid": key.name}});
    if let Some(namespace) = &key.namespace {
        body["metadata"]["namespace"] = json!(namespace);
    }
    patch::merge(&mut body, &serde_json::from_str(fields).unwrap()).unwrap();
    add_object(cache, key.resource, body);
}

/// The verb, the object and the content of an action; `None` for Events and checks.
fn describe(action: &PlanAction) -> Option<(&'static str, Key, Value)> {
    Some(match action {
        PlanAction::Create { resource, namespace, body } => {
            let name = body["metadata"]["name"].as_str().unwrap();
            ("create", Key::new(resource, namespace.as_deref(), name), body.clone())
        }
        PlanAction::Patch { key, patch, .. } => ("patch", key.clone(), patch.clone()),
        PlanAction::Delete { key, .. } | PlanAction::DeleteFenced { key, .. } => {
            ("delete", key.clone(), Value::Null)
        }
        PlanAction::CountQuota { key } => ("count", key.clone(), Value::Null),
        PlanAction::Event { .. }
        | PlanAction::CheckUnchanged { .. }
        | PlanAction::CheckAbsent(_) => return None,
        unexpected => panic!("{unexpected:?}"),
    })
}

/// Whether the value has all these fields.
fn has_fields(value: &Value, fields: &Value) -> bool {
    match (value, fields) {
        (_, Value::Object(fields)) => {
            fields.iter().all(|(name, field)| has_fields(&value[name], field))
        }
        (Value::Array(values), Value::Array(fields)) => {
            values.len() == fields.len() && values.iter().zip(fields).all(|(v, f)| has_fields(v, f))
        }
        _ => value == fields,
    }
}

fn is_expected(cache: &Cache, (verb, key, content): &(&str, Key, Value), line: &str) -> bool {
    let words: Vec<&str> = line.splitn(3, ' ').collect();
    let expected = parse_key(cache, words[1]);
    let is_generated = expected.name.ends_with('-') && key.name.starts_with(&expected.name);
    let fields = words.get(2).map_or(json!({}), |fields| serde_json::from_str(fields).unwrap());
    *verb == words[0]
        && key.resource == expected.resource
        && (key.name == expected.name || is_generated)
        && has_fields(content, &fields)
}

#[test]
fn plans() {
    for case in
        ["volumes", "csi", "disruption", "resource_quota", "replication_controller", "restarts"]
            .into_iter()
            .flat_map(read_cases)
    {
        let run = case.iter().position(|line| line.starts_with("run ")).unwrap();
        let mut cache = Cache::default();
        case[..run].iter().for_each(|line| add(&mut cache, line));
        let [_, name, key]: [&str; 3] =
            case[run].split(' ').collect::<Vec<_>>().try_into().unwrap();
        let controller = ALL.iter().find(|controller| controller.name == name).unwrap();
        let plan = (controller.reconcile)(now(), &parse_key(&cache, key), &cache);
        let actions: Vec<_> = plan.actions.iter().filter_map(describe).collect();
        let expected = &case[run + 1..];
        let is_right = actions.len() == expected.len()
            && actions.iter().zip(expected).all(|(a, line)| is_expected(&cache, a, line));
        assert!(is_right, "{case:#?}\n{actions:#?}");
    }
}
