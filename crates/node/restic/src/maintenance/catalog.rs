//! What the index files claim about each pack, and what a pack turns out to hold when it is read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rustic_core::Id;

use crate::cipher::hash;
use crate::error::{Result, unless_damaged};
use crate::index::{Index, IndexFile, IndexedBlob, IndexedPack};
use crate::pack_header;
use crate::parallel::{map_ordered, workers};
use crate::session::{Damage, Session};
use crate::storage::READ_BYTES_MAX;
use crate::store::Kind;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    Unread,
    Sound,
    Broken,
}

/// A pack that the target has.
#[derive(Debug, Default)]
pub(super) struct Pack {
    pub(super) id: Id,
    pub(super) size: u64,
    /// All that any index file claims; once the pack is read, all that is intact.
    pub(super) blobs: Vec<IndexedBlob>,
    pub(super) verdict: Verdict,
    pub(super) is_indexed: bool,
    /// Whether an index file names the pack, and is wrong about it.
    pub(super) is_misindexed: bool,
}

/// An index file, without its blobs.
pub(super) struct IndexSummary {
    pub(super) id: Id,
    pub(super) packs: Vec<Id>,
    /// Whether the file has nothing but its packs.
    pub(super) is_plain: bool,
}

pub(super) struct Catalog {
    /// Sorted by id. A pack's position is its number in [`Self::index`].
    pub(super) packs: Vec<Pack>,
    pub(super) files: Vec<IndexSummary>,
    /// The index files that cannot be read.
    pub(super) unreadable: Vec<Id>,
    /// What a repair has to mend, for people to read.
    pub(super) faults: Vec<String>,
}

impl Catalog {
    pub(super) fn load(session: &Session) -> Result<Self> {
        let (mut claimed, mut files) = (BTreeMap::<Id, Pack>::new(), Vec::new());
        let unreadable = session.load_all(Kind::Index, Damage::Find, |id, file: IndexFile| {
            let is_plain = file.supersedes.is_none() && file.packs_to_delete.is_none();
            let claims = file.packs.unwrap_or_default();
            files.push(IndexSummary {
                id,
                packs: claims.iter().map(|pack| pack.id).collect(),
                is_plain,
            });
            for IndexedPack { id, blobs } in claims {
                claimed.entry(id).or_default().add_claim(blobs);
            }
        })?;

        let mut packs = Vec::new();
        for (id, file) in session.store.list(Kind::Pack)? {
            let mut pack = Pack { id, size: file.size, ..claimed.remove(&id).unwrap_or_default() };
            pack.is_misindexed |= pack.is_indexed && !pack_header::fills(&pack.blobs, pack.size);
            packs.push(pack);
        }

        let missing = claimed.keys().map(|id| format!("the pack {id} is missing"));
        let corrupt = unreadable.iter().map(|id| format!("the index file {id} is corrupt"));
        let faults = missing.chain(corrupt).collect();
        Ok(Self { packs, files, unreadable, faults })
    }

    pub(super) fn size(&self) -> u64 {
        self.packs.iter().map(|pack| pack.size).sum()
    }

    pub(super) fn number_of(&self, id: Id) -> Option<usize> {
        self.packs.binary_search_by_key(&id, |pack| pack.id).ok()
    }

    pub(super) fn index(&self) -> Index {
        Index::of(self.packs.iter().map(|pack| (pack.id, pack.size, &pack.blobs[..])))
    }

    /// Reads the chosen packs that are still unread. Returns whether there were any.
    pub(super) fn examine(
        &mut self,
        session: &Session,
        is_chosen: impl Fn(&Pack) -> bool,
    ) -> Result<bool> {
        let unread = self.packs.iter_mut().filter(|pack| pack.verdict == Verdict::Unread);
        let chosen = unread.filter(|pack| is_chosen(pack)).map(Ok);
        let examine = |pack: &mut Pack| pack.examine(session).map(|()| pack.fault());

        let mut has_read = false;
        map_ordered(session.halt(), workers(), chosen, examine, |fault| {
            has_read = true;
            self.faults.extend(fault);
            Ok(())
        })?;
        Ok(has_read)
    }
}

impl Pack {
    fn add_claim(&mut self, mut blobs: Vec<IndexedBlob>) {
        blobs.sort_unstable();
        if !self.is_indexed {
            (self.blobs, self.is_indexed) = (blobs, true);
        } else if blobs != self.blobs {
            self.blobs.append(&mut blobs);
            self.is_misindexed = true;
        }
    }

    /// Tries each blob that an index file or the pack's own list names: either can be wrong.
    fn examine(&mut self, session: &Session) -> Result<()> {
        let content = match self.size {
            ..=READ_BYTES_MAX => session.store.read(Kind::Pack, self.id)?.unwrap_or_default(),
            _ => Bytes::new(),
        };
        let header = pack_header::decode(&session.cipher, &content);
        let named: BTreeSet<_> = self.blobs.iter().chain(header.iter().flatten()).collect();

        let mut intact = Vec::new();
        for blob in named {
            if self.holds(session, &content, blob)? {
                intact.push(*blob);
            }
        }

        let is_sound = header.as_ref() == Some(&intact)
            && pack_header::fills(&intact, self.size)
            && hash(&content) == self.id;
        self.verdict = if is_sound { Verdict::Sound } else { Verdict::Broken };
        self.is_misindexed |= self.is_indexed && (!is_sound || intact != self.blobs);
        self.blobs = intact;
        session.meter.add(0, self.size);
        Ok(())
    }

    /// Whether the blob is intact. It is fetched by itself if `content` ends before it.
    fn holds(&self, session: &Session, content: &[u8], blob: &IndexedBlob) -> Result<bool> {
        session.halt().check()?;
        let Some(at) = blob.location(0, self.size) else { return Ok(false) };
        if let Some(sealed) = content.get(at.start() as usize..at.end() as usize) {
            return Ok(at.open(&session.cipher, sealed).is_some());
        }

        let read = session.store.read_pack(self.id, at.start()..at.end(), at.end());
        Ok(unless_damaged(read)?.is_some_and(|sealed| at.open(&session.cipher, &sealed).is_some()))
    }

    fn fault(&self) -> Option<String> {
        self.is_misindexed.then(|| match self.verdict {
            Verdict::Broken => format!("the pack {} is corrupt", self.id),
            _ => format!("an index file is wrong about the pack {}", self.id),
        })
    }
}
