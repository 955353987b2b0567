//! The index, which says in which pack each blob is.

use std::num::NonZeroU32;

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::{Deserialize, Serialize};

use crate::cipher::OVERHEAD;
use crate::error::{Error, Reason, Result};
use crate::session::{Damage, Session};
use crate::store::Kind;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Option<Vec<IndexedPack>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexedPack {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<IndexedBlob>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexedBlob {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobType,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// Only if the blob is compressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<NonZeroU32>,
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
    pub(crate) fn load(session: &Session, damage: Damage) -> Result<Self> {
        // Of a running backup's packs, this misses at most some that no snapshot needs yet.
        let listed = session.store.list(Kind::Pack)?.into_iter();
        let (packs, sizes): (Vec<Id>, Vec<u64>) = listed.map(|(id, pack)| (id, pack.size)).unzip();
        let mut index = Self { packs, ..Self::default() };

        session.load_all(Kind::Index, damage, |id, file: IndexFile| {
            index.files.push(id);
            for pack in file.packs.into_iter().flatten() {
                let Ok(number) = index.packs.binary_search(&pack.id) else { continue };
                for IndexedBlob { id, kind, offset, length, uncompressed_length } in pack.blobs {
                    let at =
                        Location { pack: number as u32, offset, length, uncompressed_length, id };
                    let all =
                        if kind == BlobType::Tree { &mut index.trees } else { &mut index.data };
                    all.extend((at.end() <= sizes[number]).then_some(at));
                }
            }
        })?;
        index.data.sort_unstable_by_key(|location| location.id);
        index.trees.sort_unstable_by_key(|location| location.id);
        Ok(index)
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

    pub(crate) fn find(&self, kind: BlobType, id: Id) -> Option<Location> {
        let all = if kind == BlobType::Tree { &self.trees } else { &self.data };
        all.binary_search_by(|location| location.id.cmp(&id)).ok().map(|position| all[position])
    }

    pub(crate) fn pack_of(&self, location: &Location) -> Id {
        self.packs[location.pack as usize]
    }

    /// Whether a blob is both a tree and data. A prune of `rustic_core` would keep only one.
    pub(crate) fn has_tree_as_data(&self) -> bool {
        self.trees.iter().any(|tree| self.find(BlobType::Data, tree.id).is_some())
    }
}
