//! Unpacks the archive of a volume. Every entry is restored with all its attributes, no symlink is
//! followed, and an archive without its end is an error.

use std::fs::File;
use std::io::{self, BufWriter, Read};
use std::path::Path;

use super::{DEFAULT_MODE, Postponed, Unpacker, clean_path};
use crate::attributes::Attributes;
use crate::entry::{CopyTotals, EntryKind, PATH_BYTES_MAX, TreeEntry};
use crate::error::{in_entry, invalid};
use crate::root::FileTree;
use crate::tar_reader::{TarEntry, TarEntryKind, TarReader};
use crate::writer::TreeWriter;

/// The maximum number of entries of an archive.
const ENTRIES_MAX: u64 = 1_000_000_000;

/// Unpacks an archive into an empty directory. `scratch` is another empty directory. `written` is
/// called with the number of bytes after each write; its error ends the work.
///
/// # Errors
/// When the archive is damaged or cut off, or leads out of the directory.
pub fn unpack_volume(
    archive: impl Read,
    tree: &Path,
    scratch: &Path,
    written: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<CopyTotals> {
    let target = TreeWriter::new(FileTree::open(tree)?, Attributes::Volume);
    let directories = BufWriter::new(File::create_new(scratch.join("directories"))?);
    let mut unpacker = Unpacker::new(target, Postponed::Attributes(directories));

    let mut archive = TarReader::new(archive, ENTRIES_MAX);
    while let Some(mut entry) = archive.next_entry()? {
        prepare(&mut unpacker, &mut entry)
            .and_then(|path| unpacker.add(path, &entry, &mut archive, written))
            .map_err(|error| in_entry(&entry.path, &error))?;
    }

    if !archive.has_end_mark() {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is cut off"));
    }
    // Verifies the checksum at the end of a compressed archive.
    drop(archive.drain()?);
    unpacker.finish()
}

/// Creates the parents of an entry, and returns its path in the volume.
fn prepare(unpacker: &mut Unpacker, entry: &mut TarEntry) -> io::Result<Vec<u8>> {
    let path = volume_path(&entry.path)?;
    if entry.kind == TarEntryKind::Hardlink {
        entry.link = volume_path(&entry.link)?;
    }

    unpacker.create_parents(&path, |unpacker, parent, _| {
        unpacker.add_directory(TreeEntry {
            path: parent.to_vec(),
            kind: EntryKind::Directory,
            mode: DEFAULT_MODE,
            uid: 0,
            gid: 0,
            mtime: (0, 0),
            xattrs: Vec::new(),
            linked_inode: None,
            allocated: 0,
        })
    })?;
    Ok(path)
}

/// Refuses a path with which the volume could not be copied any more.
fn volume_path(path: &[u8]) -> io::Result<Vec<u8>> {
    let path = clean_path(path)?;
    if path.len() > PATH_BYTES_MAX { Err(invalid("the path is too long")) } else { Ok(path) }
}
