//! Reads blobs from packs, and verifies them. If a copy is bad, the next one is tried.

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::error::{Error, Result, unless_damaged};
use crate::index::{Index, Location};
use crate::session::Session;
use crate::windows::{Windows, read_cached};

/// A request fetches at most so much, and spans no larger gaps than this.
const REQUEST_BYTES: u64 = 8 << 20;
const GAP_BYTES: u64 = 256 << 10;

/// The blobs that a repository had when its index was loaded.
pub(crate) struct Blobs<'a> {
    pub(crate) session: &'a Session,
    pub(crate) index: Index,
    windows: Mutex<Windows>,
}

impl<'a> Blobs<'a> {
    pub(crate) fn new(session: &'a Session, index: Index) -> Self {
        Self { session, index, windows: Mutex::default() }
    }

    pub(crate) fn load(session: &'a Session) -> Result<Self> {
        Ok(Self::new(session, Index::load(session)?))
    }

    /// A place of a blob. It has the right length if any copy is intact.
    pub(crate) fn locate(&self, kind: BlobType, id: Id) -> Result<Location> {
        let copies = self.index.copies(kind, id);
        let agree = copies.windows(2).all(|pair| pair[0].plain_length() == pair[1].plain_length());
        let found = match agree {
            true => copies.first().copied(),
            false => self.first_intact(kind, copies)?.map(|(at, _)| at),
        };
        found.ok_or_else(|| self.lost(kind, id))
    }

    pub(crate) fn read(&self, kind: BlobType, id: Id) -> Result<Vec<u8>> {
        let found = self.first_intact(kind, self.index.copies(kind, id))?;
        found.map(|(_, content)| content).ok_or_else(|| self.lost(kind, id))
    }

    /// Like [`Self::read`], but without windows, so that threads do not wait for each other.
    pub(crate) fn read_alone(&self, kind: BlobType, id: Id) -> Result<Vec<u8>> {
        let at = self.locate(kind, id)?;
        self.fetch([at])?.read(kind, &at)
    }

    /// The first of these copies that is intact, with its content.
    pub(crate) fn first_intact<'c>(
        &self,
        kind: BlobType,
        copies: impl IntoIterator<Item = &'c Location>,
    ) -> Result<Option<(Location, Vec<u8>)>> {
        let Session { cipher, cache, .. } = self.session;
        let cache = cache.as_ref().filter(|_| kind == BlobType::Tree);
        for at in copies {
            let pack = self.index.pack_of(at);
            let cached = cache.and_then(|cache| read_cached(cache, pack, at));
            if let Some(content) = cached.and_then(|sealed| at.open(cipher, &sealed)) {
                return Ok(Some((*at, content)));
            }
            let read = self.windows.lock().read(self.session, kind, pack, at);
            if let Some(content) = unless_damaged(read)?.and_then(|read| at.open(cipher, &read)) {
                return Ok(Some((*at, content)));
            }
        }
        Ok(None)
    }

    /// Fetches one of the [`runs`] with a single request.
    pub(crate) fn fetch(&self, run: impl IntoIterator<Item = Location>) -> Result<Span<'_>> {
        let mut run = run.into_iter();
        let first = run.next().ok_or_else(|| Error::crashed("a request has no blobs"))?;
        let (start, end) = (first.start(), run.map(|at| at.end()).fold(first.end(), u64::max));

        let read = self.session.store.read_pack(self.index.pack_of(&first), start..end, end);
        Ok(Span { blobs: self, start, content: unless_damaged(read)?.unwrap_or_default() })
    }

    fn lost(&self, kind: BlobType, id: Id) -> Error {
        Error::damaged(match self.index.copies(kind, id).first() {
            Some(at) => format!("the blob {id} in the pack {} is corrupt", self.index.pack_of(at)),
            None => format!("the blob {id} is missing"),
        })
    }
}

/// A part of a pack.
pub(crate) struct Span<'a> {
    blobs: &'a Blobs<'a>,
    start: u64,
    content: Bytes,
}

impl Span<'_> {
    /// The content of a blob that was fetched, or else that of another copy.
    pub(crate) fn read(&self, kind: BlobType, at: &Location) -> Result<Vec<u8>> {
        let range = (at.start() - self.start) as usize..(at.end() - self.start) as usize;
        let cipher = &self.blobs.session.cipher;
        let content = self.content.get(range).and_then(|sealed| at.open(cipher, sealed));
        content.map_or_else(|| self.blobs.read(kind, at.id), Ok)
    }
}

/// Groups items into runs whose blobs follow each other closely in one pack.
pub(crate) fn runs<T>(
    mut items: &[T],
    place: impl Fn(&T) -> Location,
) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let first = place(items.first()?);
        let goes_on = |pair: &&[T]| {
            let (last, next) = (place(&pair[0]), place(&pair[1]));
            next.pack == first.pack
                && (last.start()..=last.end() + GAP_BYTES).contains(&next.start())
                && (next == last || next.end() <= first.start() + REQUEST_BYTES)
        };
        items.split_off(..=items.windows(2).take_while(goes_on).count())
    })
}
