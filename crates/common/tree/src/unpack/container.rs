//! Unpacks an archive into a directory of a container, by the rules of `docker cp`. Symlinks lead
//! where they do for the container, and devices are refused.

use std::io::{self, Read};
use std::os::fd::BorrowedFd;

use rustix::fs::{Mode, mkdirat};
use rustix::io::Errno;

use super::{DEFAULT_MODE, Postponed, Unpacker, clean_path};
use crate::attributes::Attributes;
use crate::entry::join;
use crate::error::{in_entry, invalid};
use crate::root::{Confinement, FileTree};
use crate::tar_reader::{TarEntry, TarEntryKind, TarReader};
use crate::writer::{TreeWriter, is_directory};

/// The maximum number of entries in an archive, as for the layers of images.
const ENTRIES_MAX: u64 = 4_000_000;

/// How an archive is unpacked into a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExtractOptions {
    /// Refuses to replace a directory by a file, or a file by a directory.
    pub keeps_kinds: bool,
    /// The user and group that own the files; by default, those in the archive.
    pub owner: Option<(u32, u32)>,
    /// Leaves devices out instead of refusing them: an archive of a whole system has some.
    pub skips_devices: bool,
}

/// Unpacks an archive into a directory of the container whose root directory is `root`.
///
/// # Errors
/// If there is no such directory, or the archive is malformed or has devices. What was unpacked
/// before stays.
pub fn unpack_into_container(
    archive: impl Read,
    root: BorrowedFd<'_>,
    directory: &str,
    options: ExtractOptions,
) -> io::Result<()> {
    let tree = FileTree::new(root.try_clone_to_owned()?, Confinement::InRoot);
    let directory = directory.trim_matches('/').as_bytes();
    tree.find_directory(directory)?;
    let target = TreeWriter::new(tree, Attributes::Container);
    let mut unpacker = Unpacker::new(target, Postponed::Times(Vec::new()));

    let mut archive = TarReader::new(archive, ENTRIES_MAX);
    while let Some(mut entry) = archive.next_entry()? {
        let added = match prepare(&mut unpacker, &mut entry, directory, options) {
            Ok(Some(path)) => unpacker.add(path, &entry, &mut archive, &mut |_| Ok(())),
            skipped => skipped.map(drop),
        };
        added.map_err(|error| in_entry(&entry.path, &error))?;
    }
    unpacker.finish().map(drop)
}

/// Checks an entry and creates its parents. Returns its path in the container; `None` for the
/// directory itself, which keeps its attributes.
fn prepare(
    unpacker: &mut Unpacker,
    entry: &mut TarEntry,
    directory: &[u8],
    options: ExtractOptions,
) -> io::Result<Option<Vec<u8>>> {
    let place = |path: &[u8]| {
        clean_path(path).map(|path| (!path.is_empty()).then(|| join(directory, &path)))
    };
    let Some(path) = place(&entry.path)? else { return Ok(None) };
    match entry.kind {
        TarEntryKind::Char { .. } | TarEntryKind::Block { .. } if options.skips_devices => {
            return Ok(None);
        }
        TarEntryKind::Char { .. } | TarEntryKind::Block { .. } => {
            return Err(invalid(
                "devices cannot be copied; `docker run --device` gives them to a container",
            ));
        }
        TarEntryKind::Hardlink => {
            entry.link = place(&entry.link)?.ok_or_else(|| invalid("it links to a directory"))?;
        }
        _ => {}
    }
    (entry.uid, entry.gid) = options.owner.unwrap_or((entry.uid, entry.gid));

    unpacker.create_parents(&path, |unpacker, missing, error| {
        if error != Errno::NOENT {
            return Err(error.into());
        }
        let (parent, name) = unpacker.target.parent(missing)?;
        Ok(mkdirat(parent, name, Mode::from_raw_mode(DEFAULT_MODE))?)
    })?;

    if options.keeps_kinds
        && let Some(present) = unpacker.target.stat(&path)?
    {
        match (is_directory(&present), entry.kind == TarEntryKind::Directory) {
            (true, false) => return Err(invalid("cannot overwrite directory with non-directory")),
            (false, true) => return Err(invalid("cannot overwrite non-directory with directory")),
            _ => {}
        }
    }
    Ok(Some(path))
}
