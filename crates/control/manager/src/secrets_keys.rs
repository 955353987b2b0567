//! The file with the keys that encrypt Secrets, on each manager. The replicated state has only the
//! keys' IDs: whoever has a backup but not this file cannot read the Secrets in it.
//!
//! Managers get the keys from each other before they join the raft group, and a new key encrypts
//! Secrets only when all managers have it. So every manager can read all Secrets.

// The keys are in a file, because a key in the replicated state would be in every snapshot.
// Encryption is opt-in, because a snapshot alone then can't restore the Secrets. A manager fetches
// the keys before it joins Raft, and a key is only used once all managers have saved it. Without
// its keys, a manager fails lists of Secrets, since informers would take omitted ones for deleted.
// Only an administrator removes a key, because older snapshots need it. The CA key and join tokens
// stay in plain text, because a restore needs them before it can ask for a key.
//
// A value is `pontoon:encrypted:1:ID:`, a salt and the ciphertext. Each value's key is derived from
// its salt, so nonces can't repeat, and the object's store key is authenticated too.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use http::Method;
use parking_lot::Mutex;
use pontoon_apiserver::{Objects, SecretsEncryption, SecretsKey};
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_files::write_private;
use pontoon_store::Read;
use serde::{Deserialize, Serialize};

/// The version of the file's format. Raised when an older binary would misread the file.
const FORMAT: u32 = 1;
/// The path at which managers give each other the keys.
pub const PATH: &str = "/v1/secrets-keys";
/// How often a manager checks whether it lacks a key, and whether one was removed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct KeyFile {
    format: u32,
    /// The oldest first.
    keys: Vec<SecretsKey>,
}

/// Reads the keys; none if there is no file.
///
/// # Errors
/// When the file cannot be read, is damaged, or is from a newer version.
pub fn load(path: &Path) -> Result<Vec<SecretsKey>, RpcError> {
    let refusal =
        |why: String| RpcError::unavailable(format!("read the keys in {}: {why}", path.display()));
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(|error| refusal(error.to_string()))?,
    };
    let damaged = |why: &dyn std::fmt::Display| {
        refusal(format!(
            "{why}; replace the file by that of another manager, or by a copy that you have kept"
        ))
    };
    let text = pontoon_text::decode(&bytes).map_err(|error| damaged(&error))?;
    let file: KeyFile = serde_json::from_str(&text).map_err(|error| damaged(&error))?;
    if file.format > FORMAT {
        return Err(refusal(format!(
            "a newer version of Pontoon wrote them (format {}; this one reads {FORMAT}): install that version",
            file.format
        )));
    }
    match file.keys.iter().find(|key| !key.is_intact()) {
        Some(key) => Err(damaged(&format!("the key {} is damaged", key.id))),
        None => Ok(file.keys),
    }
}

/// Like [`load`], but for the manager's own file, which is repaired first.
///
/// # Errors
/// See [`load`].
pub fn open(path: &Path) -> Result<Vec<SecretsKey>, RpcError> {
    repair(path);
    load(path)
}

/// Restores a manager's damaged key file from its spare copy, or updates the spare copy. If both
/// are damaged, [`load`] reports it.
fn repair(path: &Path) {
    let is_intact = |bytes: &[u8]| {
        let file =
            pontoon_text::decode(bytes).ok().and_then(|text| serde_json::from_str(&text).ok());
        file.is_some_and(|file: KeyFile| {
            file.format > FORMAT || file.keys.iter().all(SecretsKey::is_intact)
        })
    };
    if let Err(error) = pontoon_files::spare::repair(path, &is_intact) {
        tracing::warn!(file = %path.display(), %error, "cannot repair the key file");
    }
}

/// Writes the keys; durable when this returns.
///
/// # Errors
/// When the file cannot be written.
pub fn save(path: &Path, keys: &[SecretsKey]) -> Result<(), RpcError> {
    let file = KeyFile { format: FORMAT, keys: keys.to_vec() };
    let bytes = serde_json::to_vec_pretty(&file).expect("plain data becomes JSON");
    write_private(path, &bytes).map_err(|error| {
        RpcError::unavailable(format!("write the keys to {}: {error}", path.display()))
    })
}

/// Adds the keys that are missing.
pub fn merge(keys: &mut Vec<SecretsKey>, others: Vec<SecretsKey>) {
    for other in others {
        if other.is_intact() && keys.iter().all(|key| key.id != other.id) {
            keys.push(other);
        }
    }
    keys.sort_by_key(|key| key.created);
}

/// The keys of this manager. Clones share them.
#[derive(Clone)]
pub struct SecretsKeys {
    file: PathBuf,
    objects: Objects,
    /// The content of the file, which is written while this is locked.
    keys: Arc<Mutex<Vec<SecretsKey>>>,
}

impl SecretsKeys {
    /// Gives `objects` the keys, which are the content of the file.
    pub fn new(file: PathBuf, keys: Vec<SecretsKey>, objects: &Objects) -> Self {
        objects.key_rotation().keyring().set(&keys);
        Self { file, objects: objects.clone(), keys: Arc::new(Mutex::new(keys)) }
    }

    /// The file.
    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// All keys, the oldest first.
    pub fn all(&self) -> Vec<SecretsKey> {
        self.keys.lock().clone()
    }

    /// Adds keys; durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written. Nothing is changed then.
    pub fn add(&self, others: Vec<SecretsKey>) -> Result<(), RpcError> {
        self.change(|keys| merge(keys, others))
    }

    /// Removes keys; durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written. Nothing is changed then.
    pub(crate) fn remove(&self, ids: &[String]) -> Result<(), RpcError> {
        self.change(|keys| keys.retain(|key| !ids.contains(&key.id)))
    }

    /// Changes the keys here and in the file. An administrator may have replaced the file by a copy
    /// or deleted it, so both first get the keys of the other.
    fn change(&self, change: impl FnOnce(&mut Vec<SecretsKey>)) -> Result<(), RpcError> {
        let mut keys = self.keys.lock();
        let saved = load(&self.file)?;
        let mut changed = keys.clone();
        merge(&mut changed, saved.clone());
        change(&mut changed);
        if changed != saved {
            save(&self.file, &changed)?;
            // `save` also writes backups, so it makes no spare copy.
            repair(&self.file);
        }
        if changed != *keys {
            self.objects.key_rotation().keyring().set(&changed);
            *keys = changed;
        }
        Ok(())
    }

    /// Gets the keys of another manager.
    ///
    /// # Errors
    /// When none answers, or the file cannot be written.
    pub async fn fetch(&self, client: &ManagerClient) -> Result<(), RpcError> {
        self.add(client.call::<_, Vec<SecretsKey>>(Method::GET, PATH, &()).await?)
    }

    /// Deletes removed keys, and replaces a lost file. Runs until the caller stops it.
    pub async fn run(self, client: ManagerClient) {
        let mut complete_at = None;
        loop {
            if let Err(error) = self.update(&client, &mut complete_at).await {
                tracing::debug!(error = error.message, "failed to update the keys of Secrets");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// `complete_at` is the revision of the record with which this manager had all keys. Until the
    /// record changes, no Secret needs another one.
    async fn update(
        &self,
        client: &ManagerClient,
        complete_at: &mut Option<u64>,
    ) -> Result<(), RpcError> {
        let (encryption, revision) = self.objects.key_rotation().encryption(Read::Local).await?;
        self.remove(&encryption.removed)?;
        if *complete_at == Some(revision) {
            return Ok(());
        }
        // Others may have lost a key, too, so ask each of them.
        for manager in client.managers() {
            if self.is_complete(&encryption).await? {
                break;
            }
            if let Err(error) = self.fetch(&client.for_manager(manager)).await {
                tracing::debug!(error = error.message, "failed to get the keys of Secrets");
            }
        }
        *complete_at = self.is_complete(&encryption).await?.then_some(revision);
        Ok(())
    }

    /// Whether this manager has the current key and those of all Secrets. After a rotation, or
    /// while the encryption is being disabled, some Secrets still need a former key.
    async fn is_complete(&self, encryption: &SecretsEncryption) -> Result<bool, RpcError> {
        let keyring = self.objects.key_rotation().keyring();
        if encryption.current.as_ref().is_some_and(|current| !keyring.contains(current)) {
            return Ok(false);
        }
        let used = self.objects.key_rotation().count_secrets_by_key().await?;
        Ok(used.keys().flatten().all(|id| keyring.contains(id)))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_apiserver::WriteOptions;
    use pontoon_cluster::testing;
    use pontoon_model::resource::SECRETS;
    use pontoon_store::StoreConfig;
    use serde_json::json;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_replaced_or_deleted_file_gets_all_keys_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path().join("store"), 1)).await;
        let objects = Objects::new(store);
        let path = dir.path().join("secrets.keys");
        let [old, new] = [7, 8].map(|now| SecretsKey::create(now).unwrap());
        let keys = SecretsKeys::new(path.clone(), Vec::new(), &objects);
        keys.remove(&[]).unwrap();
        assert!(!path.exists(), "there is no key yet");
        keys.add(vec![new.clone()]).unwrap();
        // An administrator finds a copy from before a rotation.
        save(&path, std::slice::from_ref(&old)).unwrap();
        keys.remove(&[]).unwrap();
        assert!(load(&path).unwrap() == [old.clone(), new.clone()] && keys.all().len() == 2);
        assert!(objects.key_rotation().keyring().contains(&old.id));
        fs::remove_file(&path).unwrap();
        keys.remove(&[old.id]).unwrap();
        assert!(load(&path).unwrap() == [new]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_secret_needs_its_key_also_after_the_encryption_is_disabled() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path().join("store"), 1)).await;
        let objects = Objects::new(store.clone());
        objects.bootstrap().await.unwrap();
        let keys = SecretsKeys::new(dir.path().join("a.keys"), Vec::new(), &objects);
        let key = SecretsKey::create(7).unwrap();
        keys.add(vec![key.clone()]).unwrap();
        let enabled = SecretsEncryption { current: Some(key.id), ..SecretsEncryption::default() };
        assert!(objects.key_rotation().set_encryption(&enabled, 0, Vec::new()).await.unwrap());
        let (secret, options) = (json!({"metadata": {"name": "s"}}), WriteOptions::default());
        objects.create(SECRETS, Some("default"), secret, &options).await.unwrap();
        let disabled = SecretsEncryption::default();
        assert!(keys.is_complete(&disabled).await.unwrap());
        // A manager that has lost its file.
        let lost = SecretsKeys::new(dir.path().join("b.keys"), Vec::new(), &Objects::new(store));
        assert!(!lost.is_complete(&disabled).await.unwrap());
    }

    #[test]
    fn the_file_is_private_and_keeps_all_keys() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.keys");
        assert!(load(&path).unwrap().is_empty(), "there is no file yet");
        let [old, new] = [7, 8].map(|now| SecretsKey::create(now).unwrap());
        let mut keys = vec![new.clone()];
        merge(&mut keys, vec![old.clone(), new.clone()]);
        save(&path, &keys).unwrap();
        assert!(load(&path).unwrap() == [old, new]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// Format 1. Every later version must read it.
    #[test]
    fn the_first_format_can_be_read_and_others_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.keys");
        let text = r#"{"format": 1, "keys": [{"id": "630dcd2966c43366", "created": 1800000000,
            "key": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="}]}"#;
        // A copy may come from a Windows editor.
        for content in [text.to_owned(), format!("\u{feff}{text}")] {
            fs::write(&path, content).unwrap();
            assert_eq!(load(&path).unwrap()[0].id, "630dcd2966c43366");
        }
        for (from, to, expected) in [
            ("\"format\": 1", "\"format\": 2", "newer version"),
            ("AAEC", "AAED", "630dcd2966c43366 is damaged"),
            ("keys", "kegs", "replace the file"),
        ] {
            fs::write(&path, text.replace(from, to)).unwrap();
            let error = load(&path).unwrap_err().message;
            assert!(error.contains(expected), "{error}");
        }
    }
}
