//! The commands in log entries, each with a client id and sequence number that make retries
//! idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::WriteError;
use crate::lease::Lease;
use crate::txn::{Txn, TxnResponse};

type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

/// A command that changes the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StateCommand {
    Txn(Txn),
    /// Compacts the history before this revision.
    Compact(u64),
    LeaseGrant(Lease),
    /// Revokes the lease with this id.
    LeaseRevoke(i64),
    Replace(Replace),
    /// Raises the protocol version.
    Upgrade(u32),
}

impl StateCommand {
    /// Approximate encoded size in bytes.
    pub(crate) fn approx_size(&self) -> usize {
        match self {
            StateCommand::Txn(txn) => txn.approx_size(),
            StateCommand::Compact(_)
            | StateCommand::LeaseGrant(_)
            | StateCommand::LeaseRevoke(_)
            | StateCommand::Upgrade(_) => 32,
            StateCommand::Replace(replace) => {
                let kept_bytes = replace.kept.iter().map(|prefix| prefix.len() + 8).sum::<usize>();
                32 + replace.prefix.len()
                    + replace.staged.len()
                    + 16 * replace.leases.len()
                    + kept_bytes
            }
        }
    }
}

/// Replaces the keys below a prefix with staged ones. A log entry must stay small, so the new keys
/// were written before, in parts, as values of ordinary keys below `staged`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replace {
    pub(crate) prefix: Bytes,
    /// Prefixes below `prefix` whose keys stay unchanged.
    pub(crate) kept: BTreeSet<Bytes>,
    /// Prefix of the keys that hold the staged parts.
    pub(crate) staged: Bytes,
    /// Number of staged parts.
    pub(crate) parts: usize,
    /// Leases to grant: TTLs by lease id.
    pub(crate) leases: BTreeMap<i64, i64>,
}

/// The response to a [`StateCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommandReply {
    /// Also the reply to `Replace`.
    Txn(TxnResponse),
    Compacted,
    Granted(Lease),
    Revoked,
    Upgraded,
}

/// The result of applying a command; the same on every member.
pub(crate) type CommandOutcome = Result<CommandReply, WriteError>;

/// A proposed command. `(client, seq)` identifies it across retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// The client id; a new one each time a store is opened.
    pub(crate) client: u64,
    /// The client's sequence number.
    pub(crate) seq: u64,
    /// The client awaits no response to sequence numbers below this one.
    pub(crate) floor: u64,
    /// Shared, since it may have to be sent again.
    pub(crate) command: Arc<StateCommand>,
}

/// The payload of a log entry: a batch of proposals. The proposer encodes it once, and it is
/// decoded when it is applied.
#[derive(Clone)]
pub(crate) struct ProposalBatch {
    encoded: Bytes,
    decoded: Arc<OnceLock<Arc<[Proposal]>>>,
}

impl ProposalBatch {
    /// Encodes proposals.
    pub(crate) fn encode(proposals: Vec<Proposal>) -> ProposalBatch {
        // A buffer that grows would copy the values several times.
        let size = postcard::serialized_size(&proposals).unwrap_or_default();
        let mut bytes = Vec::with_capacity(size);
        postcard::to_extend(&proposals, &mut bytes).expect("plain data always encodes");
        let decoded = OnceLock::new();
        decoded.get_or_init(|| Arc::from(proposals));
        ProposalBatch { encoded: Bytes::from(bytes), decoded: Arc::new(decoded) }
    }

    /// An entry read from the log or a frame; decoded on first use.
    pub(crate) fn from_encoded(encoded: Bytes) -> ProposalBatch {
        ProposalBatch { encoded, decoded: Arc::new(OnceLock::new()) }
    }

    /// The encoded form.
    pub(crate) fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The decoded proposals.
    pub(crate) fn proposals(&self) -> Result<Arc<[Proposal]>, DecodeError> {
        if let Some(proposals) = self.decoded.get() {
            return Ok(Arc::clone(proposals));
        }
        let proposals: Vec<Proposal> = postcard::from_bytes(&self.encoded)?;
        Ok(Arc::clone(self.decoded.get_or_init(|| Arc::from(proposals))))
    }
}

impl PartialEq for ProposalBatch {
    fn eq(&self, other: &ProposalBatch) -> bool {
        self.encoded == other.encoded
    }
}

impl fmt::Debug for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProposalBatch({} bytes)", self.encoded.len())
    }
}

impl fmt::Display for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.encoded.len())
    }
}

impl Serialize for ProposalBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ProposalBatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ProposalBatch, D::Error> {
        Ok(ProposalBatch::from_encoded(Bytes::deserialize(deserializer)?))
    }
}
