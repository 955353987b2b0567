//! Provisions volumes. For the provisioner `pontoon.io/local`, this creates a PersistentVolume, and
//! its node then creates the directory. External provisioners watch the claims themselves.

use std::path::Path;
use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm,
};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, Key, Liveness};
use pontoon_model::names::{
    ANNOTATION_PROVISIONED_BY, ANNOTATION_SELECTED_NODE, ANNOTATION_VOLUMES_DIRECTORY,
    ANNOTATIONS_STORAGE_PROVISIONER, FINALIZER_PROVISIONER, FINALIZER_VOLUME_PROTECTION,
    LABEL_HOSTNAME, PROVISIONER_LOCAL, PROVISIONER_NONE, RESOURCE_VOLUMES,
};
use pontoon_model::replicated::{self, Replication, is_replicated_class, why_unsupported};
use pontoon_model::volumes::{self, Sharing, VolumeState};
use pontoon_model::{quantity, resource};
use serde_json::{Value, json};

use super::claim::ClaimSync;
use super::{annotation, name_of, volume_key};
use crate::plan::{EventType, PlanAction};
use crate::replication::placement::{self, Wanted};
use crate::{edit, replication};

/// How long a node has to create a directory before another node is chosen.
const CREATION_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// When to look again for a node with enough storage.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Whether the volume can be used: its directory exists, if the node has to create one.
pub(super) fn is_ready(volume: &PersistentVolume) -> bool {
    !volumes::is_provisioned_here(volume) || VolumeState::of(volume).size.is_some()
}

/// Why volumes of the class `local` do not support an access mode.
const ONE_NODE: &str = "volumes of the provisioner pontoon.io/local are on one node and support \
                        only ReadWriteOnce and ReadWriteOncePod; use an NFS volume to share data \
                        between nodes";

/// Why the nodes cannot provide the claim's volume in a class of the provisioner `pontoon.io/local`.
pub(super) fn refusal(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Option<String> {
    let of_copies =
        || is_replicated_class(class).then(|| placement::capable_nodes(cache, claim))?.err();
    local_refusal(claim).or_else(of_copies)
}

/// Why a directory on a node cannot be the claim's volume.
fn local_refusal(claim: &PersistentVolumeClaim) -> Option<String> {
    let spec = claim.spec.as_ref();
    if Sharing::of(spec.and_then(|spec| spec.access_modes.as_ref())) == Sharing::Cluster {
        return Some(ONE_NODE.to_owned());
    }

    let attributes = spec.and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let (_, field) = [
        (volumes::wants_block(claim), "volumeMode: Block"),
        (volumes::has_data_source(claim), "dataSource"),
        (attributes.is_some_and(|class| !class.is_empty()), "volumeAttributesClassName"),
    ]
    .into_iter()
    .find(|(is_set, _)| *is_set)?;
    Some(format!(
        "the provisioner {PROVISIONER_LOCAL} makes empty directories, and does not support \
         {field}; use the storage class of a CSI driver"
    ))
}

impl<'c> ClaimSync<'c> {
    /// Provisions a volume on the node that the scheduler has selected, or on any for classes that
    /// do not wait for a pod.
    pub(super) fn provision(&mut self, class: &StorageClass, selected: Option<&str>) {
        if let Some(node) = selected.filter(|node| self.cache.node(node).is_none()) {
            let message = format!("node \"{node}\" is not in the cluster any more");
            return self.release_node("ProvisioningFailed", message);
        }
        match (class.provisioner.as_str(), selected) {
            (PROVISIONER_LOCAL, _) => self.create_on_node(class, selected),
            (PROVISIONER_NONE, Some(node)) => {
                // Another claim was faster.
                let message = format!("no persistent volume on node \"{node}\" is available");
                self.release_node("FailedBinding", message);
            }
            (PROVISIONER_NONE, None) => {
                let name = class.metadata.name.as_deref().unwrap_or_default();
                let message = format!(
                    "no persistent volumes available for this claim; storage class \"{name}\" \
                     creates none: create a PersistentVolume"
                );
                self.wait(EventType::Normal, "FailedBinding", message);
            }
            (provisioner, _) => self.request_from(provisioner),
        }
    }

    /// Asks an external provisioner for a volume.
    fn request_from(&mut self, provisioner: &str) {
        let names = ANNOTATIONS_STORAGE_PROVISIONER;
        if names.iter().any(|name| annotation(&self.claim.metadata, name) != Some(provisioner)) {
            let annotations = json!({ names[0]: provisioner, names[1]: provisioner });
            return self.patch_claim(json!({ "metadata": { "annotations": annotations } }));
        }
        let message = format!(
            "waiting for a volume from the external provisioner \"{provisioner}\"; if none comes, \
             check that it is running"
        );
        self.wait(EventType::Normal, "ExternalProvisioning", message);
    }

    /// Creates the PersistentVolume for which a node makes a directory.
    fn create_on_node(&mut self, class: &StorageClass, selected: Option<&str>) {
        if let Some(why) = refusal(self.cache, self.claim, class) {
            if is_replicated_class(class) {
                self.plan.requeue_in(RETRY_AFTER);
            }
            return self.wait(EventType::Warning, "ProvisioningFailed", why);
        }
        let node = match selected {
            Some(name) => self.cache.node(name).map(|node| &**node),
            None => self.node_with_most_storage(class),
        };
        // Another claim may have been faster.
        let size = volumes::requested_size(self.claim);
        let node = node.filter(|node| free_storage(self.cache, node) >= size);
        let directory =
            node.and_then(|node| annotation(&node.metadata, ANNOTATION_VOLUMES_DIRECTORY));
        let (Some(node), Some(directory)) = (node, directory) else {
            return match selected {
                Some(name) => {
                    let free = self.cache.node(name).map_or(0, |n| free_storage(self.cache, n));
                    let message = not_enough_storage(name, size, free);
                    self.release_node("ProvisioningFailed", message);
                }
                None => {
                    let mut message = "no node has enough free storage for the volume".to_owned();
                    message.extend(best_shortage(self.cache, size).map(|it| format!(": {it}")));
                    self.wait(EventType::Warning, "ProvisioningFailed", message);
                    self.plan.requeue_in(RETRY_AFTER);
                }
            };
        };
        let mut body = self.new_volume(&self.new_volume_name(), class, node, directory);
        if is_replicated_class(class)
            && let Err(why) = self.add_copies(&mut body, class, node, directory)
        {
            let name = name_of(&node.metadata).1;
            let is_closed = replication::is_down(self.cache, &name) || placement::is_cordoned(node);
            if selected.is_some() && is_closed {
                return self.release_node("ProvisioningFailed", why);
            }
            self.plan.requeue_in(RETRY_AFTER);
            return self.wait(EventType::Warning, "ProvisioningFailed", why);
        }
        let (resource, namespace) = (resource::PERSISTENT_VOLUMES, None);
        self.plan.push(PlanAction::Create { resource, namespace, body });
    }

    /// Makes a new volume a replicated one, or says why it can have no second copy.
    fn add_copies(
        &self,
        volume: &mut Value,
        class: &StorageClass,
        node: &Node,
        directory: &str,
    ) -> Result<(), String> {
        let ((namespace, claim), (_, writer)) =
            (name_of(&self.claim.metadata), name_of(&node.metadata));
        let (class, bytes) = (Some(class), volumes::requested_size(self.claim));
        let wanted = Wanted { namespace, claim, class, bytes, writer: &writer, taken: [].into() };
        if let Some(why) = placement::obstacle(self.cache, node, &wanted) {
            return Err(format!("node {writer} cannot keep a copy: {why}"));
        }

        Replication::new(&writer, &placement::choose_mirror(self.cache, &wanted)?).write_to(volume);
        let name = volume["metadata"]["name"].as_str().unwrap_or_default();
        volume["spec"]["local"]["path"] = json!(replicated::data_path(Path::new(directory), name));
        Ok(())
    }

    /// A name that no volume has, not even one from an earlier attempt that is being deleted.
    fn new_volume_name(&self) -> String {
        let uid = self.claim.metadata.uid.as_deref().unwrap_or_default();
        let is_free = |name: &String| {
            self.cache.entry(&Key::new(resource::PERSISTENT_VOLUMES, None, name)).is_none()
        };
        let first = format!("pvc-{uid}");
        if is_free(&first) {
            return first;
        }
        let mut others = (2..u32::MAX).map(|attempt| format!("pvc-{uid}-{attempt}"));
        others.find(is_free).unwrap_or(first)
    }

    fn new_volume(&self, name: &str, class: &StorageClass, node: &Node, directory: &str) -> Value {
        let host = node.metadata.labels.as_ref().and_then(|labels| labels.get(LABEL_HOSTNAME));
        let host = host.or(node.metadata.name.as_ref());
        let on_host = json!({ "key": LABEL_HOSTNAME, "operator": "In", "values": [host] });
        let spec = self.claim.spec.as_ref();
        let resources = spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {
                "name": name,
                "annotations": { ANNOTATION_PROVISIONED_BY: PROVISIONER_LOCAL },
                "finalizers": [FINALIZER_VOLUME_PROTECTION, FINALIZER_PROVISIONER],
            },
            "spec": {
                "accessModes": spec.and_then(|spec| spec.access_modes.as_ref()),
                "capacity": { "storage": resources.and_then(|resources| resources.get("storage")) },
                "claimRef": self.reference(),
                "local": { "path": format!("{directory}/{name}/data") },
                "nodeAffinity": {
                    "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_host] }] },
                },
                "persistentVolumeReclaimPolicy": class.reclaim_policy,
                "storageClassName": volumes::class_of_claim(self.claim),
                "volumeMode": "Filesystem",
            },
        })
    }

    /// The suitable node with the most free storage.
    fn node_with_most_storage(&self, class: &StorageClass) -> Option<&'c Node> {
        let is_suitable = |node: &Node| {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
            let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
            self.cache.liveness(name) == Some(Liveness::Alive)
                && !is_cordoned
                && (!is_replicated_class(class) || why_unsupported(node).is_none())
                && annotation(&node.metadata, ANNOTATION_VOLUMES_DIRECTORY).is_some()
                && (topologies.is_empty() || topologies.iter().any(|term| is_in(node, term)))
        };
        let nodes = self.cache.list::<Node>(None).map(|node| &**node).filter(|n| is_suitable(n));
        nodes.max_by_key(|node| free_storage(self.cache, node))
    }

    /// Waits until the node has created the directory. Gives up if it cannot, or does not respond.
    pub(super) fn await_creation(&mut self, volume: &PersistentVolume) {
        let node = volumes::only_node(volume).unwrap_or_default();
        let problem = VolumeState::of(volume).problem;
        let is_down = self.cache.liveness(node).is_some_and(|liveness| liveness != Liveness::Alive);
        let created = volume.metadata.creation_timestamp.as_ref().map_or(self.now, |time| time.0);
        let left = CREATION_TIMEOUT - self.now.duration_since(created);
        let has_failed = left <= SignedDuration::ZERO && (is_down || problem.is_some());
        let reason = "ProvisioningFailed";
        if self.cache.node(node).is_none() || has_failed {
            let why = problem.unwrap_or_else(|| "it does not respond".to_owned());
            let message = format!("node \"{node}\" cannot create the volume: {why}");
            self.release_node(reason, message);
            return self.delete_unused(volume);
        }
        let name = name_of(&volume.metadata).1;
        match problem {
            Some(problem) => {
                let message = format!("create volume {name} on node \"{node}\": {problem}");
                self.wait(EventType::Warning, reason, message);
            }
            None => {
                let message = format!("waiting for node \"{node}\" to create volume {name}");
                self.wait(EventType::Normal, "Provisioning", message);
            }
        }
        self.plan.requeue_in(if left.is_positive() { left.unsigned_abs() } else { RETRY_AFTER });
    }

    /// Deletes a volume that the claim has not got, unless its node has created it just now.
    fn delete_unused(&mut self, volume: &PersistentVolume) {
        let key = volume_key(volume);
        self.plan.push(edit::check_unchanged(self.cache, &key));
        self.plan.push(PlanAction::delete(key, volume.metadata.uid.clone().unwrap_or_default()));
    }

    /// Lets the scheduler select a node for the claim again.
    fn release_node(&mut self, reason: &'static str, message: String) {
        let annotations = json!({ ANNOTATION_SELECTED_NODE: null });
        self.patch_claim(json!({ "metadata": { "annotations": annotations } }));
        self.event(EventType::Warning, reason, message);
    }
}

/// Whether a node is in one of the allowed places.
pub(crate) fn is_in(node: &Node, term: &TopologySelectorTerm) -> bool {
    let labels = node.metadata.labels.as_ref();
    term.match_label_expressions.iter().flatten().all(|expression| {
        let value = labels.and_then(|labels| labels.get(&expression.key));
        value.is_some_and(|value| expression.values.contains(value))
    })
}

/// Says that a node with `free` bytes has no room for `size` more.
pub(super) fn not_enough_storage(node: &str, size: i64, free: i64) -> String {
    let (size, free) = (quantity::format_bytes(size), rounded(free));
    format!(
        "node \"{node}\" does not have enough free storage: {size} is requested, {free} is left"
    )
}

/// The numbers of the node that comes closest to having room for `size` bytes.
pub(super) fn best_shortage(cache: &Cache, size: i64) -> Option<String> {
    let nodes =
        cache.list::<Node>(None).map(|node| (free_storage(cache, node), &node.metadata.name));
    let (free, node) = nodes.filter(|(free, _)| *free < size).max()?;
    let (size, node, free) = (quantity::format_bytes(size), node.as_ref()?, rounded(free));
    Some(format!("{size} is requested, and node \"{node}\" has {free} left"))
}

/// Bytes rounded down to whole mebibytes.
fn rounded(bytes: i64) -> String {
    quantity::format_bytes(bytes.max(0) >> 20 << 20)
}

/// The bytes that a node has left for new volumes.
pub(crate) fn free_storage(cache: &Cache, node: &Node) -> i64 {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let allocatable = node.status.as_ref().and_then(|status| status.allocatable.as_ref());
    let total = allocatable.and_then(|all| all.get(RESOURCE_VOLUMES));
    let total = total.and_then(|total| quantity::bytes(&total.0).ok()).unwrap_or(0);
    let on_node = cache.related::<PersistentVolume>(&Relation::On(name.to_owned()));
    let used = on_node.filter(|volume| volumes::is_provisioned_here(volume));
    used.fold(total, |left, volume| left.saturating_sub(volumes::capacity(volume)))
}
