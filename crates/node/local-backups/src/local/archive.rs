//! Serves the requests of a PostgreSQL database's archive, and uploads its WAL and base backups.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_data_wire::ReportStep;
use pontoon_data_wire::backup::archive::{ArchiveJob, ArchivedServer, Inspection, WalSpan};
use pontoon_data_wire::backup::requests::{JobError, Outcome, for_job};
use pontoon_data_wire::backup::staging::cache_in;
use pontoon_data_wire::wal_archive::{BASE_PATH, WAL_PATH};
use pontoon_database_engines::scripts::archive_command;
use pontoon_http::Body;
use pontoon_local_databases::archive::{failure, inspect, key_of, release};
use pontoon_restic::{Backup, Client, GrowingFiles, Source};

use super::LocalBackups;
use super::dump::Dump;

const BASE_BACKUP_TIMEOUT: Duration = Duration::from_hours(24);

impl LocalBackups {
    pub(super) async fn inspect_database(
        self: &Arc<Self>,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let inspection: Inspection = read_json(body).await?;
        let volume = self.path_of_server(&inspection.server).await?;
        Ok(json(&inspect(&self.agent, inspection, volume).await?))
    }

    pub(super) async fn release_database(
        &self,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        release(&self.agent, &read_json(body).await?).await?;
        Ok(json(&()))
    }

    pub(super) async fn save_wal(
        self: &Arc<Self>,
        job: &ArchiveJob,
        span: WalSpan,
        parent: Option<String>,
        report: &Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        let invalid = || failure(&job.server.container, "reported an impossible WAL position");
        let files = span.files().ok_or_else(invalid)?;
        let source = Source::new(self.path_of_server(&job.server).await?, WAL_PATH);
        let backup = Backup {
            tags: job.tags.clone(),
            growing: Some(GrowingFiles { directory: span.segments.directory, files, parent }),
            ..Backup::new(&job.host, vec![source])
        };
        // At a low priority, the upload would fall behind exactly when the database is busy.
        Ok(self.archive_client(job, true, report).backup(&backup, None).await?.into())
    }

    pub(super) async fn save_base_backup(
        self: &Arc<Self>,
        job: &ArchiveJob,
        report: &Arc<ReportStep>,
    ) -> Result<Outcome, JobError> {
        let ArchivedServer { container, claim, files } = job.server.clone();
        let dump = Dump {
            noun: "base backup",
            owner: container.title.clone(),
            container: key_of(&container),
            argv: archive_command("base", &container.mount_path),
            load: Vec::new(),
            timeout: BASE_BACKUP_TIMEOUT,
        };
        let backup = Backup {
            tags: job.tags.clone(),
            stream: Some(BASE_PATH.to_owned()),
            ..Backup::new(&job.host, Vec::new())
        };
        let client = self.archive_client(job, false, report);
        self.save_output(&client, &dump, (claim, files), backup, report).await
    }

    fn archive_client(
        &self,
        job: &ArchiveJob,
        is_urgent: bool,
        report: &Arc<ReportStep>,
    ) -> Client {
        let client = self.volumes.backup_client(job.repository.clone());
        for_job(client, is_urgent, report).cache(cache_in(&self.data_dir))
    }

    async fn path_of_server(
        self: &Arc<Self>,
        server: &ArchivedServer,
    ) -> Result<PathBuf, JobError> {
        let volumes = vec![(server.claim.clone(), server.files.clone())];
        let locate = move |this: &Self| Ok(this.locate(volumes, &[])?.remove(0).path);
        self.block("find the volume", locate).await
    }
}
