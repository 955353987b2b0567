//! The keys that sign the tokens of service accounts. They are in the store, as the CA, so that any
//! manager can sign and verify.

use pontoon_store::Read;
use pontoon_tokens::{KeyError, StoredKeys};

use super::{ABSENT, ClusterRecords, encode};
use crate::rpc::RpcError;

const KEY: &str = "/pontoon/token-keys";
/// After how many seconds all pods have tokens of a new key: nodes renew them once a day at least.
const RENEWAL_SECONDS: i64 = 24 * 3600;

/// Fails unless the former keys may be dropped.
fn check_former(keys: &StoredKeys, now: i64, force: bool) -> Result<(), RpcError> {
    let replaced = keys.last_rotation().ok_or_else(|| {
        RpcError::conflict(
            "the key that signs service accounts' tokens has replaced no other; `pontoon ca rotate --token-key` creates \
             a new one",
        )
    })?;
    let age = now.saturating_sub(replaced);
    if age < RENEWAL_SECONDS && !force {
        let hours = (RENEWAL_SECONDS - age - 1) / 3600 + 1;
        return Err(RpcError::conflict(format!(
            "pods may still have tokens of the former key: try again in {hours} h, when all are renewed; --force ends \
             them now, and such pods cannot use the API until their tokens are renewed"
        )));
    }
    Ok(())
}

impl ClusterRecords {
    /// The keys; `None` until the leader has created the first one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn token_keys(&self, read: Read) -> Result<Option<StoredKeys>, RpcError> {
        Ok(self.get(KEY.into(), read).await?.map(|(keys, _)| keys))
    }

    /// Creates the first key, unless there is one.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn create_token_keys(&self, now: i64) -> Result<(), RpcError> {
        let keys = StoredKeys::create(now).map_err(|e| RpcError::internal(&e))?;
        self.compare_and_swap(KEY.into(), ABSENT, encode(&keys)).await.map(drop)
    }

    /// Replaces the key that signs. Tokens of the former one stay valid until they expire.
    ///
    /// # Errors
    /// If no key exists yet, too many former keys are still in use, or the store fails.
    pub async fn rotate_token_key(&self, now: i64) -> Result<(), RpcError> {
        let rotate = |keys: &mut StoredKeys| {
            keys.rotate(now).map_err(|error| match error {
                KeyError::TooMany => RpcError::conflict(format!(
                    "{error}: `pontoon ca rotate --token-key --finish` does"
                )),
                error => RpcError::internal(&error),
            })
        };
        self.change_token_keys(rotate).await
    }

    /// Runs the checks of [`Self::drop_former_token_keys`], and changes nothing.
    ///
    /// # Errors
    /// The same.
    pub async fn check_former_token_keys(&self, now: i64, force: bool) -> Result<(), RpcError> {
        self.change_token_keys(|keys| check_former(keys, now, force)).await
    }

    /// Drops the former keys, which makes their tokens invalid. Without `force`, only if the nodes
    /// have had the time to renew the tokens of their pods.
    ///
    /// # Errors
    /// If no former key exists, it is still in use, or the store fails.
    pub async fn drop_former_token_keys(&self, now: i64, force: bool) -> Result<(), RpcError> {
        let drop_former = |keys: &mut StoredKeys| {
            check_former(keys, now, force)?;
            keys.drop_former();
            Ok(())
        };
        self.change_token_keys(drop_former).await
    }

    /// Drops former keys whose tokens are all expired.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn drop_expired_token_keys(&self, now: i64) -> Result<(), RpcError> {
        let drop_expired = |keys: &mut StoredKeys| {
            keys.drop_expired(now);
            Ok(())
        };
        self.change_token_keys(drop_expired).await
    }

    /// Changes the keys with optimistic concurrency.
    async fn change_token_keys(
        &self,
        change: impl Fn(&mut StoredKeys) -> Result<(), RpcError>,
    ) -> Result<(), RpcError> {
        loop {
            let found = self.get::<StoredKeys>(KEY.into(), Read::Linearizable).await?;
            let (before, revision) = found.ok_or_else(no_keys)?;
            let mut keys = before.clone();
            change(&mut keys)?;
            if keys == before || self.compare_and_swap(KEY.into(), revision, encode(&keys)).await? {
                return Ok(());
            }
        }
    }
}

/// The error before the first key is created.
fn no_keys() -> RpcError {
    RpcError::conflict(
        "this cluster has no keys for service account tokens yet; try again in a moment",
    )
}

#[cfg(test)]
mod tests {
    use pontoon_store::StoreConfig;
    use pontoon_tokens::TokenKeys;

    use super::*;
    use crate::testing;

    const NOW: i64 = 1_800_000_000;

    #[tokio::test(flavor = "multi_thread")]
    async fn keys_are_created_once_and_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let records = ClusterRecords::new(store.clone());
        let ids = async || {
            let keys = records.token_keys(Read::Linearizable).await.unwrap();
            let keys = keys.map(|keys| TokenKeys::load(keys).unwrap().describe());
            keys.unwrap_or_default().into_iter().map(|key| key.id).collect::<Vec<_>>()
        };
        assert!(ids().await.is_empty());
        assert_eq!(records.rotate_token_key(NOW).await.unwrap_err().status, 409);
        records.create_token_keys(NOW).await.unwrap();
        let first = ids().await;
        // Another leader finds the key of the first one.
        records.create_token_keys(NOW).await.unwrap();
        assert_eq!(ids().await, first);
        let error = records.drop_former_token_keys(NOW, true).await.unwrap_err();
        assert!(error.message.contains("has replaced no other"), "{}", error.message);

        records.rotate_token_key(NOW).await.unwrap();
        let both = ids().await;
        assert_eq!((both.len(), &both[1..]), (2, &first[..]));
        records.drop_expired_token_keys(NOW + RENEWAL_SECONDS).await.unwrap();
        assert_eq!(ids().await, both, "some tokens are valid for a year");
        let too_early = records.drop_former_token_keys(NOW + 3600, false).await.unwrap_err();
        assert!(too_early.message.contains("try again in 23 h"), "{}", too_early.message);
        records.drop_former_token_keys(NOW + RENEWAL_SECONDS, false).await.unwrap();
        assert_eq!(ids().await, both[..1]);
        store.shutdown().await;
    }
}
