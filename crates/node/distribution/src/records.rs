//! Images that were loaded for all nodes: each name and its digest. Only managers write them, since
//! a compromised worker could replace any image.

// Without a record, nodes would keep an older image under the same tag, and a name without a
// registry could be a stranger's image on Docker Hub. So a record overrides every pull policy, and
// a registry's image is never substituted, even if both copies are lost. Each node derives from a
// hash whether it keeps a copy, so no list of copies is stored. The records are in the cluster
// state, but the images aren't.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use pontoon_backoff::Schedule;
use pontoon_cluster::records::{decode, encode, new_id};
use pontoon_cluster::rpc::RpcError;
use pontoon_image::{Digest, ImageReference};
use pontoon_store::{
    Compare, DeleteRange, DetachedState, KeyValue, Put, Range, Read, Store, Txn, WatchRequest,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const PREFIX: &str = "/pontoon/images/";
/// When each old build was last built again.
const REBUILT_PREFIX: &str = "/pontoon/rebuilt-images/";
/// Written when the state is restored from a backup, or by `init --force-new-cluster`.
const RESTORED: &str = "/pontoon/restored";
/// First and longest backoff before a broken watch is reopened.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(5));
/// The maximum number of names. All nodes receive all of them.
pub const NAMES_MAX: u64 = 10_000;

/// An image that was loaded for all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedImage {
    /// The name as given by the user.
    pub reference: ImageReference,
    /// The digest of its manifest or index.
    pub digest: Digest,
}

/// All loaded images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedImages {
    /// The store revision at which they were read.
    pub revision: u64,
    /// The revision at which the state was last restored from a backup; 0 if it never was. Images
    /// that were loaded after that backup are missing here.
    #[serde(default)]
    pub restored: u64,
    /// By normalized name.
    pub images: BTreeMap<ImageReference, SharedImage>,
}

/// What to do if a name is already assigned to another image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfAssigned {
    /// Assigns it to the new image.
    Replace,
    /// Leaves it assigned to the old image.
    Keep,
}

#[derive(Serialize, Deserialize)]
struct Rebuilt {
    name: ImageReference,
    at: SystemTime,
}

/// The records of loaded images in the store.
pub struct ImageRecords(pub Store);

impl ImageRecords {
    /// Assigns a name to this image on all nodes.
    ///
    /// # Errors
    /// When there are too many names, or the store cannot be written.
    pub(crate) async fn share_image(
        &self,
        name: &ImageReference,
        image: &SharedImage,
        if_assigned: IfAssigned,
    ) -> Result<(), RpcError> {
        // A new name must not exceed the limit. The check is not part of the transaction, so
        // concurrent ones may exceed it a little.
        let count = async |range: Range| {
            let found = self.0.range(Range { count_only: true, ..range }, Read::Local).await;
            found.map(|found| found.count).map_err(|e| RpcError::internal(&e))
        };
        if count(Range::key(key(name))).await? == 0
            && count(Range::prefix(PREFIX)).await? >= NAMES_MAX
        {
            return Err(RpcError::conflict(format!(
                "the cluster has {NAMES_MAX} loaded images, which is the limit; remove some with `pontoon image rm`"
            )));
        }
        let mut txn = Txn::new();
        if if_assigned == IfAssigned::Keep {
            txn = txn.when(Compare::absent(key(name)));
        }
        let txn = txn.then(Put::new(key(name), encode(image)));
        self.0.txn(txn).await.map(drop).map_err(|e| RpcError::internal(&e))
    }

    /// Removes a name. It then refers to the registry's image again.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub(crate) async fn forget_image(&self, name: &ImageReference) -> Result<(), RpcError> {
        let txn =
            Txn::new().then(DeleteRange::key(key(name))).then(DeleteRange::key(rebuilt_key(name)));
        self.0.txn(txn).await.map(drop).map_err(|e| RpcError::internal(&e))
    }

    /// Records that a new build is identical to this old build.
    pub(crate) async fn mark_rebuilt(
        &self,
        name: &ImageReference,
        at: SystemTime,
    ) -> Result<(), RpcError> {
        let put = Put::new(rebuilt_key(name), encode(&Rebuilt { name: name.clone(), at }));
        self.0.txn(Txn::new().then(put)).await.map(drop).map_err(|e| RpcError::internal(&e))
    }

    /// The old builds that were built again after this time.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn rebuilt_since(&self, since: SystemTime) -> Result<Vec<ImageReference>, RpcError> {
        let found = self.0.range(Range::prefix(REBUILT_PREFIX), Read::Linearizable).await;
        let mut names = Vec::new();
        for record in found.map_err(|e| RpcError::internal(&e))?.kvs {
            let Rebuilt { name, at } = decode(&record.value)?;
            names.extend((at > since).then_some(name));
        }
        Ok(names)
    }

    /// Publishes the loaded images to `updates`, and never returns.
    pub(crate) async fn follow_images(&self, updates: &watch::Sender<Option<Arc<SharedImages>>>) {
        let mut backoff = BACKOFF.start();
        loop {
            if let Err(error) = self.follow_images_once(updates).await {
                tracing::debug!(%error, "failed to watch the loaded images");
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn follow_images_once(
        &self,
        updates: &watch::Sender<Option<Arc<SharedImages>>>,
    ) -> Result<(), RpcError> {
        // Watch before reading: a change in between is read again, never lost.
        let watch = self.0.watch(WatchRequest::prefix(PREFIX));
        let mut watch = watch.map_err(|e| RpcError::internal(&e))?;
        // Linearizable first: a manager that is behind must not report a name as missing.
        let mut read = Read::Linearizable;
        loop {
            let newest = Some(Arc::new(self.shared_images(read).await?));
            read = Read::Local;
            updates.send_if_modified(|current| {
                let has_changed = *current != newest;
                *current = newest;
                has_changed
            });
            match watch.next().await {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(RpcError::internal(&error)),
                None => return Ok(()),
            }
        }
    }

    /// The list of loaded images.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn shared_images(&self, read: Read) -> Result<SharedImages, RpcError> {
        let found = self.0.range(Range::prefix(PREFIX), read).await;
        let found = found.map_err(|e| RpcError::internal(&e))?;
        let restored = self.0.range(Range::key(RESTORED), Read::Local).await;
        let restored = restored.map_err(|e| RpcError::internal(&e))?.kvs;
        Ok(SharedImages {
            revision: found.revision,
            restored: restored.first().map_or(0, |kv| kv.mod_revision),
            images: decode_images(&found.kvs)?,
        })
    }

    /// The loaded images whose fully qualified names begin with this text.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn with_prefix(
        &self,
        prefix: &str,
        read: Read,
    ) -> Result<Vec<SharedImage>, RpcError> {
        let found = self.0.range(Range::prefix(format!("{PREFIX}{prefix}")), read).await;
        found.map_err(|e| RpcError::internal(&e))?.kvs.iter().map(|kv| decode(&kv.value)).collect()
    }

    /// What tells this cluster from others that were restored from the same state, and from their
    /// original: an ID that each restore chooses. `0` if there was none.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn restored(&self) -> Result<String, RpcError> {
        let found = self.0.range(Range::key(RESTORED), Read::Local).await;
        let found = found.map_err(|e| RpcError::internal(&e))?;
        // Earlier versions have written no ID.
        let id = found.kvs.first().map_or(0, |kv| decode(&kv.value).unwrap_or(kv.mod_revision));
        Ok(format!("{id:x}"))
    }
}

/// The loaded images in a state that no store has open, by their fully qualified names.
///
/// # Errors
/// When the state cannot be read.
pub fn images_in_state(
    state: &DetachedState,
) -> Result<BTreeMap<ImageReference, SharedImage>, RpcError> {
    let found = state.range(&Range::prefix(PREFIX)).map_err(|error| RpcError::internal(&error))?;
    decode_images(&found.kvs)
}

fn decode_images(
    records: &[Arc<KeyValue>],
) -> Result<BTreeMap<ImageReference, SharedImage>, RpcError> {
    let name = |key: &[u8]| -> Option<ImageReference> {
        std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.parse().ok()
    };
    let named = records.iter().filter_map(|kv| Some((name(&kv.key)?, &kv.value)));
    named.map(|(name, value)| Ok((name, decode(value)?))).collect()
}

/// Marks the state as restored from a backup.
pub fn mark_restored() -> Put {
    Put::new(RESTORED, encode(&new_id()))
}

/// Replaces the records of loaded images in a state that no store has open.
///
/// # Errors
/// When the state cannot be changed.
pub fn replace_images(
    state: &mut DetachedState,
    images: &BTreeMap<ImageReference, SharedImage>,
) -> Result<(), RpcError> {
    // In a transaction of its own, because one transaction may change a key only once.
    let delete_all =
        Txn::new().then(DeleteRange::prefix(PREFIX)).then(DeleteRange::prefix(REBUILT_PREFIX));
    state.txn(delete_all).map_err(|e| RpcError::internal(&e))?;
    let put = |txn: Txn, (name, image)| txn.then(Put::new(key(name), encode(image)));
    let txn = images.iter().fold(Txn::new(), put);
    state.txn(txn).map(drop).map_err(|e| RpcError::internal(&e))
}

fn key(name: &ImageReference) -> Bytes {
    format!("{PREFIX}{name}").into()
}

fn rebuilt_key(name: &ImageReference) -> Bytes {
    format!("{REBUILT_PREFIX}{name}").into()
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::testing;
    use pontoon_store::StoreConfig;

    use super::*;

    #[tokio::test]
    async fn at_the_limit_an_existing_name_can_get_a_new_image() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let name =
            |n: u64| -> ImageReference { format!("docker.io/library/i{n}:1").parse().unwrap() };
        let image = |n: u64| SharedImage { reference: name(n), digest: Digest::of(b"new") };
        let put = |txn: Txn, n| txn.then(Put::new(key(&name(n)), encode(&image(n))));
        store.txn((0..NAMES_MAX).fold(Txn::new(), put)).await.unwrap();
        let records = ImageRecords(store.clone());
        records.share_image(&name(0), &image(0), IfAssigned::Replace).await.unwrap();
        let new_name = name(NAMES_MAX);
        let refused = records.share_image(&new_name, &image(NAMES_MAX), IfAssigned::Replace).await;
        assert!(refused.unwrap_err().message.contains("which is the limit"));
        store.shutdown().await;
    }

    #[tokio::test]
    async fn a_rebuild_counts_until_it_is_old_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let records = ImageRecords(testing::store(StoreConfig::new(dir.path(), 1)).await);
        let name: ImageReference = "stack.local/shop/web:1".parse().unwrap();
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);

        records.mark_rebuilt(&name, at(2)).await.unwrap();
        assert!(records.rebuilt_since(at(1)).await.unwrap().contains(&name));
        assert!(records.rebuilt_since(at(3)).await.unwrap().is_empty());
        records.forget_image(&name).await.unwrap();
        assert!(records.rebuilt_since(at(1)).await.unwrap().is_empty());
        records.0.shutdown().await;
    }
}
