//! Reads small blobs through windows: aligned parts of a pack, so that one request serves many.
//!
//! After many backups, a snapshot's trees are spread over more windows than fit in memory. A job
//! therefore downloads each window only once. Tree windows overflow into the cache, or else into a
//! temporary file. If there's no space for either, further reads fetch exactly the blob.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::BlobType;
use rustix::fs::fstatvfs;

use crate::cache::{Cache, can_spare, limit, read_range};
use crate::error::Result;
use crate::index::Location;
use crate::session::Session;
use crate::settings::Settings;

const WINDOW: u64 = 1 << 20;

/// A pack, and the number of a window in it.
type WindowId = (Id, u64);

/// Where a downloaded window is now.
enum Place {
    Memory { content: Bytes, should_spill: bool },
    Spilled(Range<u64>),
    Dropped,
}

/// The windows that one job has downloaded.
#[derive(Default)]
pub(crate) struct Windows {
    places: HashMap<WindowId, Place>,
    /// The oldest first.
    in_memory: VecDeque<WindowId>,
    memory_bytes: usize,
    /// Has no name, so it goes away with the job.
    spill: Option<File>,
    spilled_bytes: u64,
}

impl Windows {
    /// A blob's encrypted bytes, as the target has delivered them during this job.
    pub(crate) fn read(
        &mut self,
        session: &Session,
        kind: BlobType,
        pack: Id,
        at: &Location,
    ) -> Result<Bytes> {
        let exactly = |start: u64, end: u64| session.store.read_pack(pack, start..end, end);
        let is_tree = kind == BlobType::Tree;
        if !is_tree && u64::from(at.length) >= WINDOW {
            return exactly(at.start(), at.end());
        }

        let mut sealed = Vec::new();
        for (number, range) in pieces(at) {
            let start = number * WINDOW;
            if !self.places.contains_key(&(pack, number)) {
                let content =
                    session.store.read_pack(pack, start..start + WINDOW, start + range.end)?;
                let cache = session.cache.as_ref().filter(|_| is_tree);
                let is_cached = cache.is_some_and(|it| it.write_window(pack, number, &content));
                self.evict(&session.store.settings);
                self.insert((pack, number), content, is_tree && !is_cached);
            }
            let piece = match self.get((pack, number), &range) {
                Some(piece) => piece,
                None => exactly(start + range.start, start + range.end)?,
            };
            sealed.extend_from_slice(&piece);
        }
        Ok(sealed.into())
    }

    fn get(&self, window: WindowId, range: &Range<u64>) -> Option<Bytes> {
        match self.places.get(&window)? {
            Place::Memory { content, .. } if range.end <= content.len() as u64 => {
                Some(content.slice(range.start as usize..range.end as usize))
            }
            Place::Spilled(at) if at.start + range.end <= at.end => {
                let range = at.start + range.start..at.start + range.end;
                read_range(self.spill.as_ref()?, range).map(Bytes::from)
            }
            _ => None,
        }
    }

    fn insert(&mut self, window: WindowId, content: Bytes, should_spill: bool) {
        self.memory_bytes += content.len();
        self.in_memory.push_back(window);
        self.places.insert(window, Place::Memory { content, should_spill });
    }

    fn evict(&mut self, settings: &Settings) {
        while self.memory_bytes >= settings.window_memory
            && let Some(window) = self.in_memory.pop_front()
            && let Some(Place::Memory { content, should_spill }) = self.places.remove(&window)
        {
            self.memory_bytes -= content.len();
            let spilled = if should_spill { self.spill(settings, &content) } else { None };
            self.places.insert(window, spilled.map_or(Place::Dropped, Place::Spilled));
        }
    }

    fn spill(&mut self, settings: &Settings, content: &[u8]) -> Option<Range<u64>> {
        if self.spill.is_none() {
            self.spill = tempfile::tempfile_in(&settings.spill_directory).ok();
        }
        let file = self.spill.as_ref()?;
        let disk = fstatvfs(file).ok()?;
        let range = self.spilled_bytes..self.spilled_bytes + content.len() as u64;
        if range.end > limit(&disk) || !can_spare(&disk, WINDOW) {
            return None;
        }
        file.write_all_at(content, range.start).ok()?;
        self.spilled_bytes = range.end;
        Some(range)
    }
}

/// A blob's encrypted bytes from the cache. The caller has to verify them.
pub(crate) fn read_cached(cache: &Cache, pack: Id, at: &Location) -> Option<Vec<u8>> {
    let mut sealed = Vec::new();
    for (number, range) in pieces(at) {
        sealed.extend(cache.read_window(pack, number, range)?);
    }
    Some(sealed)
}

pub(crate) fn cache_pack(cache: &Cache, pack: Id, content: &[u8]) {
    for (number, window) in (0..).zip(content.chunks(WINDOW as usize)) {
        cache.write_window(pack, number, window);
    }
}

/// The windows that a blob touches, each with the blob's range within it.
fn pieces(at: &Location) -> impl Iterator<Item = (u64, Range<u64>)> {
    (at.start() / WINDOW..at.end().div_ceil(WINDOW)).map(move |number| {
        let start = number * WINDOW;
        (number, at.start().saturating_sub(start)..(at.end() - start).min(WINDOW))
    })
}
