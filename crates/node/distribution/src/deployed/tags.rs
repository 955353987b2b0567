//! The digest that each namespace's workloads last ran under a tag. Only the leader writes these
//! records, after the registry has confirmed that the namespace can pull that digest.

use std::collections::BTreeSet;

use pontoon_cluster::records::{decode, encode};
use pontoon_cluster::rpc::RpcError;
use pontoon_image::{Digest, ImageReference};
use pontoon_store::{DeleteRange, Put, Range, Read, Store, Txn};
use serde::{Deserialize, Serialize};

/// The path at which managers return the digest of a [`DeployedTag`].
pub const TAG_PATH: &str = "/v1/deployed-tag";
const PREFIX: &str = "/pontoon/deployed-tags/";

/// A tag, as the workloads of one namespace use it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeployedTag {
    pub(crate) namespace: String,
    /// Fully qualified.
    pub(crate) name: ImageReference,
}

impl DeployedTag {
    fn key(&self) -> String {
        format!("{PREFIX}{}/{}", self.namespace, self.name)
    }
}

#[derive(Serialize, Deserialize)]
struct TagRecord {
    tag: DeployedTag,
    digest: Digest,
}

/// The records in the store.
pub struct TagRecords(pub Store);

impl TagRecords {
    /// The recorded digest. This needs no quorum, because a failover often follows the loss of one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn digest(&self, tag: &DeployedTag) -> Result<Option<Digest>, RpcError> {
        let records = self.read(Range::key(tag.key())).await?;
        Ok(records.first().map(|record| record.digest))
    }

    /// The names under which the nodes store the recorded images.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn pinned_images(&self) -> Result<Vec<ImageReference>, RpcError> {
        let records = self.read(Range::prefix(PREFIX)).await?;
        Ok(records.iter().map(|record| record.tag.name.pinned(record.digest)).collect())
    }

    pub(crate) async fn record(&self, tag: &DeployedTag, digest: Digest) -> Result<(), RpcError> {
        let record = TagRecord { tag: tag.clone(), digest };
        self.write(Txn::new().then(Put::new(tag.key(), encode(&record)))).await
    }

    pub(crate) async fn forget(&self, tag: &DeployedTag) -> Result<(), RpcError> {
        self.write(Txn::new().then(DeleteRange::key(tag.key()))).await
    }

    /// Deletes the records of all other tags.
    pub(crate) async fn retain(&self, used: &BTreeSet<DeployedTag>) -> Result<(), RpcError> {
        for record in self.read(Range::prefix(PREFIX)).await? {
            if !used.contains(&record.tag) {
                self.forget(&record.tag).await?;
            }
        }
        Ok(())
    }

    async fn read(&self, range: Range) -> Result<Vec<TagRecord>, RpcError> {
        let found = self.0.range(range, Read::Local).await;
        let found = found.map_err(|error| RpcError::internal(&error))?;
        found.kvs.iter().map(|record| decode(&record.value)).collect()
    }

    async fn write(&self, txn: Txn) -> Result<(), RpcError> {
        self.0.txn(txn).await.map(drop).map_err(|error| RpcError::internal(&error))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::testing;
    use pontoon_store::StoreConfig;

    use super::*;

    #[tokio::test]
    async fn a_record_belongs_to_one_namespace_and_ends_with_its_workloads() {
        let dir = tempfile::tempdir().unwrap();
        let records = TagRecords(testing::store(StoreConfig::new(dir.path(), 1)).await);
        let name: ImageReference = "r.example/web:1".parse().unwrap();
        let tag = |namespace: &str| DeployedTag { namespace: namespace.into(), name: name.clone() };
        let digest = Digest::of(b"web");

        records.record(&tag("ours"), digest).await.unwrap();
        assert_eq!(records.digest(&tag("ours")).await.unwrap(), Some(digest));
        assert_eq!(records.digest(&tag("theirs")).await.unwrap(), None);

        records.retain(&[tag("ours")].into()).await.unwrap();
        assert_eq!(records.pinned_images().await.unwrap(), [name.pinned(digest)]);
        records.retain(&[tag("theirs")].into()).await.unwrap();
        assert_eq!(records.pinned_images().await.unwrap(), []);
        records.0.shutdown().await;
    }
}
