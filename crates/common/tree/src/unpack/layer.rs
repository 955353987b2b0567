//! Unpacks an image's layer into a directory for overlayfs, and converts whiteouts to its format.
//! It accepts the paths that containerd accepts. [`paths`] replaces their symlinks, and the kernel
//! follows none, so nothing is written outside that directory.

mod paths;

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use pontoon_files::id_map::in_user_namespace;
use rustix::fs::{Gid, Mode, OFlags, Uid, fchmod, fchown, fstat};
use rustix::io::Errno;

use super::{DEFAULT_MODE, Postponed, Unpacker};
use crate::attributes::Attributes;
use crate::entry::{join, split_path};
use crate::error::{invalid, printable};
use crate::overlay::{OPAQUE_NAME, WHITEOUT_PREFIX, is_whiteout, make_whiteout, set_opaque};
use crate::root::{Confinement, FileTree};
use crate::tar_reader::{TarEntry, TarEntryKind, TarReader};
use crate::writer::{TreeWriter, is_directory};

/// Prefix of aufs's own files, which are ignored.
const AUFS_METADATA: &[u8] = b".wh..wh.";

/// The entry that failed, and why.
#[derive(Debug)]
pub struct UnpackError {
    /// The entry's path; empty if the archive itself cannot be read.
    pub entry: String,
    pub source: io::Error,
}

/// Whether the device nodes of an image are created. Its containers have a `/dev` of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceNodes {
    Created,
    /// Except for whiteouts.
    LeftOut,
    /// Except for whiteouts. Those in a device directory are left out: an archive of a whole
    /// system has them.
    Refused,
}

/// Unpacks all entries into `root`, an empty directory, on top of the unpacked layers `lower`
/// (lowest first). Returns the size of all regular files.
///
/// # Errors
/// When the archive is malformed, or an entry cannot be written.
pub fn unpack_layer(
    archive: &mut TarReader<impl Read>,
    root: &Path,
    lower: &[PathBuf],
    devices: DeviceNodes,
) -> Result<u64, UnpackError> {
    let without_entry = |source| UnpackError { entry: String::new(), source };
    let devices = match devices {
        // The kernel doesn't permit device nodes there.
        DeviceNodes::Created if in_user_namespace() => DeviceNodes::LeftOut,
        other => other,
    };
    let rules = LayerRules { lower, devices };
    let mut unpacker = rules.begin(root).map_err(without_entry)?;

    while let Some(mut entry) = archive.next_entry().map_err(without_entry)? {
        let added = match rules.prepare(&mut unpacker, &mut entry) {
            Ok(Some(path)) => unpacker
                .add(path, &entry, archive, &mut |_| Ok(()))
                .map_err(|error| explain_entry(&entry, error)),
            skipped => skipped.map(drop),
        };
        added.map_err(|source| UnpackError { entry: printable(&entry.path), source })?;
    }
    Ok(unpacker.finish().map_err(without_entry)?.bytes)
}

struct LayerRules<'a> {
    /// The unpacked layers below, lowest first.
    lower: &'a [PathBuf],
    devices: DeviceNodes,
}

impl LayerRules<'_> {
    fn begin(&self, root: &Path) -> io::Result<Unpacker> {
        let tree = open_layer(root, Confinement::NoSymlinks)?;
        // A layer need not contain its root directory.
        self.inherit(&tree.open_directory(b"")?, b"")?;
        Ok(Unpacker::new(TreeWriter::new(tree, Attributes::Layer), Postponed::Times(Vec::new())))
    }

    /// Creates the parents of an entry, and applies it if it is a whiteout. Returns its path in the
    /// layer if it is still to be written.
    fn prepare(
        &self,
        unpacker: &mut Unpacker,
        entry: &mut TarEntry,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut path = paths::normalize(&entry.path);
        // Most entries have a parent that exists, and that is reached without a symlink.
        if unpacker.target.parent(&path).is_err() {
            path = paths::resolve_parents(&unpacker.target.tree, &path)?;
        }
        // Nothing can replace the root.
        if path.is_empty() && entry.kind != TarEntryKind::Directory {
            return Ok(None);
        }
        let (directory, name) = split_path(&path);
        if name.starts_with(AUFS_METADATA) && name != OPAQUE_NAME {
            return Ok(None);
        }
        unpacker.create_parents(&path, |unpacker, missing, error| {
            self.create_parent(&mut unpacker.target, missing, error)
        })?;

        let target = &mut unpacker.target;
        if name == OPAQUE_NAME {
            return self.make_opaque(target, directory).map(|()| None);
        }
        if let Some(deleted) = name.strip_prefix(WHITEOUT_PREFIX) {
            if matches!(deleted, b"" | b"." | b"..") {
                return Err(invalid("the whiteout has no file name"));
            }
            return hide(target, &join(directory, deleted)).map(|()| None);
        }

        match entry.kind {
            // In place of a whiteout, the content of the layers below stays hidden.
            TarEntryKind::Directory if has_whiteout(target, &path)? => {
                set_opaque(target.ensure_directory(&path)?)?;
            }
            TarEntryKind::Hardlink => {
                entry.link = paths::resolve_parents(&target.tree, &entry.link)?;
            }
            // Overlayfs's own form of a whiteout is the character device 0/0.
            TarEntryKind::Char { major, minor } | TarEntryKind::Block { major, minor }
                if self.devices != DeviceNodes::Created && (major, minor) != (0, 0) =>
            {
                return self.leave_out_device(target, &path).map(|()| None);
            }
            _ => {}
        }
        Ok(Some(path))
    }

    /// Creates a directory that the layer uses but does not contain. Opening it has failed with
    /// `error`.
    fn create_parent(&self, target: &mut TreeWriter, path: &[u8], error: Errno) -> io::Result<()> {
        let replaces_whiteout = error == Errno::NOTDIR && has_whiteout(target, path)?;
        match error {
            Errno::NOENT => {}
            Errno::NOTDIR if replaces_whiteout => {}
            Errno::NOTDIR => return Err(invalid("a component of the path is not a directory")),
            other => return Err(other.into()),
        }

        let directory = target.ensure_directory(path)?;
        self.inherit(&directory, path)?;
        if replaces_whiteout { set_opaque(&directory) } else { Ok(()) }
    }

    /// Gives a directory the owner and the mode that its path has in the layers below.
    fn inherit(&self, directory: &OwnedFd, path: &[u8]) -> io::Result<()> {
        for layer in self.lower.iter().rev() {
            let below = match open_layer(layer, Confinement::InRoot)?.find_directory(path) {
                Ok(below) => fstat(below)?,
                Err(Errno::NOENT) => continue,
                // Something else has this name, and hides the directories further down.
                Err(_) => break,
            };
            let (uid, gid) = (Uid::from_raw(below.st_uid), Gid::from_raw(below.st_gid));
            fchown(directory, Some(uid), Some(gid))?;
            return Ok(fchmod(directory, Mode::from_raw_mode(below.st_mode & 0o7777))?);
        }
        Ok(fchmod(directory, Mode::from_raw_mode(DEFAULT_MODE))?)
    }

    /// Applies an opaque whiteout: hides the directory's content in all layers below.
    fn make_opaque(&self, target: &mut TreeWriter, directory: &[u8]) -> io::Result<()> {
        if !directory.is_empty() {
            return set_opaque(target.tree.open_directory(directory)?);
        }

        // Overlayfs ignores the opaque attribute on a layer's root, so each name gets a whiteout.
        for layer in self.lower {
            for entry in std::fs::read_dir(layer)? {
                hide(target, entry?.file_name().as_bytes())?;
            }
        }
        Ok(())
    }

    /// Removes what a device node would have replaced, in this layer and in those below.
    fn leave_out_device(&self, target: &mut TreeWriter, path: &[u8]) -> io::Result<()> {
        // The `dev` of a system or a chroot, or udev's `devices`.
        let mut parents = path.rsplit(|b| *b == b'/').skip(1);
        let is_usual = parents.any(|name| matches!(name, b"dev" | b"devices"));
        if self.devices == DeviceNodes::Refused && !is_usual {
            return Err(invalid("a device node outside `dev`; remove it from the image"));
        }

        target.remove(path)?;
        if self.lower.is_empty() { Ok(()) } else { hide(target, path) }
    }
}

fn open_layer(path: &Path, confinement: Confinement) -> io::Result<FileTree> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(FileTree::new(rustix::fs::open(path, flags, Mode::empty())?, confinement))
}

fn has_whiteout(target: &mut TreeWriter, path: &[u8]) -> io::Result<bool> {
    Ok(target.stat(path)?.is_some_and(|stat| is_whiteout(&stat)))
}

/// Applies a whiteout: hides the path in the layers below. If this layer has an entry there, the
/// entry stays, and a directory becomes opaque.
fn hide(target: &mut TreeWriter, path: &[u8]) -> io::Result<()> {
    match target.stat(path)? {
        None => target.parent(path).and_then(|(parent, name)| make_whiteout(parent, name)),
        Some(stat) if is_directory(&stat) => set_opaque(target.ensure_directory(path)?),
        Some(_) => Ok(()),
    }
}

/// Explains why the target of a hard link cannot be resolved.
fn explain_entry(entry: &TarEntry, error: io::Error) -> io::Error {
    match Errno::from_io_error(&error).filter(|_| entry.kind == TarEntryKind::Hardlink) {
        Some(Errno::NOENT | Errno::NOTDIR) => {
            invalid("a hard link to a file that is not in this layer")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests;
