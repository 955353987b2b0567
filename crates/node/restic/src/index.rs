//! The index, which says in which pack each blob is.

use std::num::NonZeroU32;

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::cipher::{Cipher, OVERHEAD, hash};
use crate::error::{Error, Reason, Result};
use crate::session::{Damage, Session};
use crate::storage::READ_BYTES_MAX;
use crate::store::Kind;

/// Far more than any chunk has. Reading a blob takes as much memory as the index says.
const DATA_BYTES_MAX: u32 = 128 << 20;

/// A tree and data can have the same id.
pub(crate) type BlobKey = (BlobType, Id);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Option<Vec<IndexedPack>>,
    /// Orders of an old restic and of rustic. No job obeys them, and a prune drops them.
    #[serde(skip_serializing)]
    pub(crate) supersedes: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    pub(crate) packs_to_delete: Option<IgnoredAny>,
}

impl IndexFile {
    pub(crate) fn of(packs: Vec<IndexedPack>) -> Self {
        Self { packs: Some(packs), supersedes: None, packs_to_delete: None }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexedPack {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<IndexedBlob>,
}

/// The order is that in the pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct IndexedBlob {
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobType,
    /// Only if the blob is compressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<NonZeroU32>,
}

impl IndexedBlob {
    pub(crate) fn key(&self) -> BlobKey {
        (self.kind, self.id)
    }

    /// `None` if a pack of this size cannot have the blob.
    pub(crate) fn location(&self, pack: usize, size: u64) -> Option<Location> {
        let Self { offset, length, id, uncompressed_length, .. } = *self;
        let at = Location { pack: pack as u32, offset, length, uncompressed_length, id };
        let can_be_read = (OVERHEAD as u64..=READ_BYTES_MAX / 2).contains(&length.into());
        let is_plausible = self.kind == BlobType::Tree || at.plain_length() <= DATA_BYTES_MAX;
        (can_be_read && is_plausible && at.end() <= size).then_some(at)
    }
}

/// Where a blob is. The order is that in the packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    /// The pack's number in the [`Index`].
    pub(crate) pack: u32,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) uncompressed_length: Option<NonZeroU32>,
    pub(crate) id: Id,
}

impl Location {
    pub(crate) fn start(&self) -> u64 {
        self.offset.into()
    }

    pub(crate) fn end(&self) -> u64 {
        self.start() + u64::from(self.length)
    }

    /// The length of the blob's content.
    pub(crate) fn plain_length(&self) -> u32 {
        self.uncompressed_length.map_or(self.length.saturating_sub(OVERHEAD as u32), u32::from)
    }

    /// The blob's content, from its bytes in the pack; `None` if they are not this blob.
    pub(crate) fn open(&self, cipher: &Cipher, sealed: &[u8]) -> Option<Vec<u8>> {
        let content = cipher.open_blob(sealed, self.uncompressed_length)?;
        let is_right = content.len() == self.plain_length() as usize && hash(&content) == self.id;
        is_right.then_some(content)
    }
}

/// All blobs of a repository, in 48 bytes each.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The index files that were read.
    files: Vec<Id>,
    packs: Vec<Id>,
    /// Sorted by id.
    data: Vec<Location>,
    trees: Vec<Location>,
}

impl Index {
    /// Leaves out the blobs that the target has lost, so that a backup saves them again.
    pub(crate) fn load(session: &Session) -> Result<Self> {
        // Of a running backup's packs, this misses at most some that no snapshot needs yet.
        let listed = session.store.list(Kind::Pack)?.into_iter();
        let (packs, sizes): (Vec<Id>, Vec<u64>) = listed.map(|(id, pack)| (id, pack.size)).unzip();
        if let Some(cache) = &session.cache {
            cache.retain(Kind::Pack, &packs);
        }
        let mut index = Self { packs, ..Self::default() };

        session.load_all(Kind::Index, Damage::Skip, |id, file: IndexFile| {
            index.files.push(id);
            for pack in file.packs.into_iter().flatten() {
                let Ok(number) = index.packs.binary_search(&pack.id) else { continue };
                index.add(number, sizes[number], &pack.blobs);
            }
        })?;
        Ok(index.sorted())
    }

    /// From the id, the size and the blobs of each pack.
    pub(crate) fn of<'a>(packs: impl Iterator<Item = (Id, u64, &'a [IndexedBlob])>) -> Self {
        let mut index = Self::default();
        for (number, (id, size, blobs)) in packs.enumerate() {
            index.packs.push(id);
            index.add(number, size, blobs);
        }
        index.sorted()
    }

    fn add(&mut self, pack: usize, size: u64, blobs: &[IndexedBlob]) {
        for blob in blobs {
            let all = if blob.kind == BlobType::Tree { &mut self.trees } else { &mut self.data };
            all.extend(blob.location(pack, size));
        }
    }

    fn sorted(mut self) -> Self {
        for all in [&mut self.data, &mut self.trees] {
            all.sort_unstable_by(|left, right| {
                left.id.cmp(&right.id).then_with(|| left.cmp(right))
            });
            all.dedup();
        }
        self
    }

    /// Fails if an index file has gone since it was read. A job that has lost its lock takes its
    /// last one back, and a prune of rustic heeds no lock.
    pub(crate) fn check_current(&self, session: &Session) -> Result<()> {
        let listed = session.store.list(Kind::Index)?;
        if self.files.iter().all(|file| listed.binary_search_by_key(file, |(id, _)| *id).is_ok()) {
            return Ok(());
        }
        let message = "another program has changed the repository's index meanwhile; try again";
        Err(Error::new(Reason::Locked, message))
    }

    /// All places that are said to have a blob. Any of them can be wrong.
    pub(crate) fn copies(&self, kind: BlobType, id: Id) -> &[Location] {
        let all = if kind == BlobType::Tree { &self.trees } else { &self.data };
        let rest = &all[all.partition_point(|location| location.id < id)..];
        &rest[..rest.iter().take_while(|location| location.id == id).count()]
    }

    pub(crate) fn has(&self, kind: BlobType, id: Id) -> bool {
        !self.copies(kind, id).is_empty()
    }

    pub(crate) fn pack_of(&self, location: &Location) -> Id {
        self.packs[location.pack as usize]
    }
}
