//! Which key encrypts Secrets. After each change of it, the leader writes all Secrets again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use pontoon_model::resource::ENCRYPTED;
use pontoon_model::status::Status;
use pontoon_store::{
    Compare, DeleteRange, KeyValue, Put, Range, RangeResponse, Read, Txn, WatchRequest, prefix_end,
};

use crate::error::read_error;
use crate::storage::Storage;
use crate::storage::encryption::{
    EncryptionError, SECRETS_ENCRYPTION, SecretsEncryption, SecretsKeyring, key_id_of,
};
use crate::storage::record::encryption_error;

/// How many Secrets are read in one request.
const PAGE: u64 = 100;
/// The pause after a page whose Secrets were written again, so that clients' writes need not wait.
const PAGE_PAUSE: Duration = Duration::from_millis(100);
/// The pause after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// What [`KeyRotation::reencrypt`] has done with a Secret.
enum Reencryption {
    Written,
    /// The current key encrypts it already, or another write was faster.
    NotNeeded,
    /// This manager does not have its key.
    MissingKey,
}

/// Changes the key that encrypts Secrets, and brings the stored ones up to date.
#[derive(Clone, Copy)]
pub struct KeyRotation<'s> {
    pub(crate) storage: &'s Storage,
}

impl<'s> KeyRotation<'s> {
    /// The keys with which this manager encrypts and decrypts Secrets.
    pub fn keyring(self) -> &'s SecretsKeyring {
        self.storage.keyring()
    }

    /// Which key encrypts Secrets, and the revision of that record; 0 if there is none.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn encryption(self, read: Read) -> BoxFuture<'s, Result<(SecretsEncryption, u64), Status>> {
        Box::pin(self.storage.secrets_encryption(read))
    }

    /// Writes the record, if it still has this revision and the other conditions hold. Returns
    /// whether they did.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub fn set_encryption<'a>(
        &'a self,
        record: &'a SecretsEncryption,
        revision: u64,
        conditions: Vec<Compare>,
    ) -> BoxFuture<'a, Result<bool, Status>> {
        Box::pin(async move {
            let value = serde_json::to_vec(record).expect("plain data becomes JSON");
            let mut txn = Txn::new()
                .when(Compare::unchanged(SECRETS_ENCRYPTION, revision))
                .then(Put::new(SECRETS_ENCRYPTION, value));
            txn.compare.extend(conditions);
            Ok(self.storage.commit(txn).await?.succeeded)
        })
    }

    /// How many Secrets each key encrypts. `None` is the key for Secrets in plain text.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn count_secrets_by_key(
        &self,
    ) -> BoxFuture<'_, Result<BTreeMap<Option<String>, u64>, Status>> {
        Box::pin(async move {
            let (mut counts, mut last_key) = (BTreeMap::new(), Bytes::new());
            loop {
                let page = self.stored_secrets(&last_key).await?;
                for kv in &page.kvs {
                    *counts.entry(key_id_of(&kv.value).map(str::to_owned)).or_default() += 1;
                    last_key = kv.key.clone();
                }
                if !page.more {
                    return Ok(counts);
                }
            }
        })
    }

    /// Deletes the Secrets that this key encrypts, for an administrator who has lost the key.
    /// Returns how many there were.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub fn delete_secrets_of_key<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<u64, Status>> {
        Box::pin(async move {
            let (mut deleted, mut last_key) = (0, Bytes::new());
            loop {
                let page = self.stored_secrets(&last_key).await?;
                for kv in &page.kvs {
                    last_key = kv.key.clone();
                    if key_id_of(&kv.value) == Some(id) {
                        let unchanged = Compare::unchanged(kv.key.clone(), kv.mod_revision);
                        let delete = DeleteRange::key(kv.key.clone());
                        let response =
                            self.storage.commit(Txn::new().when(unchanged).then(delete)).await?;
                        deleted += u64::from(response.succeeded);
                    }
                }
                if !page.more {
                    return Ok(deleted);
                }
            }
        })
    }

    /// Makes sure that the current key encrypts all Secrets, now and after each change of the key.
    /// Never returns. The leader runs this; it can be stopped at any time.
    pub fn keep_secrets_encrypted(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                if let Err(status) = self.reencrypt_after_changes().await {
                    tracing::warn!(
                        error = status.message,
                        "cannot rewrite Secrets after a change of their key"
                    );
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        })
    }

    /// Returns when the watch of the key's record ends, or some Secrets must be tried again.
    async fn reencrypt_after_changes(&self) -> Result<(), Status> {
        // Watch before reading: a change in between causes another pass.
        let changes = self.storage.store().watch(WatchRequest::key(SECRETS_ENCRYPTION));
        let mut changes = changes.map_err(|error| Status::internal(error.to_string()))?;
        while self.reencrypt_all().await? {
            match changes.next().await {
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Ok(()),
            }
        }
        Ok(())
    }

    /// Returns whether this manager has the keys of all Secrets.
    async fn reencrypt_all(&self) -> Result<bool, Status> {
        let (mut written, mut has_keys, mut last_key) = (0_u64, true, Bytes::new());
        loop {
            let page = self.stored_secrets(&last_key).await?;
            let written_before = written;
            for kv in &page.kvs {
                match self.reencrypt(kv).await? {
                    Reencryption::Written => written += 1,
                    Reencryption::NotNeeded => {}
                    Reencryption::MissingKey => has_keys = false,
                }
                last_key = kv.key.clone();
            }
            if !page.more {
                break;
            }
            if written > written_before {
                tokio::time::sleep(PAGE_PAUSE).await;
            }
        }
        if written > 0 {
            tracing::info!(secrets = written, "rewrote Secrets after a change of their key");
        }
        Ok(has_keys)
    }

    /// Writes a Secret again, unless the current key encrypts it already.
    async fn reencrypt(&self, kv: &KeyValue) -> Result<Reencryption, Status> {
        let (encryption, revision) = self.storage.secrets_encryption(Read::Local).await?;
        if key_id_of(&kv.value) == encryption.current.as_deref() {
            return Ok(Reencryption::NotNeeded);
        }
        let plain = match self.keyring().decrypt(&kv.key, &kv.value) {
            Ok(plain) => plain,
            Err(EncryptionError::MissingKey(_)) => return Ok(Reencryption::MissingKey),
            Err(error) => {
                tracing::error!(error = encryption_error(kv, &error).message, "skipped a Secret");
                return Ok(Reencryption::NotNeeded);
            }
        };
        let value = match &encryption.current {
            Some(id) => self.keyring().encrypt(id, &kv.key, &plain),
            None => Ok(plain),
        };
        let value = value.map_err(|error| encryption_error(kv, &error))?;
        // If the Secret was changed meanwhile, that write has used the current key. If the key was
        // changed, there is another pass.
        let txn = Txn::new()
            .when(Compare::unchanged(kv.key.clone(), kv.mod_revision))
            .when(Compare::unchanged(SECRETS_ENCRYPTION, revision))
            .then(Put { ignore_lease: true, ..Put::new(kv.key.clone(), value) });
        let is_written = self.storage.commit(txn).await?.succeeded;
        Ok(if is_written { Reencryption::Written } else { Reencryption::NotNeeded })
    }

    /// The first stored Secrets, or else other encrypted objects, after this key. An empty key means
    /// the beginning.
    async fn stored_secrets(&self, last_key: &[u8]) -> Result<RangeResponse, Status> {
        let mut page = RangeResponse::default();
        for resource in ENCRYPTED {
            let prefix = Bytes::from(resource.prefix(None));
            let end = prefix_end(&prefix);
            // The smallest key after the last one.
            let key = prefix.max(Bytes::from([last_key, &[0]].concat()));
            if key >= end {
                continue;
            }

            let range = Range { key, end: Some(end), limit: PAGE, ..Range::default() };
            let found = self.storage.store().range(range, Read::Local).await;
            let found = found.map_err(|error| read_error(&error))?;
            page.kvs.extend(found.kvs);
            if found.more {
                return Ok(RangeResponse { more: true, ..page });
            }
        }
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::SECRETS;
    use pontoon_model::status::InnerReason;
    use serde_json::json;

    use super::*;
    use crate::objects::Objects;
    use crate::options::{ListOptions, VersionMatch, WatchOptions, WriteOptions};
    use crate::storage::encryption::SecretsKey;
    use crate::storage::watch::WatchEvent;
    use crate::tests::fixture;

    /// Creates a key, which encrypts Secrets from then on, and returns its ID.
    async fn rotate(objects: &Objects, keys: &mut Vec<SecretsKey>) -> String {
        let key = SecretsKey::create(7).unwrap();
        let id = key.id.clone();
        keys.push(key);
        objects.key_rotation().keyring().set(keys);
        let (_, revision) = objects.key_rotation().encryption(Read::Linearizable).await.unwrap();
        let record = SecretsEncryption { current: Some(id.clone()), removed: Vec::new() };
        assert!(
            objects.key_rotation().set_encryption(&record, revision, Vec::new()).await.unwrap()
        );
        id
    }

    async fn create(objects: &Objects, name: &str) -> pontoon_model::object::Object {
        let body = json!({"metadata": {"name": name}, "stringData": {"password": "b1gs3cr3t"}});
        objects.create(SECRETS, Some("default"), body, &WriteOptions::default()).await.unwrap()
    }

    /// Waits until this is the only key in use.
    async fn wait_until_all_use(objects: &Objects, id: &str, secrets: u64) {
        let expected = BTreeMap::from([(Some(id.to_owned()), secrets)]);
        let all_use_it = async {
            while objects.key_rotation().count_secrets_by_key().await.unwrap() != expected {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), all_use_it).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_current_key_encrypts_all_secrets() {
        let fixture = fixture().await;
        let objects: Objects = Objects::clone(&fixture);
        create(&objects, "old").await;
        let mut keys = Vec::new();
        let first_id = rotate(&objects, &mut keys).await;
        let new = create(&objects, "new").await;
        let expected = BTreeMap::from([(None, 1), (Some(first_id.clone()), 1)]);
        assert_eq!(objects.key_rotation().count_secrets_by_key().await.unwrap(), expected);
        let stored = objects.storage.key_value(new.key(), Read::Local).await.unwrap().unwrap();
        let stored = String::from_utf8_lossy(&stored.value);
        assert!(!stored.contains("password") && !stored.contains("YjFnczNjcjN0"), "{stored}");

        // The leader encrypts the others, and all of them again after a rotation.
        let leader = objects.clone();
        let leader =
            tokio::spawn(async move { leader.key_rotation().keep_secrets_encrypted().await });
        wait_until_all_use(&objects, &first_id, 2).await;
        let outdated = objects.storage.encode(&new).await.unwrap();
        let second_id = rotate(&objects, &mut keys).await;
        wait_until_all_use(&objects, &second_id, 2).await;
        leader.abort();
        let txn = Txn::new().when(outdated.condition.unwrap()).then(Put::new("x", outdated.value));
        assert!(
            !objects.storage.commit(txn).await.unwrap().succeeded,
            "a manager with the former key"
        );

        // Clients see only plain text, also in the history.
        let after = Some(new.meta.resource_version - 1);
        let options = WatchOptions { resource_version: after, ..WatchOptions::default() };
        let mut watch = objects.watch(SECRETS, Some("default"), options).await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap(), WatchEvent::Added(new));
        for name in ["old", "new"] {
            let secret = objects.get(SECRETS, Some("default"), name).await.unwrap();
            assert_eq!(secret.value().unwrap()["data"]["password"], "YjFnczNjcjN0");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn secrets_whose_key_is_lost_can_be_deleted() {
        let fixture = fixture().await;
        create(&fixture, "plain").await;
        let lost_id = rotate(&fixture, &mut Vec::new()).await;
        let lost = create(&fixture, "lost").await;
        // This manager has only the new key.
        let new_id = rotate(&fixture, &mut Vec::new()).await;
        let error = fixture.get(SECRETS, Some("default"), "lost").await.unwrap_err();
        assert!(error.code == 503 && error.message.contains(&lost_id), "{error:?}");
        let error = fixture.list(SECRETS, None, &ListOptions::default()).await.unwrap_err();
        assert_eq!((error.code, error.inner_reason), (503, Some(InnerReason::MissingSecretsKey)));
        // No client takes the history without the Secret for the whole one.
        let revision = Some(lost.meta.resource_version);
        let options = ListOptions {
            resource_version: revision,
            resource_version_match: Some(VersionMatch::Exact),
            ..ListOptions::default()
        };
        let error = fixture.list(SECRETS, None, &options).await.unwrap_err();
        assert_eq!(error.code, 410, "{error:?}");
        let after = revision.map(|revision| revision - 1);
        let options = WatchOptions { resource_version: after, ..WatchOptions::default() };
        let mut watch = fixture.watch(SECRETS, Some("default"), options).await.unwrap();
        assert_eq!(watch.next().await.unwrap().unwrap_err().code, 410);

        assert!(!fixture.key_rotation().reencrypt_all().await.unwrap(), "the key may come back");
        assert_eq!(fixture.key_rotation().delete_secrets_of_key(&lost_id).await.unwrap(), 1);
        assert!(fixture.key_rotation().reencrypt_all().await.unwrap());
        let remaining = fixture.key_rotation().count_secrets_by_key().await.unwrap();
        assert_eq!(remaining, BTreeMap::from([(Some(new_id), 1)]));
    }
}
