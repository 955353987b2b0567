//! Gives a container an exact copy of project files. A Secret's volume has only their contents, so
//! each start builds the tree in a directory of its own, which the container mounts instead.
//!
//! Whoever can create a pod can describe such a tree. So nothing is created below anything but a
//! directory that was just made, and no running container can write there.

mod access;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use pontoon_files::id_map::check_ids;
use pontoon_files::remove_tree;
use pontoon_model::docker::{CopiedEntry, CopiedKind, ExactCopy};
use pontoon_tree::{Confinement, open_in, path_of};
use rustix::fs::{FileType, OFlags, fstat};

pub use self::access::ContainerUser;
use crate::atomic_writer::DATA;
use crate::sub_path::SubPath;

/// The name of the copy in its directory.
const TOP: &str = "top";
/// A Secret holds less. The copy is in memory, and counts for no container.
const BYTES_MAX: u64 = 2 << 20;
const ENTRIES_MAX: usize = 4_000;
/// Files don't keep their setuid and setgid bits, because they are also visible on the host.
const FILE_MODE_BITS: u32 = 0o777;
const DIRECTORY_MODE_BITS: u32 = 0o3777;

/// A copy that still belongs to root. All methods block.
pub struct CopiedTree {
    directory: PathBuf,
    copy: ExactCopy,
}

impl CopiedTree {
    /// Replaces `directory` with a copy of the files at `sub_path` in the volume of a Secret or
    /// ConfigMap.
    ///
    /// # Errors
    /// If the entries are invalid, or the volume lacks one of their files.
    pub fn build(
        volume: &Path,
        sub_path: &str,
        copy: ExactCopy,
        directory: PathBuf,
    ) -> io::Result<Self> {
        check(&copy)?;
        let contents = open_in(File::open(volume)?, DATA, OFlags::PATH, Confinement::Beneath)?;
        if directory.exists() {
            remove_tree(&directory)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;

        let tree = Self { directory, copy };
        let mut bytes_left = BYTES_MAX;
        // Parents come first.
        for (path, entry) in &tree.copy.entries {
            let place = tree.place(path);
            match &entry.kind {
                CopiedKind::Directory => fs::create_dir(place)?,
                CopiedKind::Symlink(target) => symlink(target, place)?,
                CopiedKind::File => {
                    let source = open_file(&contents, &below(Path::new(sub_path), path))?;
                    let size =
                        io::copy(&mut source.take(bytes_left + 1), &mut File::create_new(place)?)?;
                    bytes_left = bytes_left.checked_sub(size).ok_or(ErrorKind::FileTooLarge)?;
                }
            }
        }
        Ok(tree)
    }

    /// Makes a mount lead to the copy.
    pub fn redirect(&self, mount: &mut SubPath) {
        mount.volume.clone_from(&self.directory);
        mount.path = TOP.into();
    }

    /// Sets the owners and modes, once the container's user is known.
    ///
    /// # Errors
    /// If the copy cannot be changed.
    pub fn give_to(&self, user: &ContainerUser) -> io::Result<()> {
        for (path, entry) in &self.copy.entries {
            let mut entry = entry.clone();
            // A node in a user namespace lacks the large IDs that a directory service assigns.
            if check_ids(Some(entry.uid), Some(entry.gid)).is_err() {
                (entry.uid, entry.gid) = (0, 0);
            }
            let CopiedEntry { kind, mode, uid, gid } = user.adapt(entry, self.copy.is_secret);
            let place = self.place(path);
            lchown(&place, Some(uid), Some(gid))?;
            let bits = match kind {
                CopiedKind::File => FILE_MODE_BITS,
                CopiedKind::Directory => DIRECTORY_MODE_BITS,
                CopiedKind::Symlink(_) => continue,
            };
            fs::set_permissions(place, Permissions::from_mode(mode & bits))?;
        }
        Ok(())
    }

    fn place(&self, path: &str) -> PathBuf {
        below(&self.directory.join(TOP), path)
    }
}

/// Unlike `join`, this adds no slash for the empty path.
fn below(top: &Path, path: &str) -> PathBuf {
    top.iter().chain(Path::new(path)).collect()
}

/// Checks that each entry is directly in a directory of the copy.
fn check(copy: &ExactCopy) -> io::Result<()> {
    let entries = &copy.entries;
    let is_valid = |(path, entry): (&String, &CopiedEntry)| {
        if path.is_empty() {
            return !matches!(entry.kind, CopiedKind::Symlink(_));
        }
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        path.split('/').all(|name| !matches!(name, "" | "." | ".."))
            && entries.get(parent).is_some_and(|parent| parent.kind == CopiedKind::Directory)
    };
    if (1..=ENTRIES_MAX).contains(&entries.len()) && entries.iter().all(is_valid) {
        return Ok(());
    }
    Err(io::Error::new(ErrorKind::InvalidData, "the list of files is invalid"))
}

fn open_file(contents: &OwnedFd, path: &Path) -> io::Result<File> {
    let handle = open_in(contents, path, OFlags::PATH, Confinement::Strict)?;
    if FileType::from_raw_mode(fstat(&handle)?.st_mode) != FileType::RegularFile {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    File::open(path_of(&handle))
}
