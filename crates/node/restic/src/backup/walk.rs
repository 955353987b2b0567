//! Lists and opens the files of a source, which a container may change meanwhile.
//!
//! The kernel resolves each path below the source's root, and refuses symlinks and mounts on the
//! way. A file is opened for reading only once it is known to be regular.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use std::vec;

use jiff::Timestamp;
use pontoon_tree::{Confinement, describe_handle, open_handle, open_in};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, Stat, fstat, statat};
use rustix::io::Errno;

use crate::entry::{Earlier, Entry, PATH_BYTES_MAX, join};
use crate::error::{Error, Result};
use crate::halt::Halt;
use crate::requests::Source;

const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW);
const DIRECTORY_ENTRIES_MAX: usize = 1_000_000;
/// The list of a file's chunks is in memory, also for holes.
const FILE_BYTES_MAX: u64 = 4 << 40;
/// Opening a file breaks a program's lease on it, by default within 45 seconds.
const LEASE_PAUSE: Duration = Duration::from_millis(100);
const LEASE_TRIES: usize = 600;

/// An entry, with the entry of the same path in an earlier list.
pub(super) type Pair = (Entry, Option<Entry>);

/// An open source.
pub(super) struct Root {
    pub(super) source: Source,
    number: usize,
    handle: OwnedFd,
    settle_time: Duration,
}

impl Root {
    pub(super) fn open(source: &Source, number: usize, settle_time: Duration) -> Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let handle = rustix::fs::open(&source.directory, flags, Mode::empty())
            .map_err(|why| Error::local("read", &source.directory, why))?;
        Ok(Self { source: source.clone(), number, handle, settle_time })
    }

    /// Fails if the source has been removed or replaced, because the list may then lack files.
    pub(super) fn check_in_place(&self) -> Result<()> {
        let inode = |stat: Stat| (stat.st_dev, stat.st_ino);
        let now = rustix::fs::stat(&self.source.directory).map(inode);
        if now.is_ok() && now == fstat(&self.handle).map(inode) {
            return Ok(());
        }
        Err(self.error(b"", "it was removed or replaced during the backup"))
    }

    pub(super) fn error(&self, path: &[u8], cause: impl Display) -> Error {
        Error::local("read", &self.source.directory.join(OsStr::from_bytes(path)), cause)
    }

    pub(super) fn walk(&self, is_paused: bool) -> Walk<'_> {
        Walk { root: self, is_paused, has_begun: false, open: Vec::new(), innermost: None }
    }

    /// Opens the file of an entry, and describes it anew if it has changed since the listing.
    /// `None` if there is no regular file any more.
    pub(super) fn open_file(&self, listed: Entry, halt: &Halt) -> Result<Option<(Entry, File)>> {
        let path = listed.about.path.clone();
        let failed = |cause: io::Error| self.error(&path, cause);
        let Some(handle) = find(&self.handle, &path, HANDLE).map_err(failed)? else {
            return Ok(None);
        };

        let stat = fstat(&handle).map_err(|cause| failed(cause.into()))?;
        let is_same = (stat.st_ino, changed(&stat)) == (listed.inode, listed.changed);
        let entry =
            if is_same { Some(listed) } else { self.describe(&handle, &path).map_err(failed)? };
        let Some(entry) = entry else { return Ok(None) };

        let mut flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOATIME;
        for _ in 0..LEASE_TRIES {
            match open_handle(&handle, flags) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => halt.sleep(LEASE_PAUSE)?,
                // Only the owner and root may leave the time of access alone.
                Err(_) if flags.contains(OFlags::NOATIME) => flags.remove(OFlags::NOATIME),
                opened => return Ok(opened.map_err(failed)?.map(|file| (entry, file))),
            }
        }
        Err(self.error(&path, "another program keeps a lease on it"))
    }

    fn describe(&self, handle: &OwnedFd, path: &[u8]) -> io::Result<Option<Entry>> {
        // The time of change is read first, so that it is never newer than the rest.
        let (now, stat) = (Timestamp::now(), fstat(handle)?);
        let Some(about) = describe_handle(handle.as_fd(), path)? else { return Ok(None) };
        let mut entry = Entry {
            source: self.number,
            about,
            changed: changed(&stat),
            inode: stat.st_ino,
            links: stat.st_nlink as _,
            is_settled: false,
            content: None,
        };
        entry.is_settled = entry.was_quiet_at(now, self.settle_time);

        if entry.file_size().is_some_and(|size| size > FILE_BYTES_MAX) {
            return Err(io::Error::other("it is larger than 4 TiB"));
        }
        Ok(Some(entry))
    }
}

fn changed(stat: &Stat) -> (i64, u32) {
    (stat.st_ctime, stat.st_ctime_nsec as u32)
}

/// Whether a name still stands for the file that was saved as `before`, with the same attributes.
fn is_untouched(directory: &OwnedFd, name: &[u8], before: &Entry) -> bool {
    let is_same = |stat: Stat| {
        (stat.st_ino, changed(&stat)) == (before.inode, before.changed)
            && (stat.st_mtime, stat.st_mtime_nsec as u32) == before.about.mtime
            && Some(stat.st_size as u64) == before.file_size()
    };
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    before.is_settled
        && before.content.is_some()
        && statat(directory, name, flags).is_ok_and(is_same)
}

/// Opens a path below a directory; `None` if it leads to nothing, or through something else by now.
fn find(directory: &OwnedFd, path: &[u8], flags: OFlags) -> io::Result<Option<OwnedFd>> {
    let path = if path.is_empty() { &b"."[..] } else { path };
    match open_in(directory, path, flags, Confinement::Strict) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        Err(Errno::XDEV) => Err(io::Error::other("another file system is mounted there")),
        opened => Ok(Some(opened?)),
    }
}

/// The entries of a source, in the order of lists. One directory is open at a time.
pub(super) struct Walk<'a> {
    root: &'a Root,
    /// Whether the earlier list is the live pass's, whose entries can stand for unchanged files.
    is_paused: bool,
    has_begun: bool,
    /// The directories that are being listed: the path, and the names that are left.
    open: Vec<(Vec<u8>, vec::IntoIter<Vec<u8>>)>,
    /// The handle of the last of them, unless the walk has just returned to it.
    innermost: Option<OwnedFd>,
}

impl Walk<'_> {
    /// The next entry. During a pause, an unchanged file takes one system call, and has content.
    pub(super) fn step(
        &mut self,
        earlier: &mut Earlier<impl Iterator<Item = Result<Entry>>>,
    ) -> Result<Option<Pair>> {
        let root = self.root;
        if !std::mem::replace(&mut self.has_begun, true) {
            let entry = root.handle.try_clone().and_then(|handle| self.visit(handle, b""));
            return Ok(entry.map_err(|cause| root.error(b"", cause))?.map(|entry| (entry, None)));
        }

        while let Some((directory, names)) = self.open.last_mut() {
            let name = names.next();
            if name.is_some() && self.innermost.is_none() {
                let found = find(&root.handle, directory, OFlags::PATH | OFlags::DIRECTORY);
                self.innermost = found.map_err(|cause| root.error(directory, cause))?;
            }
            let (Some(name), Some(parent)) = (name, &self.innermost) else {
                self.open.pop();
                self.innermost = None;
                continue;
            };

            let path = join(directory, &name);
            let before = earlier.take(root.number, &path)?;
            if self.is_paused && before.as_ref().is_some_and(|it| is_untouched(parent, &name, it)) {
                return Ok(before.map(|entry| (entry, None)));
            }

            let failed = |cause: io::Error| root.error(&path, cause);
            if let Some(handle) = find(parent, &name, HANDLE).map_err(failed)?
                && let Some(entry) = self.visit(handle, &path).map_err(failed)?
            {
                return Ok(Some((entry, before)));
            }
        }
        Ok(None)
    }

    /// Describes an entry, and enters it if it is a directory.
    fn visit(&mut self, handle: OwnedFd, path: &[u8]) -> io::Result<Option<Entry>> {
        if path.len() > PATH_BYTES_MAX {
            return Err(io::Error::other("the path has more than 4,095 bytes"));
        }
        let entry = self.root.describe(&handle, path)?;
        if entry.as_ref().is_some_and(Entry::is_directory) {
            self.open.push((path.to_vec(), sorted_names(&handle)?.into_iter()));
            self.innermost = Some(handle);
        }
        Ok(entry)
    }
}

fn sorted_names(directory: &OwnedFd) -> io::Result<Vec<Vec<u8>>> {
    let mut names = Vec::new();
    let Some(file) = find(directory, b"", OFlags::RDONLY | OFlags::DIRECTORY)? else {
        return Ok(names);
    };
    for entry in Dir::new(file)? {
        let name = entry?.file_name().to_bytes().to_vec();
        if name != b"." && name != b".." {
            names.push(name);
        }
        if names.len() > DIRECTORY_ENTRIES_MAX {
            return Err(io::Error::other("it has more than 1,000,000 entries"));
        }
    }

    // A name that is removed and made again meanwhile can be listed twice.
    names.sort_unstable();
    names.dedup();
    Ok(names)
}
