//! Finds the keys of the encrypted Secrets in a store snapshot, which does not contain them.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_apiserver::{SECRETS_ENCRYPTION, SecretsEncryption, SecretsKey, key_id_of};
use pontoon_cluster::records::{decode, encode};
use pontoon_cluster::rpc::RpcError;
use pontoon_config::secrets_keys_in;
use pontoon_manager::secrets_keys::{load, merge};
use pontoon_model::resource::ENCRYPTED;
use pontoon_store::{DeleteRange, DetachedState, Put, Range, Txn};

use crate::options::Restore;

/// Finds the keys of all Secrets in the state: in the data directory, and in the file given by
/// `--secrets-keys`. With `--delete-secrets`, deletes the Secrets whose key is missing, and creates
/// a new key if the current one is missing.
///
/// # Errors
/// When a key is missing and `--delete-secrets` is not set. The error names the key's ID.
pub(crate) fn find_keys(
    state: &mut DetachedState,
    options: &Restore,
) -> Result<Vec<SecretsKey>, RpcError> {
    let mut keys = load(&secrets_keys_in(&options.data_dir))?;
    if let Some(file) = &options.secrets_keys {
        let given = load(file)?;
        if given.is_empty() {
            return Err(RpcError::not_found(format!("restore: {} has no key", file.display())));
        }
        merge(&mut keys, given);
    }
    let is_missing = |id: &str| keys.iter().all(|key| key.id != id);
    let read = |range: Range| state.range(&range).map_err(|e| RpcError::internal(&e));
    let record = read(Range::key(SECRETS_ENCRYPTION))?.kvs;
    let record = record.first().map(|kv| decode::<SecretsEncryption>(&kv.value)).transpose()?;
    let mut record = record.unwrap_or_default();
    let mut secrets = Vec::new();
    for resource in ENCRYPTED {
        secrets.extend(read(Range::prefix(resource.prefix(None)))?.kvs);
    }
    let unreadable: Vec<_> =
        secrets.iter().filter(|kv| key_id_of(&kv.value).is_some_and(is_missing)).collect();
    let missing_ids: BTreeSet<String> = unreadable
        .iter()
        .filter_map(|kv| key_id_of(&kv.value))
        .chain(record.current.as_deref().filter(|id| is_missing(id)))
        .map(str::to_owned)
        .collect();
    if missing_ids.is_empty() {
        return Ok(keys);
    }
    if !options.delete_secrets {
        let ids: Vec<String> = missing_ids.into_iter().collect();
        return Err(RpcError::conflict(format!(
            "restore: the key {} is missing, so {} Secrets in this snapshot can't be decrypted. \
             Pass a manager's secrets.keys file with --secrets-keys FILE. If you have no copy of \
             that file, add --delete-secrets to delete these Secrets and restore everything else",
            ids.join(" and the key "),
            unreadable.len()
        )));
    }
    if record.current.as_ref().is_some_and(|id| missing_ids.contains(id)) {
        let key = SecretsKey::create(Timestamp::now().as_second());
        let key = key.map_err(|e| RpcError::internal(&e))?;
        record.current = Some(key.id.clone());
        keys.push(key);
    }
    let deletions = unreadable.iter().map(|kv| DeleteRange::key(kv.key.clone()));
    let txn = deletions.fold(Txn::new(), |txn, deletion| txn.then(deletion));
    let txn = txn.then(Put::new(SECRETS_ENCRYPTION, encode(&record)));
    state.txn(txn).map_err(|e| RpcError::internal(&e))?;
    Ok(keys)
}
