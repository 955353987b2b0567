//! Backs up files that only grow, such as a database's log, and verifies such snapshots.
//!
//! A snapshot keeps all blobs of its parent, so only the appended bytes are read and uploaded.

use std::collections::BTreeMap;
use std::io::{Seek, SeekFrom};
use std::sync::Arc;

use jiff::Timestamp;
use rustic_core::repofile::{BlobType, SnapshotFile};

use super::passes::Passes;
use super::streamed::private_file;
use crate::blobs::Blobs;
use crate::entry::{Entry, Part, check_path, join};
use crate::error::{Error, Reason, Result, shortened};
use crate::lock::Lock;
use crate::requests::{GrowingFile, GrowingFiles};
use crate::session::Session;
use crate::snapshots;
use crate::trees::Listing;

/// The content of each file in a directory, by name.
type Files = BTreeMap<Vec<u8>, Vec<Part>>;

/// Passes the parent's files to `sink`, with what has been added since.
pub(super) fn save(
    passes: &Passes<'_>,
    blobs: &Blobs<'_>,
    parent: Option<&SnapshotFile>,
    growing: &GrowingFiles,
    sink: &mut dyn FnMut(Entry) -> Result<()>,
) -> Result<()> {
    let root = &passes.roots[0];
    let mut files = match parent {
        Some(parent) => files_of(blobs, parent, &root.source.path)?,
        None => Files::new(),
    };
    for file in &growing.files {
        let parts = files.entry(file.name.clone().into_bytes()).or_default();
        append(passes, &growing.directory, file, parts)?;
    }
    root.check_in_place()?;

    let now = Timestamp::now();
    files.into_iter().try_for_each(|(name, parts)| sink(file_at(name, now).with_content(parts)))
}

fn file_at(path: Vec<u8>, time: Timestamp) -> Entry {
    let mut entry = private_file(time);
    entry.about.path = path;
    entry
}

/// Adds the bytes of a file that `parts` doesn't have yet.
fn append(
    passes: &Passes<'_>,
    directory: &str,
    wanted: &GrowingFile,
    parts: &mut Vec<Part>,
) -> Result<()> {
    let root = &passes.roots[0];
    let path = join(directory.as_bytes(), wanted.name.as_bytes());
    let saved = length_of(parts);
    if saved == wanted.length {
        return Ok(());
    }
    let missing = wanted.length.checked_sub(saved);
    let missing = missing.ok_or_else(|| Error::damaged("a file in the parent is too long"))?;

    let open = || {
        let listed = file_at(path.clone(), Timestamp::UNIX_EPOCH);
        let opened = root.open_file(listed, passes.session.halt())?;
        opened.ok_or_else(|| root.error(&path, "the file is missing, or isn't a regular file"))
    };
    let (entry, mut file) = open()?;
    file.seek(SeekFrom::Start(saved)).map_err(|cause| root.error(&path, cause))?;
    parts.extend(passes.save(&entry, file, missing)?);

    // A database recycles a log file by renaming it, and then overwrites it.
    if length_of(parts) != wanted.length || open()?.0.inode != entry.inode {
        return Err(root.error(&path, "the file was truncated or replaced during the backup"));
    }
    Ok(())
}

fn length_of(parts: &[Part]) -> u64 {
    parts.iter().map(Part::length).sum()
}

fn files_of(blobs: &Blobs<'_>, snapshot: &SnapshotFile, path: &str) -> Result<Files> {
    let listing = Listing::new(blobs, *snapshot.tree, snapshot.time.timestamp(), path)?;
    let mut files = Files::new();
    for entry in listing.shallow() {
        let Entry { about, content, .. } = entry?;
        if about.path.is_empty() {
            continue;
        }
        let name = shortened(&String::from_utf8_lossy(&about.path));
        let parts = content.ok_or_else(|| Error::damaged(format!("data of {name} is missing")))?;
        if files.insert(about.path, parts).is_some() {
            return Err(Error::damaged(format!("a snapshot lists {name} twice")));
        }
    }
    Ok(files)
}

/// See [`crate::Client::count_extensions`].
pub(crate) fn count_extensions(
    session: &Arc<Session>,
    ids: &[String],
    path: &str,
) -> Result<usize> {
    check_path(path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let blobs = Blobs::load(session)?;

    let mut older = Files::new();
    for (count, id) in ids.iter().enumerate() {
        let snapshot = snapshots::find(session, id)?;
        let compared = files_of(&blobs, &snapshot, path)
            .and_then(|newer| Ok(extends(&blobs, &newer, &older)?.then_some(newer)));
        match compared {
            Ok(Some(newer)) => older = newer,
            Err(error) if !matches!(error.reason, Reason::Damaged | Reason::NotFound) => {
                return Err(error);
            }
            _ => return Ok(count),
        }
    }
    Ok(ids.len())
}

fn extends(blobs: &Blobs<'_>, newer: &Files, older: &Files) -> Result<bool> {
    for (name, old) in older {
        let new = newer.get(name).map_or(&[][..], Vec::as_slice);
        if !begins_with(blobs, new, old)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads data only where the blobs differ, as they do if two snapshots have the same parent.
fn begins_with(blobs: &Blobs<'_>, new: &[Part], old: &[Part]) -> Result<bool> {
    let shared = new.iter().zip(old).take_while(|(new, old)| new.blob() == old.blob()).count();
    let mut new_blobs = new[shared..].iter().filter_map(Part::blob);
    let mut unmatched = Vec::new();
    for id in old[shared..].iter().filter_map(Part::blob) {
        let expected = blobs.read(BlobType::Data, id)?;
        while unmatched.len() < expected.len() {
            let Some(next) = new_blobs.next() else { return Ok(false) };
            unmatched.extend(blobs.read(BlobType::Data, next)?);
        }
        if !unmatched.starts_with(&expected) {
            return Ok(false);
        }
        unmatched.drain(..expected.len());
    }
    Ok(true)
}
