//! Stages the files of an upload, and moves them into place.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::time::{Duration, UNIX_EPOCH};

use pontoon_uploads::{Content, Entry, Found, LiveFiles, Owner, copy_with_digest};

use super::UploadContents;
use super::files::{VolumeFiles, if_found};
use super::ledger::{self, Ledger};

const OTHERS_READ: u32 = 0o004;

/// Whether an entry should belong to the user of the container that gets it.
pub(super) fn is_unowned(entry: &Entry) -> bool {
    entry.owner.is_none_or(|owner| owner.uid == 0 && entry.mode & OTHERS_READ == 0)
}

/// Creates an entry outside the top. Returns whether its content has the right digest.
pub(super) fn stage(
    files: &VolumeFiles,
    path: &str,
    entry: &Entry,
    content: &mut dyn UploadContents,
) -> io::Result<bool> {
    let staged = ledger::staged(path);
    let place = files.make_place(&staged)?;
    let file = match &entry.content {
        Content::Symlink { target } => symlink(target, &place).map(|()| None)?,
        Content::Directory => {
            fs::create_dir(&place)?;
            Some(files.open_directory(&staged)?)
        }
        Content::File { size, .. } => {
            let file = if content.link_next(*size, place.as_ref())? {
                files.open_file(&staged)?
            } else {
                let mut file = File::create_new(&place)?;
                let (size, digest) = copy_with_digest(&mut Read::take(content, *size), &mut file)?;
                if entry.content != (Content::File { size, digest }) {
                    return Ok(false);
                }
                file
            };
            let modified = UNIX_EPOCH.checked_add(Duration::from_secs(entry.modified));
            file.set_modified(modified.unwrap_or(UNIX_EPOCH))?;
            Some(file)
        }
    };

    // Many images change the owner of their files at the first start.
    let present = files.metadata(&files.in_top(path))?;
    let present = present.map(|it| Owner { uid: it.uid(), gid: it.gid() });
    if let Some(Owner { uid, gid }) = present.filter(|owner| owner.uid != 0).or(entry.owner) {
        lchown(&place, Some(uid), Some(gid))?;
    }
    if let Some(file) = file {
        file.set_permissions(Permissions::from_mode(entry.mode & 0o7777))?;
    }
    Ok(true)
}

/// Completes the pending upload, if there is one.
pub(super) fn finish(files: &VolumeFiles, ledger: &mut Ledger) -> io::Result<()> {
    let Some(mut pending) = ledger.pending.clone() else { return Ok(()) };
    if !pending.overwritten.is_empty() {
        pending.overwritten.sort();
        for path in pending.overwritten.drain(..).map(|path| files.in_top(&path)) {
            if_found(files.rename(&path, &ledger::replaced(&pending.id, &path)))?;
        }
        // Repeating that step would remove the new files.
        files.sync()?;
        ledger.pending = Some(pending.clone());
        ledger.save(files)?;
    }

    keep_late_writes(files, ledger, &pending)?;
    for path in &pending.removed {
        remove(files, path)?;
    }
    for path in &pending.written {
        move_into_place(files, path)?;
    }
    files.sync()?;

    let manifest = ledger.manifest(files, &pending.id)?.unwrap_or_default();
    *ledger = Ledger {
        id: pending.id,
        serial: pending.serial,
        history: std::mem::take(&mut ledger.history),
        has_unowned_files: manifest.0.values().any(is_unowned),
        ..Ledger::default()
    };
    ledger.save(files)?;
    ledger.prune(files)
}

/// Saves what another service has written since the check for conflicts.
fn keep_late_writes(
    files: &VolumeFiles,
    ledger: &Ledger,
    pending: &ledger::Pending,
) -> io::Result<()> {
    let manifests = [ledger.manifest(files, &ledger.id)?, ledger.manifest(files, &pending.id)?];
    for path in pending.removed.iter().chain(&pending.written) {
        let Found::Content(content @ Content::File { .. }) = files.find(path)? else { continue };
        let mut uploaded = manifests.iter().flatten().filter_map(|manifest| manifest.0.get(path));
        if !uploaded.any(|entry| entry.content == content) {
            let path = files.in_top(path);
            files.rename(&path, &ledger::replaced(&pending.id, &path))?;
        }
    }
    Ok(())
}

/// Keeps a file for a rollback, before it is replaced or deleted.
fn keep_version(files: &VolumeFiles, path: &str) -> io::Result<()> {
    let Found::Content(Content::File { digest, .. }) = files.find(path)? else { return Ok(()) };
    let version = ledger::earlier_version(&digest);
    files.remove_all(&version)?;
    fs::hard_link(files.place(&files.in_top(path))?, files.make_place(&version)?)
}

/// A directory stays if the service has put files into it.
fn remove(files: &VolumeFiles, path: &str) -> io::Result<()> {
    let Some(metadata) = files.metadata(&files.in_top(path))? else { return Ok(()) };
    let place = files.place(&files.in_top(path))?;
    if !metadata.is_dir() {
        return keep_version(files, path).and_then(|()| fs::remove_file(place));
    }
    match fs::remove_dir(place) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        result => result,
    }
}

fn move_into_place(files: &VolumeFiles, path: &str) -> io::Result<()> {
    let staged = ledger::staged(path);
    let target = files.in_top(path);
    let Some(new) = files.metadata(&staged)? else { return Ok(()) };
    match (files.metadata(&target)?.map(|present| present.is_dir()), new.is_dir()) {
        (None, _) => {}
        (Some(true), true) => return Ok(()),
        // The check for conflicts has found no data in it.
        (Some(true), false) => files.remove_all(&target)?,
        (Some(false), true) => remove(files, path)?,
        (Some(false), false) => keep_version(files, path)?,
    }
    files.rename(&staged, &target)
}
