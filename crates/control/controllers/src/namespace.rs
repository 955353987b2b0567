//! The namespace controller: deletes the objects in terminating namespaces. Pods are deleted first,
//! so that Secrets and other objects that they use exist until they have ended.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, NamespaceStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::conditions::{self, ConditionStatus};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::Resource;
use pontoon_model::{names, resource};
use serde_json::json;

use crate::edit;
use crate::plan::{PatchedPart, Plan, PlanAction, Propagation};

/// The namespace, or the terminating namespace of another object.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::NAMESPACES) {
        return vec![change.key.clone()];
    }
    let key = Key::new(resource::NAMESPACES, None, change.key.namespace());
    let is_terminating = cache.entry(&key).is_some_and(|e| e.meta().is_terminating());
    is_terminating.then_some(key).into_iter().collect()
}

/// Deletes the content of a terminating namespace, and removes its finalizer once it is empty.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(namespace) = cache.get::<Namespace>(None, &key.name) else { return plan };
    let finalizers = namespace.spec.as_ref().and_then(|s| s.finalizers.as_ref());
    let has_finalizer =
        finalizers.is_some_and(|f| f.iter().any(|f| f == names::FINALIZER_KUBERNETES));
    let Some(deleted) = namespace.metadata.deletion_timestamp.as_ref().filter(|_| has_finalizer)
    else {
        return plan;
    };
    let has_pods = cache.entries(resource::PODS, Some(&key.name)).next().is_some();
    let mut content = NamespaceContent::default();
    // While there are pods, everything else stays.
    let deletable = |r: &&'static Resource| !has_pods || *r == resource::PODS;
    for resource in namespaced_resources(cache).filter(deletable) {
        for (object, entry) in cache.entries(resource, Some(&key.name)) {
            content.add(resource, &entry.meta().finalizers);
            if !entry.meta().is_terminating() {
                // The dependents go, too, whatever the object's finalizers ask for.
                let (uid, policy) = (entry.meta().uid.clone(), Some(Propagation::Background));
                plan.push(PlanAction::delete_with(object.clone(), uid, policy));
            }
        }
    }
    if !content.objects.is_empty() {
        if has_pods {
            let grace_period = Duration::from_secs(grace_seconds(cache, &key.name));
            let elapsed = Duration::try_from(now.duration_since(deleted.0)).unwrap_or_default();
            match grace_period.checked_sub(elapsed).filter(|left| !left.is_zero()) {
                Some(left) => plan.requeue_in(left),
                None if content.finalizers.is_empty() => {
                    content.has_overdue_pods_in = Some(key.name.clone());
                }
                // Pods with finalizers may stay for any time.
                None => {}
            }
        }
        let status = status(now, namespace, &content);
        let old = namespace.status.as_ref();
        plan.actions.extend(edit::status_patch(key, &namespace.metadata, old, &status));
        return plan;
    }
    // The cache may be stale, so the last deletion lists the objects in the store. If it finds any,
    // the plan ends there, and the namespace keeps its finalizer until the next one.
    plan.push(PlanAction::DeleteAll { namespace: key.name.clone() });
    let other_finalizers: Vec<_> =
        finalizers.into_iter().flatten().filter(|f| *f != names::FINALIZER_KUBERNETES).collect();
    let patch = json!({"spec": {"finalizers": other_finalizers}});
    plan.push(edit::conditional_patch(key, &namespace.metadata, PatchedPart::Finalize, patch));
    plan
}

/// The longest grace period of the pods that still run.
fn grace_seconds(cache: &Cache, namespace: &str) -> u64 {
    let pods = cache.list::<Pod>(Some(namespace)).filter(|pod| !pod.is_finished());
    let grace_periods = pods.filter_map(|pod| pod.spec.as_ref()?.termination_grace_period_seconds);
    grace_periods.max().and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0)
}

fn namespaced_resources(cache: &Cache) -> impl Iterator<Item = &'static Resource> {
    cache.registry.stored().filter(|r| r.namespaced)
}

/// The remaining content of a namespace.
#[derive(Default)]
struct NamespaceContent {
    /// The number of objects of each resource, such as `pods.` or `deployments.apps`.
    objects: BTreeMap<String, usize>,
    /// The number of objects with each finalizer.
    finalizers: BTreeMap<String, usize>,
    /// The name of the namespace, if its pods still run after their grace periods.
    has_overdue_pods_in: Option<String>,
}

impl NamespaceContent {
    fn add(&mut self, resource: &Resource, finalizers: &[String]) {
        *self.objects.entry(format!("{}.{}", resource.plural, resource.group)).or_default() += 1;
        for finalizer in finalizers {
            *self.finalizers.entry(finalizer.clone()).or_default() += 1;
        }
    }

    /// Kubernetes' conditions of a terminating namespace, still without their times. The first two
    /// are always False, because this cluster has no discovery that could fail.
    fn conditions(&self) -> [NamespaceCondition; 5] {
        [
            false_condition(
                "NamespaceDeletionDiscoveryFailure",
                "ResourcesDiscovered",
                "All resources successfully discovered",
            ),
            false_condition(
                "NamespaceDeletionGroupVersionParsingFailure",
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            self.deletion_failure(),
            true_condition(
                "NamespaceContentRemaining",
                "SomeResourcesRemain",
                format!("Some resources are remaining: {}", describe_counts(&self.objects, "has")),
            ),
            self.remaining_finalizers(),
        ]
    }

    fn deletion_failure(&self) -> NamespaceCondition {
        let kind = "NamespaceDeletionContentFailure";
        match &self.has_overdue_pods_in {
            None => false_condition(
                kind,
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
            Some(namespace) => true_condition(
                kind,
                "ContentDeletionFailed",
                format!(
                    "Failed to delete all resource types, 1 remaining: unexpected items still remain in namespace: \
                     {namespace} for gvr: /v1, Resource=pods"
                ),
            ),
        }
    }

    fn remaining_finalizers(&self) -> NamespaceCondition {
        let kind = "NamespaceFinalizersRemaining";
        if self.finalizers.is_empty() {
            let message = "All content-preserving finalizers finished";
            return false_condition(kind, "ContentHasNoFinalizers", message);
        }
        let finalizers = describe_counts(&self.finalizers, "in");
        let message =
            format!("Some content in the namespace has finalizers remaining: {finalizers}");
        true_condition(kind, "SomeFinalizersRemain", message)
    }
}

/// A list such as `configmaps. has 2 resource instances, secrets. has 1 resource instances`, as
/// Kubernetes writes it.
fn describe_counts(counts: &BTreeMap<String, usize>, verb: &str) -> String {
    let entries = counts.iter().map(|(name, n)| format!("{name} {verb} {n} resource instances"));
    entries.collect::<Vec<_>>().join(", ")
}

fn true_condition(kind: &str, reason: &str, message: String) -> NamespaceCondition {
    NamespaceCondition {
        type_: kind.to_owned(),
        status: ConditionStatus::True.to_string(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: None,
    }
}

fn false_condition(kind: &str, reason: &str, message: &str) -> NamespaceCondition {
    let condition = true_condition(kind, reason, message.to_owned());
    NamespaceCondition { status: ConditionStatus::False.to_string(), ..condition }
}

/// The namespace's status with the conditions for its content. A condition keeps its transition
/// time as long as its status does not change.
fn status(now: Timestamp, namespace: &Namespace, content: &NamespaceContent) -> NamespaceStatus {
    let mut status = namespace.status.clone().unwrap_or_default();
    status.phase = Some("Terminating".to_owned());
    for condition in content.conditions() {
        let condition = NamespaceCondition { last_transition_time: Some(Time(now)), ..condition };
        conditions::set(status.conditions.get_or_insert_default(), condition);
    }
    status
}
