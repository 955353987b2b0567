//! Estimates how much a transaction adds to the size of the existing keys.

use std::collections::BTreeSet;

use super::{ReplicatedState, bounds};
use crate::kv::KV_OVERHEAD;
use crate::txn::{Op, Txn};

/// The most that a transaction adds, whichever of its branches runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// What it writes, less what it replaces or deletes; 0 if it frees as much.
    pub(crate) bytes: u64,
    /// Whether it writes a key that does not exist.
    pub(crate) adds_keys: bool,
}

impl ReplicatedState {
    /// The growth by a valid transaction.
    pub(crate) fn growth(&self, txn: &Txn) -> Growth {
        let [success, failure] = [&txn.success, &txn.failure].map(|ops| self.branch_growth(ops));
        Growth {
            bytes: success.bytes.max(failure.bytes),
            adds_keys: success.adds_keys || failure.adds_keys,
        }
    }

    fn branch_growth(&self, ops: &[Op]) -> Growth {
        let (mut written, mut freed, mut adds_keys) = (0, 0, false);
        for op in ops {
            match op {
                Op::Put(put) if !put.ignore_value => {
                    let old = self.keys.get(&put.key[..]).and_then(|versions| versions.live());
                    written += (put.key.len() + put.value.len() + KV_OVERHEAD) as u64;
                    freed += old.map_or(0, |old| old.weight(&put.key) as u64);
                    adds_keys |= old.is_none();
                }
                Op::Txn(inner) => {
                    let inner = self.growth(inner);
                    written += inner.bytes;
                    adds_keys |= inner.adds_keys;
                }
                Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }

        let ranges = ops.iter().filter_map(|op| match op {
            Op::DeleteRange(delete) => bounds(&delete.key, delete.end.as_ref()),
            _ => None,
        });
        let deleted = ranges.flat_map(|range| self.keys.range::<[u8], _>(range));
        // Ranges may overlap.
        let mut counted = BTreeSet::new();
        for (key, versions) in deleted {
            if freed >= written {
                break;
            }
            if let Some(old) = versions.live().filter(|_| counted.insert(key)) {
                freed += old.weight(key) as u64;
            }
        }
        Growth { bytes: written.saturating_sub(freed), adds_keys }
    }
}
