//! Reads blobs from packs, and verifies them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::hash;
use crate::error::{Error, Result};
use crate::index::{Index, Location};
use crate::session::{Damage, Session};
use crate::store::Store;

/// Trees are small, and those of a snapshot lie together. So reads are widened to this grid.
const WINDOW: u64 = 1 << 20;
const CACHE_BYTES: usize = 16 << 20;
const CACHE_WINDOWS: usize = 1000;

/// Parts of packs with their offsets, the last used one first.
#[derive(Default)]
pub(crate) struct PackCache(Mutex<VecDeque<(Id, u64, Bytes)>>);

impl PackCache {
    pub(crate) fn read(&self, store: &Store, pack: Id, range: Range<u64>) -> Result<Bytes> {
        let covers = |(id, start, content): &(Id, u64, Bytes)| {
            *id == pack && *start <= range.start && range.end <= start + content.len() as u64
        };
        let mut windows = self.0.lock();
        let cached = windows.iter().position(covers).and_then(|position| windows.remove(position));
        let (_, start, content) = match cached {
            Some(window) => window,
            None => {
                let wide = range.start / WINDOW * WINDOW..range.end.next_multiple_of(WINDOW);
                (pack, wide.start, store.read_pack(pack, wide, range.end)?)
            }
        };

        let wanted = content.slice((range.start - start) as usize..(range.end - start) as usize);
        windows.push_front((pack, start, content));
        let mut bytes = 0;
        let fitting = windows.iter().take(CACHE_WINDOWS).take_while(|(_, _, content)| {
            bytes += content.len();
            bytes <= CACHE_BYTES
        });
        let count = fitting.count();
        windows.truncate(count);
        Ok(wanted)
    }
}

/// The blobs that a repository had when its index was loaded.
pub(crate) struct Blobs<'a> {
    pub(crate) session: &'a Session,
    pub(crate) index: Index,
    cache: PackCache,
}

impl<'a> Blobs<'a> {
    pub(crate) fn load(session: &'a Session) -> Result<Self> {
        Ok(Self {
            session,
            index: Index::load(session, Damage::Skip)?,
            cache: PackCache::default(),
        })
    }

    pub(crate) fn locate(&self, kind: BlobType, id: Id) -> Result<Location> {
        self.index.find(kind, id).ok_or_else(|| Error::damaged(format!("the blob {id} is missing")))
    }

    pub(crate) fn read(&self, kind: BlobType, id: Id) -> Result<Vec<u8>> {
        let at = self.locate(kind, id)?;
        let pack = self.index.pack_of(&at);
        self.decode(&at, &self.cache.read(&self.session.store, pack, at.start()..at.end())?)
    }

    /// The content of a blob, from its bytes in a pack.
    pub(crate) fn decode(&self, at: &Location, sealed: &[u8]) -> Result<Vec<u8>> {
        let content = self.session.cipher.open_blob(sealed, at.uncompressed_length);
        let is_right = |content: &Vec<u8>| {
            content.len() == at.plain_length() as usize && hash(content) == at.id
        };
        content.filter(is_right).ok_or_else(|| {
            Error::damaged(format!(
                "the blob {} in the pack {} is corrupt",
                at.id,
                self.index.pack_of(at)
            ))
        })
    }
}
