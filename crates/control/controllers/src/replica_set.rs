//! The ReplicaSet controller: keeps the number of pods at `spec.replicas`. ReplicationControllers
//! use the same functions.

pub(crate) mod failure;
mod free_slots;
pub(crate) mod ranking;
mod slot_sync;
mod stranded;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::Metadata;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use pontoon_cache::{Cache, CacheChange, Cached, Key};
use pontoon_model::names::ANNOTATION_SLOTS;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_scheduler::requirement::{LabelMatcher, Labels};

use crate::availability;
use crate::claim::{ControllerRefManager, new_orphan};
use crate::edit;
use crate::failover;
use crate::generated_name;
use crate::plan::{EventType, Plan, PlanAction};
use crate::pod_template;
use crate::slots;

/// The maximum number of pods that one plan creates or deletes.
pub(crate) const MAX_BURST: usize = 500;

/// What the specifications of ReplicaSets and ReplicationControllers have in common.
pub(crate) struct ReplicaSpec<'a> {
    pub(crate) selector: &'a LabelSelector,
    pub(crate) replicas: Option<i32>,
    pub(crate) min_ready_seconds: Option<i32>,
    pub(crate) template: Option<&'a PodTemplateSpec>,
}

/// What their statuses have in common: the numbers of pods that are not terminating.
pub(crate) struct ReplicaCounts {
    pub(crate) existing: i32,
    /// The pods with all labels of the template.
    pub(crate) fully_labelled: i32,
    pub(crate) ready: i32,
    pub(crate) available: i32,
}

/// The ReplicaSets that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let selector = |rs: &ReplicaSet| LabelMatcher::from(&rs.spec.selector);
    let mut keys = affected_sets::<ReplicaSet>(change, cache, selector);
    keys.extend(slot_sync::successors(change, cache));
    keys
}

/// The changed object if it is of the kind `K`. For a pod, those that control it or may adopt it.
/// Otherwise those whose pods may be stranded now, or no longer.
pub(crate) fn affected_sets<K: Cached + Metadata<Ty = ObjectMeta>>(
    change: &CacheChange,
    cache: &Cache,
    selector: impl Fn(&K) -> LabelMatcher,
) -> Vec<Key> {
    if change.key.is(K::RESOURCE) {
        return vec![change.key.clone()];
    }
    let mut keys = Vec::new();
    if change.key.is(resource::PODS) {
        keys = change.controllers(K::RESOURCE, cache);
    }
    for pod in failover::affected_pods(change, cache) {
        let controller = cache.entry(&Key::of_pod(pod)).and_then(|pod| pod.controller());
        let controller = controller.and_then(|uid| cache.by_uid(uid)).map(|(key, _)| key);
        keys.extend(controller.filter(|key| key.is(K::RESOURCE)).cloned());
    }
    if let Some(orphan) = new_orphan(change).filter(|_| change.key.is(resource::PODS)) {
        let namespace = change.key.namespace.as_deref();
        for set in cache.list::<K>(namespace) {
            if selector(set).matches(&orphan.meta().labels) {
                let name = set.metadata().name.as_deref().unwrap_or_default();
                keys.push(Key::new(K::RESOURCE, namespace, name));
            }
        }
    }
    keys.sort();
    keys.dedup();
    keys
}

/// Creates or deletes pods, and updates the status.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(rs) = cache.get::<ReplicaSet>(key.namespace.as_deref(), &key.name) else {
        return plan;
    };
    let spec = ReplicaSpec {
        selector: &rs.spec.selector,
        replicas: rs.spec.replicas,
        min_ready_seconds: rs.spec.min_ready_seconds,
        template: rs.spec.template.as_ref(),
    };
    let counts = sync_pods(now, key, &rs.metadata, &spec, cache, &mut plan);
    let status = ReplicaSetStatus {
        terminating_replicas: Some(count_terminating(&rs.metadata, cache)),
        ..rs.status.clone().unwrap_or_default()
    };
    update_status(key, &rs.metadata, rs.status.as_ref(), status, &counts, &mut plan);
    plan
}

/// Updates the status from `old` to `new` with these counts. A ReplicationController passes its
/// status as that of a ReplicaSet.
pub(crate) fn update_status(
    key: &Key,
    meta: &ObjectMeta,
    old: Option<&ReplicaSetStatus>,
    new: ReplicaSetStatus,
    counts: &ReplicaCounts,
    plan: &mut Plan,
) {
    let mut status = ReplicaSetStatus {
        replicas: counts.existing,
        fully_labeled_replicas: Some(counts.fully_labelled),
        ready_replicas: Some(counts.ready),
        available_replicas: Some(counts.available),
        observed_generation: meta.generation,
        ..new
    };
    failure::remove_if_solved(plan, &mut status);
    let patch = edit::status_patch(key, meta, old, &status);
    plan.report_status(patch, counts.existing > 0);
}

/// Creates missing pods, or deletes surplus ones. Returns the numbers before that.
pub(crate) fn sync_pods(
    now: Timestamp,
    key: &Key,
    meta: &ObjectMeta,
    spec: &ReplicaSpec<'_>,
    cache: &Cache,
    plan: &mut Plan,
) -> ReplicaCounts {
    let claim = ControllerRefManager::new(key, meta, spec.selector);
    let mut pods: Vec<Arc<Pod>> = claim.claim(cache, plan);
    pods.retain(|p| p.keeps_its_place());
    if meta.deletion_timestamp.is_none() {
        plan.subject = Some(Box::new(edit::object_reference(cache, key)));
        let desired = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
        stranded::take_out(now, key, &mut pods, desired, cache, plan);
        if let Some(assigned) = slots::in_annotation(meta, ANNOTATION_SLOTS) {
            slot_sync::sync(key, meta, &assigned, &pods, cache, plan);
        } else if pods.len() < desired {
            let slots = free_slots::next_slots(meta, &pods, desired, cache);
            create_pods(key, meta, &slots, cache, plan);
        } else if pods.len() > desired {
            delete_excess_pods(now, key, &pods, desired, cache, plan);
        }
    }
    count_pods(now, spec, &pods, plan)
}

/// Creates a pod in each of these slots.
fn create_pods(key: &Key, meta: &ObjectMeta, slots: &[u32], cache: &Cache, plan: &mut Plan) {
    let Some(entry) = cache.entry(key) else { return };
    let mut template = pod_template::of_controlled(entry);
    if entry.meta().annotations.contains_key(ANNOTATION_SLOTS) {
        pod_template::set_update_order(&mut template, slot_sync::stops_first(meta));
    }
    let uid = meta.uid.as_deref().unwrap_or_default();
    let regarding = edit::object_reference(cache, key);
    let any_node = "";
    let names = generated_name::next_pod_names(cache, key, uid, any_node);
    for (slot, name) in slots.iter().take(MAX_BURST).zip(names) {
        plan.push(pod_template::create_pod_in_slot(&template, &name, *slot, key, uid));
        let message = format!("Created pod: {name}");
        plan.event(&regarding, EventType::Normal, "SuccessfulCreate", message);
    }
    if slots.len() > MAX_BURST {
        plan.requeue_in(Duration::ZERO);
    }
}

fn delete_excess_pods(
    now: Timestamp,
    key: &Key,
    pods: &[Arc<Pod>],
    desired: usize,
    cache: &Cache,
    plan: &mut Plan,
) {
    let excess = pods.len() - desired;
    // If all are deleted, it does not matter which come first.
    let chosen: Vec<&Arc<Pod>> = match desired {
        0 => pods.iter().take(MAX_BURST).collect(),
        _ => ranking::pods_to_delete(now, pods, excess.min(MAX_BURST)),
    };
    delete_pods(key, &chosen, cache, plan);
    if excess > MAX_BURST {
        plan.requeue_in(Duration::ZERO);
    }
}

fn delete_pods(key: &Key, pods: &[&Arc<Pod>], cache: &Cache, plan: &mut Plan) {
    let regarding = edit::object_reference(cache, key);
    for pod in pods {
        plan.push(delete_pod(pod));
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let message = format!("Deleted pod: {name}");
        plan.event(&regarding, EventType::Normal, "SuccessfulDelete", message);
    }
}

/// Deletes a pod within its grace period, or one second if that is 0: the API server would remove
/// the pod at once, and another could take its place while its containers still run.
pub(crate) fn delete_pod(pod: &Pod) -> PlanAction {
    let own_grace_period = pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds);
    pod_deletion(pod, (own_grace_period == Some(0)).then_some(1))
}

/// Deletes a pod immediately, without waiting for its node.
pub(crate) fn force_delete_pod(pod: &Pod) -> PlanAction {
    let no_grace_period = Some(0);
    pod_deletion(pod, no_grace_period)
}

fn pod_deletion(pod: &Pod, grace_seconds: Option<i64>) -> PlanAction {
    let meta = &pod.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    PlanAction::Delete {
        key: Key::new(resource::PODS, meta.namespace.as_deref(), name),
        uid: meta.uid.clone().unwrap_or_default(),
        grace_seconds,
        propagation: None,
        only_if_absent: Vec::new(),
    }
}

/// Counts the pods. The key is requeued for the time when the next pod becomes available.
fn count_pods(
    now: Timestamp,
    spec: &ReplicaSpec<'_>,
    pods: &[Arc<Pod>],
    plan: &mut Plan,
) -> ReplicaCounts {
    let min_ready_seconds = spec.min_ready_seconds.unwrap_or(0);
    let template_meta = spec.template.and_then(|t| t.metadata.as_ref());
    let template_labels = template_meta.and_then(|m| m.labels.clone()).unwrap_or_default();
    let has_template_labels = |pod: &&Arc<Pod>| {
        let no_labels = Labels::new();
        let pod_labels = pod.metadata.labels.as_ref().unwrap_or(&no_labels);
        template_labels.iter().all(|(k, v)| pod_labels.get(k) == Some(v))
    };
    let mut available = 0;
    for pod in pods {
        match availability::available_in(pod, min_ready_seconds, now) {
            Some(left) if left.is_zero() => available += 1,
            Some(left) => plan.requeue_in(left.unsigned_abs()),
            None => {}
        }
    }
    ReplicaCounts {
        existing: clamp_to_i32(pods.len()),
        fully_labelled: clamp_to_i32(pods.iter().filter(has_template_labels).count()),
        ready: clamp_to_i32(pods.iter().filter(|p| p.is_ready()).count()),
        available,
    }
}

/// The number of pods that are being stopped.
fn count_terminating(meta: &ObjectMeta, cache: &Cache) -> i32 {
    let pods = cache.controlled::<Pod>(meta.uid.as_deref().unwrap_or_default());
    let is_stopping = |pod: &&Arc<Pod>| pod.is_terminating() && !pod.is_finished();
    clamp_to_i32(pods.filter(is_stopping).count())
}

/// A number for API fields, which are `i32`.
pub(crate) fn clamp_to_i32(n: usize) -> i32 {
    i32::try_from(n).unwrap_or(i32::MAX)
}
