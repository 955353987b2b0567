//! Names and labels. Docker allows names and labels that Kubernetes refuses, so the name of an
//! object is derived from Docker's, and both are kept in annotations where they differ.

use std::collections::BTreeMap;

use pontoon_model::names::{
    ANNOTATION_DOCKER_LABELS, ANNOTATION_DOCKER_NAME, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK,
    LABEL_JOB_NAME, LABEL_JOB_NAME_UNPREFIXED, LABEL_JOB_UID, LABEL_JOB_UID_UNPREFIXED,
    NAMESPACE_DEFAULT,
};
use pontoon_model::object::Meta;
use pontoon_model::{docker, validate};
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::error::{DockerResult, invalid};

/// The longest name of a CronJob. Other objects and their pods have room for suffixes, too.
const NAME_MAX: usize = 52;
/// The digits of the hash in derived names.
const HASH_DIGITS: usize = 6;
/// Labels of the cluster, which Docker's clients do not see.
const HIDDEN_LABELS: &[&str] = &[
    LABEL_DOCKER_SERVICE,
    LABEL_JOB_NAME,
    LABEL_JOB_UID,
    LABEL_JOB_NAME_UNPREFIXED,
    LABEL_JOB_UID_UNPREFIXED,
];

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// The name of the object for a service, network, secret or config with this name in Docker. It is
/// Docker's name if Kubernetes allows that. Otherwise it is derived from it and has a hash, so that
/// `a_b` and `a.b` differ.
pub fn object_name(name: &str) -> String {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_unchanged = name.len() <= NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.chars().all(is_allowed);
    if is_unchanged {
        return name.to_owned();
    }
    let lower = name.to_ascii_lowercase();
    let mut derived: String = lower.chars().map(|c| if is_allowed(c) { c } else { '-' }).collect();
    // Names of Services begin with a letter.
    if !derived.starts_with(|c: char| c.is_ascii_lowercase()) {
        derived.insert(0, 'd');
    }
    derived.truncate(NAME_MAX - HASH_DIGITS - 1);
    let hash = crate::id::hex(&Sha256::digest(name.as_bytes()));
    format!("{}-{}", derived.trim_end_matches('-'), &hash[..HASH_DIGITS])
}

/// The name that Docker's clients see. Outside the default namespace it begins with the namespace,
/// as the names of a stack's services begin with that of the stack.
pub fn shown_name(meta: &Meta) -> String {
    let name = docker::docker_name(&meta.name, Some(&meta.annotations));
    match meta.namespace.as_deref() {
        Some(namespace) if namespace != NAMESPACE_DEFAULT => format!("{namespace}_{name}"),
        _ => name.to_owned(),
    }
}

/// The labels that an object has for Docker's clients: those that they have set, and those of
/// Kubernetes.
pub fn shown_labels(meta: &Meta) -> Labels {
    let mut labels: Labels =
        docker::annotation(Some(&meta.annotations), ANNOTATION_DOCKER_LABELS).unwrap_or_default();
    let visible = meta.labels.iter().filter(|(key, _)| !HIDDEN_LABELS.contains(&key.as_str()));
    labels.extend(visible.map(|(key, value)| (key.clone(), value.clone())));
    labels
}

/// Sets the labels that Docker's clients see. They are stored in an annotation, because their keys
/// and values are free text. Labels that were set with `kubectl` stay labels of the object, unless
/// the client has changed or removed them.
pub fn set_labels(object: &mut Value, labels: &Labels) {
    let mut kubernetes = text_map(object, "labels");
    kubernetes.retain(|key, value| {
        HIDDEN_LABELS.contains(&key.as_str()) || labels.get(key) == Some(value)
    });
    let annotations = text_map(object, "annotations");
    let before: Labels =
        docker::annotation(Some(&annotations), ANNOTATION_DOCKER_LABELS).unwrap_or_default();
    let is_kubernetes_alone =
        |key: &String| kubernetes.contains_key(key) && !before.contains_key(key);
    let docker: Labels = labels
        .iter()
        .filter(|(key, _)| !is_kubernetes_alone(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    // Also make the stack a label of Kubernetes, so that `kubectl` can select by it.
    let stack = docker.get(LABEL_DOCKER_STACK);
    if let Some(stack) = stack.filter(|stack| validate::name::label_value(stack).is_empty()) {
        kubernetes.insert(LABEL_DOCKER_STACK.to_owned(), stack.clone());
    }
    set_member(object, "labels", None, (!kubernetes.is_empty()).then(|| json!(kubernetes)));
    set_annotation(object, ANNOTATION_DOCKER_LABELS, (!docker.is_empty()).then(|| text(&docker)));
}

/// Encodes the value of an annotation as JSON.
pub fn text<T: Serialize>(value: &T) -> String {
    json!(value).to_string()
}

/// Sets an annotation of an object, or removes it.
pub fn set_annotation(object: &mut Value, name: &str, text: Option<String>) {
    set_member(object, "annotations", Some(name), text.map(Value::String));
}

/// The metadata of a new object in `default` for something with this name in Docker.
pub fn new_metadata(name: &str, labels: &Labels) -> Value {
    let object_name = object_name(name);
    let mut object = json!({"metadata": {"name": object_name, "namespace": NAMESPACE_DEFAULT}});
    set_labels(&mut object, labels);
    if object_name != name {
        set_annotation(&mut object, ANNOTATION_DOCKER_NAME, Some(name.to_owned()));
    }
    object["metadata"].take()
}

/// A map of strings in the metadata; empty if it is missing.
fn text_map(object: &Value, field: &str) -> Labels {
    let members = object["metadata"][field].as_object().into_iter().flatten();
    members.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Sets a field of the metadata, or one member of it. `None` removes it.
fn set_member(object: &mut Value, field: &str, member: Option<&str>, value: Option<Value>) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    let Some(member) = member else {
        match value {
            Some(value) => drop(metadata.insert(field.to_owned(), value)),
            None => drop(metadata.remove(field)),
        }
        return;
    };
    let members = metadata.entry(field).or_insert_with(|| Value::Object(Map::new()));
    if let Some(members) = members.as_object_mut() {
        match value {
            Some(value) => drop(members.insert(member.to_owned(), value)),
            None => drop(members.remove(member)),
        }
        if members.is_empty() {
            metadata.remove(field);
        }
    }
}

/// The longest name of a service or network.
const SWARM_NAME_MAX: usize = 63;

/// Checks the name of a service or network as Swarm does: it is also a DNS name.
pub fn check_name(name: &str) -> DockerResult<()> {
    if name.len() > SWARM_NAME_MAX {
        return Err(invalid(format!("name must be {SWARM_NAME_MAX} characters or fewer")));
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    if name.starts_with(is_edge) && name.ends_with(is_edge) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(invalid("name must be valid as a DNS name component"))
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::CONFIG_MAPS;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_names_that_kubernetes_refuses_are_changed() {
        for name in ["web", "my-app-2", &"a".repeat(52)] {
            assert_eq!(object_name(name), name);
        }
        let names = ["shop_web", "shop.web", "shop-web", "Shop-web", "2048", "web-", "é"];
        let mut derived: Vec<String> = names.iter().map(|name| object_name(name)).collect();
        assert!(derived[0].starts_with("shop-web-"), "{derived:?}");
        derived.sort();
        derived.dedup();
        assert_eq!(derived.len(), names.len(), "{derived:?}");
    }

    proptest! {
        #[test]
        fn every_name_is_valid_for_all_kinds(name in "[a-zA-Z0-9._-]{1,80}|\\PC{1,80}") {
            let derived = object_name(&name);
            prop_assert!(derived.len() <= NAME_MAX);
            prop_assert_eq!(validate::name::dns_label_1035(&derived), Vec::<String>::new());
            prop_assert_eq!(&object_name(&derived), &derived);
        }
    }

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn shown(object: &Value) -> Labels {
        shown_labels(&Object::from_value(CONFIG_MAPS, object.clone(), 1).unwrap().meta)
    }

    #[test]
    fn labels_are_free_text_and_the_stack_can_be_selected() {
        let rule = "Host(`a.b`) && Path(`/`)";
        let all = labels(&[("traefik.http.routers.a.rule", rule), (LABEL_DOCKER_STACK, "shop")]);
        let object = json!({"metadata": new_metadata("shop_page", &all)});
        assert_eq!(object["metadata"]["labels"], json!({LABEL_DOCKER_STACK: "shop"}));
        assert_eq!(object["metadata"]["annotations"][ANNOTATION_DOCKER_NAME], "shop_page");
        assert_eq!(shown(&object), all);
        let meta = Object::from_value(CONFIG_MAPS, object, 1).unwrap().meta;
        assert_eq!(shown_name(&meta), "shop_page");
    }

    #[test]
    fn labels_that_kubernetes_has_stay_there_until_they_change() {
        let mut object =
            json!({"metadata": {"name": "web", "labels": {"app": "web", "tier": "a"}}});
        let before = object.clone();
        set_labels(&mut object, &labels(&[("app", "web"), ("tier", "a")]));
        assert_eq!(object, before);
        for wanted in [&[("app", "web"), ("tier", "b"), ("x", "")][..], &[("x", "y")], &[]] {
            set_labels(&mut object, &labels(wanted));
            assert_eq!(shown(&object), labels(wanted));
        }
        assert_eq!(object, json!({"metadata": {"name": "web"}}));
    }
}
