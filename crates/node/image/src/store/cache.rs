//! The build cache: the layers after each step, and the directories that builds keep.
//!
//! Records are not synced, because a lost one costs only time. Their layers are, as all layers.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use super::garbage::{discard, entries_by_digest};
use super::{ImageStore, LayerStack, PinSession, StoreState};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::manifest::ChainLayer;

const RECORD: &str = "record.json";

/// What an entry of the cache is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CacheKind {
    /// The layers after a step.
    Step,
    /// The directory of `RUN --mount=type=cache`.
    Mount,
    /// The files that a client has sent. They are trusted by their size and time, which a power
    /// failure can leave on a damaged file. So they last only as long as the process.
    Context,
}

/// An entry of the cache.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CacheRecord {
    pub key: Digest,
    pub kind: CacheKind,
    pub description: String,
    pub created: SystemTime,
    pub last_used: SystemTime,
    pub uses: u64,
    /// The bytes of its own layer or directory.
    pub size: u64,
    /// Whether a build has its directory.
    #[serde(skip)]
    pub is_in_use: bool,
    layers: Vec<ChainLayer>,
}

/// The records, which are read at their first use.
#[derive(Default)]
pub(super) struct CacheIndex {
    is_read: bool,
    records: BTreeMap<Digest, CacheRecord>,
}

/// A directory of the cache, which is not pruned while this exists.
pub struct CacheDirectory {
    pub key: Digest,
    path: PathBuf,
    _pin: PinSession,
}

impl CacheDirectory {
    /// Its first user creates it.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The build cache of a store. All functions but `lock` block.
#[derive(Clone)]
pub struct BuildCache(ImageStore);

impl ImageStore {
    #[must_use]
    pub fn build_cache(&self) -> BuildCache {
        BuildCache(self.clone())
    }
}

impl BuildCache {
    /// Waits until no other build holds the lock of this key.
    pub async fn lock(&self, key: &Digest) -> OwnedMutexGuard<()> {
        self.0.state.pins.lock_of(key).lock_owned().await
    }

    /// The layers after a step and the time at which it ran, if they are all here.
    pub fn step(&self, key: &Digest) -> Result<Option<(LayerStack, SystemTime)>> {
        let store = self.0.state();
        let _names = store.names();
        let mut index = store.cache()?;
        let Some(record) = index.records.get_mut(key) else { return Ok(None) };

        let Ok(stack) = store.stack(record.layers.clone()) else { return Ok(None) };
        if record.layers.last().is_some_and(|layer| !store.files.has_blob(&layer.blob.digest)) {
            return Ok(None);
        }
        store.note_use(record)?;
        Ok(Some((stack, record.created)))
    }

    /// Keeps the layers after a step. Returns the time that [`Self::step`] returns for them.
    pub fn add_step(
        &self,
        key: Digest,
        description: &str,
        stack: &LayerStack,
        size: u64,
    ) -> Result<SystemTime> {
        let store = self.0.state();
        let layers = stack.layers.clone();
        let mut record =
            CacheRecord { size, layers, ..CacheRecord::new(key, CacheKind::Step, description) };

        let created = record.created;
        let mut index = store.cache()?;
        store.note_use(&mut record)?;
        index.records.insert(key, record);
        Ok(created)
    }

    /// A directory by its key, which other builds may have at the same time.
    pub fn shared_directory(
        &self,
        key: Digest,
        kind: CacheKind,
        description: &str,
    ) -> Result<CacheDirectory> {
        self.take_directory(&mut *self.0.state.cache()?, key, kind, description)
    }

    /// The first directory of this key that no build has.
    pub fn own_directory(
        &self,
        mut key: Digest,
        kind: CacheKind,
        description: &str,
    ) -> Result<CacheDirectory> {
        let mut index = self.0.state.cache()?;
        while self.0.state.pins.is_pinned(&key) {
            key = Digest::of(key.hex().as_bytes());
        }
        self.take_directory(&mut index, key, kind, description)
    }

    fn take_directory(
        &self,
        index: &mut CacheIndex,
        key: Digest,
        kind: CacheKind,
        description: &str,
    ) -> Result<CacheDirectory> {
        let store = self.0.state();
        let record =
            index.records.entry(key).or_insert_with(|| CacheRecord::new(key, kind, description));
        store.note_use(record)?;

        let mut pin = store.pins.session();
        pin.pin(key);
        Ok(CacheDirectory { key, path: store.cache_entry(&key).join("data"), _pin: pin })
    }

    /// Records how many bytes a directory has, unless it was pruned.
    pub fn measure(&self, key: &Digest, size_of: &dyn Fn(&Path) -> u64) -> Result<()> {
        let store = self.0.state();
        let size = size_of(&store.cache_entry(key).join("data"));

        let mut index = store.cache()?;
        let Some(record) = index.records.get_mut(key) else { return Ok(()) };

        record.size = size;
        store.write_record(record)
    }

    /// All entries, the least recently used first.
    pub fn records(&self) -> Result<Vec<CacheRecord>> {
        Ok(self.0.state.by_last_use(&*self.0.state.cache()?))
    }

    /// Removes the entries that `is_wanted` accepts and no build has, the least recently used first,
    /// until the cache fits into `kept_bytes`. Their layers go with the next garbage collection.
    pub fn prune(
        &self,
        is_wanted: &dyn Fn(&CacheRecord) -> bool,
        kept_bytes: Option<u64>,
    ) -> Result<Vec<CacheRecord>> {
        let store = self.0.state();
        // Declared before the lock, so that the files are deleted after its release.
        let (mut removed, mut trash) = (Vec::new(), Vec::new());
        let mut index = store.cache()?;
        let mut bytes: u64 = index.records.values().map(CacheRecord::weight).sum();
        if kept_bytes.is_some_and(|kept| bytes <= kept) {
            return Ok(removed);
        }

        // A layer takes room as long as a step above it is cached.
        let mut records = store.by_last_use(&index);
        let last_use = last_uses(&records);
        records.sort_by_key(|record| {
            let own = record.layers.last().and_then(|layer| last_use.get(&layer.chain));
            (own.copied().unwrap_or(record.last_used), std::cmp::Reverse(record.layers.len()))
        });

        for record in records.into_iter().filter(|record| !record.is_in_use && is_wanted(record)) {
            if kept_bytes.is_some_and(|kept| bytes <= kept) {
                break;
            }
            trash.push(discard(&store.files, &store.cache_entry(&record.key))?);
            index.records.remove(&record.key);
            bytes -= record.weight();
            removed.push(record);
        }
        Ok(removed)
    }
}

/// When each layer was last used, by its chain ID. The records are in the order of their last use.
fn last_uses(records: &[CacheRecord]) -> BTreeMap<Digest, SystemTime> {
    let uses =
        records.iter().flat_map(|one| one.layers.iter().map(|layer| (layer.chain, one.last_used)));
    uses.collect()
}

impl CacheRecord {
    /// What it counts against the cache's limit. Even an empty one has a file and a directory.
    fn weight(&self) -> u64 {
        self.size.max(8 << 10)
    }

    fn new(key: Digest, kind: CacheKind, description: &str) -> Self {
        let now = SystemTime::now();
        Self {
            key,
            kind,
            description: description.chars().take(200).collect(),
            created: now,
            last_used: now,
            uses: 0,
            size: 0,
            is_in_use: false,
            layers: Vec::new(),
        }
    }
}

impl StoreState {
    fn cache_entry(&self, key: &Digest) -> PathBuf {
        self.files.file("cache").join(key.hex())
    }

    fn cache(&self) -> Result<MutexGuard<'_, CacheIndex>> {
        let mut index = self.cache.lock();
        let directory = self.files.file("cache");
        if !index.is_read && directory.exists() {
            for (key, path) in entries_by_digest(&directory)? {
                let bytes = fs::read(path.join(RECORD)).unwrap_or_default();
                match serde_json::from_slice::<CacheRecord>(&bytes) {
                    Ok(record) if record.kind != CacheKind::Context => {
                        drop(index.records.insert(key, record))
                    }
                    _ => drop(discard(&self.files, &path)?),
                }
            }
        }
        index.is_read = true;
        Ok(index)
    }

    /// The blobs and the layers that the cache keeps.
    pub(super) fn cached_digests(&self) -> Result<HashSet<Digest>> {
        let index = self.cache()?;
        let layers = index.records.values().flat_map(|record| &record.layers);
        Ok(layers.flat_map(|layer| [layer.blob.digest, layer.chain]).collect())
    }

    fn by_last_use(&self, index: &CacheIndex) -> Vec<CacheRecord> {
        let with_use = |record: &CacheRecord| CacheRecord {
            is_in_use: self.pins.is_pinned(&record.key),
            ..record.clone()
        };
        let mut records: Vec<CacheRecord> = index.records.values().map(with_use).collect();
        records.sort_by_key(|record| record.last_used);
        records
    }

    fn note_use(&self, record: &mut CacheRecord) -> Result<()> {
        record.last_used = SystemTime::now();
        record.uses += 1;
        self.write_record(record)
    }

    /// Overwrites the file in place: ext4 starts to write a file to the disk when it replaces another.
    fn write_record(&self, record: &CacheRecord) -> Result<()> {
        let directory = self.cache_entry(&record.key);
        let write = || -> io::Result<()> {
            fs::create_dir_all(&directory)?;
            let bytes = serde_json::to_vec(record)?;
            let mut file = fs::File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(directory.join(RECORD))?;
            io::Write::write_all(&mut file, &bytes)?;
            file.set_len(bytes.len() as u64)
        };
        write().map_err(ImageError::io("write", &directory))
    }
}
