//! Keeps the replication slot of a PostgreSQL database, and reads its WAL position.
//!
//! Commands run in the database's container, which never sees the backup target. The node reads
//! the WAL from the volume, and trusts neither those files nor the output of the commands.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use pontoon_agent::{Agent, ContainerKey};
use pontoon_backup_types::FailureKind;
use pontoon_container::ExecSpec;
use pontoon_data_wire::backup::archive::{DatabaseContainer, Inspection, Segments, ServerState};
use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::wal_archive::Lsn;
use pontoon_database_engines::scripts::archive_command;
use pontoon_tree::{Confinement, open_handle, open_in};
use rustix::fs::OFlags;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;

use crate::hook_command::finish;
use crate::other_files::has_other_files;

/// Less than a manager waits for the response.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(12);
const OUTPUT_BYTES_MAX: u64 = 8 << 10;
const DIGEST_BYTES: usize = 16;
const READ_BYTES: usize = 128 << 10;

/// The output of the script.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reported {
    until: Timestamp,
    flushed: Lsn,
    /// The name of the current segment.
    file: String,
    segment_bytes: u64,
    /// The data directory in the container.
    directory: PathBuf,
    slot: Option<Lsn>,
}

impl Reported {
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
    Inspection { server, keeps_slot, archived }: Inspection,
    volume: PathBuf,
) -> Result<Option<ServerState>, JobError> {
    let container = &server.container;
    let argv = archive_command(if keeps_slot { "keep" } else { "observe" }, &container.mount_path);
    let path = volume.clone();
    let disk = block("measure the disk", move || Ok(rustix::fs::statvfs(path)?)).await?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    let last_archived = Lsn(archived.unwrap_or_default().0.saturating_sub(1));
    // With the same arguments each time, a check waits until a cancelled one is gone.
    let env = vec![
        ("FREE_BYTES".to_owned(), free_bytes.to_string()),
        ("ARCHIVED_POSITION".to_owned(), last_archived.to_string()),
    ];

    let output = output_of(agent, container, ExecSpec { argv, env, ..ExecSpec::default() }).await?;
    let malformed = |_| failure(container, "printed an invalid status");
    let reported: Option<Reported> = serde_json::from_slice(&output).map_err(malformed)?;
    let Some(reported) = reported else { return Ok(None) };
    let segments = reported.segments(container);
    let segments = segments.ok_or_else(|| failure(container, "has its data outside the volume"))?;

    let Reported { until, flushed, slot, .. } = reported;
    let complete = move || {
        let digest_at = |end: Lsn| match keeps_slot && end <= flushed {
            true => digest(&volume, &segments, end),
            false => Ok(None),
        };
        let digest = digest_at(flushed)?;
        let archived_digest = match archived {
            Some(end) if end == flushed => digest.clone(),
            Some(end) => digest_at(end)?,
            None => None,
        };
        let data = Path::new(&segments.directory).parent().unwrap_or(Path::new(""));
        // A directory that vanishes during the search shows that something else uses the volume.
        let has_other_files = has_other_files(&volume, data).unwrap_or(true);
        Ok(ServerState { until, flushed, segments, slot, digest, archived_digest, has_other_files })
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
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(io::Error::other).flatten().map_err(|error| JobError::local(action, &error))
}

/// Hashes the name of the last segment before `end`, and its bytes up to there. Each WAL record has
/// a checksum and most have timestamps, so another history has another digest. `None` if the
/// volume doesn't have those bytes. Blocking.
fn digest(volume: &Path, segments: &Segments, end: Lsn) -> io::Result<Option<String>> {
    let Some(last) = segments.last_before(end) else { return Ok(None) };
    let path = Path::new(&segments.directory).join(&last.name);
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    let handle = match open_in(File::open(volume)?, path.as_path(), flags, Confinement::Strict) {
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        opened => opened?,
    };
    let Some(file) = open_handle(&handle, OFlags::RDONLY | OFlags::NONBLOCK)? else {
        return Ok(None);
    };

    let mut hasher = Sha256::new_with_prefix(&last.name);
    let mut unread = file.take(last.length);
    let mut buffer = vec![0; READ_BYTES];
    while let count @ 1.. = unread.read(&mut buffer)? {
        hasher.update(&buffer[..count]);
    }
    Ok((unread.limit() == 0).then(|| HEXLOWER.encode(&hasher.finalize()[..DIGEST_BYTES])))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_digest_covers_the_timeline_and_only_the_flushed_bytes() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir(volume.path().join("pg_wal")).unwrap();
        let of = |timeline: u32, content: &str| {
            let name = format!("pg_wal/{timeline:08X}0000000000000001");
            fs::write(volume.path().join(name), content).unwrap();
            let segments = Segments { directory: "pg_wal".to_owned(), timeline, bytes: 1 << 24 };
            digest(volume.path(), &segments, Lsn((1 << 24) + 6)).unwrap()
        };

        let original = of(1, "commit").unwrap();
        assert_eq!(of(1, "commit, and recycled").unwrap(), original);
        assert_ne!(of(1, "COMMIT").unwrap(), original);
        assert_ne!(of(2, "commit").unwrap(), original);
        assert_eq!(of(1, "comm"), None);
    }
}
