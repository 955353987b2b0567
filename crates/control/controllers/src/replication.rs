//! The controller of replicated volumes. It feeds the nodes' reports to the
//! [authority](pontoon_replication::authority), chooses the nodes of copies, and has the
//! PersistentVolume and its pods follow the writer.

pub mod placement;
mod pods;
mod record;

use std::path::Path;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::names::{
    ANNOTATION_MOVE_TO, ANNOTATION_REPLICATION, ANNOTATION_VOLUMES_DIRECTORY, LABEL_HOSTNAME,
};
use pontoon_model::replicated::{self, Phase, Replication};
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::{self, VolumeState};
use serde_json::{Value, json};

use crate::plan::{EventType, Plan, PlanAction};
use crate::{edit, fencing};
pub(crate) use pods::{nodes_for_pod, request_move};

/// The replicated volumes that the change is about, or that a changed node or pod has.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    let volumes: Vec<&PersistentVolume> = if key.is(PERSISTENT_VOLUMES) {
        cache.get(None, &key.name).map(|volume| &**volume).into_iter().collect()
    } else if key.is(NODES) {
        cache.related(&Relation::On(key.name.clone())).map(|volume| &**volume).collect()
    } else {
        let pods = change.states().filter_map(|state| state.get::<Pod>());
        pods.flat_map(|pod| volumes_of(cache, pod)).collect()
    };

    let has_record = |volume: &&PersistentVolume| {
        volume
            .metadata
            .annotations
            .as_ref()
            .is_some_and(|it| it.contains_key(ANNOTATION_REPLICATION))
    };
    let names = volumes.into_iter().filter(has_record).flat_map(|volume| &volume.metadata.name);
    names.map(|name| Key::new(PERSISTENT_VOLUMES, None, name)).collect()
}

pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(volume) = cache.get::<PersistentVolume>(None, &key.name) else { return plan };
    let Some(old) = Replication::of(volume) else { return plan };

    let mut new = old.clone();
    if let Some(after) = record::advance(now, cache, volume, &mut new) {
        plan.requeue_in(after);
    }

    let (before, mut after) = (edit::to_json(&**volume), edit::to_json(&**volume));
    let mut arrival = None;
    if replicated::is_replicated(volume) {
        arrival = follow_writer(cache, volume, &new, &mut after);
        new.moved = arrival.as_ref().map(|_| now).or(new.moved);
        write_state(cache, volume, &new, &mut after);
    }
    let wish = pods::wanted_move(cache, volume, &new).filter(|_| arrival.is_none());
    after["metadata"]["annotations"][ANNOTATION_MOVE_TO] = json!(wish);
    if new != old {
        new.write_to(&mut after);
    }

    match edit::difference(&before, &after) {
        Some(mut patch) => {
            patch["metadata"]["resourceVersion"] = json!(volume.metadata.resource_version);
            plan.push(PlanAction::Relocate { key: key.clone(), patch });
            if let Some((node, claim)) = arrival.zip(claim_key(volume)) {
                let message = format!("The volume is now on node {node}");
                let claim = edit::object_reference(cache, &claim);
                plan.event(&claim, EventType::Normal, "VolumeMoved", message);
            }
        }
        None => pods::evict_left_behind(cache, volume, &old, &mut plan),
    }
    plan
}

/// Whether the authority should not wait for the node. A node whose daemon is down still writes.
pub fn is_down(cache: &Cache, node: &str) -> bool {
    cache.is_lost(node) || fencing::is_out_of_service(cache, node)
}

/// Points the volume at a new writer that has mounted it, and returns that node.
fn follow_writer(
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &Replication,
    edited: &mut Value,
) -> Option<String> {
    let writer = &replication.record.writer;
    replication.current_report(writer)?.mounted?;
    let is_elsewhere = volumes::only_node(volume) != Some(writer) && replication.recovery.is_none();
    let annotations = cache.node(writer)?.metadata.annotations.as_ref()?;
    let directory = annotations.get(ANNOTATION_VOLUMES_DIRECTORY).filter(|_| is_elsewhere)?;

    let path = replicated::data_path(Path::new(directory), volume.metadata.name.as_ref()?);
    edited["spec"]["local"]["path"] = json!(path);
    // A hold has an expression of its own, which stays.
    let term = edited.pointer_mut("/spec/nodeAffinity/required/nodeSelectorTerms/0")?;
    for expression in term["matchExpressions"].as_array_mut()? {
        if expression["key"] == LABEL_HOSTNAME && expression["operator"] == "In" {
            expression["values"] = json!([writer]);
        }
    }
    Some(writer.clone())
}

/// Says what the node of a local volume would report, which binds, resizes and deletes the volume.
fn write_state(
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &Replication,
    edited: &mut Value,
) {
    let (record, old) = (&replication.record, VolumeState::of(volume));
    let mounted = replication.current_report(&record.writer).and_then(|copy| copy.mounted);
    let has_size = mounted >= u64::try_from(volumes::capacity(volume)).ok();
    let capacity = edited["spec"]["capacity"]["storage"].as_str().filter(|_| has_size);

    let claim = claim_key(volume).unwrap_or_else(|| Key::new(PERSISTENT_VOLUME_CLAIMS, None, ""));
    let problem = match record.phase {
        Phase::Off => replication.retired.iter().find(|node| is_down(cache, node)).map(|node| {
            format!(
                "node {node} does not respond; it gives up its copy when it is back, or removed"
            )
        }),
        _ => {
            let trouble = replication.trouble(&claim.name, |node| is_down(cache, node));
            trouble.map(|it| it.message).or_else(|| useless_mirror(cache, &claim, replication))
        }
    };
    let removed = record.phase == Phase::Off && replication.retired.is_empty();

    let size = capacity.map(str::to_owned).or(old.size);
    for (name, value) in (VolumeState { size, unlimited: None, problem, removed }).annotations() {
        edited["metadata"]["annotations"][name] = json!(value);
    }
}

fn useless_mirror(cache: &Cache, claim: &Key, replication: &Replication) -> Option<String> {
    let mirror = replication.current_mirror()?;
    let why = crate::volumes::why_pods_avoid(cache, mirror, claim.namespace(), &claim.name)?;
    Some(format!("its pods could not fail over to the copy on node {mirror}: {why}"))
}

fn claim_key(volume: &PersistentVolume) -> Option<Key> {
    crate::volumes::owner_key(volume)
}

/// The volumes that the pod's claims are bound to.
fn volumes_of<'c>(cache: &'c Cache, pod: &Pod) -> Vec<&'c PersistentVolume> {
    let volume = |name: String| {
        let claim = cache.get::<PersistentVolumeClaim>(pod.metadata.namespace.as_deref(), &name)?;
        cache.get::<PersistentVolume>(None, volumes::volume_name(claim)?).map(|volume| &**volume)
    };
    volumes::claim_names(pod).filter_map(volume).collect()
}

#[cfg(test)]
mod tests;
