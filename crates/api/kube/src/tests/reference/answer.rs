//! The parts of a response that are compared.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::tests::cluster::TestResponse;

/// Fields whose values each server chooses.
const CHOSEN: [&str; 6] = [
    "clusterIP",
    "clusterIPs",
    "creationTimestamp",
    "lastPhaseTransitionTime",
    "nodePort",
    "resourceVersion",
];
/// Those that only [`Answer::exact`] meets.
const MASKED: [&str; 6] =
    ["continue", "deletionTimestamp", "description", "lastTransitionTime", "time", "uid"];
const TOKEN_VOLUME: &str = "kube-api-access-";

/// The values of a response by their paths.
#[derive(PartialEq)]
pub(super) struct Answer {
    code: u16,
    values: BTreeMap<String, Value>,
}

impl Answer {
    pub(super) fn of(response: &TestResponse) -> Self {
        let mut body = response.json();
        let mut values = BTreeMap::new();
        let is_compared =
            |text: &&str| text.contains("PodSecurity") || text.contains("pod-security");
        if body["kind"] == "Status" {
            values
                .insert(".message".to_owned(), json!(body["message"].as_str().filter(is_compared)));
        } else {
            body["metadata"].as_object_mut().unwrap().remove("managedFields");
            let uid = body["metadata"]["uid"].clone();
            flatten(&body, String::new(), &uid, &mut values);
        }
        let warnings = response.headers.get_all("warning").iter().map(|w| w.to_str().unwrap());
        let is_of_namespace = body["kind"] == "Namespace";
        let warnings = warnings.filter(|text| is_of_namespace || is_compared(text));
        values.insert(".warnings".to_owned(), warnings.collect());
        Self { code: response.code, values }
    }

    /// All of a response, or the part of it at a JSON pointer: also `managedFields`, `null`, the
    /// words of errors and all warnings. The events of a watch are a list.
    pub(super) fn exact(response: &TestResponse, pointer: &str) -> Self {
        let documents = serde_json::Deserializer::from_slice(&response.bytes).into_iter();
        let mut body = match documents.collect::<Result<Vec<Value>, _>>() {
            Ok(mut documents) if documents.len() == 1 => documents.remove(0),
            Ok(events) => Value::Array(events),
            // Kubernetes has no Status for an unknown path.
            Err(_) => Value::Null,
        };
        let mut body = body.pointer_mut(pointer).map(Value::take).unwrap_or_default();
        mask(&mut body);
        let mut values = BTreeMap::new();
        flatten(&body, String::new(), &Value::Null, &mut values);
        let warnings = response.headers.get_all("warning").iter().map(|w| w.to_str().unwrap());
        values.insert(".warnings".to_owned(), warnings.collect());
        Self { code: response.code, values }
    }

    /// A line for each difference between this answer of kube-apiserver's and ours.
    pub(super) fn differences(&self, ours: &Self) -> Vec<String> {
        if self.code != ours.code {
            return vec![format!(".code: {}, here {}", self.code, ours.code)];
        }
        let paths: BTreeSet<&String> = self.values.keys().chain(ours.values.keys()).collect();
        // An empty map or list on one side shows as the other side's members.
        let has_members = |path: &str| {
            let is_below = |other: &&String| {
                other.strip_prefix(path).is_some_and(|rest| rest.starts_with(['.', '[']))
            };
            paths.iter().any(is_below)
        };
        let lines = paths.iter().filter_map(|path| {
            let (theirs, ours) = (self.values.get(*path), ours.values.get(*path));
            // Go writes some unset fields as `null`.
            let is_same = theirs == ours || (theirs == Some(&Value::Null) && ours.is_none());
            let show = |value: Option<&Value>| value.map_or("none".to_owned(), Value::to_string);
            let plain = path.replace(|c: char| c.is_ascii_digit(), "");
            (!is_same && !has_members(path))
                .then(|| format!("{plain}: {}, here {}", show(theirs), show(ours)))
        });
        lines.collect()
    }
}

/// Hides what each server chooses, and brings what has no order into one.
fn mask(value: &mut Value) {
    if value["kind"] == "CustomResourceDefinition" && value["metadata"].is_object() {
        // Kubernetes' controllers have their own names.
        value["metadata"].as_object_mut().unwrap().remove("managedFields");
    }
    match value {
        Value::Object(fields) => {
            if fields.get("details").is_some_and(|details| details["causes"].is_array()) {
                // It repeats the causes.
                fields.remove("message");
            }
            for (name, member) in fields {
                if member.is_string() && MASKED.contains(&name.as_str()) {
                    *member = json!("chosen");
                }
                mask(member);
                if let ("causes" | "managedFields" | "verbs", Value::Array(items)) =
                    (&**name, member)
                {
                    items.sort_by_key(Value::to_string);
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Null => *value = json!("<null>"),
        _ => {}
    }
}

fn flatten(value: &Value, path: String, uid: &Value, values: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                let is_chosen = CHOSEN.contains(&name.as_str()) && !value.is_null();
                let value = if is_chosen && value != "None" { &json!("chosen") } else { value };
                flatten(value, format!("{path}.{name}"), uid, values);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                flatten(item, format!("{path}[{index}]"), uid, values);
            }
        }
        Value::String(text)
            if value == uid || text.starts_with(TOKEN_VOLUME) || is_recent(text) =>
        {
            values.insert(path, json!("chosen"));
        }
        _ => drop(values.insert(path, value.clone())),
    }
}

/// Whether a server has read this time from its clock. The two servers answer one after the other,
/// so a new second can begin between them. The times in the cases are long past.
fn is_recent(text: &str) -> bool {
    let age = text.parse().map(|time| Timestamp::now().duration_since(time));
    age.is_ok_and(|age| age.abs() < SignedDuration::from_mins(10))
}
