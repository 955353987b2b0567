//! What managers and nodes agree on about CSI: the names of volumes and attachments, the Secrets
//! that a node needs, and what a node reports.
//!
//! A node mounts an attached volume only while its Node object lists the volume both in
//! `status.volumesInUse`, which the node reports, and in `status.volumesAttached`, which the
//! attach/detach controller writes. The controller removes a volume from its list only in a version
//! of the object that does not have it in use. So a mount and a detach cannot overtake each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use data_encoding::HEXLOWER;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod,
};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::names::ANNOTATION_VOLUMES_REPORT;
use crate::volumes::{capacity, claimed_size, volume_name};

/// The most drivers on a node.
pub const DRIVERS_MAX: usize = 64;
/// The most attached volumes that a node can have in use.
pub const IN_USE_MAX: usize = 1024;
/// The lifetime of a token whose entry in a CSIDriver's `tokenRequests` states none.
pub const TOKEN_SECONDS: i64 = 3600;

const UNIQUE_NAME_PREFIX: &str = "kubernetes.io/csi/";
const ATTACHMENT_PREFIX: &str = "csi-";

/// A volume of a driver. Several PersistentVolumes can stand for the same one. It is displayed as
/// in the status of a Node: `kubernetes.io/csi/DRIVER^HANDLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeId<'v> {
    pub driver: &'v str,
    pub handle: &'v str,
}

impl<'v> VolumeId<'v> {
    /// `None` if the volume has another source than a CSI driver.
    #[must_use]
    pub fn of(volume: &'v PersistentVolume) -> Option<Self> {
        source(volume).map(|csi| Self { driver: &csi.driver, handle: &csi.volume_handle })
    }

    /// Parses a name in the status of a Node.
    #[must_use]
    pub fn parse(name: &'v str) -> Option<Self> {
        let (driver, handle) = name.strip_prefix(UNIQUE_NAME_PREFIX)?.split_once('^')?;
        Some(Self { driver, handle })
    }

    /// The name of the VolumeAttachment to a node. Attachers compute it in the same way.
    #[must_use]
    pub fn attachment_name(self, node: &str) -> String {
        let hash = Sha256::digest(format!("{}{}{node}", self.handle, self.driver));
        format!("{ATTACHMENT_PREFIX}{}", HEXLOWER.encode(&hash))
    }
}

impl fmt::Display for VolumeId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{UNIQUE_NAME_PREFIX}{}^{}", self.driver, self.handle)
    }
}

/// Whether [`VolumeId::attachment_name`] may have made the name.
#[must_use]
pub fn is_attachment_name(name: &str) -> bool {
    let is_hash = |hash: &str| hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit());
    name.strip_prefix(ATTACHMENT_PREFIX).is_some_and(is_hash)
}

#[must_use]
pub fn source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// Whether the volumes of a driver are attached before they are mounted. As in Kubernetes, they are
/// if the driver has no CSIDriver object.
#[must_use]
pub fn needs_attachment(driver: Option<&CSIDriver>) -> bool {
    driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
}

/// Whether the driver has attached the volume, and was not asked to detach it.
#[must_use]
pub fn is_attached(attachment: &VolumeAttachment) -> bool {
    attachment.metadata.deletion_timestamp.is_none()
        && attachment.status.as_ref().is_some_and(|status| status.attached)
}

/// Why the driver has failed to attach the volume.
#[must_use]
pub fn attach_error(attachment: &VolumeAttachment) -> Option<&str> {
    attachment.status.as_ref()?.attach_error.as_ref()?.message.as_deref()
}

/// Why the driver has failed to detach the volume.
#[must_use]
pub fn detach_error(attachment: &VolumeAttachment) -> Option<&str> {
    attachment.status.as_ref()?.detach_error.as_ref()?.message.as_deref()
}

/// The names in `status.volumesAttached`.
pub fn attached_to(node: &Node) -> impl Iterator<Item = &str> {
    let volumes = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
    volumes.map(|volume| volume.name.as_str())
}

/// The names in `status.volumesInUse`.
pub fn in_use_on(node: &Node) -> impl Iterator<Item = &str> {
    node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten()).map(String::as_str)
}

/// Keeps the lists of volumes in a Node's status that leaves them out, as a heartbeat does.
pub(crate) fn keep_volume_lists(new: &mut Value, old: &Value) {
    let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) else { return };
    for list in ["volumesAttached", "volumesInUse"] {
        if let Some(volumes) = old["status"].get(list) {
            status.entry(list).or_insert_with(|| volumes.clone());
        }
    }
}

/// Whether the claim and the volume name each other. Anybody can write a claim that names a volume.
#[must_use]
pub fn are_bound(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    owner.is_some()
        && owner == claim.metadata.uid.as_ref()
        && volume_name(claim) == volume.metadata.name.as_deref()
}

/// The namespaces and names of the Secrets with which a node stages, publishes and expands the
/// volume. Those of the driver's controller stay on the managers.
pub fn node_secrets(volume: &PersistentVolume) -> impl Iterator<Item = (&str, &str)> {
    let references = source(volume).into_iter().flat_map(|csi| {
        [&csi.node_stage_secret_ref, &csi.node_publish_secret_ref, &csi.node_expand_secret_ref]
    });
    references
        .flatten()
        .filter_map(|secret| secret.namespace.as_deref().zip(secret.name.as_deref()))
}

/// The drivers of a pod's inline volumes.
pub fn inline_drivers(pod: &Pod) -> impl Iterator<Item = &str> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some(volume.csi.as_ref()?.driver.as_str()))
}

/// The audiences and lifetimes of the tokens that the driver gets for a pod. A node gets exactly
/// these from a manager, for each pod with a volume of the driver.
pub fn token_requests(driver: &CSIDriver) -> impl Iterator<Item = (&str, i64)> {
    let requests = driver.spec.token_requests.iter().flatten();
    requests.map(|one| (one.audience.as_str(), one.expiration_seconds.unwrap_or(TOKEN_SECONDS)))
}

/// The size in bytes to which a node has to expand the volume. `None` unless the driver's resizer
/// has done its part, and has handed the claim over to the nodes.
#[must_use]
pub fn pending_expansion(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<i64> {
    let status = claim.status.as_ref()?;
    let is_handed_over =
        match status.allocated_resource_statuses.as_ref().and_then(|all| all.get("storage")) {
            Some(state) => matches!(state.as_str(), "NodeResizePending" | "NodeResizeInProgress"),
            // Resizers before version 1.13 set only the condition.
            None => {
                status.conditions.iter().flatten().any(|c| c.type_ == "FileSystemResizePending")
            }
        };

    let size = capacity(volume);
    (is_handed_over && size > claimed_size(claim)).then_some(size)
}

/// What a node reports about CSI, with each of its heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeReport {
    /// The registered drivers. `None` until a node that has started has looked for them.
    pub drivers: Option<Vec<NodeDriver>>,
    /// `None` until a node that has started has read the records of its mounts.
    pub in_use: Option<VolumesInUse>,
    pub expansions: Vec<Expansion>,
}

/// A driver that is registered on a node: its answer to `NodeGetInfo`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeDriver {
    pub name: String,
    pub node_id: String,
    /// The topology's segments, which become labels of the node.
    pub topology: BTreeMap<String, String>,
    /// How many of the driver's volumes the node can have; `None` if there is no limit.
    pub volumes_max: Option<i32>,
}

/// The attached volumes that a node has mounted, or is about to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumesInUse {
    pub version: ReportVersion,
    /// Each is a displayed [`VolumeId`].
    pub names: BTreeSet<String>,
}

/// Orders a node's reports of [`VolumesInUse`], which may reach the managers in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReportVersion {
    /// Differs after each start of the daemon.
    pub session: u64,
    /// Counts the changes since then.
    pub count: u64,
}

impl ReportVersion {
    /// The version of the report that the Node object shows. It has none while no volume is in use.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        let text = node.metadata.annotations.as_ref()?.get(ANNOTATION_VOLUMES_REPORT)?;
        let (session, count) = text.split_once('.')?;
        Some(Self { session: session.parse().ok()?, count: count.parse().ok()? })
    }

    /// Whether this is `other`, or a later report of the same session.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self.session == other.session && self.count >= other.count
    }
}

impl fmt::Display for ReportVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.session, self.count)
    }
}

/// The result of a node's part of an expansion. A manager writes it into the claim's status, and
/// records the claim's events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Expansion {
    pub namespace: String,
    pub claim: String,
    /// The claim's uid.
    pub uid: String,
    /// The size that [`pending_expansion`] has asked for.
    pub bytes: i64,
    pub outcome: ExpansionOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ExpansionOutcome {
    /// The volume has the size. A driver that needs no expansion on nodes has this outcome, too.
    Done,
    /// The node tries again.
    Failed(String),
    /// The driver has refused this size for good.
    Infeasible(String),
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_and_attachments_have_the_names_that_kubernetes_gives_them() {
        let id = VolumeId { driver: "d.example.com", handle: "a^b" };
        assert_eq!(id.to_string(), "kubernetes.io/csi/d.example.com^a^b");
        assert_eq!(VolumeId::parse(&id.to_string()), Some(id));

        let name = id.attachment_name("node");
        assert_eq!(name, "csi-d2bc048b3e5215bfc133a5f84c39e89551afbd8588cea1d54a88913022244226");
        assert!(is_attachment_name(&name) && !is_attachment_name("csi-by-hand"));
    }

    #[test]
    fn a_node_expands_a_volume_only_after_the_resizer() {
        let volume = json!({"spec": {"capacity": {"storage": "2"}}});
        let volume: PersistentVolume = serde_json::from_value(volume).unwrap();
        let pending = |size: &str, state: Value, condition: &str| {
            let status = json!({
                "capacity": {"storage": size}, "allocatedResourceStatuses": state,
                "conditions": [{"type": condition, "status": "True"}],
            });
            pending_expansion(&serde_json::from_value(json!({"status": status})).unwrap(), &volume)
        };
        let state = |state: &str| json!({"storage": state});

        assert_eq!(pending("1", state("NodeResizePending"), "Resizing"), Some(2));
        assert_eq!(pending("1", Value::Null, "FileSystemResizePending"), Some(2));
        assert_eq!(pending("1", state("ControllerResizeInProgress"), "Resizing"), None);
        assert_eq!(pending("1", state("NodeResizeInfeasible"), "FileSystemResizePending"), None);
        assert_eq!(pending("2", state("NodeResizePending"), "Resizing"), None);
    }
}
