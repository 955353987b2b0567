//! An open repository, and its files of encrypted JSON.

use std::sync::Arc;

use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::{ConfigFile, MasterKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cache::Cache;
use crate::cipher::{Cipher, FILE_BYTES_MAX, hash};
use crate::error::{Error, Reason, Result, unless_damaged};
use crate::halt::Halt;
use crate::meter::Meter;
use crate::parallel::map_ordered;
use crate::store::{Kind, Store};

/// How many snapshots are fetched at a time. They are small, so the time is that of round trips.
const SNAPSHOT_READERS: usize = 8;
const INDEX_READERS: usize = 3;

pub(crate) struct Session {
    pub(crate) store: Store,
    pub(crate) meter: Arc<Meter>,
    pub(crate) key: MasterKey,
    pub(crate) cipher: Cipher,
    pub(crate) config: ConfigFile,
    /// `None` in every job that has to see what the target really has.
    pub(crate) cache: Option<Cache>,
}

/// What to do about a file that cannot be decrypted or understood.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    /// One damaged file must not stand in the way of all other backups and restores.
    Skip,
    /// Reads past the cache, which would hide the damage.
    Find,
}

impl Session {
    pub(crate) fn halt(&self) -> &Halt {
        &self.store.halt
    }

    pub(crate) fn compresses(&self) -> bool {
        self.config.version >= 2
    }

    /// The id and the content of a file.
    pub(crate) fn encode(&self, value: &impl Serialize) -> Result<(Id, Bytes)> {
        let json = serde_json::to_vec(value).map_err(Error::crashed)?;
        let sealed = self.cipher.seal_file(json, self.compresses())?;
        Ok((hash(&sealed), sealed.into()))
    }

    /// Reads a file; `None` if it has been removed.
    pub(crate) fn load<T: DeserializeOwned>(
        &self,
        kind: Kind,
        id: Id,
        cache: Option<&Cache>,
    ) -> Result<Option<T>> {
        let damaged = |why: &str| Error::damaged(format!("{} {why}", kind.path(id)));
        let cached = cache.and_then(|cache| cache.read(kind, id));
        let sealed = match cached.filter(|content| hash(content) == id) {
            Some(content) => Bytes::from(content),
            None => {
                let Some(content) = self.store.read(kind, id)? else { return Ok(None) };
                if hash(&content) != id {
                    return Err(damaged("is corrupt"));
                }
                if let Some(cache) = cache {
                    cache.write(kind, id, &content);
                }
                content
            }
        };

        let json = self.cipher.open_file(&sealed).ok_or_else(|| damaged("cannot be decrypted"))?;
        let value = serde_json::from_slice(&json).map(Some);
        value.map_err(|why| damaged(&format!("is malformed: {why}")))
    }

    /// Reads all snapshots or all index files. Returns the ids of those that are damaged.
    pub(crate) fn load_all<T: DeserializeOwned + Send>(
        &self,
        kind: Kind,
        damage: Damage,
        mut sink: impl FnMut(Id, T),
    ) -> Result<Vec<Id>> {
        let (mut ids, mut damaged, mut gone) = (Vec::new(), Vec::new(), Vec::new());
        for (id, file) in self.store.list(kind)? {
            if file.size <= FILE_BYTES_MAX { &mut ids } else { &mut damaged }.push(id);
        }
        let cache = self.cache.as_ref().filter(|_| damage == Damage::Skip);
        if let Some(cache) = cache {
            cache.retain(kind, &ids);
        }
        let load = |id: Id| Ok((id, unless_damaged(self.load::<T>(kind, id, cache))?));

        let threads = if kind == Kind::Snapshot { SNAPSHOT_READERS } else { INDEX_READERS };
        map_ordered(self.halt(), threads, ids.into_iter().map(Ok), load, |(id, file)| {
            match file {
                Some(Some(file)) => sink(id, file),
                Some(None) => gone.push(id),
                None => damaged.push(id),
            }
            Ok(())
        })?;

        if damage == Damage::Find && !gone.is_empty() {
            self.check_removed(kind, &gone)?;
        }
        Ok(damaged)
    }

    /// Fails if a file that was not found is still listed. A prune would take it for removed.
    fn check_removed(&self, kind: Kind, gone: &[Id]) -> Result<()> {
        let listed = self.store.list(kind)?;
        let Some((id, _)) = listed.iter().find(|(id, _)| gone.contains(id)) else { return Ok(()) };
        let message = format!("the target lists {}, but does not deliver it", kind.path(*id));
        Err(Error::new(Reason::Unreachable, message))
    }
}
