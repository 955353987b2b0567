//! The reasons by which callers tell errors apart.

use serde::{Deserialize, Serialize};

/// Why a request failed, where the status does not say enough. The names are sent to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RpcReason {
    /// A manager does not admit a node, because of its token or its version. The message begins
    /// with the command, `join: `.
    JoinRefused,
    /// A node does not know the CA that signed the managers' certificates. Retrying does not help.
    UnknownCa,
    /// A worker's own network cannot be deleted yet: the manager still knows a container in it.
    NetworkHasContainer,
    /// The request needs a cluster, and the node is in none.
    NotInCluster,
    /// A volume changes so fast that its snapshot needs a longer pause than is allowed.
    PauseTooShort,
    /// A volume can only be deleted with `force`.
    VolumeNeedsForce,
    /// Another volume has the name of a deleted volume now.
    VolumeNameTaken,
    /// A volume's node doesn't respond, and its pods may still write to the volume.
    VolumeNodeSilent,
    /// Another volume of a snapshot or backup is gone, so the restore needs `only`.
    VolumeSetIncomplete,
    /// A reason of a later version.
    #[serde(other)]
    Other,
}
