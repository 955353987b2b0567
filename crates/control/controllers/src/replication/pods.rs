//! A replicated volume and its pods: each goes where the other can be.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_cache::{Cache, Key};
use pontoon_model::conditions::{self, ConditionExt};
use pontoon_model::names::ANNOTATION_MOVE_TO;
use pontoon_model::pod_state::{PodConditionType, PodExt};
use pontoon_model::replicated::{Phase, Replication, is_replicated};
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_model::volumes::{self, Sharing};
use serde_json::json;

use super::placement::is_cordoned;
use super::{claim_key, is_down, volumes_of};
use crate::edit;
use crate::plan::{PatchedPart, Plan, PlanAction};
use crate::volumes::pods_using_claim;

/// The mirror that is to take the volume over, once no pod has it.
pub(super) fn wanted_move(
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &Replication,
) -> Option<String> {
    let record = &replication.record;
    if let Some(target) = move_target(volume) {
        let is_possible = match record.phase {
            Phase::Mirrored | Phase::Sealing => record.has_member(target),
            _ => record.writer == *target,
        };
        let is_open = volumes::only_node(volume) != Some(target) && !is_down(cache, target);
        return (is_possible && is_open).then(|| target.clone());
    }

    let is_closed = |node: &str| cache.node(node).is_none_or(|node| is_cordoned(node));
    let mirror = free_mirror(cache, volume, replication)?;
    (is_closed(&record.writer) && !is_closed(mirror)).then(|| mirror.to_owned())
}

/// The nodes on which a pod can have the volume, the best first; `None` if that is only its present
/// one. A move leaves one current copy for a moment, so the mirror is only offered to a pod that has
/// found no place.
pub(crate) fn nodes_for_pod(
    cache: &Cache,
    pod: &Pod,
    volume: &PersistentVolume,
) -> Option<Vec<String>> {
    let replication = Replication::of(volume).filter(|_| volumes::hold(volume).is_none())?;
    if let Some(target) = move_target(volume) {
        return Some(vec![target.clone()]);
    }

    let all = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions::find(all, PodConditionType::Scheduled).filter(|it| it.is_false())?;
    let mirror = free_mirror(cache, volume, &replication)?;
    Some(vec![replication.record.writer.clone(), mirror.to_owned()])
}

/// The writes that bring the pod's replicated volumes to the node that the scheduler has chosen.
/// `None` if all are there.
pub(crate) fn request_move(cache: &Cache, pod: &Pod, node: &str) -> Option<Vec<PlanAction>> {
    let mut elsewhere = volumes_of(cache, pod);
    elsewhere.retain(|volume| is_replicated(volume) && volumes::only_node(volume) != Some(node));

    let request = |volume: &&PersistentVolume| {
        let key = Key::new(PERSISTENT_VOLUMES, None, volume.metadata.name.as_ref()?);
        let patch = json!({"metadata": {"annotations": {ANNOTATION_MOVE_TO: node}}});
        let patch = edit::conditional_patch(&key, &volume.metadata, PatchedPart::Whole, patch);
        move_target(volume).is_none().then_some(patch)
    };
    (!elsewhere.is_empty()).then(|| elsewhere.iter().filter_map(request).collect())
}

/// Deletes the pods that the volume has left. Their node can acknowledge no write to it any more,
/// so they need not wait for its lease.
pub(super) fn evict_left_behind(
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &Replication,
    plan: &mut Plan,
) {
    let Some(moved) = replication.moved.filter(|_| is_replicated(volume)) else { return };
    for pod in placed_users(cache, volume) {
        // A later pod has named that node itself, and so would its replacement.
        let is_older = pod.metadata.creation_timestamp.as_ref().is_none_or(|it| it.0 <= moved);
        let is_left = pod.node_name() != volumes::only_node(volume);
        // A pod with another exclusive volume is only asked to end, and only if its node hears that.
        let is_fenced = needs_no_other_fence(cache, &pod);
        let can_end =
            !pod.is_terminating() && pod.node_name().is_some_and(|it| !is_down(cache, it));
        if is_older && is_left && (is_fenced || can_end) {
            plan.push(PlanAction::Evict {
                key: Key::of_pod(&pod),
                uid: pod.metadata.uid.clone().unwrap_or_default(),
                grace_seconds: is_fenced.then_some(0),
                reason: "VolumeFailover",
                message: "a replicated volume of the pod has moved to another node",
            });
        }
    }
}

/// Whether the pod has no other volume that only one node may write to.
fn needs_no_other_fence(cache: &Cache, pod: &Pod) -> bool {
    volumes_of(cache, pod).into_iter().all(|volume| {
        let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
        is_replicated(volume) || Sharing::of(modes) == Sharing::Cluster
    })
}

/// The mirror, if the volume could move there now.
fn free_mirror<'r>(
    cache: &Cache,
    volume: &PersistentVolume,
    replication: &'r Replication,
) -> Option<&'r str> {
    let is_free = is_replicated(volume)
        && volumes::hold(volume).is_none()
        && volumes::only_node(volume) == Some(&replication.record.writer)
        && placed_users(cache, volume).is_empty();
    replication.current_mirror().filter(|mirror| is_free && !is_down(cache, mirror))
}

fn placed_users(cache: &Cache, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
    let Some(claim) = claim_key(volume) else { return Vec::new() };
    let mut pods = pods_using_claim(cache, claim.namespace(), &claim.name);

    // The claim's name may be that of another volume by now.
    let has_it =
        |pod: &Pod| volumes_of(cache, pod).iter().any(|it| it.metadata.uid == volume.metadata.uid);
    pods.retain(|pod| pod.node_name().is_some() && !pod.is_finished() && has_it(pod));
    pods
}

fn move_target(volume: &PersistentVolume) -> Option<&String> {
    volume.metadata.annotations.as_ref()?.get(ANNOTATION_MOVE_TO)
}
