//! Updates an object by a three-way merge: applies the difference between the old and the new
//! specification to the current object. Docker's clients send the complete specification. It does
//! not have what users have added with `kubectl`, such as sidecars and probes, which must be kept.

use serde_json::{Map, Value};

/// Members that keep the additions of other clients when the new specification does not have them
/// any more.
const SHARED: &[&str] =
    &["annotations", "labels", "lifecycle", "limits", "requests", "resources", "securityContext"];

/// Applies the difference between `old` and `new`, the objects for the old and the new
/// specification, to the current object.
pub fn apply_difference(old: &Value, new: &Value, object: &mut Value) {
    let now = std::mem::take(object);
    *object = merged("", Some(old), Some(new), Some(now)).unwrap_or_default();
}

/// Merges a value. `name` is the name of the member whose value it is.
fn merged(
    name: &str,
    old: Option<&Value>,
    new: Option<&Value>,
    now: Option<Value>,
) -> Option<Value> {
    if old == new {
        return now;
    }
    if old == now.as_ref() {
        return new.cloned();
    }
    let empty = Value::Object(Map::new());
    let new = match new {
        None if SHARED.contains(&name) && matches!(now, Some(Value::Object(_))) => &empty,
        new => new?,
    };
    match (old, new, now) {
        (old, Value::Object(new), Some(Value::Object(now))) => {
            let old = old.and_then(Value::as_object);
            let members = merged_members(old, new, now);
            let is_left = !members.is_empty() || !new.is_empty();
            is_left.then_some(Value::Object(members))
        }
        (old, Value::Array(new), Some(Value::Array(now))) if is_keyed(name) => {
            let old = old.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
            Some(Value::Array(merged_items(name, old, new, now)))
        }
        _ => Some(new.clone()),
    }
}

fn merged_members(
    old: Option<&Map<String, Value>>,
    new: &Map<String, Value>,
    mut now: Map<String, Value>,
) -> Map<String, Value> {
    let old_names = old.into_iter().flat_map(Map::keys).filter(|name| !new.contains_key(*name));
    for name in new.keys().chain(old_names) {
        let old = old.and_then(|old| old.get(name));
        let present = now.remove(name);
        if let Some(value) = merged(name, old, new.get(name), present) {
            now.insert(name.clone(), value);
        }
    }
    now
}

/// Merges lists whose items have keys. New items come last.
fn merged_items(name: &str, old: &[Value], new: &[Value], now: Vec<Value>) -> Vec<Value> {
    let find =
        |items: &'_ [Value], key: &str| items.iter().position(|item| key_of(name, item) == key);
    let keys: Vec<String> = now.iter().map(|item| key_of(name, item)).collect();
    let mut items = Vec::new();
    for (key, item) in keys.iter().zip(now) {
        let (old, new) = (find(old, key).map(|i| &old[i]), find(new, key).map(|i| &new[i]));
        items.extend(merged("", old, new, Some(item)));
    }
    for item in new {
        let key = key_of(name, item);
        // If it is in the old list, another client has removed it.
        let is_added = !keys.contains(&key) && find(old, &key).is_none_or(|i| old[i] != *item);
        if is_added {
            items.push(item.clone());
        }
    }
    items
}

/// The members by which Kubernetes identifies the items of a list; none if the list is replaced as
/// a whole.
fn key_members(list: &str) -> &'static [&'static str] {
    match list {
        "containers" | "env" | "imagePullSecrets" | "initContainers" | "volumes" => &["name"],
        "ports" => &["containerPort", "port", "protocol"],
        "volumeMounts" => &["mountPath"],
        _ => &[],
    }
}

fn is_keyed(list: &str) -> bool {
    !key_members(list).is_empty()
}

fn key_of(list: &str, item: &Value) -> String {
    let members = key_members(list).iter().filter_map(|member| item.get(member));
    members.map(Value::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(old: Value, new: Value, mut object: Value, expected: Value) {
        apply_difference(&old, &new, &mut object);
        assert_eq!(object, expected);
    }

    #[test]
    fn what_both_specifications_say_stays_as_it_is_now() {
        let replicas = |count: i32| json!({"replicas": count, "image": "a"});
        let now = json!({"replicas": 2, "image": "b", "paused": true});
        let expected = json!({"replicas": 5, "image": "b", "paused": true});
        check(replicas(2), replicas(5), now, expected);
    }

    #[test]
    fn sidecars_probes_and_volumes_of_others_stay() {
        let pod = |image: &str, env: Value| json!({"containers": [{"name": "web", "image": image, "env": env}], "volumes": []});
        let now = json!({
            "containers": [
                {"name": "web", "image": "a", "env": [{"name": "X", "value": "1"}, {"name": "Y"}],
                 "readinessProbe": {"exec": {"command": ["true"]}}},
                {"name": "sidecar", "image": "s"},
            ],
            "volumes": [{"name": "cache", "emptyDir": {}}],
        });
        let mut expected = now.clone();
        expected["containers"][0]["image"] = json!("b");
        expected["containers"][0]["env"] =
            json!([{"name": "X", "value": "2"}, {"name": "Y"}, {"name": "Z", "value": "3"}]);
        let new = json!([{"name": "X", "value": "2"}, {"name": "Z", "value": "3"}]);
        check(pod("a", json!([{"name": "X", "value": "1"}])), pod("b", new), now, expected);
    }

    #[test]
    fn what_the_specification_has_no_more_is_removed() {
        let old = json!({
            "securityContext": {"runAsUser": 1}, "secret": {"secretName": "s"},
            "volumeMounts": [{"mountPath": "/a", "name": "a"}],
        });
        let now = json!({
            "securityContext": {"runAsUser": 1, "privileged": true},
            "secret": {"secretName": "s", "defaultMode": 420},
            "volumeMounts": [{"mountPath": "/a", "name": "a", "readOnly": true}, {"mountPath": "/b"}],
        });
        let expected = json!({
            "securityContext": {"privileged": true}, "volumeMounts": [{"mountPath": "/b"}],
        });
        check(old, json!({"volumeMounts": []}), now, expected);
    }
}
