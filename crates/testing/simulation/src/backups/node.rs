//! A model of a node's backup jobs and downloads, which answers the managers' requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pontoon_backup_types::FailureKind;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup::archive::{
    ArchiveJob, DatabaseContainer, Inspection, Segments, ServerState, WalSpan,
};
use pontoon_data_wire::backup::requests::{JobError, JobReport, NodeRequest, Outcome, SnapshotJob};
use pontoon_data_wire::download::DownloadRequest;
use pontoon_data_wire::requests::TransferReport;
use pontoon_data_wire::volume_files::{Place, VolumeFiles};
use pontoon_data_wire::wal_archive::Lsn;
use pontoon_tree::CopyTotals;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::SavedData;
use crate::cluster::SimulatedCluster;
use crate::disk::{Content, parse, path_of};
use crate::postgres::{DataDirectory, Dump, Instance};
use crate::system::random;

const BASE_MILLISECONDS_MAX: u64 = 2000;
/// Three times PostgreSQL's `wal_writer_delay`.
const FLUSH_TIME: SignedDuration = SignedDuration::from_millis(600);

pub(crate) struct NodeBackups {
    pub cluster: Arc<SimulatedCluster>,
    pub node: &'static str,
}

impl NodeBackups {
    /// Answers a request below `/backups/`.
    pub(crate) async fn answer(&self, name: &str, body: Value) -> Result<Value, RpcError> {
        Ok(match name {
            "run" => {
                json!(self.run(parse(body)).await.map_or_else(JobReport::Failed, JobReport::Done))
            }
            "inspect-database" => json!(self.inspect(&parse(body))?),
            "release-database" => {
                let container: DatabaseContainer = parse(body);
                self.with_server(&container.pod_uid, |instance| {
                    match instance.server.is_standby {
                        true => Err(JobError::new(FailureKind::Hook, "the server is read-only")),
                        false => Ok(instance.directory.slot.take()),
                    }
                })??;
                Value::Null
            }
            "has-containers" => json!(false),
            "paths" => json!([]),
            "clean-cache" => Value::Null,
            _ => panic!("the backup request {name} is not simulated"),
        })
    }

    /// Fills an incoming tree.
    pub(crate) fn download(&self, request: DownloadRequest) -> Value {
        let DownloadRequest { claim, operation, files, .. } = request;
        let content = match self.cluster.repository.lock().restore(&files) {
            Ok(content) => content,
            Err(error) => return json!(TransferReport::Failed(RpcError::conflict(error.message))),
        };
        tracing::info!(%claim, rows = ?content.rows, "downloaded a backup");
        let mut disks = self.cluster.disks.lock();
        disks.get_mut(self.node).unwrap().incoming.insert((claim.name, operation), content);
        json!(TransferReport::Done(CopyTotals::default()))
    }

    fn with_server<T>(
        &self,
        pod_uid: &str,
        work: impl FnOnce(Instance<'_>) -> T,
    ) -> Result<T, JobError> {
        let mut disks = self.cluster.disks.lock();
        let instance = disks.get_mut(self.node).unwrap().instance(pod_uid);
        let instance = instance.filter(|instance| instance.server.accepts_connections());
        let down = || JobError::new(FailureKind::Hook, "the server doesn't accept connections");
        instance.map(work).ok_or_else(down)
    }

    fn read_volume(&self, files: &VolumeFiles) -> Result<Content, JobError> {
        let Place::Kept(data) = &files.0 else { panic!("{files:?} is not simulated") };
        let content = self.cluster.disks.lock()[self.node].volumes.get(&path_of(data)).cloned();
        content.ok_or_else(|| JobError::new(FailureKind::Node, "the volume is missing"))
    }

    /// `None` for a standby.
    fn inspect(&self, request: &Inspection) -> Result<Option<ServerState>, JobError> {
        self.with_server(&request.server.container.pod_uid, |instance| {
            let Instance { server, directory, .. } = instance;
            if server.is_standby {
                return None;
            }
            let flushed = directory.position();
            if request.keeps_slot {
                let last_archived = Lsn(request.archived.unwrap_or_default().0.saturating_sub(1));
                let slot = directory.slot.get_or_insert(flushed);
                if last_archived > *slot && last_archived < flushed {
                    *slot = last_archived;
                }
            }

            let digest_at = |end: Lsn| digest(directory, end).filter(|_| request.keeps_slot);
            Some(ServerState {
                until: Timestamp::now() - FLUSH_TIME,
                is_current: false,
                flushed,
                segments: Segments {
                    directory: "pg_wal".to_owned(),
                    timeline: directory.timeline,
                    bytes: 16 << 20,
                },
                slot: directory.slot,
                digest: digest_at(flushed),
                archived_digest: request.archived.and_then(digest_at),
                has_other_files: false,
                continuation: None,
            })
        })
    }

    async fn run(&self, request: NodeRequest) -> Result<Outcome, JobError> {
        match request {
            NodeRequest::Probe { .. } => Ok(Outcome::default()),
            NodeRequest::Volumes { job, volumes, .. } => self.save_volumes(job, volumes),
            NodeRequest::Dump { job, source, .. } => self.save_dump(job, &source.pod),
            NodeRequest::BaseBackup { job } => self.save_base_backup(*job).await,
            NodeRequest::Wal { job, span, parent } => self.save_wal(*job, &span, parent.as_deref()),
            request => panic!("{request:?} is not simulated"),
        }
    }

    fn save(&self, host: String, tags: Vec<String>, data: SavedData) -> Outcome {
        let snapshot = self.cluster.repository.lock().add(host, tags, data);
        Outcome { snapshot: Some(snapshot.id), bytes: snapshot.bytes, ..Outcome::default() }
    }

    fn save_volumes(
        &self,
        job: SnapshotJob,
        volumes: Vec<(ClaimName, VolumeFiles)>,
    ) -> Result<Outcome, JobError> {
        let mut contents = Vec::new();
        for (claim, files) in volumes {
            contents.push((claim, self.read_volume(&files)?));
        }
        let volume_bytes = vec![1; contents.len()];
        let outcome = self.save(job.host, job.tags.to_strings(), SavedData::Files(contents));
        Ok(Outcome { volume_bytes, ..outcome })
    }

    fn save_dump(&self, job: SnapshotJob, pod: &str) -> Result<Outcome, JobError> {
        let uid = self.cluster.disks.lock()[self.node].server_in(pod);
        let Some(uid) = uid else { return Ok(Outcome::default()) };
        let data = self.with_server(&uid, |Instance { server, rows, directory }| {
            if server.is_standby {
                return Err(JobError::new(FailureKind::Pause, "the server is a standby"));
            }
            let dump = Dump::of(rows, directory);
            Ok(SavedData::Dump { dump, major: directory.major, files: directory.files.clone() })
        })??;
        Ok(self.save(job.host, job.tags.to_strings(), data))
    }

    async fn save_base_backup(&self, job: ArchiveJob) -> Result<Outcome, JobError> {
        let uid = &job.server.container.pod_uid;
        let (rows, directory) = self.with_server(uid, |Instance { rows, directory, .. }| {
            directory.log(None);
            (rows.clone(), DataDirectory { slot: None, ..directory.clone() })
        })?;
        sleep(Duration::from_millis(random() % BASE_MILLISECONDS_MAX)).await;
        let end = self.with_server(uid, |Instance { directory, .. }| {
            directory.log(None);
            directory.position()
        })?;
        Ok(self.save(job.host, job.tags, SavedData::Base { rows, directory, end }))
    }

    /// The node reads the WAL from the volume, so the server needn't run.
    fn save_wal(
        &self,
        job: ArchiveJob,
        span: &WalSpan,
        parent: Option<&str>,
    ) -> Result<Outcome, JobError> {
        let directory = self.read_volume(&job.server.files)?.postgres;
        let directory = directory.filter(|directory| directory.position() >= span.to);
        let directory = directory.ok_or_else(|| JobError::new(FailureKind::Node, "no such WAL"))?;

        let mut records = match parent {
            Some(parent) => self.cluster.repository.lock().wal(parent)?.clone(),
            None => BTreeMap::new(),
        };
        records
            .extend(directory.records().filter(|(start, _)| (span.from..span.to).contains(start)));
        Ok(self.save(job.host, job.tags, SavedData::Wal(records)))
    }
}

/// Identifies the timeline and the history up to a position. `None` if the WAL ends earlier.
fn digest(directory: &DataDirectory, end: Lsn) -> Option<String> {
    let (_, last) = directory.records().take_while(|(start, _)| *start < end).last()?;
    (end <= directory.position())
        .then(|| format!("{:08x}{:016x}", directory.timeline, last.checksum))
}
