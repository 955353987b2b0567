//! Pod Security admission: pods must meet the level of their namespace, whoever writes them, and
//! clients are warned of templates whose pods would not.

use std::collections::BTreeMap;

use pontoon_model::names::LABEL_DOCKER_CONTAINER;
use pontoon_model::object::Object;
use pontoon_model::pod_security::{
    AUDIT_ENFORCED, AUDIT_VIOLATIONS, CheckedPod, Policy, is_significant_update,
};
use pontoon_model::resource::{NAMESPACES, NODES, PODS, Resource};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde::Deserialize;
use serde_json::Value;

use crate::admission::caller::Caller;
use crate::options::{ListOptions, WrittenPart};
use crate::storage::Storage;

/// How many pods are checked when a namespace gets a stricter level.
const CHECKED_PODS_MAX: u64 = 3000;

/// Whether Pod Security looks at the objects of a resource.
pub(crate) fn applies_to(resource: &Resource) -> bool {
    resource.pod_spec.is_some() || resource == NAMESPACES
}

/// Pod Security for the writes of one caller.
pub(crate) struct PodSecurity<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) caller: &'s Caller,
}

impl PodSecurity<'_> {
    /// Admits a valid new object in this namespace.
    pub(crate) fn admit_new(
        &self,
        resource: &'static Resource,
        object: &Value,
        namespace: Option<&Object>,
    ) -> Result<(), Status> {
        if is_mirror(resource, object) {
            // A node runs its containers whatever the level is, and no node runs a mirror.
            let is_of_node = self.caller.client().is_none() && !has_controller(object);
            if is_of_node { Ok(()) } else { Err(reserved_label(object)) }
        } else if resource == NAMESPACES {
            check_labels(object, &policy_of(object), &Policy::default())
        } else if let Some(namespace) = namespace.filter(|_| resource.pod_spec.is_some()) {
            self.check_pod(resource, object, None, &Policy::of(&namespace.meta.labels))
        } else {
            Ok(())
        }
    }

    /// Admits a valid update.
    pub(crate) async fn admit_update(
        &self,
        resource: &'static Resource,
        sub: WrittenPart,
        new: &Value,
        old: &Value,
    ) -> Result<(), Status> {
        match (is_mirror(resource, old), is_mirror(resource, new)) {
            (false, true) => return Err(reserved_label(new)),
            // A client's ephemeral container does run.
            (true, true) if self.caller.client().is_none() => return Ok(()),
            _ => {}
        }
        if sub == WrittenPart::Status {
            return Ok(());
        }
        if resource == NAMESPACES {
            return self.admit_namespace_update(new, old).await;
        }
        let is_checked = match resource == PODS {
            true => is_significant_update(new, old),
            false => {
                resource.pod_spec.is_some()
                    && sub == WrittenPart::None
                    && self.caller.client().is_some()
            }
        };
        if !is_checked {
            return Ok(());
        }
        // The transaction of an update does not depend on the namespace.
        let namespace = new["metadata"]["namespace"].as_str().unwrap_or_default();
        match self.storage.load(NAMESPACES, None, namespace, Read::Linearizable).await {
            Ok(namespace) => {
                self.check_pod(resource, new, Some(old), &Policy::of(&namespace.meta.labels))
            }
            // What a namespace has left behind must remain removable.
            Err(status) if status.is_not_found() => Ok(()),
            Err(status) => Err(status),
        }
    }

    /// Checks a pod, or the template of a workload.
    fn check_pod(
        &self,
        resource: &'static Resource,
        object: &Value,
        old: Option<&Value>,
        policy: &Policy,
    ) -> Result<(), Status> {
        let pod = CheckedPod::in_object(resource, object);
        let Some(pod) = pod.filter(|_| !policy.allows_everything()) else { return Ok(()) };
        // Within the cluster, whatever no controller writes comes from a node or from Docker's API.
        let refuses_templates = self
            .caller
            .client()
            .map_or_else(|| !has_controller(object), |client| client.refuses_templates);
        let is_enforced = resource == PODS
            || (refuses_templates
                && old.and_then(|old| CheckedPod::in_object(resource, old)) != Some(pod));
        let refusal = is_enforced.then(|| policy.enforce.violated_by(&pod)).flatten();
        if let Some(client) = self.caller.client() {
            let would_violate = |violations: String| format!("would violate {violations}");
            let enforced = is_enforced.then(|| (AUDIT_ENFORCED, policy.enforce.to_string()));
            let audited = policy.audit.violated_by(&pod).map(would_violate);
            let audited = audited.map(|text| (AUDIT_VIOLATIONS, text));
            let warning = policy.warn.violated_by(&pod).filter(|_| refusal.is_none());
            warning.map(would_violate).into_iter().for_each(|warning| client.warn(warning));
            for (key, text) in enforced.into_iter().chain(audited) {
                client.annotate(key.to_owned(), text);
            }
        }
        refusal.map_or(Ok(()), |violations| {
            Err(Status::forbidden(resource, name_of(object), &format!("violates {violations}")))
        })
    }

    /// Validates the labels, and warns of the pods that a stricter level would have refused.
    async fn admit_namespace_update(&self, new: &Value, old: &Value) -> Result<(), Status> {
        let (policy, old_policy) = (policy_of(new), policy_of(old));
        check_labels(new, &policy, &old_policy)?;
        let is_stricter = policy.enforce.may_be_stricter_than(old_policy.enforce);
        let Some(client) = self.caller.client().filter(|_| is_stricter) else { return Ok(()) };
        let options = ListOptions { limit: CHECKED_PODS_MAX, ..ListOptions::default() };
        let pods = self.storage.list(PODS, Some(name_of(new)), &options).await?;
        let values = pods.items.iter().filter_map(|pod| pod.value_and_managed_fields().ok());
        let mut warnings = policy.enforce.warnings_about(name_of(new), values.map(|(pod, _)| pod));
        if pods.continue_token.is_some() {
            let what = format!("only checked against the first {CHECKED_PODS_MAX} existing pods");
            warnings.insert(0, format!("new PodSecurity enforce level {what}"));
        }
        warnings.into_iter().for_each(|warning| client.warn(warning));
        Ok(())
    }
}

/// Whether the object is a pod that only shows a container of `docker run`.
fn is_mirror(resource: &Resource, object: &Value) -> bool {
    resource == PODS && !object["metadata"]["labels"][LABEL_DOCKER_CONTAINER].is_null()
}

fn reserved_label(pod: &Value) -> Status {
    let why = format!(
        "the label {LABEL_DOCKER_CONTAINER} is only for the containers of `docker run`; remove it"
    );
    Status::forbidden(PODS, name_of(pod), &why)
}

/// Whether something other than a node owns the object.
fn has_controller(object: &Value) -> bool {
    let mut owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    owners.any(|owner| owner["kind"] != NODES.kind)
}

/// Rejects invalid labels, unless the namespace had the same before.
fn check_labels(namespace: &Value, policy: &Policy, old: &Policy) -> Result<(), Status> {
    if policy.invalid_labels.is_empty() || policy.invalid_labels == old.invalid_labels {
        return Ok(());
    }
    Err(Status::invalid(NAMESPACES, name_of(namespace), policy.invalid_labels.clone()))
}

fn policy_of(namespace: &Value) -> Policy {
    Policy::of(&BTreeMap::deserialize(&namespace["metadata"]["labels"]).unwrap_or_default())
}

fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}
