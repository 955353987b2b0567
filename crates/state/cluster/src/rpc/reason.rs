//! The reasons by which callers tell errors apart.

use serde::{Deserialize, Serialize};

/// Why a request failed, where the status does not say enough. The names are sent to other nodes.
/// Versions 0.1.0 and 0.2.0 ignore them.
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
    /// A reason of a later version.
    #[serde(other)]
    Other,
}

impl RpcReason {
    /// The reason of an error from version 0.1.0 or 0.2.0, which send only the message. The texts
    /// here are those of these versions, and must not follow changes of today's messages.
    pub(super) fn of_old_message(message: &str) -> Option<Self> {
        if message.starts_with("join: ") {
            return Some(Self::JoinRefused);
        }
        if message.contains(" has active endpoints: ") && message.contains(" container ") {
            return Some(Self::NetworkHasContainer);
        }
        let advice = "certificate authority was replaced while this node was off";
        message.contains(advice).then_some(Self::UnknownCa)
    }
}
