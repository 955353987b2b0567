//! The three passes over the entries of a backup: a live one, the one during a pause, and the one
//! that saves what the pause has spooled.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustic_core::Id;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::spool::Spool;
use super::walk::{Pair, Root};
use crate::chunker::{Chunker, chunk_id};
use crate::entry::{Earlier, Entry, Part};
use crate::error::Result;
use crate::packer::Packer;
use crate::parallel::map_ordered;
use crate::session::Session;

/// A thread gets so many entries at a time, or fewer if their files have so many bytes.
const BATCH_ENTRIES: usize = 128;
const BATCH_BYTES: u64 = 2 << 20;
/// From this size on, a file is worth a clone, or threads of its own.
const LARGE_BYTES: u64 = 4 << 20;
/// How much of a file's new end is spooled at a time.
const PIECE_BYTES: u64 = 1 << 20;

type Entries<'a> = &'a mut dyn Iterator<Item = Result<Entry>>;
type Sink<'a> = &'a mut dyn FnMut(Entry) -> Result<()>;

pub(super) struct Passes<'a> {
    pub(super) session: &'a Session,
    pub(super) packer: &'a Packer<'a>,
    pub(super) roots: &'a [Root],
    pub(super) chunker: Chunker,
    pub(super) threads: usize,
    /// Held by the one large file that has threads of its own.
    pub(super) helpers: Mutex<()>,
    pub(super) read_bytes: AtomicU64,
}

impl Passes<'_> {
    /// Lists the sources, and saves each file that may have changed since the `earlier` list.
    pub(super) fn save_live(&self, earlier: Entries<'_>, sink: Sink<'_>) -> Result<()> {
        self.walk(false, earlier, sink, &|entry, _| {
            let Some((entry, file)) =
                self.roots[entry.source].open_file(entry, self.session.halt())?
            else {
                return Ok(None);
            };
            let parts = self.save(&entry, file, entry.file_size().unwrap_or(0))?;
            Ok(Some(entry.with_content(parts)))
        })
    }

    /// Lists the sources, and spools what differs from the `earlier` list. Does not use the target.
    pub(super) fn capture(
        &self,
        earlier: Entries<'_>,
        spool: &Spool<'_>,
        sink: Sink<'_>,
    ) -> Result<()> {
        self.walk(true, earlier, sink, &|entry, earlier| self.capture_file(entry, &earlier, spool))
    }

    /// Saves the parts of a captured list that are in the spool.
    pub(super) fn save_spooled(
        &self,
        list: Entries<'_>,
        spool: &Spool<'_>,
        sink: Sink<'_>,
    ) -> Result<()> {
        self.in_batches(&mut list.map(|entry| Ok((entry?, None))), sink, &|(mut entry, _)| {
            let Some(captured) = entry.content.take() else { return Ok(Some(entry)) };
            let mut parts = Vec::new();
            for run in captured.chunk_by(|one, next| one.blob().is_some() == next.blob().is_some())
            {
                let length = run.iter().map(Part::length).sum();
                if run[0].blob().is_some() {
                    self.session.meter.add(0, length);
                    parts.extend_from_slice(run);
                } else {
                    parts.extend(self.save(&entry, spool.reader(run), length)?);
                }
            }
            Ok(Some(entry.with_content(parts)))
        })
    }

    /// Lists the sources. Calls `read` for each file that may have changed, with its old parts.
    fn walk(
        &self,
        is_paused: bool,
        earlier: Entries<'_>,
        sink: Sink<'_>,
        read: &(dyn Fn(Entry, Vec<Part>) -> Result<Option<Entry>> + Sync),
    ) -> Result<()> {
        let mut earlier = Earlier::new(earlier);
        let mut walks = self.roots.iter().map(|root| root.walk(is_paused)).peekable();
        let mut pairs = std::iter::from_fn(|| {
            loop {
                if let Some(pair) = walks.peek_mut()?.step(&mut earlier).transpose() {
                    return Some(pair);
                }
                walks.next();
            }
        });

        self.in_batches(&mut pairs, sink, &|(entry, before)| match (entry.file_size(), before) {
            (None, _) => Ok(Some(entry)),
            (Some(size), _) if entry.content.is_some() => {
                self.session.meter.add(0, size);
                Ok(Some(entry))
            }
            (Some(size), Some(before)) if entry.is_unchanged_since(&before) => {
                self.session.meter.add(0, size);
                Ok(Some(Entry { content: before.content, ..entry }))
            }
            (Some(_), before) => read(entry, before.and_then(|it| it.content).unwrap_or_default()),
        })?;
        self.roots.iter().try_for_each(Root::check_in_place)
    }

    fn in_batches(
        &self,
        pairs: &mut dyn Iterator<Item = Result<Pair>>,
        sink: Sink<'_>,
        work: &(dyn Fn(Pair) -> Result<Option<Entry>> + Sync),
    ) -> Result<()> {
        let mut next_batch = || -> Result<Option<Vec<Pair>>> {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.len() < BATCH_ENTRIES
                && bytes < BATCH_BYTES
                && let Some(pair) = pairs.next().transpose()?
            {
                bytes += pair.0.file_size().unwrap_or(0);
                batch.push(pair);
            }
            Ok((!batch.is_empty()).then_some(batch))
        };
        let batches = std::iter::from_fn(|| next_batch().transpose());

        let work = |batch: Vec<Pair>| -> Result<Vec<Entry>> {
            batch.into_iter().filter_map(|pair| work(pair).transpose()).collect()
        };
        map_ordered(self.session.halt(), self.threads, batches, work, |entries| {
            self.session
                .meter
                .add(entries.iter().filter(|it| !it.is_directory()).count() as u64, 0);
            entries.into_iter().try_for_each(&mut *sink)
        })
    }

    /// Turns the pieces of a file into parts, on all threads if it has the `helpers`.
    fn map_pieces<I: Send>(
        &self,
        helpers: Option<MutexGuard<'_, ()>>,
        pieces: impl Iterator<Item = Result<I>>,
        work: impl Fn(I) -> Result<Vec<Part>> + Sync,
    ) -> Result<Vec<Part>> {
        let (threads, mut all) = (if helpers.is_some() { self.threads } else { 1 }, Vec::new());
        map_ordered(self.session.halt(), threads, pieces, work, |parts| {
            self.session.meter.add(0, parts.iter().map(Part::length).sum());
            all.extend(parts);
            Ok(())
        })?;
        Ok(all)
    }

    pub(super) fn save(&self, entry: &Entry, content: impl Read, length: u64) -> Result<Vec<Part>> {
        let failed = |cause| self.roots[entry.source].error(&entry.about.path, cause);
        let chunks = self.chunker.chunks(content, length).map(|chunk| chunk.map_err(failed));
        let helpers = (length >= LARGE_BYTES).then(|| self.helpers.try_lock()).flatten();
        self.map_pieces(helpers, chunks, |chunk| {
            self.read_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            self.packer.save_data(&chunk)
        })
    }

    /// Keeps each earlier blob that the file still has in the same place, and spools the rest.
    fn capture_file(
        &self,
        entry: Entry,
        earlier: &[Part],
        spool: &Spool<'_>,
    ) -> Result<Option<Entry>> {
        let root = &self.roots[entry.source];
        let Some((entry, file)) = root.open_file(entry, self.session.halt())? else {
            return Ok(None);
        };
        let size = entry.file_size().unwrap_or(0);
        if let Some(clone) = (size >= LARGE_BYTES).then(|| spool.add_clone(&file)).flatten() {
            return Ok(Some(entry.with_content(vec![clone])));
        }

        let (mut earlier, mut end) = (earlier.iter(), 0);
        let pieces = std::iter::from_fn(|| {
            let (start, part) = (end, earlier.next());
            end = size.min(start + part.map_or(PIECE_BYTES, Part::length));
            (start < size).then(|| Ok((start..end, part.and_then(Part::blob))))
        });

        // A large file waits for its turn. Otherwise the largest could be left with one thread.
        let helpers = (size >= LARGE_BYTES).then(|| self.helpers.lock());
        let is_sparse = entry.about.allocated < size;
        let parts = self.map_pieces(helpers, pieces, |(range, id): (Range<u64>, Option<Id>)| {
            if is_sparse && is_hole(&file, &range) {
                return Ok(vec![Part::Zeros { length: range.end - range.start }]);
            }
            let mut piece = vec![0; (range.end - range.start) as usize];
            match file.read_exact_at(&mut piece, range.start) {
                // The file has shrunk, so the pause has ended early.
                Err(cause) if cause.kind() == ErrorKind::UnexpectedEof => spool.spoil(),
                read => read.map_err(|cause| root.error(&entry.about.path, cause))?,
            }
            Ok(vec![match id.filter(|id| *id == chunk_id(&piece)) {
                Some(id) => Part::Blob { id, length: piece.len() as u32 },
                None => spool.add(&piece)?,
            }])
        })?;
        Ok(Some(entry.with_content(parts)))
    }
}

/// Whether the range lies within the file, and the file system has no data there.
fn is_hole(file: &File, range: &Range<u64>) -> bool {
    match seek(file, SeekFrom::Data(range.start)) {
        Ok(data) => data >= range.end,
        Err(Errno::NXIO) => file.metadata().is_ok_and(|about| about.len() >= range.end),
        Err(_) => false,
    }
}
