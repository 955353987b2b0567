//! Creates the default roles as objects, and says what is missing in existing ones.

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use pontoon_model::resource::Resource;
use pontoon_model::validate::read;
use serde_json::{Value, json};

use crate::aggregation::aggregated_rules;
use crate::default_roles::{AUTO_UPDATE, roles_and_bindings};
use crate::missing_permissions::{missing_permissions, rules_of};

/// The default roles and bindings. Aggregated roles have their rules already.
#[must_use]
pub fn default_objects() -> Vec<(&'static Resource, Value)> {
    let mut objects = roles_and_bindings();
    // The table has the parts of a role before it.
    let mut parts: Vec<ClusterRole> = Vec::new();
    for (_, object) in &mut objects {
        let labels = object["metadata"]["labels"].as_object();
        let is_part = labels.is_some_and(|labels| labels.keys().any(|key| is_aggregation(key)));
        if !is_part && object.get("aggregationRule").is_none() {
            continue;
        }
        let Ok(mut role) = read::<ClusterRole>(object) else { continue };
        if let Some(rules) = aggregated_rules(&role, parts.iter()) {
            object["rules"] = json!(rules);
            role.rules = Some(rules);
        }
        parts.push(role);
    }
    objects
}

fn is_aggregation(label: &str) -> bool {
    label.contains("/aggregate-to-")
}

/// Adds the labels, annotations, rules and subjects that an existing default object lacks. `None`
/// if nothing is missing, or an administrator wants it to stay as it is.
#[must_use]
pub fn reconcile(existing: &Value, wanted: &Value) -> Option<Value> {
    let annotations = &existing["metadata"]["annotations"];
    if annotations[AUTO_UPDATE] == "false" || existing.get("roleRef") != wanted.get("roleRef") {
        return None;
    }
    let mut updated = existing.clone();
    for field in ["labels", "annotations"] {
        for (key, value) in wanted["metadata"][field].as_object().into_iter().flatten() {
            if updated["metadata"][field].get(key).is_none() {
                updated["metadata"][field][key] = value.clone();
            }
        }
    }
    if wanted.get("aggregationRule").is_none() {
        add_missing_rules(&mut updated, wanted);
    } else if updated["aggregationRule"].is_null() {
        updated["aggregationRule"] = wanted["aggregationRule"].clone();
    }
    add_missing_subjects(&mut updated, wanted);
    (updated != *existing).then_some(updated)
}

fn add_missing_rules(role: &mut Value, wanted: &Value) {
    if role.get("rules") == wanted.get("rules") {
        return;
    }
    let held = rules_of(role).unwrap_or_default();
    let held: Vec<&PolicyRule> = held.iter().collect();
    let is_missing = |rule: &PolicyRule| {
        missing_permissions(&held, std::slice::from_ref(rule))
            .is_ok_and(|missing| !missing.is_empty())
    };
    let missing: Vec<PolicyRule> =
        rules_of(wanted).unwrap_or_default().into_iter().filter(is_missing).collect();
    add(role, "rules", missing.iter().map(|rule| json!(rule)));
}

fn add_missing_subjects(binding: &mut Value, wanted: &Value) {
    let held = binding["subjects"].as_array().cloned().unwrap_or_default();
    let wanted = wanted["subjects"].as_array().into_iter().flatten();
    add(binding, "subjects", wanted.filter(|subject| !held.contains(subject)).cloned());
}

/// Adds items to a list, which may be absent.
fn add(object: &mut Value, field: &str, items: impl Iterator<Item = Value>) {
    for item in items {
        match &mut object[field] {
            Value::Array(list) => list.push(item),
            absent => *absent = json!([item]),
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::{
        CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ENDPOINT_SLICES, NETWORKS, NODES, POD_TEMPLATES,
        ROLE_BINDINGS, ResourceRegistry, RoleAccess, SECRETS, STATEFUL_SETS,
    };
    use pontoon_model::validate;

    use super::*;
    use crate::default_roles::GROUP;
    use crate::rule::{AccessRequest, allows};

    /// The default ClusterRole with this name.
    fn role(name: &str) -> Value {
        let mut all = default_objects().into_iter();
        let found = all.find(|(resource, object)| {
            *resource == CLUSTER_ROLES && object["metadata"]["name"] == name
        });
        found.expect(name).1
    }

    fn allowed(role_name: &str, verb: &str, resource: &Resource, subresource: &str) -> bool {
        let rules = rules_of(&role(role_name)).unwrap();
        let Resource { group, plural: resource, .. } = *resource;
        let request = AccessRequest::Resource { verb, group, resource, subresource, name: "x" };
        rules.iter().any(|rule| allows(rule, &request))
    }

    #[test]
    fn the_default_objects_are_valid() {
        for (resource, mut object) in default_objects() {
            resource.strategy.set_defaults(&mut object);
            assert_eq!(validate::create(resource, &object), Ok(Vec::new()), "{object}");
            assert_eq!(reconcile(&object, &object), None);
        }
    }

    #[test]
    fn controllers_have_roles_that_no_service_account_gets() {
        let collector = "system:controller:generic-garbage-collector";
        assert!(allowed(collector, "delete", SECRETS, ""));
        assert!(!allowed(collector, "create", SECRETS, ""));
        let bindings = default_objects().into_iter().filter(|(r, _)| *r == CLUSTER_ROLE_BINDINGS);
        for (_, binding) in bindings {
            let mut subjects = binding["subjects"].as_array().into_iter().flatten();
            let has_account = subjects.any(|subject| subject["kind"] == "ServiceAccount");
            assert_eq!(has_account, binding["roleRef"]["name"] == "system:kube-dns", "{binding}");
        }
    }

    #[test]
    fn view_reads_all_served_kinds_of_a_namespace_but_secrets_and_permissions() {
        let registry = ResourceRegistry::default();
        let has_access =
            |resource: &&'static Resource| resource.role_access != RoleAccess::ClusterAdmin;
        for resource in registry.iter().filter(|r| r.namespaced).filter(has_access) {
            let is_hidden = resource.group == GROUP
                || ["secrets", "leases", "stacks"].contains(&resource.plural);
            assert_eq!(allowed("view", "list", resource, ""), !is_hidden, "{resource}");
            assert!(!allowed("view", "create", resource, ""), "{resource}");
            assert!(allowed("admin", "list", resource, ""), "{resource}");
            let is_rbac = resource.group == GROUP;
            assert_eq!(allowed("edit", "list", resource, ""), !is_rbac, "{resource}");
        }
        let pods = pontoon_model::resource::PODS;
        for subresource in ["exec", "attach", "portforward", "proxy"] {
            assert!(!allowed("view", "get", pods, subresource), "{subresource}");
            assert!(allowed("edit", "create", pods, subresource), "{subresource}");
        }
        assert!(allowed("view", "get", pods, "log"));
        assert!(!allowed("edit", "update", pods, "status"));
        assert!(allowed("admin", "create", ROLE_BINDINGS, ""));
    }

    #[test]
    fn kinds_say_which_roles_read_and_write_them() {
        // The first roles that can read and write the objects.
        for (resource, reader, writer) in [
            (STATEFUL_SETS, "view", "edit"),
            (NETWORKS, "view", "edit"),
            // With Endpoints and EndpointSlices, a user could reach pods of other namespaces.
            (ENDPOINT_SLICES, "view", "cluster-admin"),
            (SECRETS, "edit", "edit"),
            (ROLE_BINDINGS, "admin", "admin"),
            (POD_TEMPLATES, "cluster-admin", "cluster-admin"),
            (NODES, "cluster-admin", "cluster-admin"),
        ] {
            for (verb, expected) in [("list", reader), ("patch", writer)] {
                let mut roles = ["view", "edit", "admin", "cluster-admin"].into_iter();
                let first = roles.find(|role| allowed(role, verb, resource, ""));
                assert_eq!(first, Some(expected), "{verb} {resource}");
            }
        }
        assert!(allowed("edit", "patch", STATEFUL_SETS, "scale"));
        assert!(!allowed("view", "patch", STATEFUL_SETS, "scale"));
        assert!(allowed("view", "get", STATEFUL_SETS, "status"));
        assert!(!allowed("admin", "patch", STATEFUL_SETS, "status"));
    }

    #[test]
    fn what_an_existing_role_lacks_is_added() {
        let wanted = role("system:node-problem-detector");
        let mut existing = wanted.clone();
        existing["metadata"]["labels"] = json!({"mine": "x"});
        let own_rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "nodes"]});
        existing["rules"] = json!([own_rule]);
        let updated = reconcile(&existing, &wanted).unwrap();
        assert_eq!(updated["metadata"]["labels"]["mine"], "x");
        assert_eq!(updated["metadata"]["labels"]["kubernetes.io/bootstrapping"], "rbac-defaults");
        let rules = updated["rules"].as_array().unwrap();
        assert_eq!((rules.len(), &rules[0]), (3, &own_rule), "nodes can be read already");
        assert_eq!(reconcile(&updated, &wanted), None);
        existing["metadata"]["annotations"][AUTO_UPDATE] = json!("false");
        assert_eq!(reconcile(&existing, &wanted), None, "its owner does not want that");
    }

    #[test]
    fn missing_subjects_are_added_unless_the_binding_is_for_another_role() {
        let all = default_objects().into_iter().map(|(_, object)| object);
        let mut bindings = all.filter(|object| object["roleRef"]["name"] == "system:kube-dns");
        let wanted = bindings.next().unwrap();
        let of_add_on =
            json!({"kind": "ServiceAccount", "name": "kube-dns", "namespace": "kube-system"});
        assert_eq!(wanted["subjects"], json!([of_add_on]));
        let mut existing = wanted.clone();
        existing["subjects"] = Value::Null;
        assert_eq!(reconcile(&existing, &wanted).unwrap()["subjects"], wanted["subjects"]);
        existing["roleRef"]["name"] = json!("other");
        assert_eq!(reconcile(&existing, &wanted), None);
    }
}
