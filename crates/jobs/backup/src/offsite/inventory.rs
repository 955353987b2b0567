//! What the cluster knows about its backup target without asking it: the snapshots that must exist,
//! and the packs that the last scheduled prune has found unused.
//!
//! These are keys in the store, because no ConfigMap would hold all snapshots of a large cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use pontoon_cluster::records::{decode, encode};
use pontoon_cluster::rpc::RpcError;
use pontoon_restic::{PackMark, split_snapshot_id};
use pontoon_store::{DeleteRange, KeyValue, Op, Put, Range, Read, Store, Txn};
use serde::{Deserialize, Serialize};

/// `WRITER/TARGET/` follows, and then `snapshots/REPOSITORY/ID` or `unused/REPOSITORY`.
const PREFIX: &str = "/pontoon/backups/";
/// The most writes in one transaction.
const BATCH_MAX: usize = 100;
/// A prune that is retried sooner could meet the same failure of the target.
const MARK_AGE_MIN: SignedDuration = SignedDuration::from_hours(12);

/// The packs of one repository that a prune has found unused.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UnusedPacks {
    pub found: Timestamp,
    pub marks: BTreeSet<PackMark>,
}

impl UnusedPacks {
    /// Whether a prune at this time counts as the second one to find them.
    pub(super) fn are_due(&self, now: Timestamp) -> bool {
        now.duration_since(self.found).abs() >= MARK_AGE_MIN
    }
}

/// The records about one target. A restored cluster is another writer and starts without any,
/// because the original may have removed snapshots after the state was backed up.
pub struct Inventory {
    store: Store,
    prefix: String,
}

impl Inventory {
    pub fn new(store: Store, writer: &str, target_id: &str) -> Self {
        Self { store, prefix: format!("{PREFIX}{writer}/{target_id}/") }
    }

    /// The IDs of the snapshots that must exist, as the root repository lists them.
    pub async fn snapshots(&self) -> Result<BTreeSet<String>, RpcError> {
        Ok(self.snapshots_below("").await?.into_iter().collect())
    }

    /// The same for one repository. The root repository has an empty name.
    pub(super) async fn snapshots_in(&self, repository: &str) -> Result<Vec<String>, RpcError> {
        self.snapshots_below(&format!("{repository}/")).await
    }

    async fn snapshots_below(&self, path: &str) -> Result<Vec<String>, RpcError> {
        let records = self.read(Range::prefix(format!("{}snapshots/{path}", self.prefix))).await?;
        Ok(records.iter().map(|record| String::from_utf8_lossy(&record.value).into()).collect())
    }

    pub async fn add_snapshots(&self, ids: &[String]) -> Result<(), RpcError> {
        let put = |id: &String| Put::new(self.snapshot_key(id), id.clone()).into();
        self.write(ids.iter().map(put).collect()).await
    }

    /// Call this before the snapshots are removed from the target.
    pub async fn remove_snapshots(&self, ids: &[String]) -> Result<(), RpcError> {
        let delete = |id: &String| DeleteRange::key(self.snapshot_key(id)).into();
        self.write(ids.iter().map(delete).collect()).await
    }

    pub(super) async fn unused_packs(&self, repository: &str) -> Result<UnusedPacks, RpcError> {
        let records = self.read(Range::key(self.unused_key(repository))).await?;
        Ok(records.first().and_then(|record| decode(&record.value).ok()).unwrap_or_default())
    }

    pub(super) async fn set_unused_packs(
        &self,
        repository: &str,
        packs: &UnusedPacks,
    ) -> Result<(), RpcError> {
        let key = self.unused_key(repository);
        let write = match packs.marks.is_empty() {
            true => DeleteRange::key(key).into(),
            false => Put::new(key, encode(packs)).into(),
        };
        self.write(vec![write]).await
    }

    /// Removes the records of former targets and writers.
    pub(super) async fn remove_former(&self) -> Result<(), RpcError> {
        let mut records = self.read(Range::prefix(PREFIX)).await?;
        records.retain(|record| !record.key.starts_with(self.prefix.as_bytes()));
        let deletions = records.iter().map(|record| DeleteRange::key(record.key.clone()).into());
        self.write(deletions.collect()).await
    }

    fn snapshot_key(&self, id: &str) -> String {
        let (digits, repository) = split_snapshot_id(id);
        format!("{}snapshots/{}/{digits}", self.prefix, repository.unwrap_or_default())
    }

    fn unused_key(&self, repository: &str) -> String {
        format!("{}unused/{repository}", self.prefix)
    }

    async fn read(&self, range: Range) -> Result<Vec<Arc<KeyValue>>, RpcError> {
        let found = self.store.range(range, Read::Linearizable).await;
        Ok(found.map_err(|error| RpcError::internal(&error))?.kvs)
    }

    async fn write(&self, writes: Vec<Op>) -> Result<(), RpcError> {
        for batch in writes.chunks(BATCH_MAX) {
            let txn = Txn { success: batch.to_vec(), ..Txn::new() };
            self.store.txn(txn).await.map_err(|error| RpcError::internal(&error))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pontoon_store::StoreConfig;

    use super::*;

    #[tokio::test]
    async fn each_target_and_writer_has_its_own_records() {
        let directory = tempfile::tempdir().unwrap();
        let store = pontoon_cluster::testing::store(StoreConfig::new(directory.path(), 1)).await;
        let inventory = |writer, target| Inventory::new(store.clone(), writer, target);
        let first = inventory("0", "a");

        let ids = Vec::from_iter((0..250).map(|number| format!("{number}@volume")));
        first.add_snapshots(&ids).await.unwrap();
        first.remove_snapshots(&ids[..249]).await.unwrap();
        let packs =
            UnusedPacks { found: Timestamp::MAX, marks: serde_json::from_str("[7]").unwrap() };
        first.set_unused_packs("", &packs).await.unwrap();
        first.remove_former().await.unwrap();
        assert_eq!(first.snapshots().await.unwrap(), ["249@volume".to_owned()].into());
        assert_eq!(first.snapshots_in("volume").await.unwrap(), ["249@volume"]);
        assert!(first.snapshots_in("").await.unwrap().is_empty());
        assert_eq!(first.unused_packs("").await.unwrap(), packs);

        for other in [inventory("1", "a"), inventory("0", "b")] {
            assert!(other.snapshots().await.unwrap().is_empty());
        }
        inventory("0", "b").remove_former().await.unwrap();
        assert!(first.snapshots().await.unwrap().is_empty());
        assert_eq!(first.unused_packs("").await.unwrap(), UnusedPacks::default());
    }

    #[test]
    fn a_quick_retry_is_no_second_prune() {
        let packs = UnusedPacks::default();
        assert!(!packs.are_due(packs.found + SignedDuration::from_mins(5)));
        assert!(packs.are_due(packs.found + SignedDuration::from_hours(20)));
    }
}
