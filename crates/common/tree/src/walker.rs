//! Lists all entries of a tree, without recursion and with one open directory at a time.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::vec;

use rustix::fs::{Dir, FileType, Stat, fstat, fstatfs};
use rustix::io::Errno;

use crate::attributes::Attributes;
use crate::entry::{EntryKind, PATH_BYTES_MAX, TreeEntry, join};
use crate::error::{changed_error, in_entry, is_gone, mount_error};
use crate::root::{Confinement, FileTree, HANDLE, entry_of, open_in, read_entry};

/// The maximum numbers of entries in a directory of a volume, and of directories in the queue.
const DIRECTORY_ENTRIES_MAX: usize = 1_000_000;
/// The types of proc, sysfs, cgroup, cgroup2, devpts, mqueue and tmpfs, as `statfs` returns them.
const VIRTUAL: [i64; 7] =
    [0x9fa0, 0x6265_6572, 0x27_e0eb, 0x6367_7270, 0x1cd1, 0x1980_0202, 0x0102_1994];

/// The kind of tree that is walked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Walk {
    /// A mount or an exceeded limit is an error, because a copy would be incomplete. If nothing
    /// should write to the volume (`is_quiesced`), so is a directory that disappears.
    Volume { is_quiesced: bool },
    /// Mounts that the tree's confinement excludes are empty, and so are virtual file systems.
    Container,
    /// The same, with the attributes that the layer of an image has.
    Layer,
}

impl Walk {
    pub(crate) fn attributes(self) -> Attributes {
        match self {
            Self::Volume { .. } => Attributes::Volume,
            Self::Container => Attributes::Container,
            Self::Layer => Attributes::Layer,
        }
    }

    pub(crate) fn is_volume(self) -> bool {
        matches!(self, Self::Volume { .. })
    }
}

/// A step of a walk.
pub(crate) enum Visit {
    /// An entry, with its handle unless it is a mount that the tree's confinement excludes.
    Entry(TreeEntry, Option<OwnedFd>),
    /// The path of a socket, which can be neither copied nor packed.
    Socket(Vec<u8>),
    /// All entries of this directory have been visited since the last `End`.
    End(TreeEntry),
}

/// Iterates over the entries of a tree. Those of a directory come together and by name, after the
/// directory itself.
pub(crate) struct TreeWalker {
    tree: FileTree,
    walk: Walk,
    /// The directories that are still to be listed; the last one is next.
    queue: Vec<Vec<u8>>,
    current: Option<OpenDirectory>,
}

struct OpenDirectory {
    path: Vec<u8>,
    file: OwnedFd,
    names: vec::IntoIter<Vec<u8>>,
    /// Where its subdirectories begin in the queue.
    queue_start: usize,
}

/// The entries below a directory with their handles and the attributes of a layer, each after its
/// parent. Sockets and mounts are left out.
pub fn walk_files(directory: OwnedFd) -> impl Iterator<Item = io::Result<(TreeEntry, OwnedFd)>> {
    let walker = TreeWalker::new(FileTree::new(directory, Confinement::Strict), Walk::Layer);
    walker.filter_map(|visit| match visit {
        Ok(Visit::Entry(entry, Some(handle))) => Some(Ok((entry, handle))),
        Ok(_) => None,
        Err(error) => Some(Err(error)),
    })
}

impl TreeWalker {
    pub(crate) fn new(tree: FileTree, walk: Walk) -> Self {
        Self { tree, walk, queue: vec![Vec::new()], current: None }
    }

    fn step(&mut self) -> io::Result<Option<Visit>> {
        loop {
            let Some(mut directory) = self.current.take() else {
                let Some(path) = self.queue.pop() else { return Ok(None) };
                self.current = self.open(&path).map_err(|error| in_entry(&path, &error))?;
                continue;
            };

            let visit = match directory.names.next() {
                Some(name) => {
                    let path = join(&directory.path, &name);
                    let visit = self.visit(&directory.file, &name, &path);
                    self.current = Some(directory);
                    visit.map_err(|error| in_entry(&path, &error))?
                }
                None => self.end(&directory).map_err(|error| in_entry(&directory.path, &error))?,
            };
            if visit.is_some() {
                return Ok(visit);
            }
        }
    }

    /// Opens a directory and reads its names; `None` if it is skipped.
    fn open(&self, path: &[u8]) -> io::Result<Option<OpenDirectory>> {
        let file = match self.tree.open_directory(path) {
            Err(error) if is_gone(error) => return self.allow_gone(),
            Err(Errno::XDEV) if !self.walk.is_volume() => return Ok(None),
            Err(Errno::XDEV) => return Err(mount_error()),
            file => file?,
        };

        let mut names = Vec::new();
        for entry in Dir::read_from(&file)? {
            let name = entry?.file_name().to_bytes().to_vec();
            if name != b"." && name != b".." {
                names.push(name);
            }
            self.limit(names.len(), DIRECTORY_ENTRIES_MAX, "it has more than 1,000,000 entries")?;
        }
        names.sort_unstable();

        let (names, queue_start) = (names.into_iter(), self.queue.len());
        Ok(Some(OpenDirectory { path: path.to_vec(), file, names, queue_start }))
    }

    /// Describes an entry of the open directory; `None` if it is gone.
    fn visit(&mut self, parent: &OwnedFd, name: &[u8], path: &[u8]) -> io::Result<Option<Visit>> {
        self.limit(path.len(), PATH_BYTES_MAX, "the path has more than 4,095 bytes")?;
        let too_many = "its directory has more than 1,000,000 entries";
        self.limit(self.queue.len(), DIRECTORY_ENTRIES_MAX, too_many)?;

        let (handle, is_excluded) = match open_in(parent, name, HANDLE, self.tree.confinement()) {
            Err(Errno::XDEV) => (open_in(parent, name, HANDLE, Confinement::NoSymlinks), true),
            handle => (handle, false),
        };
        let handle = match handle {
            Err(error) if is_gone(error) => return Ok(None),
            handle => handle?,
        };

        let is_container = !self.walk.is_volume();
        if is_container && is_excluded {
            let stat = fstat(&handle)?;
            let is_directory = FileType::from_raw_mode(stat.st_mode).is_dir();
            let kind =
                if is_directory { EntryKind::Directory } else { EntryKind::File { size: 0 } };
            let empty = TreeEntry { linked_inode: None, ..entry_of(path, kind, &stat) };
            return Ok(Some(Visit::Entry(empty, None)));
        }
        let Some(entry) = read_entry(handle.as_fd(), path, self.walk.attributes())? else {
            let is_socket = |stat: Stat| FileType::from_raw_mode(stat.st_mode).is_socket();
            return Ok(fstat(&handle).is_ok_and(is_socket).then(|| Visit::Socket(path.to_vec())));
        };

        let is_directory = entry.kind == EntryKind::Directory;
        if is_directory && !(is_container && is_virtual_mount(parent, &handle)?) {
            self.queue.push(path.to_vec());
        }
        Ok(Some(Visit::Entry(entry, (!is_excluded).then_some(handle))))
    }

    /// Ends a directory whose entries have all been visited; `None` if it is gone by now.
    fn end(&mut self, directory: &OpenDirectory) -> io::Result<Option<Visit>> {
        self.queue[directory.queue_start..].reverse();

        let entry = match self.tree.find_directory(&directory.path) {
            Err(error) if is_gone(error) => None,
            Err(Errno::XDEV) if !self.walk.is_volume() => None,
            handle => read_entry(handle?.as_fd(), &directory.path, self.walk.attributes())?,
        };
        entry.map_or_else(|| self.allow_gone(), |entry| Ok(Some(Visit::End(entry))))
    }

    /// Skips a directory that has disappeared, unless nothing should write to the tree.
    fn allow_gone<T>(&self) -> io::Result<Option<T>> {
        match self.walk {
            Walk::Volume { is_quiesced: true } => Err(changed_error()),
            _ => Ok(None),
        }
    }

    /// Enforces a limit of volumes.
    fn limit(&self, value: usize, maximum: usize, problem: &str) -> io::Result<()> {
        if value > maximum && self.walk.is_volume() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        }
        Ok(())
    }
}

impl Iterator for TreeWalker {
    type Item = io::Result<Visit>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

/// Whether a directory is the root of a filesystem that has no files on a disk, such as `/proc`. As
/// in Docker, `docker cp` of a directory above it copies none of its content.
fn is_virtual_mount(parent: &OwnedFd, directory: &OwnedFd) -> io::Result<bool> {
    let is_mount = fstat(parent)?.st_dev != fstat(directory)?.st_dev;
    Ok(is_mount && VIRTUAL.contains(&(fstatfs(directory)?.f_type as i64)))
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Mode, OFlags};

    use super::is_virtual_mount;

    #[test]
    fn the_content_of_proc_is_packed_only_if_it_is_asked_for() {
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        let parent = rustix::fs::open("/", flags, Mode::empty()).unwrap();
        let proc = rustix::fs::open("/proc", flags, Mode::empty()).unwrap();
        let below = rustix::fs::open("/proc/self", flags, Mode::empty()).unwrap();
        assert!(is_virtual_mount(&parent, &proc).unwrap());
        assert!(!is_virtual_mount(&proc, &below).unwrap());
    }
}
