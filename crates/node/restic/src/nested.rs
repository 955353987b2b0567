//! Repositories below a root repository, so that each can be lent without the others.
//!
//! Each is a whole repository of restic, with a key file for the root's password. Its master key
//! is derived from the root's and from its name: whoever has the root opens all of them without
//! scrypt, and no key has to be stored. The derivation and the paths are a stored format.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ring::hmac;
use rustic_core::repofile::MasterKey;

use crate::cipher::Cipher;
use crate::error::{Error, Reason, Result, shortened};
use crate::layout::{CONFIG, Kind, NESTED, NESTED_MARK, is_nested_name};
use crate::parallel::map_ordered;
use crate::repository::{Nested, Repository, Secret};
use crate::results::{Snapshot, split_snapshot_id};
use crate::session::{Damage, Session};
use crate::storage::Below;
use crate::store::Store;
use crate::{keys, library, snapshots};

/// How many repositories are listed at a time.
const READERS: usize = 4;
/// A younger repository without data may be about to get its first.
const EMPTY_AGE_MIN: Duration = Duration::from_hours(24);
/// More files than a repository without data has.
const EMPTY_FILES_MAX: usize = 100;

/// Whether the repository was created as a root.
pub(crate) fn is_root(store: &Store) -> Result<bool> {
    Ok(!store.retry(|storage| storage.list(NESTED, 1))?.is_empty())
}

fn names(root: &Session) -> Result<Vec<String>> {
    let names = root.store.retry(|storage| storage.children(NESTED))?.into_iter();
    Ok(names.filter(|name| name != NESTED_MARK && is_nested_name(name)).collect())
}

fn derive_key(root: &MasterKey, name: &str) -> MasterKey {
    let secret = [&root.encrypt[..], &root.mac.k, &root.mac.r].concat();
    let label = format!("pontoon nested repository {name}");
    let bytes = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &secret), label.as_bytes());

    let mut key = root.clone();
    key.encrypt = bytes.as_ref()[..32].to_vec();
    key.mac.k = bytes.as_ref()[32..48].to_vec();
    key.mac.r = bytes.as_ref()[48..].to_vec();
    key
}

/// A session for reading. It has the root's config, which differs only in what a backup needs.
pub(crate) fn enter(root: &Session, name: &str) -> Result<Session> {
    if !is_nested_name(name) {
        let message = format!("{} is not the name of a repository", shortened(name));
        return Err(Error::new(Reason::Invalid, message));
    }

    let (mut store, directory) = (root.store.clone(), format!("{NESTED}/{name}"));
    store.storage = Arc::new(Below { storage: store.storage, directory });
    let key = derive_key(&root.key, name);
    let cipher = Cipher::of(&key).ok_or_else(|| Error::crashed("a key has the wrong length"))?;
    let cache = root.cache.as_ref().map(|cache| cache.nested(name));
    let config = root.config.clone();
    Ok(Session { store, meter: Arc::clone(&root.meter), key, cipher, config, cache })
}

/// What opens a nested repository. With `password`, it is created as far as it is missing.
pub(crate) fn open(root: &Session, name: &str, password: Option<&Secret>) -> Result<Nested> {
    let Session { store, key, .. } = enter(root, name)?;
    if let Some(password) = password {
        keys::add_password(&store, &key, password)?;
        if store.read_config()?.is_none() {
            library::create(&store, &key)?;
        }
    }

    let key = serde_json::to_string(&key).map_err(Error::crashed)?;
    Ok(Nested { name: name.to_owned(), key: key.into() })
}

/// All nested repositories but those whose creation or removal was interrupted.
pub(crate) fn open_all(root: &Session) -> Result<Vec<Nested>> {
    let mut all = Vec::new();
    for name in names(root)? {
        let store = enter(root, &name)?.store;
        if store.read_config()?.is_some() || !store.list(Kind::Snapshot)?.is_empty() {
            all.push(open(root, &name, None)?);
        }
    }
    Ok(all)
}

/// The snapshots of all nested repositories, each with its repository in its id.
pub(crate) fn snapshots(root: &Session) -> Result<Vec<Snapshot>> {
    let list = |name: String| -> Result<Vec<Snapshot>> {
        let files = snapshots::load(&enter(root, &name)?, Damage::Skip)?;
        let locate =
            |snapshot: Snapshot| Snapshot { id: format!("{}@{name}", snapshot.id), ..snapshot };
        Ok(files.iter().map(snapshots::describe).map(locate).collect())
    };

    let mut all = Vec::new();
    map_ordered(root.halt(), READERS, names(root)?.into_iter().map(Ok), list, |snapshots| {
        all.extend(snapshots);
        Ok(())
    })?;
    Ok(all)
}

/// Groups ids of snapshots by their nested repositories.
pub(crate) fn by_repository(snapshots: &[String]) -> BTreeMap<Option<&str>, Vec<String>> {
    let mut groups = BTreeMap::<_, Vec<String>>::new();
    for (id, name) in snapshots.iter().map(|id| split_snapshot_id(id)) {
        groups.entry(name).or_default().push(id.to_owned());
    }
    groups
}

/// Removes the repositories of which prunes have left nothing but the config and the keys.
pub(crate) fn remove_empty(root: &Session) -> Result<()> {
    let required = by_repository(&root.store.settings.required_snapshots);
    for name in names(root)? {
        if required.contains_key(&Some(name.as_str())) {
            continue;
        }
        let store = enter(root, &name)?.store;
        let mut files = store.retry(|storage| storage.list("", EMPTY_FILES_MAX))?;
        let is_empty = files.iter().all(|file| {
            let is_frame = file.path == CONFIG || Kind::Key.id_in(&file.path).is_some();
            let is_old = file.modified.elapsed().is_ok_and(|age| age >= EMPTY_AGE_MIN);
            (is_frame || file.size == 0) && is_old
        });

        // A listing that ends after the config looks empty, too.
        let has_snapshot =
            || store.list(Kind::Snapshot).map(|all| all.iter().any(|(_, file)| file.size > 0));
        if is_empty && files.len() < EMPTY_FILES_MAX && !has_snapshot()? {
            // The config goes first: a lender looks for it before it writes a snapshot.
            files.sort_by_key(|file| file.path != CONFIG);
            files.iter().try_for_each(|file| store.retry(|storage| storage.remove(&file.path)))?;
        }
    }
    Ok(())
}

/// Calls `change` for the root and then for each nested repository.
pub(crate) fn for_all(
    root: &Session,
    repository: &Repository,
    change: impl Fn(&Session) -> Result<()>,
) -> Result<()> {
    change(root)?;
    let names = if repository.is_root { names(root)? } else { Vec::new() };
    names.iter().try_for_each(|name| change(&enter(root, name)?))
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn derived_keys_keep_their_stored_form() {
        let mut root = MasterKey::new();
        (root.encrypt, root.mac.k, root.mac.r) = (vec![1; 32], vec![2; 16], vec![3; 16]);
        let key = derive_key(&root, "node.a");
        let starts = [&key.encrypt, &key.mac.k, &key.mac.r].map(|part| HEXLOWER.encode(&part[..4]));
        assert_eq!(starts, ["e69032d6", "dc63a91b", "f239f25f"]);
    }
}
