//! Writes a directory of a snapshot to the disk, and reads single files.
//!
//! Entries are created in the order of the list, but content is fetched in the order of the packs,
//! many blobs with one request. Attributes come last, because writing would change them.

mod destination;
mod room;

use std::collections::{BTreeSet, HashMap};
use std::os::fd::AsFd;
use std::sync::Arc;

use pontoon_tree::{TreeEntry, set_handle_attributes};
use rustic_core::repofile::{BlobType, SnapshotFile};

use self::destination::Destination;
use self::room::Need;
use crate::blobs::{Blobs, runs};
use crate::chunker::is_zero;
use crate::entry::{Entry, Identity, Part, check_path, names};
use crate::error::{Error, Reason, Result, shortened};
use crate::index::Location;
use crate::lock::Lock;
use crate::parallel::map_ordered;
use crate::requests::Restore;
use crate::results::{Phase, Restored};
use crate::session::Session;
use crate::snapshots;
use crate::trees::Listing;

/// How many blobs or entries are gathered before they are written.
const BATCH: usize = 20_000;
pub(crate) const FETCHERS: usize = 4;
const SINGLE_FILE_BYTES_MAX: u64 = 16 << 20;
/// A restore that would have to leave out more entries fails.
pub const LEFT_OUT_MAX: usize = 100_000;

pub(crate) fn run(session: &Arc<Session>, restore: &Restore) -> Result<Restored> {
    check_path(&restore.path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let snapshot = snapshots::find(session, &restore.snapshot)?;
    write(&Blobs::load(session)?, &snapshot, restore)
}

pub(crate) fn run_all(session: &Arc<Session>, restores: &[Restore]) -> Result<()> {
    let _lock = Lock::acquire_if_possible(session)?;
    let mut found = Vec::new();
    for restore in restores {
        check_path(&restore.path)?;
        found.push(snapshots::find(session, &restore.snapshot)?);
    }

    let blobs = Blobs::load(session)?;
    for (snapshot, restore) in found.iter().zip(restores) {
        write(&blobs, snapshot, restore)?;
    }
    Ok(())
}

fn write(blobs: &Blobs<'_>, snapshot: &SnapshotFile, restore: &Restore) -> Result<Restored> {
    let session = blobs.session;
    let skips_damaged = session.store.settings.skips_damaged;
    let list = || {
        let entries = Listing::new(blobs, *snapshot.tree, snapshot.time.timestamp(), &restore.path);
        entries.map(|entries| if skips_damaged { entries.skipping_lost() } else { entries })
    };

    // A first look at all entries finds a lack of data or room before anything is written.
    let (mut totals, mut need) = (Restored::default(), Need::default());
    let mut left_out = BTreeSet::new();
    for entry in list()? {
        let entry = entry?;
        session.halt().check()?;
        if entry.about.path.is_empty() && !entry.is_directory() {
            return Err(wrong_kind(&restore.path, "directory"));
        }
        if skips_damaged && entry.lacks_content() {
            left_out.insert(entry.about.path);
            limit_losses(left_out.len())?;
            continue;
        }
        totals.files += u64::from(!entry.is_directory());
        totals.bytes += content_of(&entry)?.iter().map(Part::length).sum::<u64>();
        need.add(blobs, &entry)?;
    }
    need.check(blobs, &restore.destination)?;

    session.meter.begin(Phase::Restoring, Some(totals.bytes));
    let mut writer = Writer::new(blobs, Destination::open(&restore.destination)?);
    let mut entries = list()?;
    for entry in &mut entries {
        let entry = entry?;
        if !left_out.contains(&entry.about.path) {
            writer.add(entry)?;
        }
    }
    left_out.extend(writer.finish()?);
    left_out.extend(entries.into_lost().iter().map(|directory| [&directory[..], b"/"].concat()));

    limit_losses(left_out.len())?;
    let left_out = left_out.iter().map(|path| String::from_utf8_lossy(path).into_owned());
    Ok(Restored { left_out: left_out.collect(), ..totals })
}

fn limit_losses(count: usize) -> Result<()> {
    if count <= LEFT_OUT_MAX {
        return Ok(());
    }
    Err(Error::damaged(format!("more than {LEFT_OUT_MAX} files of the snapshot are lost")))
}

pub(crate) fn read(session: &Arc<Session>, snapshot: &str, path: &str) -> Result<Vec<u8>> {
    check_path(path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let snapshot = snapshots::find(session, snapshot)?;
    let blobs = Blobs::load(session)?;

    let mut entries = Listing::new(&blobs, *snapshot.tree, snapshot.time.timestamp(), path)?;
    let fits = |entry: &Entry| entry.file_size().is_some_and(|size| size <= SINGLE_FILE_BYTES_MAX);
    let entry = entries.next().transpose()?.filter(fits);
    let entry = entry.ok_or_else(|| wrong_kind(path, "file of up to 16 MiB"))?;

    let mut content = Vec::new();
    for id in content_of(&entry)?.iter().filter_map(Part::blob) {
        content.extend(blobs.read(BlobType::Data, id)?);
    }
    Ok(content)
}

fn wrong_kind(path: &str, wanted: &str) -> Error {
    Error::new(Reason::Invalid, format!("{} in the snapshot is no {wanted}", shortened(path)))
}

pub(crate) fn content_of(entry: &Entry) -> Result<&[Part]> {
    if entry.lacks_content() {
        let path = shortened(&String::from_utf8_lossy(&entry.about.path));
        return Err(Error::damaged(format!("data of the file \"{path}\" is missing")));
    }
    Ok(entry.content.as_deref().unwrap_or_default())
}

/// A blob, and a place where it belongs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    blob: Location,
    file: Arc<[u8]>,
    offset: u64,
}

struct Writer<'a> {
    blobs: &'a Blobs<'a>,
    destination: Destination<'a>,
    /// The paths of each inode that has several. The content is written to the first.
    inodes: HashMap<Identity, Vec<Vec<u8>>>,
    /// The directories above the next entry.
    open: Vec<TreeEntry>,
    pieces: Vec<Piece>,
    /// The entries that get their attributes once the pieces are written.
    complete: Vec<TreeEntry>,
    /// The files that have turned out to be damaged, and are removed at the end.
    damaged: BTreeSet<Vec<u8>>,
}

impl<'a> Writer<'a> {
    fn new(blobs: &'a Blobs<'a>, destination: Destination<'a>) -> Self {
        let (open, pieces, complete, damaged) = Default::default();
        Self { blobs, destination, inodes: HashMap::new(), open, pieces, complete, damaged }
    }

    fn add(&mut self, entry: Entry) -> Result<()> {
        let (session, path) = (self.blobs.session, &entry.about.path);
        session.halt().check()?;
        session.meter.add(u64::from(!entry.is_directory()), 0);
        self.complete.extend(self.open.drain(names(path).count()..));

        let identity = entry.identity();
        if let Some(paths) = identity.and_then(|identity| self.inodes.get_mut(&identity)) {
            paths.push(path.clone());
            session.meter.add(0, entry.file_size().unwrap_or(0));
            let linked = self.destination.link(&paths[0], path);
            return linked.map_err(|cause| self.destination.error(path, cause));
        }
        self.inodes.extend(identity.map(|identity| (identity, vec![path.clone()])));
        if !path.is_empty() {
            let created = self.destination.create(&entry.about);
            created.map_err(|cause| self.destination.error(path, cause))?;
        }

        let (file, mut offset) = (Arc::<[u8]>::from(&path[..]), 0);
        for id in content_of(&entry)?.iter().filter_map(Part::blob) {
            let blob = self.blobs.locate(BlobType::Data, id)?;
            self.pieces.push(Piece { blob, file: Arc::clone(&file), offset });
            offset += u64::from(blob.plain_length());
            if self.pieces.len() >= BATCH {
                self.flush()?;
            }
        }

        if entry.is_directory() { &mut self.open } else { &mut self.complete }.push(entry.about);
        if self.complete.len() >= BATCH { self.flush() } else { Ok(()) }
    }

    /// Returns the paths of the damaged files.
    fn finish(mut self) -> Result<BTreeSet<Vec<u8>>> {
        self.flush()?;
        for (_, paths) in self.inodes.drain() {
            if self.damaged.contains(&paths[0]) {
                self.damaged.extend(paths);
            }
        }
        for path in &self.damaged {
            self.destination.remove(path).map_err(|cause| self.destination.error(path, cause))?;
        }

        self.complete.extend(self.open.drain(..).rev());
        self.flush()?;
        if self.blobs.session.store.settings.syncs_restores {
            self.destination.sync()?;
        }
        Ok(self.damaged)
    }

    fn flush(&mut self) -> Result<()> {
        self.pieces.sort_unstable();
        let (requests, mut damaged) = (runs(&self.pieces, |piece| piece.blob).map(Ok), Vec::new());
        let fetch = |pieces| self.fetch(pieces);
        map_ordered(self.blobs.session.halt(), FETCHERS, requests, fetch, |files| {
            damaged.extend(files);
            Ok(())
        })?;
        self.damaged.extend(damaged);
        self.pieces.clear();

        for entry in self.complete.drain(..) {
            let handle = self.destination.handle(&entry.path);
            let set = handle.and_then(|handle| set_handle_attributes(handle.as_fd(), &entry));
            set.map_err(|cause| self.destination.error(&entry.path, cause))?;
        }
        Ok(())
    }

    /// Fetches pieces that lie together in a pack, and writes them. Returns the damaged files.
    fn fetch(&self, pieces: &[Piece]) -> Result<Vec<Vec<u8>>> {
        let (session, mut damaged) = (self.blobs.session, Vec::new());
        let skips_damaged = session.store.settings.skips_damaged;
        let span = self.blobs.fetch(pieces.iter().map(|piece| piece.blob))?;

        for uses in pieces.chunk_by(|piece, next| piece.blob == next.blob) {
            let content = match span.read(BlobType::Data, &uses[0].blob) {
                Err(error) if skips_damaged && error.reason == Reason::Damaged => {
                    damaged.extend(uses.iter().map(|piece| piece.file.to_vec()));
                    continue;
                }
                content => content?,
            };
            for piece in if is_zero(&content) { &[] } else { uses } {
                session.halt().check()?;
                let written = self.destination.write(&piece.file, piece.offset, &content);
                written.map_err(|cause| self.destination.error(&piece.file, cause))?;
            }
            session.meter.add(0, (content.len() * uses.len()) as u64);
        }
        Ok(damaged)
    }
}
