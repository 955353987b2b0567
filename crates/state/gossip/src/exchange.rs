//! The message of a state exchange (push/pull), in which two members send each other all they know.

use serde::{Deserialize, Serialize};

use crate::identity::Id;
use crate::record::GossipRecord;

/// The maximum size of the message in bytes.
pub(crate) const MAX_EXCHANGE: usize = 16 << 20;
/// The maximum number of members in the message.
pub(crate) const MAX_MEMBERS: usize = 20_000;

/// All that a node knows about the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FullState {
    /// The sender.
    pub(crate) from: Id,
    /// All members that it knows, itself included.
    pub(crate) members: Vec<PeerState>,
    pub(crate) records: Vec<GossipRecord>,
}

/// A member, as the sender sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerState {
    pub(crate) id: Id,
    /// SWIM's incarnation, which rises when the member refutes a suspicion.
    pub(crate) incarnation: u16,
    pub(crate) state: SwimState,
    /// How long it has been down, in milliseconds. Ignored in the other states.
    pub(crate) age_ms: u64,
}

/// The state of a member in the SWIM protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SwimState {
    Alive,
    Suspect,
    Down,
}

impl FullState {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("plain data always serialises")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let decoded: Self = postcard::from_bytes(bytes).ok()?;
        (decoded.members.len() <= MAX_MEMBERS).then_some(decoded)
    }
}
