//! Attaches one volume to the nodes that need it, and detaches it from the others.
//!
//! A node *has* the volume from the creation of the VolumeAttachment until the driver has detached
//! it, and as long as `status.volumesAttached` lists it. No second node gets a volume for one node
//! meanwhile, however long that takes: there is no timeout after which a detach is forced.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key};
use pontoon_model::csi::{self, VolumeId};
use pontoon_model::names::{CONDITION_ATTACH_ERROR, TAINT_OUT_OF_SERVICE};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{NODES, PERSISTENT_VOLUMES, VOLUME_ATTACHMENTS};
use pontoon_model::volumes::{Sharing, only_node};
use serde_json::json;

use crate::plan::{Absent, EventType, PatchedPart, Plan, PlanAction};
use crate::volumes::conditions::{self, Finding};
use crate::volumes::{claim_key, pods_using_claim};
use crate::{edit, fencing};

/// On a VolumeAttachment: a pod without a lease has used it. The annotation outlasts the pod's
/// object, which can be deleted by force while the pod runs.
const ANNOTATION_NO_LEASE: &str = "pontoon.io/no-lease";

/// A pod that needs the volume, with its claim and the claim's PersistentVolume.
struct User<'c> {
    pod: Arc<Pod>,
    claim: &'c PersistentVolumeClaim,
    volume: &'c str,
}

/// The state of the volume on one node.
struct Place<'c> {
    name: String,
    /// `None` if the node was removed.
    node: Option<&'c Node>,
    attachment: Option<&'c VolumeAttachment>,
    /// Whether `status.volumesAttached` has the volume.
    is_listed: bool,
    is_in_use: bool,
    users: Vec<User<'c>>,
}

/// Why the pods of a node do not get the volume: the reason and the message of a condition.
type Obstacle = (&'static str, String);

/// The reconciliation of one volume.
struct VolumeSync<'c> {
    id: VolumeId<'c>,
    cache: &'c Cache,
    /// Whether only one node may have the volume.
    is_exclusive: bool,
    /// Whether a node stops the volume's pods when its lease ends. It has no lease on those of a
    /// shared volume, or of one that no other node can use.
    has_leases: bool,
    /// The node to which this plan attaches the volume.
    chosen: Option<String>,
    plan: Plan,
}

pub(super) fn reconcile(now: Timestamp, id: VolumeId<'_>, cache: &Cache) -> Plan {
    let volumes: Vec<_> =
        cache.related::<PersistentVolume>(&Relation::Handle(id.to_string())).collect();
    let claims: Vec<_> = volumes.iter().filter_map(|volume| claim_of(volume, cache)).collect();
    let of_volumes = volumes.iter().map(|one| one.spec.as_ref()?.access_modes.as_ref());
    let of_claims = claims.iter().map(|(one, _)| one.spec.as_ref()?.access_modes.as_ref());
    let is_exclusive = of_volumes.chain(of_claims).any(|all| Sharing::of(all) != Sharing::Cluster);
    let has_leases = is_exclusive && volumes.iter().all(|volume| only_node(volume).is_none());

    let mut sync =
        VolumeSync { id, cache, is_exclusive, has_leases, chosen: None, plan: Plan::none() };
    let places = sync.places(&volumes, &claims);
    let mut obstacles = Vec::new();
    for place in &places {
        if place.users.is_empty() {
            sync.release(place);
        } else if let Err(obstacle) = sync.provide(place, &places) {
            obstacles.push((place, obstacle));
        }
    }

    for (claim, _) in claims {
        sync.report(now, claim, &obstacles);
    }
    sync.plan
}

/// The claim that is bound to the volume, and the volume's name.
fn claim_of<'c>(
    volume: &'c PersistentVolume,
    cache: &'c Cache,
) -> Option<(&'c PersistentVolumeClaim, &'c str)> {
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let claim =
        cache.get::<PersistentVolumeClaim>(owner.namespace.as_deref(), owner.name.as_ref()?)?;
    csi::are_bound(claim, volume).then_some((claim.as_ref(), volume.metadata.name.as_deref()?))
}

/// Whether the node has had a lease on each pod that has used the attachment.
fn is_leased(attachment: &VolumeAttachment) -> bool {
    attachment
        .metadata
        .annotations
        .as_ref()
        .is_none_or(|all| !all.contains_key(ANNOTATION_NO_LEASE))
}

/// Asks the driver to detach a volume, unless the Node has changed: it may be using the volume
/// again. `None` if the driver was asked already.
pub(super) fn detach(attachment: &VolumeAttachment, cache: &Cache) -> Option<PlanAction> {
    let meta = Some(&attachment.metadata).filter(|meta| meta.deletion_timestamp.is_none())?;
    let (key, uid) = (Key::new(VOLUME_ATTACHMENTS, None, meta.name.as_ref()?), meta.uid.clone()?);
    let node = Key::new(NODES, None, &attachment.spec.node_name);
    Some(match cache.entry(&node).map(|entry| entry.meta().resource_version) {
        Some(node_version) => PlanAction::DeleteFenced { key, uid, node, node_version },
        None => {
            let only_if_absent = vec![Absent { key: node, uid: None }];
            PlanAction::Delete { key, uid, grace_seconds: None, propagation: None, only_if_absent }
        }
    })
}

impl<'c> VolumeSync<'c> {
    /// The nodes that have the volume or need it.
    fn places(
        &self,
        volumes: &[&Arc<PersistentVolume>],
        claims: &[(&'c PersistentVolumeClaim, &'c str)],
    ) -> Vec<Place<'c>> {
        let (cache, id) = (self.cache, self.id.to_string());
        let mut users: BTreeMap<String, Vec<User<'c>>> = BTreeMap::new();
        let driver = cache.get::<CSIDriver>(None, self.id.driver).map(Arc::as_ref);
        for &(claim, volume) in claims.iter().filter(|_| csi::needs_attachment(driver)) {
            let key = claim_key(claim);
            for pod in pods_using_claim(cache, key.namespace(), &key.name) {
                if let Some(node) = self.needing_node(&pod).map(str::to_owned) {
                    users.entry(node).or_default().push(User { pod, claim, volume });
                }
            }
        }

        let listing = cache.related::<Node>(&Relation::Handle(id.clone()));
        let names = volumes.iter().filter_map(|volume| volume.metadata.name.clone());
        let attached = names
            .flat_map(|name| cache.related::<VolumeAttachment>(&Relation::AttachmentOf(name)))
            .map(|attachment| attachment.spec.node_name.clone());
        for node in listing.filter_map(|node| node.metadata.name.clone()).chain(attached) {
            users.entry(node).or_default();
        }

        let to_place = |(name, users): (String, Vec<User<'c>>)| {
            let node = cache.node(&name).map(Arc::as_ref);
            let attachment = cache.get::<VolumeAttachment>(None, &self.id.attachment_name(&name));
            Place {
                attachment: attachment.map(Arc::as_ref),
                is_listed: node.is_some_and(|node| csi::attached_to(node).any(|one| one == id)),
                is_in_use: node.is_some_and(|node| csi::in_use_on(node).any(|one| one == id)),
                name,
                node,
                users,
            }
        };
        users.into_iter().map(to_place).collect()
    }

    /// The node of a pod that needs its volumes.
    fn needing_node<'p>(&self, pod: &'p Pod) -> Option<&'p str> {
        let has_ended =
            pod.is_finished() || (pod.is_terminating() && fencing::has_stopped(self.cache, pod));
        pod.node_name().filter(|node| self.cache.node(node).is_some() && !has_ended)
    }

    /// Takes the volume from a node whose pods do not need it, once the node has unmounted it or is
    /// fenced. The node first loses the permission to mount it.
    fn release(&mut self, place: &Place<'_>) {
        let is_fenced = match self.has_leases && place.attachment.is_some_and(is_leased) {
            true => fencing::is_fenced(self.cache, &place.name),
            false => fencing::is_out_of_service(self.cache, &place.name),
        };
        if place.is_in_use && !is_fenced {
            return;
        }
        if place.is_listed {
            return self.set_listed(place, false);
        }

        let Some(attachment) = place.attachment else { return };
        let Some(deletion) = detach(attachment, self.cache) else { return };
        self.plan.push(deletion);
        if let Some(volume) = &attachment.spec.source.persistent_volume_name
            && place.is_in_use
        {
            let key = Key::new(PERSISTENT_VOLUMES, None, volume);
            let message = format!(
                "detaching the volume from the fenced node \"{}\", which has not unmounted it",
                place.name
            );
            let volume = edit::object_reference(self.cache, &key);
            self.plan.event(&volume, EventType::Warning, "ForcedDetach", message);
        }
    }

    /// Takes the next step by which a node gets the volume for its pods.
    fn provide(&mut self, place: &Place<'_>, all: &[Place<'_>]) -> Result<(), Obstacle> {
        let rivals = || all.iter().filter(|other| other.name != place.name);
        let Some(attachment) = place.attachment else {
            if place.users.iter().all(|user| user.pod.is_terminating()) {
                return Ok(());
            }
            self.check_free(rivals().find(|other| other.is_listed || other.attachment.is_some()))?;
            for other in rivals().filter(|_| self.is_exclusive) {
                // A creation that seemed to fail may have succeeded.
                let key = self.attachment_key(other);
                self.plan.push(PlanAction::CheckAbsent(Absent { key, uid: None }));
            }
            self.attach(place);
            return Ok(());
        };

        if is_leased(attachment) && self.lacks_lease(place) {
            let (key, meta) = (self.attachment_key(place), &attachment.metadata);
            let patch = json!({ "metadata": { "annotations": { ANNOTATION_NO_LEASE: "true" } } });
            self.plan.push(edit::conditional_patch(&key, meta, PatchedPart::Whole, patch));
            return Ok(());
        }
        if !csi::is_attached(attachment) {
            let (verb, error) = match attachment.metadata.deletion_timestamp {
                Some(_) => ("detach the volume from", csi::detach_error(attachment)),
                None => ("attach the volume to", csi::attach_error(attachment)),
            };
            let Some(error) = error else { return Ok(()) };
            let (driver, node) = (self.id.driver, &place.name);
            let message = format!("the driver {driver} cannot {verb} node \"{node}\": {error}");
            return Err(("AttachFailed", message));
        }
        if place.is_listed {
            return Ok(());
        }

        self.check_free(rivals().find(|other| other.is_listed))?;
        self.chosen = Some(place.name.clone());
        self.plan.push(edit::check_unchanged(self.cache, &self.attachment_key(place)));
        self.set_listed(place, true);
        for User { pod, volume, .. } in &place.users {
            let message = format!("AttachVolume.Attach succeeded for volume \"{volume}\"");
            self.tell(pod, EventType::Normal, "SuccessfulAttachVolume", message);
        }
        Ok(())
    }

    /// Whether one of the node's pods keeps running when the node's lease ends.
    fn lacks_lease(&self, place: &Place<'_>) -> bool {
        place.users.iter().any(|user| !fencing::has_lease(self.cache, &user.pod))
    }

    /// Fails if the volume is for one node, and another node has it or is getting it.
    fn check_free(&self, holder: Option<&Place<'_>>) -> Result<(), Obstacle> {
        let node = holder.map(|holder| &holder.name).or(self.chosen.as_ref());
        let Some(node) = node.filter(|_| self.is_exclusive) else { return Ok(()) };

        let detach_error = holder.and_then(|holder| csi::detach_error(holder.attachment?));
        let why = match (holder, detach_error) {
            (_, Some(error)) => {
                format!("the driver cannot detach it from node \"{node}\": {error}")
            }
            (Some(holder), _) if holder.users.is_empty() && holder.is_listed => format!(
                "node \"{node}\" has not unmounted it yet; if that node is off, give it the taint \
                 {TAINT_OUT_OF_SERVICE}"
            ),
            (Some(holder), _) if holder.users.is_empty() => {
                format!("it is being detached from node \"{node}\"")
            }
            _ => format!("a pod on node \"{node}\" uses it"),
        };
        let message = format!("Multi-Attach error: only one node may have the volume, and {why}");
        Err(("MultiAttach", message))
    }

    fn attach(&mut self, place: &Place<'_>) {
        let source = json!({ "persistentVolumeName": place.users.first().map(|user| user.volume) });
        let body = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "VolumeAttachment",
            "metadata": { "name": self.id.attachment_name(&place.name) },
            "spec": { "attacher": self.id.driver, "nodeName": place.name, "source": source },
        });
        self.plan.push(PlanAction::Create { resource: VOLUME_ATTACHMENTS, namespace: None, body });
        self.chosen = Some(place.name.clone());
    }

    /// Adds the volume to `status.volumesAttached`, or removes it, unless the Node has changed.
    fn set_listed(&mut self, place: &Place<'_>, is_listed: bool) {
        let Some(node) = place.node else { return };
        let id = self.id.to_string();
        let others = csi::attached_to(node).filter(|name| *name != id);
        let names = others.chain(is_listed.then_some(id.as_str()));
        let list: Vec<_> = names.map(|name| json!({ "name": name, "devicePath": "" })).collect();

        // A write of the status alone keeps a list that it leaves out.
        let (key, part) = (Key::new(NODES, None, &place.name), PatchedPart::StatusAndMetadata);
        let patch = json!({ "status": { "volumesAttached": (!list.is_empty()).then_some(list) } });
        self.plan.push(edit::conditional_patch(&key, &node.metadata, part, patch));
    }

    /// Keeps the claim's condition current, and tells the waiting pods of a new one.
    fn report(
        &mut self,
        now: Timestamp,
        claim: &PersistentVolumeClaim,
        obstacles: &[(&Place<'_>, Obstacle)],
    ) {
        let is_of_claim = |user: &&User<'_>| user.claim.metadata.uid == claim.metadata.uid;
        let waiting = obstacles.iter().flat_map(|(place, obstacle)| {
            place.users.iter().filter(is_of_claim).map(move |user| (user, obstacle))
        });
        let waiting: Vec<_> = waiting.collect();
        let finding = waiting.first().map(|(_, (reason, message))| Finding {
            condition: CONDITION_ATTACH_ERROR,
            is_true: true,
            kind: EventType::Warning,
            reason,
            message: message.clone(),
        });

        let old = claim.status.clone().unwrap_or_default();
        let mut status = old.clone();
        let has_any = old.conditions.iter().flatten().any(|c| c.type_ == CONDITION_ATTACH_ERROR);
        if finding.as_ref().map_or(!has_any, |finding| finding.is_known(Some(&old))) {
            return;
        }
        conditions::set(now, &mut status, &[CONDITION_ATTACH_ERROR], finding.as_slice());
        let patch = edit::status_patch(&claim_key(claim), &claim.metadata, Some(&old), &status);
        self.plan.actions.extend(patch);
        for (user, (_, message)) in waiting {
            let message = format!("{message} (volume \"{}\")", user.volume);
            self.tell(&user.pod, EventType::Warning, "FailedAttachVolume", message);
        }
    }

    fn attachment_key(&self, place: &Place<'_>) -> Key {
        Key::new(VOLUME_ATTACHMENTS, None, &self.id.attachment_name(&place.name))
    }

    fn tell(&mut self, pod: &Pod, kind: EventType, reason: &'static str, message: String) {
        let pod = edit::object_reference(self.cache, &Key::of_pod(pod));
        self.plan.event(&pod, kind, reason, message);
    }
}
