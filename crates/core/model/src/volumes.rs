//! What controllers, scheduler and nodes have to know about PersistentVolumes and their claims, and
//! what a node reports about the volumes on its disk.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim, Pod, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::names::{
    ANNOTATION_PROVISIONED_BY, ANNOTATION_STORAGE_CLASS, ANNOTATION_VOLUME_HOLD,
    ANNOTATIONS_DEFAULT_CLASS, FINALIZER_PROVISIONER, FINALIZER_VOLUME_PROTECTION, LABEL_HOSTNAME,
    PROVISIONER_LOCAL,
};
use crate::object::{Meta, newest_marked};
use crate::quantity;
use crate::replicated::Replication;
pub use crate::validate::persistent_volume::protect;

/// The resource `storage` in requests and capacities.
const STORAGE: &str = "storage";

/// By how many pods or nodes a volume can be used at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Sharing {
    /// One pod: `ReadWriteOncePod`.
    Pod,
    /// The pods of one node: `ReadWriteOnce`.
    Node,
    /// All pods: `ReadWriteMany` and `ReadOnlyMany`.
    Cluster,
}

impl Sharing {
    /// The widest sharing that one of the access modes allows.
    #[must_use]
    pub fn of(access_modes: Option<&Vec<String>>) -> Self {
        let sharing = |mode: &String| match mode.as_str() {
            "ReadWriteOncePod" => Self::Pod,
            "ReadWriteOnce" => Self::Node,
            _ => Self::Cluster,
        };
        access_modes.into_iter().flatten().map(sharing).max().unwrap_or(Self::Node)
    }
}

/// The name of the claim of a volume. `pod` is the name of the pod: an `ephemeral` volume's claim
/// is named after the pod and the volume.
#[must_use]
pub fn claim_name(pod: &str, volume: &Volume) -> Option<String> {
    if let Some(source) = &volume.persistent_volume_claim {
        return Some(source.claim_name.clone());
    }
    volume.ephemeral.as_ref().map(|_| format!("{pod}-{}", volume.name))
}

/// The names of all claims that a pod uses.
pub fn claim_names(pod: &Pod) -> impl Iterator<Item = String> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(move |volume| claim_name(name, volume))
}

/// The StorageClass of claims that name none: the newest that is marked as default.
pub fn default_class<'m>(classes: impl Iterator<Item = &'m Meta>) -> Option<&'m str> {
    newest_marked(classes, &ANNOTATIONS_DEFAULT_CLASS)
}

/// The name of the volume that a claim is bound to, or requests.
#[must_use]
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_deref();
    name.filter(|name| !name.is_empty())
}

/// The StorageClass that a claim requests. The empty one means volumes without a class; `None` if
/// the claim waits for a default class.
#[must_use]
pub fn class_of_claim(claim: &PersistentVolumeClaim) -> Option<&str> {
    let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    former_class(&claim.metadata).or(class)
}

/// The StorageClass of a volume; empty if it has none.
#[must_use]
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let class = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    former_class(&volume.metadata).or(class).unwrap_or_default()
}

fn former_class(metadata: &ObjectMeta) -> Option<&str> {
    metadata.annotations.as_ref()?.get(ANNOTATION_STORAGE_CLASS).map(String::as_str)
}

/// Whether the claim asks for a raw block device.
#[must_use]
pub fn wants_block(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block")
}

/// Whether the claim's new volume has to begin with the data of something else.
#[must_use]
pub fn has_data_source(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|s| s.data_source.is_some() || s.data_source_ref.is_some())
}

/// The size of a volume in bytes.
#[must_use]
pub fn capacity(volume: &PersistentVolume) -> i64 {
    amount(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// The size that a claim requests, in bytes.
#[must_use]
pub fn requested_size(claim: &PersistentVolumeClaim) -> i64 {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    amount(resources.and_then(|resources| resources.requests.as_ref()))
}

/// The size that a bound claim has, in bytes.
#[must_use]
pub fn claimed_size(claim: &PersistentVolumeClaim) -> i64 {
    amount(claim.status.as_ref().and_then(|status| status.capacity.as_ref()))
}

fn amount(resources: Option<&BTreeMap<String, Quantity>>) -> i64 {
    let storage = resources.and_then(|resources| resources.get(STORAGE));
    storage.and_then(|size| quantity::bytes(&size.0).ok()).unwrap_or(0)
}

/// The resource list with this size.
#[must_use]
pub fn storage(size: &str) -> BTreeMap<String, Quantity> {
    BTreeMap::from([(STORAGE.to_owned(), Quantity(size.to_owned()))])
}

/// The only node on which the volume can be used, by its label `kubernetes.io/hostname`. `None` if
/// there can be others.
#[must_use]
pub fn only_node(volume: &PersistentVolume) -> Option<&str> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    let mut hosts = affinity.required.as_ref()?.node_selector_terms.iter().map(only_host);
    let first = hosts.next()??;
    hosts.all(|host| host == Some(first)).then_some(first)
}

fn only_host(term: &NodeSelectorTerm) -> Option<&str> {
    let mut expressions = term.match_expressions.iter().flatten();
    let host = expressions.find(|e| e.key == LABEL_HOSTNAME && e.operator == "In")?;
    match host.values.as_deref()? {
        [host] => Some(host.as_str()),
        _ => None,
    }
}

/// Whether no other node can run the pod, because one of its volumes is on the node's disk. `find`
/// returns a claim of the pod with its volume.
pub fn is_tied_to_node<'v>(pod: &Pod, find: impl Fn(&str) -> Option<BoundClaim<'v>>) -> bool {
    claim_names(pod).filter_map(|claim| find(&claim)).any(|(_, volume)| only_node(volume).is_some())
}

/// Whether two copies of the pod must never run: it belongs to a StatefulSet, or only one node may
/// use one of its volumes, although others can reach it.
pub fn runs_once<'v>(pod: &Pod, find: impl Fn(&str) -> Option<BoundClaim<'v>>) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let is_replica =
        owners.any(|owner| owner.controller == Some(true) && owner.kind == "StatefulSet");
    let is_exclusive = |(claim, volume): BoundClaim<'_>| {
        let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
        Sharing::of(modes) != Sharing::Cluster && only_node(volume).is_none()
    };
    is_replica || claim_names(pod).filter_map(|claim| find(&claim)).any(is_exclusive)
}

/// Whether the node has a lease on the pod, and stops it when that ends. A pod with a volume on the
/// node's disk has none: it keeps running while no manager responds.
pub fn has_lease<'v>(pod: &Pod, find: impl Fn(&str) -> Option<BoundClaim<'v>>) -> bool {
    !is_tied_to_node(pod, &find) && runs_once(pod, &find)
}

/// A claim and its volume.
pub type BoundClaim<'v> = (&'v PersistentVolumeClaim, &'v PersistentVolume);

/// Who holds the volume while its data is being moved or restored: see [`ANNOTATION_VOLUME_HOLD`].
#[must_use]
pub fn hold(volume: &PersistentVolume) -> Option<&String> {
    volume.metadata.annotations.as_ref()?.get(ANNOTATION_VOLUME_HOLD)
}

/// Whether the volume is a directory that a node has made for it ([`PROVISIONER_LOCAL`]).
#[must_use]
pub fn is_provisioned_here(volume: &PersistentVolume) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    let provisioner = annotations.and_then(|all| all.get(ANNOTATION_PROVISIONED_BY));
    provisioner.is_some_and(|name| name == PROVISIONER_LOCAL)
}

/// Whether the volume is a directory that a node can copy, back up, restore and move: one that it
/// has made for a claim, or one of Docker's named volumes.
#[must_use]
pub fn is_kept_by_node(volume: &PersistentVolume) -> bool {
    is_provisioned_here(volume) || crate::docker_volumes::is_record(volume)
}

/// The nodes that keep the volume's data, or a copy of it.
#[must_use]
pub fn nodes_with_data(volume: &PersistentVolume) -> BTreeSet<String> {
    let replication = Replication::of(volume);
    let copies = replication.iter().flat_map(Replication::nodes);
    only_node(volume).into_iter().chain(copies).map(str::to_owned).collect()
}

/// Whether the node has to delete the directory of a volume that [`is_provisioned_here`]: the
/// volume is deleted, nothing uses it, and its reclaim policy says so.
#[must_use]
pub fn must_be_removed(volume: &PersistentVolume) -> bool {
    let metadata = &volume.metadata;
    let has = |finalizer: &str| metadata.finalizers.iter().flatten().any(|f| f == finalizer);
    let policy = volume.spec.as_ref().and_then(|s| s.persistent_volume_reclaim_policy.as_deref());
    metadata.deletion_timestamp.is_some()
        && has(FINALIZER_PROVISIONER)
        && !has(FINALIZER_VOLUME_PROTECTION)
        && policy == Some("Delete")
}

/// What a node has reported about a volume on its disk. It is kept in annotations of the
/// PersistentVolume: managers write them, and controllers act on them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeState {
    /// The size that the directory got last, such as `1Gi`. `None` if there is no directory yet.
    pub size: Option<String>,
    /// Why containers can write more than that. `None` if the file system prevents it.
    pub unlimited: Option<String>,
    /// Why the last request could not be carried out.
    pub problem: Option<String>,
    /// The directory was deleted.
    pub removed: bool,
}

/// The longest text in a [`VolumeState`].
const MAX_TEXT: usize = 1024;

impl VolumeState {
    pub(crate) const SIZE: &str = "pontoon.io/volume-size";
    pub(crate) const UNLIMITED: &str = "pontoon.io/volume-unlimited";
    pub(crate) const PROBLEM: &str = "pontoon.io/volume-problem";
    pub(crate) const REMOVED: &str = "pontoon.io/volume-removed";

    /// The last state that was reported.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Self {
        let annotations = volume.metadata.annotations.as_ref();
        let text = |name: &str| annotations.and_then(|all| all.get(name)).cloned();
        Self {
            size: text(Self::SIZE),
            unlimited: text(Self::UNLIMITED),
            problem: text(Self::PROBLEM),
            removed: text(Self::REMOVED).is_some(),
        }
    }

    /// The annotations, with `None` for those that must be removed. Long texts are truncated.
    #[must_use]
    pub fn annotations(&self) -> BTreeMap<&'static str, Option<String>> {
        let text = |text: &Option<String>| {
            text.as_ref().map(|text| text[..text.floor_char_boundary(MAX_TEXT)].to_owned())
        };
        BTreeMap::from([
            (Self::SIZE, text(&self.size)),
            (Self::UNLIMITED, text(&self.unlimited)),
            (Self::PROBLEM, text(&self.problem)),
            (Self::REMOVED, self.removed.then(|| "true".to_owned())),
        ])
    }
}

/// The path of a mount as the container's runtime takes it: absolute, and without `.`, `..` and
/// repeated or trailing slashes.
#[must_use]
pub fn absolute_path(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => _ = names.pop(),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn volume(terms: Value) -> PersistentVolume {
        let affinity = json!({"required": {"nodeSelectorTerms": terms}});
        serde_json::from_value(json!({"metadata": {}, "spec": {"nodeAffinity": affinity}})).unwrap()
    }

    #[test]
    fn a_volume_with_one_host_name_can_be_used_on_one_node() {
        let hosts = |values: Value| json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": values}]});
        let zone = json!({"matchExpressions": [{"key": "zone", "operator": "Exists"}]});
        for (terms, expected) in [
            (json!([hosts(json!(["a"]))]), Some("a")),
            (json!([hosts(json!(["a"])), hosts(json!(["a"]))]), Some("a")),
            (json!([hosts(json!(["a"])), hosts(json!(["b"]))]), None),
            (json!([hosts(json!(["a", "b"]))]), None),
            (json!([hosts(json!(["a"])), zone]), None),
            (json!([]), None),
        ] {
            assert_eq!(only_node(&volume(terms.clone())), expected, "{terms}");
        }
        assert_eq!(only_node(&PersistentVolume::default()), None);
    }

    #[test]
    fn the_widest_access_mode_counts() {
        let sharing = |modes: &[&str]| {
            Sharing::of(Some(&modes.iter().map(|mode| (*mode).to_owned()).collect()))
        };
        assert_eq!(sharing(&["ReadWriteOncePod"]), Sharing::Pod);
        assert_eq!(sharing(&["ReadWriteOnce"]), Sharing::Node);
        assert_eq!(sharing(&["ReadWriteOnce", "ReadOnlyMany"]), Sharing::Cluster);
        assert_eq!(Sharing::of(None), Sharing::Node);
    }

    #[test]
    fn pods_that_run_once_have_a_lease_unless_a_volume_is_on_the_disk() {
        let claim = |mode: &str| -> PersistentVolumeClaim {
            serde_json::from_value(json!({"spec": {"accessModes": [mode]}})).unwrap()
        };
        let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]});
        let on_disk = volume(json!([{ "matchExpressions": [host] }]));
        let (shared, once, many) =
            (PersistentVolume::default(), claim("ReadWriteOnce"), claim("ReadWriteMany"));
        let find = |name: &str| match name {
            "disk" => Some((&once, &on_disk)),
            "nfs" => Some((&once, &shared)),
            "files" => Some((&many, &shared)),
            _ => None,
        };
        for (owner, claims, expected) in [
            ("ReplicaSet", "files", [false, false]),
            ("ReplicaSet", "disk", [false, false]),
            ("ReplicaSet", "nfs", [true, true]),
            ("ReplicaSet", "nfs disk", [true, false]),
            ("StatefulSet", "", [true, true]),
            ("StatefulSet", "disk", [true, false]),
        ] {
            let owner = json!({"apiVersion": "apps/v1", "kind": owner, "name": "s", "uid": "s", "controller": true});
            let of_claim =
                |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
            let volumes: Vec<Value> = claims.split_whitespace().map(of_claim).collect();
            let pod = json!({"metadata": {"ownerReferences": [owner]}, "spec": {"containers": [], "volumes": volumes}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!([runs_once(&pod, find), has_lease(&pod, find)], expected, "{pod:?}");
        }
    }

    #[test]
    fn a_reported_state_is_read_back_from_the_annotations() {
        let state = VolumeState {
            size: Some("1Gi".to_owned()),
            unlimited: Some("ä".repeat(MAX_TEXT)),
            removed: true,
            ..VolumeState::default()
        };
        let annotations: BTreeMap<_, _> =
            state.annotations().into_iter().filter(|(_, value)| value.is_some()).collect();
        let volume = json!({"metadata": {"annotations": annotations}});
        let read = VolumeState::of(&serde_json::from_value(volume).unwrap());
        assert_eq!((read.size, read.problem, read.removed), (state.size, None, true));
        assert_eq!(read.unlimited, Some("ä".repeat(MAX_TEXT / 2)));
    }
}
