//! Builds transactions by optimistic concurrency control: all reads are at one revision, changes
//! are collected, and the commit is conditional on everything that was read.
//!
//! In Consul every write depends on the current state: even a plain `PUT` keeps the lock of a key.
//! After a conflict the caller starts over.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pontoon_store::{Compare, DeleteRange, KeyValue, Op, Put, Range, Read, ReadError, Store, Txn};
use uuid::Uuid;

use crate::call::ConsulCall;
use crate::catalog::state::Catalog;
use crate::catalog::txn_builder::CatalogTxnBuilder;
use crate::entry::{KvEntry, PENDING};
use crate::error::ApiError;
use crate::keyspace;

/// A key in the transaction.
struct KeyState {
    /// The entry in the store; `None` if it does not exist.
    stored: Option<KvEntry>,
    /// The entry with the changes so far; `None` if it does not exist or was deleted.
    current: Option<KvEntry>,
    /// Whether the transaction writes or deletes the key.
    is_written: bool,
}

/// The outcome of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitOutcome {
    /// Committed at this revision.
    Committed(u64),
    /// Something that was read has changed; nothing was written.
    Conflict,
}

/// A transaction that is being built.
pub(crate) struct TxnBuilder<'s> {
    store: &'s Store,
    /// The consistency of the first read. Later ones are at its revision.
    first_read: Read,
    /// The revision of all reads; `None` before the first.
    revision: Option<u64>,
    /// The keys that were read or written.
    keys: BTreeMap<Bytes, KeyState>,
    /// Prefixes whose keys were all read.
    read_prefixes: Vec<Bytes>,
    /// Prefixes whose keys were all deleted.
    deleted_prefixes: Vec<Bytes>,
    /// Further conditions.
    conditions: Vec<Compare>,
    /// The catalog, for transactions with nodes, services or checks.
    pub(crate) catalog: Option<CatalogTxnBuilder>,
}

impl<'s> TxnBuilder<'s> {
    pub(crate) fn new(store: &'s Store, first_read: Read) -> TxnBuilder<'s> {
        TxnBuilder {
            store,
            first_read,
            revision: None,
            keys: BTreeMap::new(),
            read_prefixes: Vec::new(),
            deleted_prefixes: Vec::new(),
            conditions: Vec::new(),
            catalog: None,
        }
    }

    /// A transaction that also changes the catalog. All reads are at the catalog's revision.
    pub(crate) fn with_catalog(
        store: &'s Store,
        catalog: Arc<Catalog>,
        revision: u64,
    ) -> TxnBuilder<'s> {
        let catalog = Some(CatalogTxnBuilder::new(catalog, revision));
        TxnBuilder { revision: Some(revision), catalog, ..TxnBuilder::new(store, Read::Local) }
    }

    /// Reads a range at the transaction's revision.
    async fn range(&mut self, range: Range) -> Result<Vec<Arc<KeyValue>>, ApiError> {
        let Some(revision) = self.revision else {
            let response = self.store.range(range, self.first_read).await?;
            self.revision = Some(response.revision);
            return Ok(response.kvs);
        };
        match self.store.range(range.at(revision), Read::Local).await {
            Err(ReadError::Compacted { .. }) => {
                Err(ApiError::Busy("too many concurrent changes; try again".to_owned()))
            }
            response => Ok(response?.kvs),
        }
    }

    /// An entry with the changes so far.
    pub(crate) async fn get(&mut self, key: &Bytes) -> Result<Option<&KvEntry>, ApiError> {
        let was_read = self.keys.contains_key(key)
            || self.read_prefixes.iter().any(|prefix| key.starts_with(prefix));
        if !was_read {
            let found = self.range(Range::key(keyspace::kv(key))).await?;
            let stored = found.first().map(|kv| decode_entry(kv)).transpose()?;
            self.keys.insert(key.clone(), KeyState::unwritten(stored));
        }
        Ok(self.keys.get(key).and_then(|state| state.current.as_ref()))
    }

    /// The entries with a prefix, with the changes so far. Sorted by key, and filtered by
    /// `is_wanted`.
    pub(crate) async fn tree(
        &mut self,
        prefix: &Bytes,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<(Bytes, KvEntry)>, ApiError> {
        if !self.read_prefixes.iter().any(|read| prefix.starts_with(read)) {
            for kv in self.range(Range::prefix(keyspace::kv(prefix))).await? {
                let key = kv.key.slice(keyspace::KV.len()..);
                // A key that was read before may have changes.
                let state = KeyState::unwritten(Some(decode_entry(&kv)?));
                self.keys.entry(key).or_insert(state);
            }
            self.read_prefixes.push(prefix.clone());
        }
        let entries =
            self.keys.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
        let entries = entries.filter(|(key, _)| is_wanted(key));
        let existing =
            |(key, state): (&Bytes, &KeyState)| Some((key.clone(), state.current.clone()?));
        Ok(entries.filter_map(existing).collect())
    }

    /// Writes an entry, unless it is unchanged, and returns it with its indexes.
    pub(crate) async fn put(
        &mut self,
        key: &Bytes,
        mut entry: KvEntry,
    ) -> Result<KvEntry, ApiError> {
        if let Some(current) = self.get(key).await?.filter(|current| current.is_same(&entry)) {
            return Ok(current.clone());
        }
        // A key that is deleted and written in one transaction keeps its create index.
        let state = self.keys.get(key);
        let replaced = state.and_then(|state| state.current.as_ref().or(state.stored.as_ref()));
        entry.create_index = replaced.map_or(PENDING, |replaced| replaced.create_index);
        entry.modify_index = PENDING;
        self.set(key, Some(entry.clone()));
        Ok(entry)
    }

    /// Deletes an entry, if it exists.
    pub(crate) async fn delete(&mut self, key: &Bytes) -> Result<(), ApiError> {
        if self.get(key).await?.is_some() {
            self.set(key, None);
        }
        Ok(())
    }

    /// Deletes all entries below a prefix.
    pub(crate) async fn delete_tree(&mut self, prefix: &Bytes) -> Result<(), ApiError> {
        for (key, _) in self.tree(prefix, |_| true).await? {
            self.set(&key, None);
        }
        self.deleted_prefixes.push(prefix.clone());
        Ok(())
    }

    /// Reads another key of the store, and makes the commit conditional on it.
    pub(crate) async fn depend_on(
        &mut self,
        key: Bytes,
    ) -> Result<Option<Arc<KeyValue>>, ApiError> {
        let found = self.range(Range::key(key.clone())).await?.into_iter().next();
        self.conditions
            .push(Compare::unchanged(key, found.as_ref().map_or(0, |kv| kv.mod_revision)));
        Ok(found)
    }

    /// Makes the commit conditional on the mod revision of a key.
    pub(crate) fn require_unchanged(&mut self, key: &'static str, revision: u64) {
        self.conditions.push(Compare::unchanged(key, revision));
    }

    /// Changes a key that was read before; `entry` is none to delete it.
    fn set(&mut self, key: &Bytes, entry: Option<KvEntry>) {
        // A missing key below a prefix that was read is not in `keys` yet.
        let state = self.keys.entry(key.clone()).or_insert_with(|| KeyState::unwritten(None));
        state.current = entry;
        state.is_written = true;
    }

    /// Whether there are writes.
    pub(crate) fn has_writes(&self) -> bool {
        let in_catalog = self.catalog.as_ref().is_some_and(CatalogTxnBuilder::has_writes);
        in_catalog || self.keys.values().any(|state| state.is_written)
    }

    /// Commits the transaction, if nothing that was read has changed.
    pub(crate) async fn commit(self, call: &ConsulCall) -> Result<CommitOutcome, ApiError> {
        let outcome = call.commit(self.transaction()).await?;
        Ok(if outcome.succeeded {
            CommitOutcome::Committed(outcome.revision)
        } else {
            CommitOutcome::Conflict
        })
    }

    fn transaction(&self) -> Txn {
        let mut txn = Txn { compare: self.conditions.clone(), ..Txn::default() };
        let revision = self.revision.unwrap_or(0);
        txn.compare.extend(
            self.read_prefixes
                .iter()
                .map(|prefix| keyspace::unchanged_since(keyspace::kv(prefix), revision)),
        );
        // If no key below a deleted prefix was written again, one range deletion suffices: the
        // conditions ensure that no key was added. Ranges inside another one are left out.
        let empty: Vec<&Bytes> =
            self.deleted_prefixes.iter().filter(|prefix| self.is_empty(prefix)).collect();
        let mut outermost: Vec<&Bytes> = Vec::new();
        for prefix in &empty {
            let contains_prefix =
                |range: &&Bytes| range.len() < prefix.len() && prefix.starts_with(range);
            if !empty.iter().any(contains_prefix) && !outermost.contains(prefix) {
                outermost.push(prefix);
            }
        }
        let delete = |prefix: &&Bytes| Op::from(DeleteRange::prefix(keyspace::kv(prefix)));
        txn.success.extend(outermost.iter().map(delete));
        for (key, state) in &self.keys {
            let is_in_deleted_range = outermost.iter().any(|prefix| key.starts_with(prefix));
            state.add_to(&mut txn, key, is_in_deleted_range);
        }
        if let Some(catalog) = &self.catalog {
            catalog.add_to(&mut txn);
        }
        txn
    }

    /// Whether no entry below a prefix remains after the changes.
    fn is_empty(&self, prefix: &Bytes) -> bool {
        let mut below =
            self.keys.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
        below.all(|(_, state)| state.current.is_none())
    }
}

impl KeyState {
    /// A key that was read, and is not written yet.
    fn unwritten(stored: Option<KvEntry>) -> KeyState {
        KeyState { current: stored.clone(), stored, is_written: false }
    }

    /// Adds the condition and the write of this entry. Keys in a deleted range need neither: the
    /// condition on the whole range covers them.
    fn add_to(&self, txn: &mut Txn, key: &Bytes, is_in_deleted_range: bool) {
        let path = keyspace::kv(key);
        if !is_in_deleted_range {
            let read_index = self.stored.as_ref().map_or(0, |entry| entry.modify_index);
            txn.compare.push(Compare::unchanged(path.clone(), read_index));
        }
        if !self.is_written {
            return;
        }
        match &self.current {
            Some(entry) => txn.success.push(Put::new(path, entry.encode()).into()),
            None if is_in_deleted_range || self.stored.is_none() => {}
            None => txn.success.push(DeleteRange::key(path).into()),
        }
        let holder = |entry: &Option<KvEntry>| entry.as_ref().and_then(|entry| entry.session);
        txn.success.extend(move_lock(key, holder(&self.stored), holder(&self.current)));
    }
}

/// Updates the keys that list the locks of each session, if the lock of `key` has a new holder.
fn move_lock(key: &Bytes, old_holder: Option<Uuid>, new_holder: Option<Uuid>) -> Vec<Op> {
    let mut ops = Vec::new();
    if old_holder != new_holder {
        ops.extend(old_holder.map(|id| Op::from(DeleteRange::key(keyspace::lock(id, key)))));
        ops.extend(new_holder.map(|id| Op::from(Put::new(keyspace::lock(id, key), Bytes::new()))));
    }
    ops
}

fn decode_entry(kv: &KeyValue) -> Result<KvEntry, ApiError> {
    KvEntry::decode(kv).map_err(|error| ApiError::Failed(error.to_string()))
}
