//! The disruption controller: computes how many pods of a PodDisruptionBudget can be evicted now.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{
    PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, time};
use pontoon_model::disruption::{self, SYNC_FAILED};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{self, SCALE};

use crate::deployment::bounds::{Rounding, resolve};
use crate::edit;
use crate::plan::{EventType, Plan};
use crate::replica_set::clamp_to_i32;

/// How long an evicted pod counts as disrupted before its deletion is seen.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// The budgets that count the pod, or all of the namespace in which a workload was scaled. A
/// definition says where its workloads have their scale, so it concerns all budgets.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    if key.is(resource::POD_DISRUPTION_BUDGETS) {
        return vec![key.clone()];
    }
    let is_pod = key.is(resource::PODS);
    let generation =
        |entry: &Option<Arc<CachedObject>>| entry.as_ref().map(|e| e.meta().generation);
    let is_scaled = || {
        generation(&change.old) != generation(&change.new)
            && (key.resource.subresource(SCALE.name).is_some()
                || key.is(resource::CUSTOM_RESOURCE_DEFINITIONS)
                || change.states().any(|state| cache.scale_paths(state).is_some()))
    };
    if !is_pod && !is_scaled() {
        return Vec::new();
    }
    let is_affected = |budget: &&Arc<PodDisruptionBudget>| {
        !is_pod || change.states().any(|pod| disruption::selects(budget, &pod.meta().labels))
    };
    let budgets = cache.list::<PodDisruptionBudget>(key.namespace.as_deref());
    let to_key = |budget: &Arc<PodDisruptionBudget>| {
        let (meta, resource) = (&budget.metadata, resource::POD_DISRUPTION_BUDGETS);
        Key::new(resource, meta.namespace.as_deref(), meta.name.as_deref().unwrap_or_default())
    };
    budgets.filter(is_affected).map(to_key).collect()
}

/// Updates the budget's status.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let namespace = key.namespace.as_deref();
    let Some(budget) = cache.get::<PodDisruptionBudget>(namespace, &key.name) else { return plan };
    let pods = selected_pods(budget, cache);
    let mut status = budget.status.clone().unwrap_or_default();
    status.observed_generation = budget.metadata.generation;
    let spec = budget.spec.clone().unwrap_or_default();
    let failure = match wanted(&spec, &pods, cache) {
        Ok(wanted) => {
            update_counts(&mut status, &wanted, &pods, now, &mut plan);
            disruption::update_condition(&mut status, now);
            None
        }
        Err(why) => {
            status.disruptions_allowed = Some(0);
            disruption::set_condition(&mut status, false, SYNC_FAILED, why.clone(), now);
            Some(format!("Failed to calculate the number of expected pods: {why}"))
        }
    };
    let patch = edit::status_patch(key, &budget.metadata, budget.status.as_ref(), &status);
    let Some(patch) = patch else { return plan };
    plan.push(patch);
    if let Some(message) = failure {
        let regarding = edit::object_reference(cache, key);
        let reason = "CalculateExpectedPodCountFailed";
        plan.event(&regarding, EventType::Warning, reason, message);
    }
    plan
}

fn selected_pods<'c>(budget: &'c PodDisruptionBudget, cache: &'c Cache) -> Vec<&'c Arc<Pod>> {
    let Some(selector) = disruption::selector(budget) else { return Vec::new() };
    let no_labels = BTreeMap::new();
    let is_selected =
        |pod: &&Arc<Pod>| selector.matches(pod.metadata.labels.as_ref().unwrap_or(&no_labels));
    let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
    let labels =
        budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    match labels.filter(|labels| !labels.is_empty()) {
        Some(labels) => cache.pods_labelled(namespace, labels).filter(is_selected).collect(),
        None => cache.list::<Pod>(Some(namespace)).filter(is_selected).collect(),
    }
}

/// The `expectedPods` and `desiredHealthy` of a budget.
struct ExpectedPods {
    expected: i32,
    /// How many of them must stay healthy.
    healthy: i32,
}

fn wanted(
    spec: &PodDisruptionBudgetSpec,
    pods: &[&Arc<Pod>],
    cache: &Cache,
) -> Result<ExpectedPods, String> {
    if let Some(max_unavailable) = &spec.max_unavailable {
        let expected = expected_by_controllers(pods, cache)?;
        let unavailable = resolve(max_unavailable, expected, Rounding::Up);
        return Ok(ExpectedPods { expected, healthy: expected.saturating_sub(unavailable).max(0) });
    }
    match &spec.min_available {
        None => Ok(ExpectedPods { expected: 0, healthy: 0 }),
        Some(IntOrString::Int(healthy)) => {
            Ok(ExpectedPods { expected: clamp_to_i32(pods.len()), healthy: *healthy })
        }
        Some(percentage) => {
            let expected = expected_by_controllers(pods, cache)?;
            Ok(ExpectedPods { expected, healthy: resolve(percentage, expected, Rounding::Up) })
        }
    }
}

/// The replicas that the controllers of the pods want. Pods without a controller do not count.
fn expected_by_controllers(pods: &[&Arc<Pod>], cache: &Cache) -> Result<i32, String> {
    let mut replicas_by_controller = BTreeMap::new();
    for pod in pods {
        let mut owners = pod.metadata.owner_references.iter().flatten();
        let Some(owner) = owners.find(|owner| owner.controller == Some(true)) else { continue };
        let Some((key, entry)) = scaled_controller(&owner.uid, cache) else {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            return Err(format!("found no controllers for pod \"{name}\""));
        };
        if !replicas_by_controller.contains_key(key) {
            replicas_by_controller.insert(key, replicas(key, entry, cache)?);
        }
    }
    Ok(replicas_by_controller.into_values().fold(0, i32::saturating_add))
}

/// The replicas in the scale of a controller.
fn replicas(key: &Key, entry: &CachedObject, cache: &Cache) -> Result<i32, String> {
    if key.resource.subresource(SCALE.name).is_some() {
        return Ok(entry.object.field("spec.replicas").parse().unwrap_or(0));
    }
    let Some((_, paths)) = cache.scale_paths(entry) else {
        return Err(format!("{} does not implement the scale subresource", key.resource));
    };
    let scale = paths.read(&entry.object.value().map_err(|e| e.to_string())?)?;
    let replicas = scale.replicas.and_then(|replicas| i32::try_from(replicas).ok());
    replicas
        .ok_or_else(|| format!("{} {:?} has no {}", key.resource, key.name, paths.spec_replicas))
}

/// The controller with this uid; for a ReplicaSet of a Deployment, which has others, too, the
/// Deployment.
fn scaled_controller<'c>(uid: &str, cache: &'c Cache) -> Option<(&'c Key, &'c Arc<CachedObject>)> {
    let (key, entry) = cache.by_uid(uid)?;
    let owner = entry.controller().filter(|_| key.is(resource::REPLICA_SETS));
    let owner = owner.and_then(|uid| cache.by_uid(uid));
    owner.filter(|(owner, _)| owner.is(resource::DEPLOYMENTS)).or(Some((key, entry)))
}

fn update_counts(
    status: &mut PodDisruptionBudgetStatus,
    wanted: &ExpectedPods,
    pods: &[&Arc<Pod>],
    now: Timestamp,
    plan: &mut Plan,
) {
    let evicted = status.disrupted_pods.take().unwrap_or_default();
    let mut disrupted: BTreeMap<String, Time> = BTreeMap::new();
    let mut healthy: i32 = 0;
    for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        if let Some(since) = evicted.get(name)
            && let Some(left) = time_to_deletion(pod, since, now)
        {
            plan.requeue_in(left.unsigned_abs());
            disrupted.insert(name.to_owned(), since.clone());
        } else if pod.is_ready() {
            healthy = healthy.saturating_add(1);
        }
    }
    let allowed = healthy.saturating_sub(wanted.healthy).max(0);
    status.current_healthy = Some(healthy);
    status.desired_healthy = Some(wanted.healthy);
    status.expected_pods = Some(wanted.expected);
    status.disruptions_allowed = Some(if wanted.expected > 0 { allowed } else { 0 });
    status.disrupted_pods = (!disrupted.is_empty()).then_some(disrupted);
}

/// How long the deletion of an evicted pod may still take; `None` if it seems not to be deleted, or
/// if this is another pod with its name.
fn time_to_deletion(pod: &Pod, evicted: &Time, now: Timestamp) -> Option<SignedDuration> {
    if pod.metadata.creation_timestamp.as_ref().is_some_and(|created| created > evicted) {
        return None;
    }
    let left = DELETION_TIMEOUT - time::age(evicted.0, now);
    (left > SignedDuration::ZERO).then_some(left)
}
