//! The Deployment controller: keeps a ReplicaSet for each version of the pod template (a revision),
//! and replaces the pods of old revisions by scaling the ReplicaSets.

pub(crate) mod bounds;
pub(crate) mod revision;
mod rolling;
mod rollout;
mod scaling;
mod slotted;
mod status;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::resource;
use pontoon_scheduler::requirement::LabelMatcher;

use crate::plan::Plan;
use crate::swarm_update::SwarmUpdate;
use rollout::Rollout;

/// The Deployments that a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(resource::DEPLOYMENTS) {
        return vec![change.key.clone()];
    }
    let mut keys: Vec<Key> = if change.key.is(resource::NODES) {
        owners_of_constrained_pods(change, cache)
    } else {
        // The Deployment is reconciled as soon as a pod of its ReplicaSet changes. Waiting for the
        // ReplicaSet's status would delay it.
        let sets = change.controllers(resource::REPLICA_SETS, cache);
        let of_sets =
            sets.iter().filter_map(|set| owner_of(cache.entry(set)?.controller()?, cache));
        of_sets.chain(change.controllers(resource::DEPLOYMENTS, cache)).collect()
    };
    if change.key.is(resource::REPLICA_SETS) {
        keys.extend(adopters(change, cache));
    }
    keys.sort();
    keys.dedup();
    keys
}

/// The Deployment with this uid, or that controls the ReplicaSet with this uid.
fn owner_of(controller: &str, cache: &Cache) -> Option<Key> {
    let (key, entry) = cache.by_uid(controller)?;
    if key.is(resource::DEPLOYMENTS) {
        return Some(key.clone());
    }
    let (deployment, _) = cache.by_uid(entry.controller()?)?;
    Some(deployment.clone()).filter(|key| key.is(resource::DEPLOYMENTS))
}

/// The Deployments that have to move pods from a node if it does not meet the constraints of their
/// Docker service any more.
fn owners_of_constrained_pods(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let labels = |state: &Option<Arc<CachedObject>>| {
        state.as_ref().map(|node| (node.meta().labels.clone(), node.meta().annotations.clone()))
    };
    if labels(&change.old) == labels(&change.new) {
        return Vec::new();
    }
    let is_task = |pod: &&Arc<Pod>| {
        let labels = pod.metadata.labels.as_ref();
        labels.is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE))
    };
    let pods = cache.pods_on(&change.key.name).filter(is_task);
    let owners = pods.flat_map(|pod| pod.metadata.owner_references.iter().flatten());
    owners.filter_map(|owner| owner_of(&owner.uid, cache)).collect()
}

/// The Deployments whose selector matches a ReplicaSet without a controller.
fn adopters(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let Some(new) = change.new.as_ref().filter(|e| e.controller().is_none()) else {
        return Vec::new();
    };
    let namespace = change.key.namespace.as_deref();
    let matching = cache
        .list::<Deployment>(namespace)
        .filter(|d| LabelMatcher::from(&d.spec.selector).matches(&new.meta().labels));
    let name = |d: &Deployment| d.metadata.name.clone().unwrap_or_default();
    matching.map(|d| Key::new(resource::DEPLOYMENTS, namespace, &name(d))).collect()
}

/// Takes the next step of a rollout, or scales the ReplicaSets.
pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let Some(deployment) = cache.get::<Deployment>(key.namespace.as_deref(), &key.name) else {
        return Plan::none();
    };
    let spec = &deployment.spec;
    let is_terminating = deployment.metadata.deletion_timestamp.is_some();
    let mut rollout = Rollout::read(now, key, cache, deployment, spec);
    if is_terminating {
        rollout.sync_status();
        return rollout.plan;
    }
    rollout.sync_revision();
    // A plan patches an object only once: if it changes the annotations of a ReplicaSet, the next
    // plan scales it.
    if rollout.plan.is_empty() {
        let is_complete = match SwarmUpdate::of(&deployment.metadata, || rollout.template()) {
            Some(swarm_update) => slotted::step(&mut rollout, swarm_update),
            None => {
                update(&mut rollout);
                spec.paused != Some(true) && rollout.is_complete()
            }
        };
        // Old revisions are kept for a rollback until the new one is complete.
        if rollout.plan.is_empty() && is_complete {
            rollout.delete_old_revisions();
        }
    }
    rollout.sync_status();
    rollout.plan
}

/// Takes the next step of a rollout as in Kubernetes, or scales the ReplicaSets.
fn update(rollout: &mut Rollout<'_>) {
    if rollout.withdraw_slots() {
        return;
    }
    if rollout.spec.paused == Some(true) || rollout.needs_resize() {
        rollout.resize();
    } else if !rollout.bounds.is_rolling {
        recreate(rollout);
    } else if rollout.new.is_none() {
        rollout.create_new_replica_set();
    } else {
        rollout.rolling_update_step();
    }
}

/// The next step of the strategy Recreate: stops all old pods before it starts new ones.
fn recreate(rollout: &mut Rollout<'_>) {
    if rollout.scale_old_to_zero() || rollout.has_running_old_pods() {
        return;
    }
    if rollout.new.is_none() {
        rollout.create_new_replica_set();
    } else {
        rollout.scale_new_replica_set();
    }
}
