//! Authorization of nodes by object, as Kubernetes' node authorizer: a node may read the pods that
//! are bound to it, and the objects that these refer to. It may create a Lease with its own name.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, ListOptions, Objects, Operation};
use pontoon_model::resource::{LEASES, PODS, Resource};
use pontoon_model::selector::FieldSelector;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::Value;

use crate::authorize::{AccessDecision, Attributes};
use crate::path::RequestInfo;

/// Allows access to a pod of the node, and to what such a pod refers to.
pub(crate) async fn decide(
    objects: &Objects,
    node: &str,
    attributes: &Attributes<'_>,
) -> Result<AccessDecision, Status> {
    let Attributes { resource, namespace, name, .. } = *attributes;
    let is_related = if namespace.is_empty() || name.is_empty() {
        // Only a review can ask this.
        false
    } else if resource == PODS.plural {
        match objects.get(PODS, Some(namespace), name).await {
            Ok(pod) => pod.field("spec.nodeName") == node,
            Err(status) if status.is_not_found() => false,
            Err(status) => return Err(status),
        }
    } else {
        is_referenced_on(objects, node, attributes).await?
    };
    if is_related {
        return Ok(AccessDecision::Allowed);
    }
    let reason = format!("no relationship found between node \"{node}\" and this object");
    Ok(AccessDecision::Denied(reason))
}

/// The objects for a request, with a step of admission if a node writes a Lease.
pub(crate) fn restricted(objects: Objects, identity: &Identity, target: &RequestInfo) -> Objects {
    let is_node = identity.node_name().is_some() && !identity.is_master();
    if is_node && target.resource == LEASES {
        objects.with_plugin(Arc::new(OwnLease))
    } else {
        objects
    }
}

/// Checks that a Lease which a node creates has the node's name. Authorization cannot: the name is
/// in the body.
struct OwnLease;

impl AdmissionPlugin for OwnLease {
    fn intercepts(&self, _: &Resource, _: &str, operation: Operation) -> bool {
        operation == Operation::Create
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        _: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let node = request.user.node_name().unwrap_or_default();
            if request.name == node {
                return Ok(());
            }
            let why = format!("node \"{node}\" can only write its own status and Lease");
            Err(Status::forbidden(LEASES, request.name, &why))
        })
    }
}

/// Whether a pod on the node refers to the object.
async fn is_referenced_on(
    objects: &Objects,
    node: &str,
    attributes: &Attributes<'_>,
) -> Result<bool, Status> {
    let fields: &[&str] = match attributes.resource {
        "secrets" => &["secretName", "secretRef", "secretKeyRef", "secret", "imagePullSecrets"],
        "configmaps" => &["configMap", "configMapRef", "configMapKeyRef"],
        "serviceaccounts" => &["serviceAccountName"],
        _ => &[],
    };
    let options = ListOptions {
        fields: Some(FieldSelector::equal("spec.nodeName", node)),
        ..ListOptions::default()
    };
    let pods = objects.list(PODS, Some(attributes.namespace), &options).await?;
    for pod in &pods.items {
        let value = pod.value().map_err(|error| Status::internal(error.to_string()))?;
        if value.get("spec").is_some_and(|spec| has_reference(spec, fields, attributes.name)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether one of these fields, at any depth of `value`, refers to an object with this name: as a
/// string (`secretName`) or by an object's `name` (`secretRef`).
fn has_reference(value: &Value, fields: &[&str], name: &str) -> bool {
    match value {
        Value::Object(map) => map.iter().any(|(key, inner)| {
            (fields.contains(&key.as_str()) && is_named(inner, name))
                || has_reference(inner, fields, name)
        }),
        Value::Array(items) => items.iter().any(|inner| has_reference(inner, fields, name)),
        _ => false,
    }
}

/// Whether the value of such a field is or has the name.
fn is_named(value: &Value, name: &str) -> bool {
    match value {
        Value::String(text) => text == name,
        Value::Object(map) => map.get("name").and_then(Value::as_str) == Some(name),
        Value::Array(items) => items.iter().any(|item| is_named(item, name)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn references_in_all_fields_of_pods_are_found() {
        let spec = json!({
            "serviceAccountName": "sa",
            "imagePullSecrets": [{"name": "pull"}],
            "volumes": [{"secret": {"secretName": "vol"}}, {"projected": {"sources": [{"secret": {"name": "proj"}}]}},
                {"configMap": {"name": "cm"}}],
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "key", "key": "k"}}}],
                "envFrom": [{"secretRef": {"name": "env"}}]}],
        });
        let secret_fields =
            ["secretName", "secretRef", "secretKeyRef", "secret", "imagePullSecrets"];
        for name in ["pull", "vol", "proj", "key", "env"] {
            assert!(has_reference(&spec, &secret_fields, name), "{name}");
        }
        assert!(!has_reference(&spec, &secret_fields, "cm"), "the name of a ConfigMap");
        assert!(!has_reference(&spec, &secret_fields, "k"), "a key in a Secret");
        assert!(has_reference(&spec, &["configMap"], "cm"));
        assert!(has_reference(&spec, &["serviceAccountName"], "sa"));
    }
}
