//! `pontoon secrets-key`: the key that encrypts Secrets, its rotation, and the removal of old keys.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use http::Method;
use jiff::Timestamp;
use pontoon_admin_types::cluster::store::{EncryptionKey, EncryptionStatus};
use pontoon_apiserver::{Objects, SecretsEncryption, SecretsKey};
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::records::{ClusterRecords, NodeRecord, manager_addresses};
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_store::{Compare, Read};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::secrets_keys::{PATH, SecretsKeys, load};

/// Attempts to change the key while the records that the change depends on are changed, too.
const ATTEMPTS: usize = 8;
/// How long another manager may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of removed keys in the record. Managers that were off while more were removed
/// keep some in their files, which does no harm.
const REMOVED_MAX: usize = 64;

/// Changes and describes the encryption of Secrets, on any manager.
pub struct Encryption<'a> {
    pub objects: &'a Objects,
    pub records: &'a ClusterRecords,
    pub quorum: &'a Quorum,
    pub keys: &'a SecretsKeys,
    /// Sends requests to the other managers.
    pub client: &'a ManagerClient,
    /// The ID of this node.
    pub node_id: u64,
}

impl Encryption<'_> {
    /// Creates a key, gives it to all managers, and makes it the one that encrypts Secrets. Returns
    /// its ID. The leader then encrypts all Secrets with it.
    ///
    /// # Errors
    /// When a manager does not answer. The former key stays current then.
    pub async fn rotate_key(&self) -> Result<String, RpcError> {
        self.quorum.check()?;
        let key = SecretsKey::create(Timestamp::now().as_second());
        let key = key.map_err(|e| RpcError::internal(&e))?;
        let id = key.id.clone();
        self.keys.add(vec![key])?;
        for _ in 0..ATTEMPTS {
            let (nodes, nodes_are_unchanged) = self.records.nodes_and_condition().await?;
            let keys = self.keys.all();
            if let Err(error) = self.ask_managers::<_, ()>(&nodes, &Method::PUT, &keys).await {
                // Nothing is encrypted with the key. After an error of the store, something may be.
                self.keys.remove(&[id])?;
                return Err(error);
            }
            // A manager that was added meanwhile may not have the key.
            if set_current(self.objects, Some(&id), vec![nodes_are_unchanged]).await? {
                return Ok(id);
            }
        }
        Err(changed_meanwhile())
    }

    /// Sends a request for or with keys to all managers among `nodes`, except this node.
    ///
    /// # Errors
    /// When a manager does not answer, or refuses the request.
    async fn ask_managers<Q: Serialize + Sync, A: DeserializeOwned>(
        &self,
        nodes: &[NodeRecord],
        method: &Method,
        body: &Q,
    ) -> Result<Vec<A>, RpcError> {
        let managers = manager_addresses(nodes).into_iter();
        let others = managers.filter(|manager| manager.node_id != self.node_id);
        let requests = others.map(async |other: ManagerAddress| {
            let name = other.name.clone();
            let client = self.client.for_manager(other);
            let request = client.call::<Q, A>(method.clone(), PATH, body);
            match tokio::time::timeout(TIMEOUT, request).await {
                Ok(response) => response.map_err(|error| format!("{name} ({})", error.message)),
                Err(_) => Err(format!("{name} (no answer in time)")),
            }
        });
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        for response in join_all(requests).await {
            match response {
                Ok(answer) => answers.push(answer),
                Err(failure) => failures.push(failure),
            }
        }
        if failures.is_empty() {
            return Ok(answers);
        }
        Err(RpcError::conflict(format!(
            "this needs all managers, and some do not answer: {}; start them, or remove them with `pontoon node rm NAME --force`, \
             and try again",
            failures.join(", ")
        )))
    }

    /// Whether neither this manager nor another one has the key.
    async fn is_lost(&self, id: &str) -> Result<bool, RpcError> {
        let keyring = self.objects.key_rotation().keyring();
        if !keyring.contains(id) {
            let nodes = self.records.nodes(Read::Linearizable).await?;
            let found = self.ask_managers::<_, Vec<SecretsKey>>(&nodes, &Method::GET, &()).await?;
            self.keys.add(found.concat())?;
        }
        Ok(!keyring.contains(id))
    }

    /// Stores Secrets as plain text from now on. The leader then decrypts all of them.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn disable(&self) -> Result<(), RpcError> {
        self.quorum.check()?;
        for _ in 0..ATTEMPTS {
            if set_current(self.objects, None, Vec::new()).await? {
                return Ok(());
            }
        }
        Err(changed_meanwhile())
    }

    /// The checks of [`Self::remove_key`]. Returns the key's whole ID, and how many Secrets would be
    /// deleted.
    ///
    /// # Errors
    /// When the key is in use.
    pub async fn check_removal(
        &self,
        id: &str,
        delete_secrets: bool,
    ) -> Result<(String, u64), RpcError> {
        self.quorum.check()?;
        let (encryption, _) = self.objects.key_rotation().encryption(Read::Linearizable).await?;
        let used = self.objects.key_rotation().count_secrets_by_key().await?;
        let known = self.keys.all().into_iter().map(|key| key.id);
        let known: BTreeSet<String> = known.chain(used.keys().flatten().cloned()).collect();
        let id = complete_id(&known, id)?;
        if encryption.current.as_ref() == Some(id) {
            return Err(RpcError::conflict(format!(
                "the key {id} encrypts new Secrets: run `pontoon secrets-key rotate` first"
            )));
        }

        let secrets = used.get(&Some(id.clone())).copied().unwrap_or_default();
        if secrets > 0 {
            let is_lost = self.is_lost(id).await?;
            if !is_lost || !delete_secrets {
                return Err(key_in_use(id, secrets, is_lost));
            }
        }
        Ok((id.clone(), secrets))
    }

    /// Removes a key from all managers, and returns its ID, of which `id` may be the beginning.
    /// With `delete_secrets`, deletes the Secrets that need it, if the key is lost.
    ///
    /// # Errors
    /// When the key is in use.
    pub async fn remove_key(&self, id: &str, delete_secrets: bool) -> Result<String, RpcError> {
        self.quorum.check()?;
        let objects = self.objects;
        for _ in 0..ATTEMPTS {
            let read = objects.key_rotation().encryption(Read::Linearizable).await;
            let (mut encryption, revision) = read?;
            let (id, secrets) = self.check_removal(id, delete_secrets).await?;
            let id = &id;
            if secrets > 0 {
                let deleted = objects.key_rotation().delete_secrets_of_key(id).await?;
                tracing::warn!(key = id, secrets = deleted, "deleted Secrets whose key is lost");
            }
            encryption.removed.push(id.clone());
            let excess = encryption.removed.len().saturating_sub(REMOVED_MAX);
            encryption.removed.drain(..excess);
            let written =
                objects.key_rotation().set_encryption(&encryption, revision, Vec::new()).await;
            if written? {
                return Ok(id.clone());
            }
        }
        Err(changed_meanwhile())
    }

    /// The keys, and how many Secrets each of them encrypts. After a change on this manager, only a
    /// linearizable read is sure to have it.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn status(&self, read: Read) -> Result<EncryptionStatus, RpcError> {
        let read = self.objects.key_rotation().encryption(read).await;
        let (encryption, _) = read?;
        let mut used = self.objects.key_rotation().count_secrets_by_key().await?;
        let plain = used.remove(&None).unwrap_or_default();
        let mut keys = Vec::new();
        for key in self.keys.all() {
            let secrets = used.remove(&Some(key.id.clone())).unwrap_or_default();
            let is_current = encryption.current.as_ref() == Some(&key.id);
            let state = if is_current { "current" } else { "former" };
            let created = Timestamp::from_second(key.created).ok();
            keys.push(EncryptionKey {
                id: key.id.clone(),
                state: state.to_owned(),
                created,
                secrets,
            });
        }
        for (id, secrets) in used {
            keys.push(EncryptionKey {
                id: id.unwrap_or_default(),
                state: "missing".to_owned(),
                created: None,
                secrets,
            });
        }
        Ok(EncryptionStatus {
            current: encryption.current,
            keys,
            plain_secrets: plain,
            file: self.keys.file().to_owned(),
            warning: self.problem().await,
        })
    }

    /// Whether new Secrets are encrypted; `None` if this manager cannot tell.
    pub async fn is_enabled(&self) -> Option<bool> {
        let objects = self.objects;
        let (encryption, _) = objects.key_rotation().encryption(Read::Local).await.ok()?;
        Some(encryption.current.is_some())
    }

    /// Why this manager cannot read all Secrets; `None` if it can.
    pub async fn problem(&self) -> Option<String> {
        if let Err(error) = load(self.keys.file()) {
            // The next start of the daemon would fail.
            return Some(error.message);
        }
        let objects = self.objects;
        let (encryption, revision) = objects.key_rotation().encryption(Read::Local).await.ok()?;
        if revision == 0 {
            // Secrets were never encrypted.
            return None;
        }
        let used = objects.key_rotation().count_secrets_by_key().await.ok()?;
        let is_missing = |id: &&String| !objects.key_rotation().keyring().contains(id);
        let missing = used.keys().flatten().chain(&encryption.current).filter(is_missing);
        let missing: BTreeSet<&str> = missing.map(String::as_str).collect();
        let missing: Vec<&str> = missing.into_iter().collect();
        (!missing.is_empty()).then(|| {
            format!(
                "this manager cannot read the Secrets of the key {}, and asks the others for it; if none has it, put your copy \
                 of secrets.keys to {}; if it is lost, run `pontoon secrets-key rotate`, then `pontoon secrets-key rm KEY \
                 --delete-secrets`",
                missing.join(", "),
                self.keys.file().display()
            )
        })
    }
}

/// Sets the key that encrypts Secrets, or none, on these conditions. Returns whether they held.
async fn set_current(
    objects: &Objects,
    id: Option<&str>,
    conditions: Vec<Compare>,
) -> Result<bool, RpcError> {
    let read = objects.key_rotation().encryption(Read::Linearizable).await;
    let (encryption, revision) = read?;
    if id.is_some_and(|id| encryption.removed.iter().any(|removed| removed == id)) {
        // An administrator has removed the new key, and managers may have deleted it already.
        return Err(changed_meanwhile());
    }
    let encryption = SecretsEncryption { current: id.map(str::to_owned), ..encryption };
    objects
        .key_rotation()
        .set_encryption(&encryption, revision, conditions)
        .await
        .map_err(RpcError::from)
}

/// The only key whose ID begins with this text.
fn complete_id<'k>(known: &'k BTreeSet<String>, beginning: &str) -> Result<&'k String, RpcError> {
    let mut matching = known.iter().filter(|id| id.starts_with(beginning));
    match (matching.next(), matching.next()) {
        (Some(id), None) => Ok(id),
        (Some(_), Some(_)) => Err(RpcError::bad_request(format!(
            "several keys begin with {beginning:?}; see `pontoon secrets-key status`"
        ))),
        (None, _) => Err(RpcError::not_found(format!(
            "key {beginning:?} not found; see `pontoon secrets-key status`"
        ))),
    }
}

fn key_in_use(id: &str, secrets: u64, is_lost: bool) -> RpcError {
    let advice = match is_lost {
        true => "--delete-secrets deletes them, if the key is lost",
        false => "the leader encrypts them with the current key; try again in a moment",
    };
    RpcError::conflict(format!("{secrets} Secrets are encrypted with the key {id}: {advice}"))
}

fn changed_meanwhile() -> RpcError {
    RpcError::unavailable("the cluster's nodes or keys are being changed; try again in a moment")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_by_the_beginning_of_its_id() {
        let known = BTreeSet::from(["0a1b", "0a2c", "ff00"].map(str::to_owned));
        assert_eq!(complete_id(&known, "ff").unwrap(), "ff00");
        assert_eq!(complete_id(&known, "0a1b").unwrap(), "0a1b");
        assert!(complete_id(&known, "0a").unwrap_err().message.contains("several keys"));
        assert!(complete_id(&known, "1").unwrap_err().message.contains("not found"));
    }
}
