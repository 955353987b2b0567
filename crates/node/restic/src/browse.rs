//! Lists a directory of a snapshot, and sends one to the client as a tar archive.

use std::collections::HashMap;
use std::io::{self, BufWriter};
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_tree::{EntryKind, Member, TarFormat, TarWriter, TreeEntry};
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::blobs::Blobs;
use crate::entry::{Entry, Identity, Part, check_path, join};
use crate::error::{Error, Result};
use crate::lock::Lock;
use crate::parallel::map_ordered;
use crate::restore::{FETCHERS, content_of};
use crate::results::{FileKind, SavedFile, SavedFiles};
use crate::session::Session;
use crate::snapshots;
use crate::trees::Listing;

/// The most entries in a listing.
const FILES_MAX: usize = 100_000;

pub(crate) fn files(session: &Arc<Session>, snapshot: &str, path: &str) -> Result<SavedFiles> {
    check_path(path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let snapshot = snapshots::find(session, snapshot)?;
    let blobs = Blobs::load(session)?;

    let mut listed = SavedFiles { kind: FileKind::Directory, files: Vec::new(), omitted: 0 };
    for entry in Listing::new(&blobs, *snapshot.tree, snapshot.time.timestamp(), path)?.shallow() {
        let mut file = describe(&entry?);
        if file.name.is_empty() {
            listed.kind = file.kind;
            last_name(path).clone_into(&mut file.name);
            listed.files.extend((file.kind != FileKind::Directory).then_some(file));
        } else if listed.files.len() < FILES_MAX {
            listed.files.push(file);
        } else {
            listed.omitted += 1;
        }
    }
    Ok(listed)
}

fn last_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn describe(entry: &Entry) -> SavedFile {
    let about = &entry.about;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (kind, target) = match &about.kind {
        EntryKind::File { .. } => (FileKind::File, None),
        EntryKind::Directory => (FileKind::Directory, None),
        EntryKind::Symlink { target } => (FileKind::Symlink, Some(text(target))),
        EntryKind::Fifo => (FileKind::Fifo, None),
        EntryKind::CharDevice { .. } | EntryKind::BlockDevice { .. } => (FileKind::Device, None),
    };

    SavedFile {
        name: text(&about.path),
        kind,
        bytes: entry.file_size(),
        target,
        mode: about.mode,
        uid: about.uid,
        gid: about.gid,
        modified: Timestamp::from_second(about.mtime.0).unwrap_or_default(),
        damaged: entry.lacks_content(),
    }
}

/// Sends what is at and below `path`. The paths in the archive begin with `name`.
pub(crate) fn archive(
    session: &Arc<Session>,
    snapshot: &str,
    path: &str,
    name: &str,
) -> Result<()> {
    check_path(path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let snapshot = snapshots::find(session, snapshot)?;
    let blobs = Blobs::load(session)?;
    let list = || Listing::new(&blobs, *snapshot.tree, snapshot.time.timestamp(), path);

    // A first look at all entries finds missing data before anything is sent.
    list()?.try_for_each(|entry| content_of(&entry?).and(session.halt().check()))?;

    let mut output = BufWriter::new(session.meter.caller.stream()?);
    let mut tar = TarWriter { format: TarFormat::Pax, output: &mut output };
    let mut first_links = HashMap::<Identity, Vec<u8>>::new();
    for entry in list()? {
        let entry = entry?;
        let path = archive_path(name, &entry.about);
        let first_link = entry.identity().and_then(|identity| first_links.get(&identity));
        add(&blobs, &mut tar, &entry, &path, first_link.map(Vec::as_slice))?;

        if let Some(identity) = entry.identity() {
            first_links.entry(identity).or_insert(path);
        }
    }
    tar.finish().map_err(unsent)
}

fn archive_path(name: &str, entry: &TreeEntry) -> Vec<u8> {
    let name = name.as_bytes();
    let mut path = if entry.path.is_empty() { name.to_vec() } else { join(name, &entry.path) };
    path.extend((entry.kind == EntryKind::Directory).then_some(b'/'));
    path
}

fn add(
    blobs: &Blobs<'_>,
    tar: &mut TarWriter<'_>,
    entry: &Entry,
    path: &[u8],
    first_link: Option<&[u8]>,
) -> Result<()> {
    let parts = if first_link.is_some() { &[] } else { content_of(entry)? };
    let stored = parts.iter().map(Part::length).sum();
    let member = Member { path, first_link, stored, sparse_size: None };
    tar.write_header(&entry.about, member).map_err(unsent)?;

    // Small files lie together, so the cache serves many of them with one request.
    let read = |id: Id| match parts.len() {
        1 => blobs.read(BlobType::Data, id),
        _ => blobs.read_alone(BlobType::Data, id),
    };
    let ids = parts.iter().filter_map(Part::blob).map(Ok);
    map_ordered(blobs.session.halt(), parts.len().min(FETCHERS), ids, read, |content| {
        tar.output.write_all(&content).map_err(unsent)
    })?;
    tar.pad(stored).map_err(unsent)
}

fn unsent(cause: io::Error) -> Error {
    Error::crashed(format!("send the archive: {cause}"))
}
