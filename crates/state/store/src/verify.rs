//! Verifies a store's files: every log record, every snapshot block, and raft's hard state. The
//! files of a running store change meanwhile, so a failure counts as damage only after retries.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::core::Core;
use crate::disk;
use crate::error::OpenError;
use crate::integrity::{FileReport, MemberFiles};
use crate::log;
use crate::member::{MemberId, StoreMember};
use crate::offline::io_error;
use crate::open::lock;
use crate::raft::{PeerCall, PeerResponse};
use crate::runtime::{self, blocking};
use crate::snapshot::{SnapshotFiles, SnapshotSummary, TrailerRule, inspect};

/// Attempts before a failure counts as damage: reading can fail once while a running store purges a
/// file or appends to it.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Timeout for a member to verify its files.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(600);

/// Result of verifying a store's files.
#[derive(Debug, Default)]
pub struct StoreReport {
    /// The member that the store belongs to.
    pub member: Option<MemberId>,
    /// Number of log segments.
    pub log_files: usize,
    /// Bytes of valid log records.
    pub log_bytes: u64,
    /// The last entry in the log.
    pub last_index: Option<u64>,
    /// Bytes of a torn write at the end of the log. This is not damage; the next start cuts them
    /// off.
    pub torn_bytes: u64,
    /// The valid snapshots.
    pub snapshots: Vec<(PathBuf, SnapshotSummary)>,
    /// The damage that was found, with file and offset.
    pub problems: Vec<OpenError>,
}

/// Verifies every byte of the store in `dir`. Changes nothing. Refused while the store is open.
pub fn verify_store(dir: &Path) -> Result<StoreReport, OpenError> {
    // Do not create a lock file where there is no store.
    if !disk::exists(dir).map_err(io_error("look for", dir))? {
        return Err(io_error("find a store in", dir)(io::ErrorKind::NotFound.into()));
    }
    let _lock = lock(dir)?;
    verify_files(dir)
}

/// Verifies all files of the store in `dir`, without its lock.
fn verify_files(dir: &Path) -> Result<StoreReport, OpenError> {
    let mut report = StoreReport::default();
    match log::owner(dir) {
        Ok(member) => report.member = Some(member),
        Err(problem) => report.problems.push(problem),
    }
    // The log first: a newer snapshot may cause a purge before the snapshots are read.
    let log = log::check_files(&dir.join("log"));
    let last_in_snapshot = verify_snapshots(&dir.join("snapshots"), &mut report)?;
    match log {
        Ok(checked) => {
            report.log_files = checked.files;
            report.log_bytes = checked.bytes;
            report.torn_bytes = checked.torn;
            report.last_index = checked.last.map(|last| last.index);
            let log_start = checked.prev.map_or(0, |prev| prev.index + 1);
            if log_start > last_in_snapshot.map_or(0, |last| last + 1) {
                let reason = "no valid snapshot reaches that entry";
                report.problems.push(OpenError::Gap { dir: dir.to_owned(), log_start, reason });
            }
        }
        Err(problem) => report.problems.push(problem),
    }
    Ok(report)
}

/// Verifies the snapshots. Returns the index of the last log entry that a valid one contains.
fn verify_snapshots(dir: &Path, report: &mut StoreReport) -> Result<Option<u64>, OpenError> {
    let list = SnapshotFiles::scan(dir).map_err(io_error("list", dir))?;
    let mut last_entry = None;
    for (name, path) in list {
        // Read from the disk, not from the page cache.
        let uncached = disk::drop_cache(&path).map_err(io_error("read", &path));
        match uncached.and_then(|()| inspect(&path, TrailerRule::Forbidden)) {
            Ok(summary) => {
                last_entry = last_entry.max(Some(name.index));
                report.snapshots.push((path, summary));
            }
            Err(problem) if was_removed(&problem) => {}
            Err(problem) => report.problems.push(problem),
        }
    }
    Ok(last_entry)
}

/// True if the snapshot was removed meanwhile because of a newer one.
fn was_removed(problem: &OpenError) -> bool {
    matches!(problem, OpenError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
}

impl From<StoreReport> for FileReport {
    fn from(report: StoreReport) -> FileReport {
        FileReport {
            log_files: report.log_files as u64,
            log_bytes: report.log_bytes,
            snapshots: report.snapshots.len() as u64,
            snapshot_bytes: report.snapshots.iter().map(|(_, summary)| summary.bytes).sum(),
            problems: report.problems.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Core {
    /// Makes all members verify their files.
    pub(crate) async fn verify_all_files(&self) -> Vec<MemberFiles> {
        let requests = self.members().into_iter().map(|member| async move {
            let files = self.verify_files_of(&member).await;
            MemberFiles { member, files }
        });
        futures::future::join_all(requests).await
    }

    async fn verify_files_of(&self, member: &StoreMember) -> Result<FileReport, String> {
        if member.id == self.me() {
            return self.verify_own_files().await;
        }
        match self.network.peer(member).query(|| PeerCall::Files, VERIFY_TIMEOUT).await {
            Ok(PeerResponse::Files(result)) => result,
            Ok(_) => Err("it sent an unexpected response".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Verifies this member's files while the store runs.
    pub(crate) async fn verify_own_files(&self) -> Result<FileReport, String> {
        let _one_at_a_time = self.verify_lock.lock().await;
        let mut attempts = 1;
        loop {
            let dir = self.config.dir.clone();
            let result = blocking(move || verify_files(&dir).map_err(io::Error::other)).await;
            let is_intact = result.as_ref().is_ok_and(|report| report.problems.is_empty());
            if is_intact || attempts == MAX_ATTEMPTS || self.is_stopped() {
                return result.map(FileReport::from).map_err(|error| error.to_string());
            }
            attempts += 1;
            runtime::sleep(RETRY_PAUSE).await;
        }
    }
}
