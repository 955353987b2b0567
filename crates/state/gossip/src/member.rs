//! Members, their status and metadata.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A member's status as seen by this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GossipStatus {
    /// It responds to probes.
    Alive,
    /// It did not respond to a probe, but can still refute the suspicion. It counts as alive.
    Suspect,
    /// It was declared dead. It stays in the list for three days.
    Failed,
    /// It has left the cluster, or was removed with `force_leave`.
    Left,
}

impl GossipStatus {
    /// The status in lower case, as in `pontoon members`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Failed => "failed",
            Self::Left => "left",
        }
    }
}

/// A member's metadata; at most 512 bytes of text in all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberMeta {
    /// `manager` or `worker`.
    pub role: String,
    /// The version of its binary.
    pub version: String,
    /// Other values, by name.
    pub tags: BTreeMap<String, String>,
}

impl MemberMeta {
    /// The most bytes of keys and values together.
    pub const MAX_BYTES: usize = 512;

    /// The number of bytes in all keys and values together.
    pub fn len(&self) -> usize {
        let tags: usize = self.tags.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.role.len() + self.version.len() + tags
    }

    /// Whether all keys and values are empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A member as seen by this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipMember {
    /// The node's name, unique in the cluster.
    pub name: String,
    /// Its gossip address, for UDP and TCP.
    pub address: SocketAddr,
    /// Its status, as seen by this node.
    pub status: GossipStatus,
    /// Its metadata.
    pub meta: Arc<MemberMeta>,
    /// The generation of the member's identity, which rises with every start and rejoin. It is not
    /// the incarnation of SWIM, which rises when a member refutes a suspicion.
    pub incarnation: u64,
    /// Since when this node has seen this status, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// Finds a member in a list that is sorted by name, as that of [`crate::Gossip::members`] is.
#[must_use]
pub fn find_member<'m>(members: &'m [GossipMember], name: &str) -> Option<&'m GossipMember> {
    members.get(position(members, name).ok()?)
}

/// The index of a member in a sorted list, or the index at which to insert the member.
pub(crate) fn position(members: &[GossipMember], name: &str) -> Result<usize, usize> {
    members.binary_search_by(|member| member.name.as_str().cmp(name))
}
