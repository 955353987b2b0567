//! The attach/detach controller: asks CSI drivers, by VolumeAttachments, to attach volumes to the
//! nodes of their pods. [`pontoon_model::csi`] explains how it keeps in step with the nodes.
//!
//! Its keys are named after volumes of drivers, not after PersistentVolumes, of which two can stand
//! for the same disk. Only an attachment whose volume is unknown has its own key.

mod sync;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::csi::{self, VolumeId};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{self, VOLUME_ATTACHMENTS};
use pontoon_model::volumes::{claim_names, volume_name};

use crate::plan::Plan;

/// The volumes that a change may attach or detach.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    let names: BTreeSet<String> = if key.is(resource::NODES) {
        of_node(change, cache)
    } else if key.is(resource::CSI_DRIVERS) {
        let all = cache.list::<PersistentVolume>(None).filter_map(|volume| VolumeId::of(volume));
        all.filter(|id| id.driver == key.name).map(|id| id.to_string()).collect()
    } else {
        change.states().flat_map(|entry| of_object(entry, cache)).collect()
    };
    names.iter().map(|name| Key::new(VOLUME_ATTACHMENTS, None, name)).collect()
}

pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    if let Some(volume) = VolumeId::parse(&key.name) {
        return sync::reconcile(now, volume, cache);
    }

    let mut plan = Plan::none();
    if let Some(attachment) = cache.get::<VolumeAttachment>(None, &key.name)
        && key_name(attachment, cache).is_some_and(|name| name == key.name)
    {
        plan.actions.extend(sync::detach(attachment, cache));
    }
    plan
}

fn of_object(entry: &CachedObject, cache: &Cache) -> Vec<String> {
    if let Some(pod) = entry.get::<Pod>() {
        of_pod(pod, cache).collect()
    } else if let Some(claim) = entry.get::<PersistentVolumeClaim>() {
        of_claim(claim, cache).into_iter().collect()
    } else if let Some(attachment) = entry.get::<VolumeAttachment>() {
        key_name(attachment, cache).into_iter().collect()
    } else if let Some(id) = entry.get::<PersistentVolume>().and_then(|one| VolumeId::of(one)) {
        // They have lost their volume if this one was deleted.
        let attachments = with(Relation::AttachmentOf(entry.meta().name.clone()), cache);
        attachments.chain([id.to_string()]).collect()
    } else {
        Vec::new()
    }
}

fn of_node(change: &CacheChange, cache: &Cache) -> BTreeSet<String> {
    let [old, new] = [&change.old, &change.new]
        .map(|state| state.as_ref().and_then(|entry| entry.get::<Node>()).map(Arc::as_ref));
    let lists = [old, new].map(|node| {
        let attached = node.into_iter().flat_map(csi::attached_to).map(|name| (name, true));
        let in_use = node.into_iter().flat_map(csi::in_use_on).map(|name| (name, false));
        attached.chain(in_use).collect::<BTreeSet<_>>()
    });
    let [was, is] =
        [old, new].map(|node| node.map(|node| node.spec.as_ref().map(|spec| &spec.taints)));
    let to_name = |(name, _): &(&str, bool)| (*name).to_owned();
    let attachments = || with(Relation::AttachedTo(change.key.name.clone()), cache);

    // Most changes are heartbeats.
    if was == is && !change.liveness_changed {
        let mut names: BTreeSet<_> =
            lists[0].symmetric_difference(&lists[1]).map(to_name).collect();
        if !names.is_empty() {
            names.extend(attachments().filter(|name| csi::is_attachment_name(name)));
        }
        return names;
    }

    let needed = cache.pods_on(&change.key.name).flat_map(|pod| of_pod(pod, cache));
    lists.iter().flatten().map(to_name).chain(attachments()).chain(needed).collect()
}

fn of_pod(pod: &Pod, cache: &Cache) -> impl Iterator<Item = String> {
    let claims = claim_names(pod).filter(|_| pod.node_name().is_some());
    claims.filter_map(|claim| {
        of_claim(
            cache.get::<PersistentVolumeClaim>(pod.metadata.namespace.as_deref(), &claim)?,
            cache,
        )
    })
}

fn of_claim(claim: &PersistentVolumeClaim, cache: &Cache) -> Option<String> {
    Some(VolumeId::of(cache.get::<PersistentVolume>(None, volume_name(claim)?)?)?.to_string())
}

/// The names of the keys of the attachments with this relation.
fn with(relation: Relation, cache: &Cache) -> impl Iterator<Item = String> {
    cache.related::<VolumeAttachment>(&relation).filter_map(|one| key_name(one, cache))
}

/// The volume of an attachment, or else the attachment's own name. `None` if somebody else has made
/// the attachment.
fn key_name(attachment: &VolumeAttachment, cache: &Cache) -> Option<String> {
    let name = attachment.metadata.name.as_ref().filter(|name| csi::is_attachment_name(name))?;
    let (spec, node) = (&attachment.spec, &attachment.spec.node_name);
    let volume = cache.get::<PersistentVolume>(None, spec.source.persistent_volume_name.as_ref()?);

    // A PersistentVolume can be deleted by force while a node has its disk.
    let on_node = cache.node(node).into_iter();
    let listed = on_node.flat_map(|node| csi::attached_to(node).chain(csi::in_use_on(node)));
    let named = volume.and_then(|volume| VolumeId::of(volume));
    let mut candidates = named.into_iter().chain(listed.filter_map(VolumeId::parse));
    let found = candidates.find(|id| id.attachment_name(node) == *name);
    Some(found.map_or_else(|| name.clone(), |id| id.to_string()))
}
