//! Pod templates as JSON, so that fields which this version does not know are copied to the pods,
//! too.

use std::collections::BTreeMap;

use pontoon_cache::{CachedObject, Key};
use pontoon_model::names::{
    ANNOTATION_PLACEMENT, ANNOTATION_SERVICE_UID, ANNOTATION_SLOT, ANNOTATION_STOP_FIRST,
    FINALIZER_TASK_HISTORY, LABEL_DOCKER_SERVICE, LABEL_POD_TEMPLATE_HASH,
};
use pontoon_model::{defaults, quantity, resource};
use serde_json::{Map, Value, json};

use crate::edit;
use crate::generated_name::json_hash;
use crate::plan::PlanAction;

/// The length of the hash in [`LABEL_POD_TEMPLATE_HASH`], and in the names of ReplicaSets and
/// ControllerRevisions.
pub(crate) const HASH_LENGTH: usize = 10;

/// The field `spec.template` of a workload; an empty object if it has none.
pub(crate) fn of_workload(entry: &CachedObject) -> Value {
    let object = entry.object.value_and_managed_fields().ok();
    let template = object.and_then(|(mut o, _)| o.pointer_mut("/spec/template").map(Value::take));
    template.filter(Value::is_object).unwrap_or_else(|| json!({}))
}

/// The template from which a ReplicaSet or Job creates pods. If it has a controller, such as a
/// Deployment, that one is the service of Docker's tasks.
pub(crate) fn of_controlled(entry: &CachedObject) -> Value {
    let mut template = of_workload(entry);
    if let Some(uid) = entry.controller().filter(|_| is_of_docker(&template)) {
        template["metadata"]["annotations"][ANNOTATION_SERVICE_UID] = json!(uid);
    }
    template
}

/// Tells the nodes whether the tasks of this template wait for their predecessors. The stored
/// template doesn't say so, because a new update order must not replace the tasks.
pub(crate) fn set_update_order(template: &mut Value, stops_first: bool) {
    if is_of_docker(template) {
        template["metadata"]["annotations"][ANNOTATION_STOP_FIRST] = json!(stops_first.to_string());
    }
}

/// Whether the pods of a template are the tasks of a service that Docker has created.
fn is_of_docker(template: &Value) -> bool {
    template["metadata"]["labels"].get(LABEL_DOCKER_SERVICE).is_some()
}

/// The template without differences that do not affect pods: the hash label, nulls, empty maps, the
/// notation of quantities; and without the placement of a Docker service, which moves only the pods
/// on other nodes.
pub(crate) fn normalized(template: &Value) -> Value {
    let mut normalized = without_empty_fields(template);
    for (map, ignored) in
        [("labels", LABEL_POD_TEMPLATE_HASH), ("annotations", ANNOTATION_PLACEMENT)]
    {
        let map = normalized.pointer_mut(&format!("/metadata/{map}"));
        if let Some(map) = map.and_then(Value::as_object_mut) {
            map.remove(ignored);
        }
    }
    // Earlier versions stored quantities in any notation.
    if let Some(spec) = normalized.get_mut("spec") {
        quantity::canonicalize_pod(spec);
    }
    // Without these, the labels and the annotations may have become empty.
    without_empty_fields(&normalized)
}

/// Whether two templates create equal pods, also if versions with other defaults have stored them.
pub(crate) fn is_equivalent(a: &Value, b: &Value) -> bool {
    completed(a) == completed(b)
}

/// A number that two workloads share if their templates are [equivalent](is_equivalent). The cache
/// remembers it: a Deployment compares templates after every change of one of its pods.
pub(crate) fn digest(workload: &CachedObject) -> u64 {
    workload.spec_digest(|workload| json_hash(&completed(&of_workload(workload))))
}

fn completed(template: &Value) -> Value {
    let mut template = normalized(template);
    template.get_mut("spec").into_iter().for_each(defaults::complete_template_spec);
    template
}

/// The hash of a template. Names contain it, so each time one is taken (`status.collisionCount` of
/// the workload), the hash must change.
pub(crate) fn hash(template: &Value, collisions: i32) -> u64 {
    let mut normalized = normalized(template);
    if collisions > 0 {
        normalized["collisions"] = json!(collisions);
    }
    json_hash(&normalized)
}

/// Creates a pod from the template. Its controller is the workload with the key `owner` and this
/// uid.
pub(crate) fn create_pod(template: &Value, name: &str, owner: &Key, uid: &str) -> PlanAction {
    let mut metadata = Map::new();
    for field in ["labels", "annotations", "finalizers"] {
        if let Some(value) = template["metadata"].get(field).filter(|v| !v.is_null()) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
    if is_of_docker(template) {
        let annotations = metadata.entry("annotations").or_insert_with(|| json!({}));
        if let Some(annotations) = annotations.as_object_mut() {
            annotations.entry(ANNOTATION_SERVICE_UID).or_insert_with(|| json!(uid));
        }
        let finalizers = metadata.entry("finalizers").or_insert_with(|| json!([]));
        if let Some(finalizers) = finalizers.as_array_mut() {
            finalizers.push(json!(FINALIZER_TASK_HISTORY));
        }
    }
    metadata.insert("name".to_owned(), json!(name));
    metadata.insert("namespace".to_owned(), json!(owner.namespace));
    let owners = [edit::controller_reference(owner, uid)];
    metadata.insert("ownerReferences".to_owned(), edit::to_json(&owners));
    let body = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": template["spec"],
    });
    PlanAction::Create { resource: resource::PODS, namespace: owner.namespace.clone(), body }
}

/// The same for a pod with this slot.
pub(crate) fn create_pod_in_slot(
    template: &Value,
    name: &str,
    slot: u32,
    owner: &Key,
    uid: &str,
) -> PlanAction {
    let mut creation = create_pod(template, name, owner, uid);
    if let PlanAction::Create { body, .. } = &mut creation {
        body["metadata"]["annotations"][ANNOTATION_SLOT] = json!(slot.to_string());
    }
    creation
}

/// Adds labels to the template.
pub(crate) fn add_labels(template: &mut Value, labels: &BTreeMap<&str, &str>) {
    for (key, value) in labels {
        if !template["metadata"]["labels"].is_object() {
            template["metadata"]["labels"] = json!({});
        }
        template["metadata"]["labels"][*key] = json!(value);
    }
}

/// The value without nulls, and without empty labels and annotations.
fn without_empty_fields(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().map(|(k, v)| (k.clone(), without_empty_fields(v)));
            // Clients add and drop `creationTimestamp: null` and `annotations: {}`. Deeper empty
            // maps have a meaning: `emptyDir: {}`.
            let is_empty = |k: &str, v: &Value| {
                v.is_null() || (matches!(k, "annotations" | "labels") && *v == json!({}))
            };
            Value::Object(fields.filter(|(k, v)| !is_empty(k, v)).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_empty_fields).collect()),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the templates are equivalent. Then, and only then, their hashes must be equal.
    fn are_equivalent(a: &Value, b: &Value) -> bool {
        let collisions = 0;
        let has_same_hash = hash(a, collisions) == hash(b, collisions);
        assert_eq!(is_equivalent(a, b), has_same_hash, "{a} and {b}");
        has_same_hash
    }

    #[test]
    fn only_differences_that_affect_pods_count() {
        let spec = json!({"containers": [{"name": "c", "image": "i"}]});
        let plain = json!({"metadata": {"labels": {"app": "a"}}, "spec": spec});
        let hashed = json!({
            "metadata": {"labels": {"app": "a", LABEL_POD_TEMPLATE_HASH: "x"}, "creationTimestamp": null,
                         "annotations": {}},
            "spec": spec,
        });
        assert!(are_equivalent(&plain, &hashed));
        let relabelled = json!({"metadata": {"labels": {"app": "b"}}, "spec": spec});
        assert!(!are_equivalent(&plain, &relabelled));
        let with_unknown_field = json!({"metadata": {"labels": {"app": "a"}}, "spec": {
            "containers": [{"name": "c", "image": "i"}], "newField": 1}});
        assert!(!are_equivalent(&plain, &with_unknown_field));
        let limited =
            |cpu: &str| json!({"spec": {"containers": [{"resources": {"limits": {"cpu": cpu}}}]}});
        assert!(are_equivalent(&limited("0.1"), &limited("100m")));
        assert!(!are_equivalent(&limited("0.1"), &limited("200m")));
    }

    #[test]
    fn the_host_ports_that_an_earlier_version_has_set_are_no_other_template() {
        let template = |host_network: bool, port: Value| json!({"spec": {"hostNetwork": host_network, "containers": [{"ports": [port]}]}});
        let is_same = |host_network: bool| {
            let stored = template(host_network, json!({"containerPort": 80, "hostPort": 80}));
            is_equivalent(&stored, &template(host_network, json!({"containerPort": 80})))
        };
        assert!(is_same(true) && !is_same(false));
    }

    #[test]
    fn another_placement_is_no_other_template() {
        let labels = json!({"app": "a"});
        let placed = |placement: &str| {
            let annotations = json!({ANNOTATION_PLACEMENT: placement});
            json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": {}})
        };
        let plain = json!({"metadata": {"labels": labels}, "spec": {}});
        assert!(are_equivalent(&placed("{}"), &plain));
        assert!(are_equivalent(&placed("{}"), &placed(r#"{"maxPerNode": 1}"#)));
    }

    #[test]
    fn a_collision_changes_the_hash() {
        let template = json!({"spec": {"containers": []}});
        let hash_after = |collisions: i32| hash(&template, collisions);
        assert_ne!(hash_after(0), hash_after(1));
    }

    #[test]
    fn tasks_have_the_uid_of_their_service() {
        let service_of = |metadata: Value| {
            let owner = Key::new(resource::DAEMON_SETS, Some("default"), "web");
            let creation = create_pod(&json!({"metadata": metadata}), "web-a", &owner, "own");
            let PlanAction::Create { body, .. } = creation else { panic!("no pod is created") };
            body["metadata"]["annotations"][ANNOTATION_SERVICE_UID].clone()
        };
        let labels = json!({LABEL_DOCKER_SERVICE: "web"});
        assert_eq!(service_of(json!({"labels": labels})), "own");
        let annotations = json!({ANNOTATION_SERVICE_UID: "controller"});
        assert_eq!(service_of(json!({"labels": labels, "annotations": annotations})), "controller");
        assert_eq!(service_of(json!({})), Value::Null);
    }
}
