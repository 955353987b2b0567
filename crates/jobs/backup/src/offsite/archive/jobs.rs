//! The requests of an archive to its database's node, to the target and to the store.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_backup_types::{ArchiveRecord, FailureKind};
use pontoon_cluster::rpc::read_json;
use pontoon_data_wire::backup::archive::{ArchiveJob, DatabaseContainer, Inspection, ServerState};
use pontoon_data_wire::backup::requests::{JobError, NodeRequest, client};
use pontoon_data_wire::wal_archive::{ArchiveSnapshot, DatabaseName};
use pontoon_model::names::ANNOTATION_ARCHIVE_STATUS;
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_restic::{Client, Purpose, Repository, Snapshot};
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::temporary_access::TemporaryAccess;
use pontoon_volumes::{AccessIssuer, ReportStep};
use serde_json::json;

use super::databases::Server;
use crate::offsite::coordinator::BackupCoordinator;

const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// A job that never ends would hold up all prunes.
const JOB_TIME_MAX: Duration = Duration::from_hours(48);
const ID_DIGITS: usize = 64;
const DIGEST_DIGITS_MAX: usize = 64;

/// The place of one database's archive.
#[derive(Clone)]
pub(super) struct Destination {
    pub root: Repository,
    /// The root itself at a target without nested repositories.
    pub repository: Repository,
    pub writer: String,
}

impl Destination {
    pub(super) fn client(&self) -> Client {
        client_of(&self.repository)
    }

    pub(super) fn nested_name(&self) -> Option<&str> {
        self.repository.nested.as_ref().map(|nested| nested.name.as_str())
    }
}

fn client_of(repository: &Repository) -> Client {
    let silent: Arc<ReportStep> = Arc::new(drop::<String>);
    client(repository, true, &silent)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl BackupCoordinator {
    /// Creates the database's repository if it is missing, and lists its archive.
    pub(super) async fn open_archive(
        &self,
        database: &DatabaseName,
    ) -> Result<(Destination, Vec<ArchiveSnapshot>), JobError> {
        let root = read_repository(&self.volumes.objects).await?;
        let repository = match root.is_root {
            true => client_of(&root).create_nested(&database.repository(&self.cluster)).await?,
            false => root.clone(),
        };
        let destination = Destination { root, repository, writer: self.writer().await? };
        let history = self.list_archive(&destination, database).await?;
        Ok((destination, history))
    }

    pub(super) async fn list_archive(
        &self,
        destination: &Destination,
        database: &DatabaseName,
    ) -> Result<Vec<ArchiveSnapshot>, JobError> {
        let all = destination.client().snapshots().await?;
        let mut history = ArchiveSnapshot::history(&all, &self.cluster, &destination.writer);
        // Without the damaged snapshots, the rules see the hole and take a new base backup.
        let damage = self.known_damage().await?;
        history.retain(|saved| saved.tags.database == *database && !damage.has(&saved.snapshot.id));
        Ok(history)
    }

    /// `None` for a standby.
    pub(super) async fn inspect_server(
        &self,
        node: &str,
        request: &Inspection,
    ) -> Result<Option<ServerState>, JobError> {
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        let body = self.send(node, "inspect-database", body).await?;

        let invalid =
            || JobError::new(FailureKind::Node, format!("node {node} sent no valid status"));
        let state = tokio::time::timeout(BODY_TIMEOUT, read_json(body)).await;
        let state: Option<ServerState> = state.map_err(|_| invalid())??;
        // The digest becomes a tag.
        let digest = state.as_ref().and_then(|state| state.digest.as_deref()).unwrap_or_default();
        if digest.len() > DIGEST_DIGITS_MAX || !is_hex(digest) {
            return Err(invalid());
        }
        Ok(state)
    }

    pub(super) async fn release_slot(
        &self,
        node: &str,
        container: &DatabaseContainer,
    ) -> Result<(), JobError> {
        let body = serde_json::to_vec(container).expect("plain data becomes JSON");
        self.send(node, "release-database", body).await.map(drop)
    }

    /// Lends the repository to the server's node for one snapshot with these tags. The result has
    /// no paths or sizes.
    pub(super) async fn add_to_archive(
        &self,
        destination: &Destination,
        server: &Server,
        tags: Vec<String>,
        request: impl FnOnce(Box<ArchiveJob>) -> NodeRequest,
    ) -> Result<Snapshot, JobError> {
        let node = &server.node;
        let failed = |what: &str| JobError::new(FailureKind::Node, format!("node {node} {what}"));
        let access = if destination.root.is_root {
            let purpose = Purpose::Backup { host: self.cluster.clone(), tags: tags.clone() };
            AccessIssuer::new(&self.volumes).lend(node, &destination.repository, purpose).await?
        } else {
            TemporaryAccess::unsigned(destination.repository.clone())
        };

        let request = request(Box::new(ArchiveJob {
            server: server.location.clone(),
            repository: access.repository.clone(),
            host: self.cluster.clone(),
            tags: tags.clone(),
        }));
        let silent: &ReportStep = &drop::<String>;
        let job = tokio::time::timeout(JOB_TIME_MAX, self.follow_job(node, &request, silent));
        let outcome = job.await.map_err(|_| failed("needs over 48 hours"))??;

        // The slot only advances for a snapshot that the lender has written itself.
        let id = access.lender.as_ref().map_or(outcome.snapshot, |lender| lender.published());
        let id = id.filter(|id| id.len() == ID_DIGITS && is_hex(id));
        Ok(Snapshot {
            id: id.ok_or_else(|| failed("reported success, but no new snapshot was saved"))?,
            time: Timestamp::now(),
            host: self.cluster.clone(),
            tags,
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        })
    }

    /// Sets or removes the record of a PersistentVolume. Returns whether that has worked.
    pub(super) async fn write_archive_record(
        &self,
        volume: &str,
        record: Option<&ArchiveRecord>,
    ) -> bool {
        let text = record.map(|record| json!(record).to_string());
        let change = json!({"metadata": {"annotations": {ANNOTATION_ARCHIVE_STATUS: text}}});
        let result = self.patch(PERSISTENT_VOLUMES, None, volume, change).await;
        if let Err(status) = &result {
            tracing::warn!(volume, error = status.message, "cannot record a WAL archive's status");
        }
        result.is_ok()
    }
}
