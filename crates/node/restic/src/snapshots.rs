//! Lists and finds snapshots.

use jiff::Timestamp;
use rustic_core::repofile::SnapshotFile;

use crate::error::{Error, Reason, Result, shortened};
use crate::results::{Snapshot, split_snapshot_id};
use crate::session::{Damage, Session};
use crate::store::Kind;

/// All snapshots, the oldest first.
pub(crate) fn load(session: &Session, damage: Damage) -> Result<Vec<SnapshotFile>> {
    let mut snapshots = Vec::new();
    session.load_all(Kind::Snapshot, damage, |id, file: SnapshotFile| {
        snapshots.push(SnapshotFile { id: id.into(), ..file });
    })?;
    snapshots.sort_by_key(moment);
    Ok(snapshots)
}

/// The one snapshot whose id begins with `prefix`.
pub(crate) fn find(session: &Session, prefix: &str) -> Result<SnapshotFile> {
    let (prefix, _) = split_snapshot_id(prefix);
    let shown = shortened(prefix);
    let missing = || Error::new(Reason::NotFound, format!("there is no snapshot \"{shown}\""));
    let mut ids = session.store.list(Kind::Snapshot)?.into_iter().map(|(id, _)| id);
    let mut next = || ids.find(|id| !prefix.is_empty() && id.to_hex().starts_with(prefix));

    let id = next().ok_or_else(missing)?;
    if next().is_some() {
        let message = format!("several snapshots begin with {shown}; give more of the id");
        return Err(Error::new(Reason::Invalid, message));
    }
    let file: SnapshotFile = session.load(Kind::Snapshot, id, None)?.ok_or_else(missing)?;
    Ok(SnapshotFile { id: id.into(), ..file })
}

/// The time after which nothing in the snapshot was written. As in restic, the file of a backup
/// without a pause has the time of its start.
fn moment(file: &SnapshotFile) -> Timestamp {
    let time = file.time.timestamp();
    let unpaused = file.summary.as_ref().filter(|summary| summary.backup_start.timestamp() == time);
    unpaused.map_or(time, |summary| summary.backup_end.timestamp().max(time))
}

pub(crate) fn describe(file: &SnapshotFile) -> Snapshot {
    let summary = file.summary.as_ref();
    Snapshot {
        id: file.id.to_hex().as_str().to_owned(),
        time: moment(file),
        host: file.hostname.clone(),
        tags: file.tags.iter().cloned().collect(),
        paths: file.paths.iter().cloned().collect(),
        files: summary.map_or(0, |summary| summary.total_files_processed),
        bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
        added: summary.map_or(0, |summary| summary.data_added_packed),
    }
}
