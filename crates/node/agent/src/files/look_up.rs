//! Looks up paths in a container, whose symlinks cannot lead out of it.

use std::fs;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use jiff::Timestamp;
use pontoon_tree::{Confinement, open_in, path_of};
use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, readlinkat};

use super::FileStat;

/// The root directory of a running process.
pub(super) fn open_process_root(pid: u32) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(CWD, format!("/proc/{pid}/root"), flags, Mode::empty())?)
}

/// A file in a container, at a path from a client.
pub(super) struct ContainerPath {
    /// Opened with `O_PATH`.
    pub(super) file: OwnedFd,
    /// The last component of its path: `/` for the root directory, and `.` if the path ends with
    /// it.
    name: String,
    /// The path without `.` and `..`.
    path: PathBuf,
}

impl ContainerPath {
    /// Finds a file. A symlink is followed if the path ends with `/` or `/.`.
    pub(super) fn find(root: BorrowedFd<'_>, path: &str) -> io::Result<Self> {
        let ends_with_dot = path.ends_with("/.") || path == ".";
        let clean = clean(Path::new(path));
        let mut flags = OFlags::PATH;
        if ends_with_dot || path.ends_with('/') {
            flags |= OFlags::DIRECTORY;
        } else {
            flags |= OFlags::NOFOLLOW;
        }
        let file = open_in(root, clean.as_path(), flags, Confinement::InRoot)?;
        let last = clean.file_name().map_or("/".into(), |name| name.to_string_lossy().into_owned());
        let name = if ends_with_dot { ".".to_owned() } else { last };
        Ok(Self { file, name, path: clean })
    }

    /// The first component of the paths in an archive of the file.
    pub(super) fn archive_name(&self) -> &[u8] {
        self.name.as_bytes()
    }

    pub(super) fn stat(&self, root: BorrowedFd<'_>) -> io::Result<FileStat> {
        let stat = fstat(&self.file)?;
        let is_link = FileType::from_raw_mode(stat.st_mode).is_symlink();
        let nanoseconds = i32::try_from(stat.st_mtime_nsec).unwrap_or(0);
        Ok(FileStat {
            name: self.name.clone(),
            size: u64::try_from(stat.st_size).unwrap_or(0),
            mode: stat.st_mode,
            modified: Timestamp::new(stat.st_mtime, nanoseconds).ok(),
            link_target: if is_link { self.link_target(root)? } else { String::new() },
        })
    }

    /// Where the symlink leads, in the container.
    fn link_target(&self, root: BorrowedFd<'_>) -> io::Result<String> {
        if let Ok(target) = open_in(root, self.path.as_path(), OFlags::PATH, Confinement::InRoot) {
            return Ok(real_path(root, &target)?.to_string_lossy().into_owned());
        }
        // The target does not exist.
        let text = readlinkat(&self.file, "", Vec::new())?;
        let parent = self.path.parent().unwrap_or(Path::new("/"));
        Ok(clean(&parent.join(&*text.to_string_lossy())).to_string_lossy().into_owned())
    }
}

/// The path of an open file in the container, without symlinks.
pub(super) fn real_path(root: BorrowedFd<'_>, file: &OwnedFd) -> io::Result<PathBuf> {
    let top = fs::read_link(path_of(&root))?;
    let path = fs::read_link(path_of(file))?;
    Ok(Path::new("/").join(path.strip_prefix(&top).unwrap_or(&path)))
}

/// Makes a path absolute, without `.` and `..`, as Docker does before it looks at any symlink.
pub(super) fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => clean.push(name),
            // At the root, this changes nothing.
            Component::ParentDir => {
                clean.pop();
            }
            _ => {}
        }
    }
    clean
}
