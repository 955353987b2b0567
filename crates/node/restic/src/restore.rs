//! Writes a directory of a snapshot to the disk, and reads single files.
//!
//! Entries are created in the order of the list, but content is fetched in the order of the packs,
//! many blobs with one request. Attributes come last, because writing would change them.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::sync::Arc;

use pontoon_tree::{
    Confinement, EntryKind, InodeId, TreeEntry, open_handle, open_in, set_handle_attributes,
};
use rustic_core::repofile::BlobType;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, linkat, makedev, mkdirat, mknodat, openat, symlinkat, syncfs,
};

use crate::blobs::Blobs;
use crate::chunker::is_zero;
use crate::entry::{Entry, Part, check_path, names};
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
const FETCHERS: usize = 4;
/// A request fetches at most so much, and spans no larger gaps than this.
const REQUEST_BYTES: u64 = 8 << 20;
const GAP_BYTES: u64 = 256 << 10;
/// A block of this many zeros becomes a hole.
const BLOCK: usize = 4096;
const SINGLE_FILE_BYTES_MAX: u64 = 16 << 20;
/// New entries are private until they get their attributes.
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

pub(crate) fn run(session: &Arc<Session>, restore: &Restore) -> Result<Restored> {
    check_path(&restore.path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let snapshot = snapshots::find(session, &restore.snapshot)?;
    let blobs = Blobs::load(session)?;
    let list = || Listing::new(&blobs, *snapshot.tree, snapshot.time.timestamp(), &restore.path);

    // A first look at all entries finds missing data before anything is written.
    let mut totals = Restored::default();
    for entry in list()? {
        let entry = entry?;
        session.halt().check()?;
        if entry.about.path.is_empty() && !entry.is_directory() {
            return Err(wrong_kind(&restore.path, "directory"));
        }
        totals.files += u64::from(!entry.is_directory());
        totals.bytes += content_of(&entry)?.iter().map(Part::length).sum::<u64>();
    }

    session.meter.begin(Phase::Restoring, Some(totals.bytes));
    let path = &restore.destination;
    let root = open_empty(path).map_err(|cause| Error::local("restore to", path, cause))?;
    let mut writer = Writer::new(&blobs, Destination { path, root: root.into() });
    list()?.try_for_each(|entry| writer.add(entry?))?;
    writer.finish()?;
    Ok(totals)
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

fn content_of(entry: &Entry) -> Result<&[Part]> {
    if entry.file_size().is_some() && entry.content.is_none() {
        let path = shortened(&String::from_utf8_lossy(&entry.about.path));
        return Err(Error::damaged(format!("data of the file \"{path}\" is missing")));
    }
    Ok(entry.content.as_deref().unwrap_or_default())
}

fn open_empty(path: &Path) -> io::Result<File> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if fs::read_dir(pontoon_tree::path_of(&root))?.next().is_some() {
        return Err(io::Error::other("it is not empty"));
    }
    Ok(root)
}

/// The directory that is written. No path leaves it, or passes through a symlink.
struct Destination<'a> {
    path: &'a Path,
    root: OwnedFd,
}

impl Destination<'_> {
    fn error(&self, path: &[u8], cause: impl Display) -> Error {
        Error::local("restore", &self.path.join(OsStr::from_bytes(path)), cause)
    }

    fn handle(&self, path: &[u8]) -> io::Result<OwnedFd> {
        let path = if path.is_empty() { &b"."[..] } else { path };
        Ok(open_in(&self.root, path, OFlags::PATH | OFlags::NOFOLLOW, Confinement::Strict)?)
    }

    /// The directory of an entry, and the entry's name.
    fn parent<'a>(&self, path: &'a [u8]) -> io::Result<(OwnedFd, &'a [u8])> {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let (parent, name) = slash.map_or((&path[..0], path), |at| (&path[..at], &path[at + 1..]));
        Ok((self.handle(parent)?, name))
    }

    /// Creates an entry that does not exist yet. A file has its size, and is one hole.
    fn create(&self, entry: &TreeEntry) -> io::Result<()> {
        let (parent, name) = self.parent(&entry.path)?;
        let node = |kind, device| mknodat(&parent, name, kind, PRIVATE, device);
        Ok(match &entry.kind {
            EntryKind::Directory => mkdirat(&parent, name, Mode::RWXU),
            EntryKind::Symlink { target } => symlinkat(target, &parent, name),
            EntryKind::Fifo => node(FileType::Fifo, 0),
            EntryKind::CharDevice { major, minor } => {
                node(FileType::CharacterDevice, makedev(*major, *minor))
            }
            EntryKind::BlockDevice { major, minor } => {
                node(FileType::BlockDevice, makedev(*major, *minor))
            }
            EntryKind::File { size } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                rustix::fs::ftruncate(openat(&parent, name, flags, PRIVATE)?, *size)
            }
        }?)
    }

    fn link(&self, first: &[u8], path: &[u8]) -> io::Result<()> {
        let ((from, first), (to, name)) = (self.parent(first)?, self.parent(path)?);
        Ok(linkat(from, first, to, name, AtFlags::empty())?)
    }

    /// Writes all but the blocks of zeros.
    fn write(&self, path: &[u8], offset: u64, content: &[u8]) -> io::Result<()> {
        let file = open_handle(&self.handle(path)?, OFlags::WRONLY)?;
        let file = file.ok_or_else(|| io::Error::other("it was replaced meanwhile"))?;

        let (mut unwritten, mut start) = (0, 0);
        while start < content.len() {
            let in_block = ((offset + start as u64) % BLOCK as u64) as usize;
            let end = content.len().min(start + BLOCK - in_block);
            if is_zero(&content[start..end]) {
                file.write_all_at(&content[unwritten..start], offset + unwritten as u64)?;
                unwritten = end;
            }
            start = end;
        }
        file.write_all_at(&content[unwritten..], offset + unwritten as u64)
    }
}

/// A blob, and a place where it belongs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Piece {
    blob: Location,
    file: Arc<[u8]>,
    offset: u64,
}

/// What the names of one file have in common: the inode, the size and the time. Without a pause, a
/// backup can meet two files that had the same inode, one after the other.
type Identity = (InodeId, Option<u64>, (i64, u32));

struct Writer<'a> {
    blobs: &'a Blobs<'a>,
    destination: Destination<'a>,
    /// The path of the first entry of each inode that has several.
    inodes: HashMap<Identity, Vec<u8>>,
    /// The directories above the next entry.
    open: Vec<TreeEntry>,
    pieces: Vec<Piece>,
    /// The entries that get their attributes once the pieces are written.
    complete: Vec<TreeEntry>,
}

impl<'a> Writer<'a> {
    fn new(blobs: &'a Blobs<'a>, destination: Destination<'a>) -> Self {
        let (open, pieces, complete) = Default::default();
        Self { blobs, destination, inodes: HashMap::new(), open, pieces, complete }
    }

    fn add(&mut self, entry: Entry) -> Result<()> {
        let (session, path) = (self.blobs.session, &entry.about.path);
        session.halt().check()?;
        session.meter.add(u64::from(!entry.is_directory()), 0);
        self.complete.extend(self.open.drain(names(path).count()..));

        let identity =
            entry.about.linked_inode.map(|it| (it, entry.file_size(), entry.about.mtime));
        if let Some(first) = identity.and_then(|identity| self.inodes.get(&identity)) {
            session.meter.add(0, entry.file_size().unwrap_or(0));
            let linked = self.destination.link(first, path);
            return linked.map_err(|cause| self.destination.error(path, cause));
        }
        self.inodes.extend(identity.map(|identity| (identity, path.clone())));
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

    fn finish(mut self) -> Result<()> {
        self.complete.extend(self.open.drain(..).rev());
        self.flush()?;
        syncfs(&self.destination.root).map_err(|cause| self.destination.error(b"", cause))
    }

    fn flush(&mut self) -> Result<()> {
        self.pieces.sort_unstable();
        let requests = requests(&self.pieces).map(Ok);
        map_ordered(self.blobs.session.halt(), FETCHERS, requests, |it| self.fetch(it), Ok)?;
        self.pieces.clear();

        for entry in self.complete.drain(..) {
            let handle = self.destination.handle(&entry.path);
            let set = handle.and_then(|handle| set_handle_attributes(handle.as_fd(), &entry));
            set.map_err(|cause| self.destination.error(&entry.path, cause))?;
        }
        Ok(())
    }

    /// Fetches pieces that lie together in a pack, and writes them.
    fn fetch(&self, pieces: &[Piece]) -> Result<()> {
        let (session, first) = (self.blobs.session, pieces[0].blob);
        let end = pieces.iter().map(|piece| piece.blob.end()).max().unwrap_or(0);
        let fetched =
            session.store.read_pack(self.blobs.index.pack_of(&first), first.start()..end, end)?;

        for uses in pieces.chunk_by(|one, next| one.blob == next.blob) {
            let blob = &uses[0].blob;
            let sealed = &fetched[(blob.offset - first.offset) as usize..][..blob.length as usize];
            let content = self.blobs.decode(blob, sealed)?;
            for piece in if is_zero(&content) { &[] } else { uses } {
                session.halt().check()?;
                let written = self.destination.write(&piece.file, piece.offset, &content);
                written.map_err(|cause| self.destination.error(&piece.file, cause))?;
            }
            session.meter.add(0, (content.len() * uses.len()) as u64);
        }
        Ok(())
    }
}

/// Groups sorted pieces into those that one request fetches.
fn requests(mut pieces: &[Piece]) -> impl Iterator<Item = &[Piece]> {
    std::iter::from_fn(move || {
        let first = pieces.first()?.blob;
        let goes_on = |pair: &&[Piece]| {
            let (last, next) = (pair[0].blob, pair[1].blob);
            next.pack == first.pack
                && next.start() <= last.end() + GAP_BYTES
                && (next == last || next.end() <= first.start() + REQUEST_BYTES)
        };
        pieces.split_off(..=pieces.windows(2).take_while(goes_on).count())
    })
}
