//! Runs the jobs that managers give to a node. The node keeps nothing of them but a cache.

mod archive;
mod directories;
mod dump;
mod engine;
mod hook;
mod hook_output;
mod paths;
mod slots;
mod standstill;
mod volumes;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_agent::Agent;
use pontoon_backup_types::FailureKind;
use pontoon_cluster::rpc::{RpcError, json, lines, read_json};
use pontoon_data_wire::ReportStep;
use pontoon_data_wire::backup::requests::{
    JobError, JobReport, NodeRequest, Outcome, SnapshotJob, for_job,
};
use pontoon_data_wire::backup::staging;
use pontoon_http::Body;
use pontoon_image::ImageStore;
use pontoon_local_volumes::LocalVolumes;
use pontoon_restic::{Client, Reason, Repository, Target, clean_cache};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::directories::Measurements;
use self::slots::Slots;
use self::volumes::Interruptions;

/// How often the progress of a job is sent. That also tells the manager that the node is alive.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The part of backups that every node has.
pub struct LocalBackups {
    data_dir: PathBuf,
    agent: Agent,
    volumes: Arc<LocalVolumes>,
    images: ImageStore,
    stop: CancellationToken,
    slots: Slots,
    measurements: Measurements,
}

impl LocalBackups {
    /// Also deletes the temporary files of an earlier daemon.
    pub fn new(
        data_dir: &Path,
        agent: Agent,
        volumes: Arc<LocalVolumes>,
        images: ImageStore,
        stop: CancellationToken,
    ) -> Arc<Self> {
        staging::remove_leftovers(data_dir);
        let (data_dir, slots) = (data_dir.to_owned(), Slots::default());
        let measurements = Measurements::default();
        Arc::new(Self { data_dir, agent, volumes, images, stop, slots, measurements })
    }

    /// Handles a request of a manager. `path` is the part after the prefix.
    pub async fn handle(
        self: &Arc<Self>,
        path: &str,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let response = match path {
            "run" => read_json(request.into_body()).await.map(|request| self.serve(request)),
            // Asked first, so that a node without data never gets the repository's password.
            "has-containers" => {
                let found = self.block("look for containers", Self::has_engine_records).await;
                found.map(|found| json(&found)).map_err(RpcError::from)
            }
            "paths" => {
                self.writable_paths().await.map(|paths| json(&paths)).map_err(RpcError::from)
            }
            "directories" => match read_json(request.into_body()).await {
                Ok(paths) => Ok(json(&self.directories(paths).await)),
                Err(error) => Err(error),
            },
            "inspect-database" => self.inspect_database(request.into_body()).boxed().await,
            "release-database" => self.release_database(request.into_body()).boxed().await,
            "clean-cache" => self.clean_cache(request.into_body()).await,
            "remove-cache" => {
                let data_dir = self.data_dir.clone();
                let removed = pontoon_blocking::spawn(move || staging::remove_cache(&data_dir));
                Ok(json(&removed.await.is_ok()))
            }
            _ => Err(RpcError::not_found(format!("request {path:?} not found"))),
        };
        response.unwrap_or_else(RpcError::into_response)
    }

    /// The body has the names of the nested repositories that still exist.
    async fn clean_cache(&self, body: Incoming) -> Result<Response<Body>, RpcError> {
        let existing: BTreeSet<String> = read_json(body).await?;
        let cache = staging::cache_in(&self.data_dir);
        let cleaned = pontoon_blocking::spawn(move || clean_cache(&cache, &existing));
        Ok(json(&cleaned.await.is_ok()))
    }

    /// Runs a job until it ends, the manager disconnects or the daemon stops.
    fn serve(self: &Arc<Self>, request: NodeRequest) -> Response<Body> {
        let (reports, receiver) = mpsc::channel(1);
        let backups = Arc::clone(self);
        let serving = async move {
            let (steps, step) = watch::channel("starting".to_owned());
            let report: Arc<ReportStep> = Arc::new(move |text| drop(steps.send_replace(text)));
            let mut job = backups.run(request, report).boxed();
            let mut interval = tokio::time::interval(REPORT_INTERVAL);

            let last = loop {
                tokio::select! {
                    result = &mut job => break result.map_or_else(JobReport::Failed, JobReport::Done),
                    // A manager that does not read must not hold up the job.
                    _ = interval.tick() => {
                        drop(reports.try_send(JobReport::Progress(step.borrow().clone())));
                    }
                    () = reports.closed() => return,
                    () = backups.stop.cancelled() => return,
                }
            };
            drop(job);
            drop(reports.send(last).await);
        };
        tokio::spawn(serving.boxed());
        lines::stream_response(receiver, std::future::pending())
    }

    async fn run(
        self: &Arc<Self>,
        request: NodeRequest,
        report: Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        match request {
            NodeRequest::Probe { repository, marker } => {
                self.probe(&repository, marker, &report).await.map(|()| Outcome::default())
            }
            NodeRequest::Volumes { job, volumes, filled, pause_seconds, skips_hooks } => {
                let claims = volumes.iter().map(|(claim, _)| claim.to_string()).collect();
                let _slot = self.slots.take(claims, &*report).await;
                let pause = Duration::from_secs(pause_seconds);
                let interruptions = Interruptions { pause, skips_hooks };
                self.save_volumes(job, volumes, filled, interruptions, &report).await
            }
            NodeRequest::Dump { job, volume, source } => {
                let _slot = self.slots.take(vec![volume.0.to_string()], &*report).await;
                self.save_dump(&job, volume, &source, &report).await
            }
            NodeRequest::Standstill { id, volumes, pause_seconds } => {
                let claims = volumes.iter().map(|(claim, _)| claim.to_string()).collect();
                let _slot = self.slots.take(claims, &*report).await;
                let limit = Duration::from_secs(pause_seconds);
                self.stand_still(id, volumes, limit, &*report).await.map(|()| Outcome::default())
            }
            NodeRequest::Verify { repository, request } => {
                let _slot = self.slots.take(vec!["verify".to_owned()], &*report).await;
                let client = self.volumes.backup_client(repository);
                let client = for_job(client, request.is_awaited, &report);
                let proofs = self.volumes.verify(&client, &request, &*report).boxed().await;
                Ok(Outcome { proofs, ..Outcome::default() })
            }
            NodeRequest::Engine { job } => {
                let _slot = self.slots.take(vec!["engine".to_owned()], &*report).await;
                self.save_engine(&job, &report).await
            }
            NodeRequest::BaseBackup { job } => {
                let subject = format!("base backup of {}", job.server.claim);
                let _slot = self.slots.take(vec![subject], &*report).await;
                self.save_base_backup(&job, &report).boxed().await
            }
            // WAL takes no slot, because it must not wait for other backups.
            NodeRequest::Wal { job, span, parent } => {
                self.save_wal(&job, span, parent, &report).boxed().await
            }
        }
    }

    fn client(&self, job: &SnapshotJob, report: &Arc<ReportStep>) -> Client {
        let client = self.volumes.backup_client(job.repository.clone());
        for_job(client, job.is_awaited, report).cache(staging::cache_in(&self.data_dir))
    }

    /// Fails unless this node reaches the target, which need not have a repository yet.
    async fn probe(
        self: &Arc<Self>,
        repository: &Repository,
        marker: Option<String>,
        report: &Arc<ReportStep>,
    ) -> Result<(), JobError> {
        let (Target::Directory(directory), Some(marker)) = (&repository.target, marker) else {
            let client = self.volumes.backup_client(repository.clone());
            return match for_job(client, true, report).open().await {
                Err(error) if error.reason != Reason::NoRepository => Err(error.into()),
                _ => Ok(()),
            };
        };

        // Opened for writing, because a share can be read-only on some nodes.
        let marker = directory.join(marker);
        let open = move |_: &Self| Ok(std::fs::OpenOptions::new().write(true).open(marker));
        let message = match self.block("look at the target", open).await? {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => format!(
                "{} is not shared between this node and the manager; mount one shared file system \
                 at this path on both, or back up to S3",
                directory.display()
            ),
            Err(error) => format!("write to {}: {error}", directory.display()),
        };
        Err(JobError::new(FailureKind::Target, message))
    }

    /// Runs file operations outside of the runtime's worker threads.
    async fn block<T: Send + 'static>(
        self: &Arc<Self>,
        action: &str,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, JobError> {
        let backups = Arc::clone(self);
        let result = pontoon_blocking::spawn(move || work(&backups)).await;
        result.map_err(io::Error::other).flatten().map_err(|error| JobError::local(action, &error))
    }
}
