//! The input of the CSI driver: a pod's volume, and what has to come from the cluster.

use std::fmt;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_csi::messages::{Texts, VolumeUsage};
use pontoon_model::csi::{Expansion, VolumeId};

/// A volume of a CSI driver, as one pod uses it. None of this changes while the pod runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CsiVolume {
    pub driver: String,
    /// The driver's ID of the volume.
    pub handle: String,
    /// The name of its PersistentVolume, or of the inline volume.
    pub name: String,
    pub pod: CsiPod,
    /// The volume's name in the pod.
    pub name_in_pod: String,
    /// The name of its claim; `None` for an inline volume.
    pub claim: Option<String>,
    pub is_block: bool,
    pub read_only: bool,
    /// As in a PersistentVolume. The driver is told the first.
    pub access_modes: Vec<String>,
    pub fs_type: String,
    pub mount_options: Vec<String>,
    pub attributes: Texts,
    pub stage_secret: Option<SecretName>,
    pub publish_secret: Option<SecretName>,
    pub expand_secret: Option<SecretName>,
}

/// The pod that uses a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsiPod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub service_account: String,
    pub fs_group: Option<u32>,
    /// Whether its `fsGroupChangePolicy` is `OnRootMismatch`.
    pub trusts_root_group: bool,
}

/// The namespace and the name of a Secret.
pub type SecretName = (String, String);

/// What a CSIDriver says. The default is that of a driver without such an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DriverSettings {
    pub skips_attachment: bool,
    pub refuses_claims: bool,
    pub takes_inline_volumes: bool,
    pub wants_pod_info: bool,
    pub wants_republish: bool,
    /// The audiences and lifetimes of the pod's tokens that the driver gets.
    pub tokens: Vec<(String, i64)>,
    pub wants_tokens_in_secrets: bool,
    pub fs_group_policy: FsGroupPolicy,
}

/// Which volumes the node gives to the pod's `fsGroup`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FsGroupPolicy {
    /// Those that have an `fsType`, and that only one node uses.
    #[default]
    ReadWriteOnceWithFsType,
    All,
    None,
}

/// A VolumeAttachment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    pub uid: String,
    pub publish_context: Texts,
}

/// The size that a claim's volume should have on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimSize {
    pub uid: String,
    pub bytes: i64,
    /// Whether the claim waits for a node's expansion. Otherwise another node may have finished it.
    pub is_pending: bool,
}

/// How full a volume is, according to its driver.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CsiUsage {
    pub at: Timestamp,
    pub bytes: VolumeUsage,
    pub inodes: VolumeUsage,
}

/// The rest of the node, and the cluster behind it. An error says what a volume has to wait for.
/// The agent calls [`Csi::retry_waiting`](super::Csi::retry_waiting) when answers may have changed.
pub trait CsiCluster: Send + Sync {
    fn settings(&self, driver: &str) -> Result<DriverSettings, String>;

    fn secret(&self, name: &SecretName) -> Result<Texts, String>;

    /// Tokens of the pod's service account, in the JSON that drivers expect.
    fn tokens<'a>(
        &'a self,
        pod: &'a CsiPod,
        wanted: &'a [(String, i64)],
    ) -> BoxFuture<'a, Result<String, String>>;

    /// Says whether the managers must leave a volume attached.
    fn set_in_use(&self, volume: VolumeId<'_>, is_in_use: bool);

    /// The attachment of a volume in use, once the node may mount it.
    fn attachment(&self, volume: VolumeId<'_>) -> Result<Attachment, String>;

    /// `None` if the claim asks nothing of nodes.
    fn claim_size(&self, namespace: &str, claim: &str) -> Option<ClaimSize>;

    fn report_expansion(&self, expansion: Expansion);

    /// Records an event of a pod.
    fn record(&self, pod: &CsiPod, is_warning: bool, reason: &'static str, message: String);

    /// Tells the worker of the pod with this uid to look at its volumes again.
    fn wake_pod(&self, uid: &str);
}

/// Identifies a volume on the node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VolumeKey {
    pub driver: String,
    pub handle: String,
}

impl VolumeKey {
    pub(super) fn id(&self) -> VolumeId<'_> {
        VolumeId { driver: &self.driver, handle: &self.handle }
    }
}

impl fmt::Display for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id().fmt(f)
    }
}
