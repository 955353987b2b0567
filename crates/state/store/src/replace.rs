//! Replaces all keys below a prefix at one revision, however many there are.
//!
//! A large log entry would block all others while it is replicated. So the new keys are staged
//! first, in parts that are ordinary writes below a separate prefix. A small command then moves
//! them into place. The parts have a lease, so they are removed even if the writer dies.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::command::{CommandReply, Replace, StateCommand};
use crate::error::WriteError;
use crate::store::Store;
use crate::txn::{Put, Txn};

/// The largest [`Replacement::weight`].
pub const REPLACEMENT_MAX: usize = 64 << 20;

/// Weight of a key in addition to its bytes and those of its value. Applying a replacement blocks
/// the state machine, and a small key takes about as long as this many bytes.
const KEY_WEIGHT: usize = 256;

/// Bytes per staged part. Each part is a log entry, which delays the entries behind it.
const PART_BYTES: usize = 1 << 20;

/// The new content of a prefix.
#[derive(Clone, Debug, Default)]
pub struct Replacement {
    /// The prefix. All its keys that are neither in `keys` nor kept are deleted.
    pub prefix: Bytes,
    /// Prefixes below it whose keys stay unchanged. They must be disjoint and contain none of
    /// `keys`.
    pub kept: BTreeSet<Bytes>,
    /// The prefix for the staged parts; it must not be used otherwise.
    pub staging: Bytes,
    /// Leases to grant at the same time: TTLs in seconds by lease id.
    pub leases: BTreeMap<i64, i64>,
    /// Value and lease (0 is none) of each key.
    pub keys: BTreeMap<Bytes, (Bytes, i64)>,
}

impl Replacement {
    /// The size that [`REPLACEMENT_MAX`] limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.keys.iter().map(|(key, (value, _))| key.len() + value.len() + KEY_WEIGHT).sum()
    }
}

impl Store {
    /// Replaces all keys below a prefix and returns the revision at which readers and watchers see
    /// the change. Other writes continue meanwhile; writes below the prefix before that revision
    /// are replaced as well.
    pub async fn replace(&self, replacement: Replacement) -> Result<u64, WriteError> {
        let bytes = replacement.weight();
        if bytes > REPLACEMENT_MAX {
            return Err(WriteError::TooLarge { bytes, limit: REPLACEMENT_MAX });
        }
        // Each part renews the lease, and no part can take longer than its TTL.
        let ttl = self.core.config.tuning.request_timeout.as_secs().saturating_mul(2).max(1);
        let lease = self.lease_grant(i64::try_from(ttl).unwrap_or(i64::MAX), None).await?.id;
        let result =
            self.stage_and_replace(replacement, lease).await.map_err(|error| match error {
                WriteError::LeaseNotFound { id } if id == lease => WriteError::NotStaged,
                error => error,
            });
        if let Err(error) = self.lease_revoke(lease).await {
            tracing::debug!(%error, "cannot remove staged keys; they expire with their lease");
        }
        result
    }

    /// Stages the new keys in parts, which are attached to `lease`, and then has them moved into
    /// place.
    async fn stage_and_replace(
        &self,
        replacement: Replacement,
        lease: i64,
    ) -> Result<u64, WriteError> {
        let Replacement { prefix, kept, staging, leases, keys } = replacement;
        let staged = Bytes::from([&staging[..], format!("{lease:016x}/").as_bytes()].concat());
        let (mut keys, mut parts) = (keys.into_iter().peekable(), 0);
        while keys.peek().is_some() {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while bytes < PART_BYTES
                && let Some((key, (value, lease))) = keys.next()
            {
                bytes += key.len() + value.len();
                part.push((key, value, lease));
            }
            let part = postcard::to_vec(&part).expect("plain data always encodes");
            let key = [&staged[..], format!("{parts:08x}").as_bytes()].concat();
            self.txn(Txn::new().then(Put::new(key, part).lease(lease))).await?;
            self.lease_keepalive(lease).await?;
            parts += 1;
        }
        let replace = Replace { prefix, kept, staged, parts, leases };
        match self.core.propose(StateCommand::Replace(replace)).await? {
            CommandReply::Txn(response) => Ok(response.revision),
            _ => Err(WriteError::Stopped),
        }
    }
}
