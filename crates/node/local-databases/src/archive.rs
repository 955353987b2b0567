//! Keeps the replication slot of a PostgreSQL database, and reads its WAL position.
//!
//! Commands run in the database's container, which never sees the backup target. The node reads
//! the WAL from the volume, and trusts neither those files nor the output of the commands.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use pontoon_agent::{Agent, ContainerKey};
use pontoon_backup_types::FailureKind;
use pontoon_container::ExecSpec;
use pontoon_data_wire::backup::archive::{DatabaseContainer, Inspection, Segments, ServerState};
use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::wal_archive::Lsn;
use pontoon_database_engines::scripts::archive_command;
use serde::Deserialize;
use tokio::io::AsyncReadExt;

use crate::hook_command::finish;
use crate::other_files::has_other_files;
use crate::segments::header_bytes_at;
use crate::wal_files::WalFiles;

/// Less than a manager waits for the response.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(12);
const OUTPUT_BYTES_MAX: u64 = 8 << 10;

/// The output of the script.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reported {
    now: Timestamp,
    /// The commits up to this time are flushed in any case.
    until: Timestamp,
    /// Where the next record goes, which is after the header if it begins a page.
    inserted: Lsn,
    flushed: Lsn,
    /// The name of the current segment.
    file: String,
    segment_bytes: u64,
    /// The data directory in the container.
    directory: PathBuf,
    slot: Option<Lsn>,
}

impl Reported {
    /// Whether every record that existed at the time `now` is flushed.
    fn is_all_flushed(&self) -> bool {
        let Lsn(flushed) = self.flushed;
        self.inserted.0 <= flushed.saturating_add(header_bytes_at(flushed, self.segment_bytes))
    }

    /// `None` if the data isn't in the volume.
    fn segments(&self, container: &DatabaseContainer) -> Option<Segments> {
        let data = self.directory.strip_prefix(&container.mount_path).ok()?;
        let directory = Path::new(&container.sub_path).join(data).join("pg_wal");
        Some(Segments {
            directory: directory.to_str()?.to_owned(),
            timeline: u32::from_str_radix(self.file.get(..8)?, 16).ok()?,
            bytes: self.segment_bytes,
        })
    }
}

/// Reads the position of a server whose data is in `volume`. `None` for a standby.
///
/// # Errors
/// If the server doesn't respond, or can't be archived.
pub async fn inspect(
    agent: &Agent,
    inspection: Inspection,
    volume: PathBuf,
) -> Result<Option<ServerState>, JobError> {
    let Inspection { server, keeps_slot, archived, timeline, is_standby, marks } = inspection;
    let container = &server.container;
    let action = match (keeps_slot, is_standby) {
        (false, _) => "observe",
        (true, false) => "keep",
        (true, true) => "follow",
    };
    let argv = archive_command(action, &container.mount_path);
    let path = volume.clone();
    let disk = block("measure the disk", move || Ok(rustix::fs::statvfs(path)?)).await?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    let last_archived = Lsn(archived.unwrap_or_default().0.saturating_sub(1));
    let timeline = timeline.map(|timeline| format!("{timeline:08X}"));
    // With the same arguments each time, a check waits until a cancelled one is gone.
    let env = vec![
        ("FREE_BYTES".to_owned(), free_bytes.to_string()),
        ("ARCHIVED_POSITION".to_owned(), last_archived.to_string()),
        ("ARCHIVED_TIMELINE".to_owned(), timeline.unwrap_or_default()),
    ];

    let output = output_of(agent, container, ExecSpec { argv, env, ..ExecSpec::default() }).await?;
    let malformed = |_| failure(container, "printed an invalid status");
    let reported: Option<Reported> = serde_json::from_slice(&output).map_err(malformed)?;
    let Some(reported) = reported else { return Ok(None) };
    let segments = reported.segments(container);
    let segments = segments.ok_or_else(|| failure(container, "has its data outside the volume"))?;

    let is_current = reported.is_all_flushed();
    let until = if is_current { reported.now } else { reported.until };
    let Reported { flushed, slot, .. } = reported;
    let complete = move || {
        let files = WalFiles { volume: &volume, segments: &segments };
        let digest_at = |end: Lsn| match keeps_slot && end <= flushed {
            true => files.digest(end),
            false => Ok(None),
        };
        let digest = digest_at(flushed)?;
        let archived_digest = match archived {
            Some(end) if end == flushed => digest.clone(),
            Some(end) => digest_at(end)?,
            None => None,
        };
        let continuation = files.continuation(&marks, flushed)?;
        let data = Path::new(&segments.directory).parent().unwrap_or(Path::new(""));
        // A directory that vanishes during the search shows that something else uses the volume.
        let has_other_files = has_other_files(&volume, data).unwrap_or(true);
        Ok(ServerState {
            until,
            is_current,
            flushed,
            segments,
            slot,
            digest,
            archived_digest,
            has_other_files,
            continuation,
        })
    };
    block("read the WAL", complete).await.map(Some)
}

/// Drops the replication slot.
///
/// # Errors
/// If the server doesn't respond.
pub async fn release(agent: &Agent, container: &DatabaseContainer) -> Result<(), JobError> {
    let argv = archive_command("release", &container.mount_path);
    output_of(agent, container, ExecSpec { argv, ..ExecSpec::default() }).await.map(drop)
}

async fn output_of(
    agent: &Agent,
    container: &DatabaseContainer,
    spec: ExecSpec,
) -> Result<Vec<u8>, JobError> {
    let running = async {
        let session = agent.containers().exec_in(&key_of(container), spec).await;
        let mut session = session.map_err(|error| format!("can't run psql: {error}"))?;
        let stdout = session.stdout.take();

        let mut output = Vec::new();
        let reading = async { stdout?.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.ok() };
        let (_, ended) = tokio::join!(reading, finish(session));
        ended.map(|()| output).map_err(|what| format!("can't be archived: the check {what}"))
    };
    let result = tokio::time::timeout(COMMAND_TIMEOUT, running).await;
    let result = result.unwrap_or_else(|_| Err("isn't responding".to_owned()));
    result.map_err(|what| failure(container, &what))
}

#[must_use]
pub fn key_of(container: &DatabaseContainer) -> ContainerKey {
    ContainerKey { pod: container.pod_uid.clone(), container: container.container.clone() }
}

/// `what` completes a sentence about the database.
#[must_use]
pub fn failure(container: &DatabaseContainer, what: &str) -> JobError {
    JobError::new(FailureKind::Hook, format!("the database {} {what}", container.title))
}

async fn block<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, JobError> {
    let result = pontoon_blocking::spawn(work).await;
    result.map_err(io::Error::other).flatten().map_err(|error| JobError::local(action, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_header_may_follow_the_flushed_wal() {
        const SEGMENT: u64 = 16 << 20;
        for (flushed, unflushed_bytes, expected) in [
            (SEGMENT + 800, 0, true),
            (SEGMENT + 800, 24, false),
            (SEGMENT, 40, true),
            (SEGMENT, 48, false),
            (SEGMENT + 8192, 24, true),
            // The end of a commit record that began on the page before.
            (SEGMENT + 8192, 32, false),
        ] {
            let reported = Reported {
                now: Timestamp::UNIX_EPOCH,
                until: Timestamp::UNIX_EPOCH,
                inserted: Lsn(flushed + unflushed_bytes),
                flushed: Lsn(flushed),
                file: String::new(),
                segment_bytes: SEGMENT,
                directory: PathBuf::new(),
                slot: None,
            };
            assert_eq!(reported.is_all_flushed(), expected, "{flushed} and {unflushed_bytes}");
        }
    }
}
