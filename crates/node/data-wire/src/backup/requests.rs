//! The requests of managers to nodes about backups, in JSON, and the results of jobs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_backup_types::FailureKind;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_image::ImageError;
use pontoon_restic::{Client, Phase, Progress, Reason, Repository, Saved};
use pontoon_units::format_progress;
use serde::{Deserialize, Serialize};

use crate::backup::archive::{ArchiveJob, WalSpan};
use crate::backup::staging::cache_in;
use crate::backup_layout::BackupTags;
use crate::verify::{Proof, VerifyRequest};
use crate::volume_files::{DumpSource, VolumeFiles};
use crate::{ClaimName, ReportStep};

/// The path prefix of these requests in the node API.
pub const PREFIX: &str = "/backups/";
/// The most jobs that a node runs at the same time.
pub const JOBS_PER_NODE: usize = 2;

/// `POST run`: a job for a node. The response is a stream of [`JobReport`]s, and the job ends when
/// its reader is gone. The node keeps the repository's secrets no longer than that.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NodeRequest {
    /// Finds out whether the node reaches the target. `marker` is the name of a file that a
    /// directory has if it is the one that the manager sees.
    Probe { repository: Repository, marker: Option<String> },
    Volumes {
        job: SnapshotJob,
        volumes: Vec<(ClaimName, VolumeFiles)>,
        /// The job fails if one of these volumes is empty.
        filled: Vec<ClaimName>,
        pause_seconds: u64,
        /// Set if the hooks have just run.
        #[serde(default)]
        skips_hooks: bool,
    },
    /// Makes no snapshot if the container has stopped.
    Dump { job: SnapshotJob, volume: (ClaimName, VolumeFiles), source: DumpSource },
    /// Runs the hooks of volumes, and leaves their pods in a pause with this id.
    Standstill { id: String, volumes: Vec<(ClaimName, VolumeFiles)>, pause_seconds: u64 },
    /// Tests a snapshot of volumes.
    Verify { repository: Repository, request: VerifyRequest },
    /// Saves the records of the node's engine.
    Engine { job: SnapshotJob },
    /// Saves a base backup of a PostgreSQL server.
    BaseBackup { job: Box<ArchiveJob> },
    /// Saves a part of its WAL, and keeps all files of the snapshot `parent`.
    Wal { job: Box<ArchiveJob>, span: WalSpan, parent: Option<String> },
}

/// What a job needs of the target.
pub enum Need<'a> {
    Probe,
    Read { snapshot: &'a str },
    Save { tags: &'a BackupTags, is_awaited: bool },
}

impl NodeRequest {
    /// The repository that the request would give to its node, and what the job needs of that.
    pub fn access(&mut self) -> Option<(&mut Repository, Need<'_>)> {
        Some(match self {
            Self::Probe { repository, .. } => (repository, Need::Probe),
            Self::Verify { repository, request } => {
                (repository, Need::Read { snapshot: &request.snapshot })
            }
            Self::Volumes { job, .. } | Self::Dump { job, .. } | Self::Engine { job } => {
                (&mut job.repository, Need::Save { tags: &job.tags, is_awaited: job.is_awaited })
            }
            // The jobs of an archive are built with temporary access, because they have other tags.
            Self::Standstill { .. } | Self::BaseBackup { .. } | Self::Wal { .. } => return None,
        })
    }
}

/// A snapshot to make.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotJob {
    pub repository: Repository,
    /// The cluster's ID.
    pub host: String,
    pub tags: BackupTags,
    /// Whether a person waits for it. Otherwise it yields to the applications, and is patient with
    /// the target.
    pub is_awaited: bool,
}

impl SnapshotJob {
    /// Only these jobs use the cache. A prune or a check has to see what the target really has.
    pub fn client(&self, data_dir: &Path, report: &Arc<ReportStep>) -> Client {
        client(&self.repository, self.is_awaited, report).cache(cache_in(data_dir))
    }
}

/// A line of the response to a [`NodeRequest`]. Only the last one is not `Progress`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JobReport {
    Progress(String),
    Done(Outcome),
    Failed(JobError),
}

/// The result of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Outcome {
    /// `None` if there was nothing to save.
    pub snapshot: Option<String>,
    /// The size of what was saved, and that of each volume in it.
    pub bytes: u64,
    pub volume_bytes: Vec<u64>,
    /// By how much the repository has grown.
    pub added: u64,
    pub paused_milliseconds: u64,
    #[serde(rename = "dump")]
    pub is_dump: bool,
    /// Of a test restore, one for each volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proofs: Vec<Proof>,
    /// With a dump: its image, if that was too damaged to be backed up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged_image: Option<String>,
    /// With the cluster state: the result of backing up its images.
    #[serde(skip)]
    pub images: Option<Box<Result<Outcome, JobError>>>,
    /// When the cluster state was read. Uploading its images can take much longer.
    #[serde(skip)]
    pub captured: Option<Timestamp>,
}

impl From<Saved> for Outcome {
    fn from(saved: Saved) -> Self {
        Self {
            snapshot: Some(saved.snapshot.id),
            bytes: saved.snapshot.bytes,
            volume_bytes: saved.source_bytes,
            added: saved.snapshot.added,
            paused_milliseconds: saved.paused.as_millis().try_into().unwrap_or(u64::MAX),
            ..Self::default()
        }
    }
}

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobError {
    pub kind: FailureKind,
    pub message: String,
    /// After a pause that was too short: the volumes that nothing but the hooks has written to.
    #[serde(default)]
    pub hook_output: Vec<ClaimName>,
    /// Whether the job's connection or process ended early, so that another attempt may succeed.
    #[serde(default)]
    pub is_interrupted: bool,
    /// What was saved instead: the files after a refused dump, or a dump without its image.
    #[serde(skip)]
    pub fallback: Option<Box<Outcome>>,
}

impl JobError {
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message, hook_output: Vec::new(), is_interrupted: false, fallback: None }
    }

    /// The connection to a node failed.
    pub fn interrupted(message: impl Into<String>) -> Self {
        Self { is_interrupted: true, ..Self::new(FailureKind::Node, message) }
    }

    /// A node cannot do something on its own disk.
    pub fn local(action: &str, error: &io::Error) -> Self {
        Self::new(FailureKind::Node, format!("{action}: {error}"))
    }
}

impl From<pontoon_restic::Error> for JobError {
    fn from(error: pontoon_restic::Error) -> Self {
        let kind = match error.reason {
            Reason::Damaged => FailureKind::Damaged,
            Reason::Local | Reason::NoRoom { .. } => FailureKind::Node,
            Reason::NotPaused => FailureKind::Pause,
            Reason::Invalid | Reason::Crashed | Reason::NotFound => FailureKind::Other,
            _ => FailureKind::Target,
        };
        let is_interrupted = matches!(error.reason, Reason::Crashed);
        Self { is_interrupted, ..Self::new(kind, error.message) }
    }
}

impl From<ImageError> for JobError {
    fn from(error: ImageError) -> Self {
        Self::new(FailureKind::Node, error_chain(&error))
    }
}

impl From<RpcError> for JobError {
    fn from(error: RpcError) -> Self {
        Self::new(FailureKind::Other, error.message)
    }
}

impl From<JobError> for RpcError {
    fn from(error: JobError) -> Self {
        Self::conflict(error.message)
    }
}

/// For how long a failing target is tried while a person waits.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

/// A client that reports its progress.
pub fn client(repository: &Repository, is_awaited: bool, report: &Arc<ReportStep>) -> Client {
    for_job(Client::new(repository.clone()), is_awaited, report)
}

/// Lets a client report its progress, and gives it the retry timeout and the priority of a job.
pub fn for_job(client: Client, is_awaited: bool, report: &Arc<ReportStep>) -> Client {
    let report = Arc::clone(report);
    let client = client.on_progress(move |step| report(describe(step)));
    if is_awaited { client.retry_timeout(SHORT_TIMEOUT) } else { client.in_background() }
}

fn describe(progress: Progress) -> String {
    let verb = match progress.phase {
        Phase::Opening => return "opening the repository".to_owned(),
        Phase::Waiting => return "waiting for a lock on the repository".to_owned(),
        Phase::Saving => "saving",
        Phase::Spooling => "copying the last changes",
        Phase::Restoring => "restoring",
        Phase::Pruning => "removing unused data",
        Phase::Checking => "checking",
        Phase::Repairing => "repairing",
    };
    format!("{verb}, {}", format_progress(progress.bytes, progress.total_bytes))
}
