//! The rows as managers send them. A large cluster has tens of thousands, and they change all the
//! time, so each version is encoded from its difference to the one before.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_discovery::services::old_and_new;
use serde_json::value::{RawValue, to_raw_value};
use sha2::{Digest, Sha256};

use super::{DnsRowChange, DnsRows, RowChange, RowKey};

/// One version of the rows, with the JSON of each row.
#[derive(Default)]
pub(crate) struct EncodedRows {
    rows: DnsRows,
    puts: BTreeMap<RowKey, Arc<RawValue>>,
    /// The sum of the digests of `puts`.
    digest: u64,
}

impl EncodedRows {
    /// Switches to another version, which may be older.
    pub(crate) fn update(&mut self, rows: &DnsRows) -> &Self {
        for (key, _, new) in self.rows.rows.diff(&rows.rows).map(old_and_new) {
            let new = new.map(|row| encode(RowChange::Put(Arc::clone(row))));
            self.digest = self.digest.wrapping_add(new.as_deref().map_or(0, digest_of));
            let old = match new {
                Some(json) => self.puts.insert(key.clone(), json),
                None => self.puts.remove(key),
            };
            self.digest = self.digest.wrapping_sub(old.as_deref().map_or(0, digest_of));
        }
        self.rows = rows.clone();
        self
    }

    /// The changes that replace all rows of a node.
    pub(crate) fn list(&self) -> Vec<Arc<RawValue>> {
        let begin = std::iter::once(encode(RowChange::Begin));
        begin.chain(self.puts.values().cloned()).chain([encode(RowChange::Complete)]).collect()
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }
}

fn encode(change: RowChange) -> Arc<RawValue> {
    to_raw_value(&DnsRowChange(change)).expect("plain data becomes JSON").into()
}

fn digest_of(json: &RawValue) -> u64 {
    let digest: [u8; 32] = Sha256::digest(json.get()).into();
    u64::from_be_bytes(*digest.first_chunk().expect("the digest is longer"))
}

#[cfg(test)]
mod tests {
    use super::super::tests::service;
    use super::*;

    #[test]
    fn the_result_depends_only_on_the_current_rows() {
        let versions = [
            DnsRows::from(vec![service("a", 1), service("b", 1)]),
            DnsRows::from(vec![service("a", 1), service("b", 2)]),
            DnsRows::from(vec![service("c", 1)]),
            DnsRows::default(),
        ];
        let mut following = EncodedRows::default();

        for rows in versions.iter().chain(versions.iter().rev()) {
            let encoded = following.update(rows);

            let changes = rows.since(None);
            let expected = changes.iter().map(|change| serde_json::to_string(change).unwrap());
            assert!(encoded.list().iter().map(|json| json.get().to_owned()).eq(expected));
            for other in &versions {
                let digest = EncodedRows::default().update(other).digest();
                assert_eq!(encoded.digest() == digest, rows == other);
            }
        }
    }
}
