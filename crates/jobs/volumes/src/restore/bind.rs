//! Restores a directory of a host from its backup. The node downloads the files beside the
//! directory, and its pods are stopped only while the two change places.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_apiserver::{DeleteOptions, EvictOptions};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::binds::{BindRecord, pods_saving};
use pontoon_data_wire::binds::{BindAnswer, BindRequest, BindStep};
use pontoon_data_wire::download::DownloadRequest;
use pontoon_data_wire::host_directory::{HostDirectory, check_name, configures_host};
use pontoon_data_wire::requests::VolumeData;
use pontoon_model::docker_volumes::{directory, is_container};
use pontoon_model::mounted_paths::{MountedPath, normal_path};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_restic::Repository;
use tokio::time::{Instant, sleep};

use super::awaited::AwaitedVolume;
use crate::backup_reader::download::describe_left_out;
use crate::backup_reader::{BackupReader, VolumeBackup};
use crate::bind_records::unmountable_path;
use crate::coordinator::{ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::Cutover;
use crate::hold::{VolumeHold, VolumeLocation};

/// How long the pods may take to stop, and how often that is checked.
const STOP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// When the scheduler certainly knows of a new hold.
const HOLD_KNOWN_AFTER: Duration = Duration::from_secs(1);

/// What a user has asked for.
#[derive(Clone, Copy, Debug)]
pub struct BindRestore<'a> {
    /// Another directory that gets the files.
    pub path: Option<&'a str>,
    pub node: Option<&'a str>,
    /// Whether the directory may have files.
    pub overwrites: bool,
}

/// What became of a bind that awaited its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitedBind {
    Restored,
    /// Its pods get what the directory has.
    Kept,
    /// It still waits, because the directory has files, or because there is no backup.
    Undecided,
    /// It still waits, because its files would give the former node power over the new one.
    ConfiguresHost,
}

/// A directory that gets files.
struct Destination {
    node: String,
    directory: HostDirectory,
    /// The record that names this node afterwards.
    record: Option<BindRecord>,
    overwrites: bool,
}

impl Destination {
    fn new(node: &str, path: &str, record: Option<BindRecord>) -> Self {
        let resolved = record.as_ref().map_or(path, |record| &record.bind.resolved).to_owned();
        let directory = HostDirectory { path: path.to_owned(), resolved };
        Self { node: node.to_owned(), directory, record, overwrites: false }
    }
}

/// Restores bind mounts from backups.
#[derive(Clone, Copy)]
pub struct BindRestorer<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> BindRestorer<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Restores the backup of a bind.
    ///
    /// # Errors
    /// When the directory has files that may not be replaced, or the backup cannot be read. The
    /// directory stays as it is then.
    pub async fn restore_bind(
        self,
        backup: &VolumeBackup,
        wanted: BindRestore<'_>,
        report: &ReportStep,
    ) -> Result<RestoredVolume, RpcError> {
        let destination = self.destination(backup, wanted)?;
        let (node, path) = (&destination.node, &destination.directory.path);
        let found = self.ask_bind(&destination, BindStep::Inspect).await?;
        if found.has_files && !wanted.overwrites {
            return Err(RpcError::conflict(format!(
                "{path} has files on node {node}; add --overwrite to move the existing files \
                 aside, or --as DIRECTORY to restore somewhere else"
            )));
        }
        self.pods_to_stop(&destination, &found)?;

        let claim = &backup.volume.claim;
        let request = backup.request(claim, claim, &new_operation());
        let report = |step: String| report(format!("restoring {path} on node {node}, {step}"));
        let (former, left_out) = self.replace_bind(&destination, request, &report).await?;

        let mut result = RestoredVolume {
            node: node.clone(),
            path: Some(path.clone()),
            former: former.into(),
            warning: backup.note_on_binds().filter(|_| wanted.path.is_none()).into(),
            ..RestoredVolume::default()
        };
        backup.describe_in(&mut result, describe_left_out(path, &left_out));
        Ok(result)
    }

    fn destination(
        self,
        backup: &VolumeBackup,
        wanted: BindRestore<'_>,
    ) -> Result<Destination, RpcError> {
        let path = normal_path(wanted.path.or(backup.bind_path()).unwrap_or_default());
        check_name(&path).map_err(|why| RpcError::bad_request(format!("{path:.512} {why}")))?;

        let records: Vec<BindRecord> = BindRecord::all(&self.coordinator.view.read()).collect();
        let own = records.iter().find(|record| record.name == backup.volume.claim.name);
        let home = own.map_or(&backup.snapshot.tags.node, |record| &record.node);
        let node = wanted.node.unwrap_or(home);
        if !self.coordinator.live_nodes().iter().any(|live| live == node) {
            return Err(RpcError::conflict(format!(
                "node {node} does not respond; use --node to restore {path} to another node"
            )));
        }

        let there = records.iter().find(|record| record.node == node && record.bind.path == path);
        let record = there.or(own.filter(|_| wanted.path.is_none())).cloned();
        Ok(Destination { overwrites: wanted.overwrites, ..Destination::new(node, &path, record) })
    }

    /// Gives a bind its files after the restore of the cluster. Files on the node are never
    /// replaced. With `accepts_any`, the wait ends nevertheless.
    ///
    /// # Errors
    /// When the backup cannot be read, or the node fails.
    pub async fn restore_awaited_bind(
        self,
        (volume, record): (&AwaitedVolume, &BindRecord),
        node: &str,
        repository: &Repository,
        accepts_any: bool,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<AwaitedBind, RpcError> {
        let destination = Destination::new(node, &record.bind.path, Some(record.clone()));
        let has_files = self.ask_bind(&destination, BindStep::Inspect).await?.has_files;
        let needs_consent =
            configures_host(&record.bind.path) || configures_host(&record.bind.resolved);

        let outcome = if volume.backup().is_some() && !has_files && !needs_consent {
            let files = volume.files(repository);
            let (claim, operation) = (volume.claim.clone(), new_operation());
            let request = DownloadRequest { claim, operation, files, host: None };
            self.replace_bind(&destination, request, report).await?;
            AwaitedBind::Restored
        } else if accepts_any {
            let holds = self.hold_bind(&destination).await?;
            Cutover::new(self.coordinator).end_holds(&holds, Ok(location(node))).await?;
            AwaitedBind::Kept
        } else if needs_consent && !has_files {
            AwaitedBind::ConfiguresHost
        } else {
            AwaitedBind::Undecided
        };

        self.coordinator.view.apply_written(
            self.coordinator.objects.get(PERSISTENT_VOLUMES, None, &record.name).await?,
        );
        Ok(outcome)
    }

    /// Returns where the former files are, and the damaged files that were left out.
    async fn replace_bind(
        self,
        destination: &Destination,
        mut request: DownloadRequest,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<(Option<PathBuf>, Vec<String>), RpcError> {
        request.host = Some(destination.directory.clone());
        let replace = async {
            let left_out = BackupReader::new(self.coordinator)
                .download(&destination.node, &request, report)
                .await?;

            report("stopping the application".to_owned());
            let holds = self.hold_bind(destination).await?;
            let finished = self.stop_and_finish(destination, &request.operation).await;
            let placed = if finished.is_ok() { location(&destination.node) } else { Vec::new() };
            let released = Cutover::new(self.coordinator).end_holds(&holds, Ok(placed)).await;
            finished.and_then(|answer| released.map(|()| (answer.former, left_out)))
        };

        let replaced = replace.await;
        if replaced.is_err() {
            // Otherwise the next restore of the directory removes the download.
            let discard = BindStep::Discard { operation: request.operation };
            drop(self.ask_bind(destination, discard).await);
        }
        replaced
    }

    async fn hold_bind(self, destination: &Destination) -> Result<Vec<VolumeHold>, RpcError> {
        let Some(record) = &destination.record else { return Ok(Vec::new()) };
        let directory = directory(&record.volume).unwrap_or_default().to_owned();
        let data = VolumeData { volume: record.name.clone(), directory };
        Ok(vec![VolumeHold::take(&self.coordinator.objects, &data).await?])
    }

    async fn stop_and_finish(
        self,
        destination: &Destination,
        operation: &str,
    ) -> Result<BindAnswer, RpcError> {
        let held = Instant::now();
        loop {
            let found = self.ask_bind(destination, BindStep::Inspect).await?;
            let pods = self.pods_to_stop(destination, &found).unwrap_or_default();
            match found.users.first() {
                None if held.elapsed() > HOLD_KNOWN_AFTER => break,
                Some((_, name)) if held.elapsed() > STOP_TIMEOUT => {
                    let message = format!("{name} has not stopped within 10 minutes");
                    return Err(RpcError::unavailable(message));
                }
                _ => {}
            }

            for pod in &pods {
                self.evict_bind_user(pod).await?;
            }
            sleep(STOP_CHECK_INTERVAL).await;
        }

        let (operation, overwrites) = (operation.to_owned(), destination.overwrites);
        self.ask_bind(destination, BindStep::Finish { operation, overwrites }).await
    }

    /// Fails if the directory has a user that the hold would not keep away, or that would not come
    /// back. If the record moves, the pods that it takes along are stopped, too.
    fn pods_to_stop(
        self,
        destination: &Destination,
        found: &BindAnswer,
    ) -> Result<Vec<Arc<Pod>>, RpcError> {
        let Destination { node, directory, record, .. } = destination;
        let (cache, mut pods) = (self.coordinator.view.read(), Vec::new());
        let returns = |pod: &Pod| {
            let mut owners = pod.metadata.owner_references.iter().flatten();
            !pod.is_finished()
                && !is_container(pod)
                && owners.any(|owner| owner.controller == Some(true))
        };
        if let Some(BindRecord { bind, volume, .. }) = record {
            let mounts =
                |pod: &Pod| MountedPath::of_pod(pod).iter().any(|mount| bind.is_source_of(mount));
            pods.extend(cache.pods_on(node).filter(|pod| mounts(pod)).cloned());
            pods.extend(pods_saving(&cache, volume));
            pods.retain(|pod| returns(pod));
        }

        let is_stopped =
            |uid: &String| pods.iter().any(|pod| pod.metadata.uid.as_ref() == Some(uid));
        match found.users.iter().find(|(uid, _)| !is_stopped(uid)) {
            None => Ok(pods),
            Some((_, name)) => Err(RpcError::conflict(format!(
                "{name} is using {} on node {node}; stop {name} until the restore is done",
                directory.path
            ))),
        }
    }

    async fn evict_bind_user(self, Pod { metadata, .. }: &Pod) -> Result<(), RpcError> {
        if metadata.deletion_timestamp.is_some() {
            return Ok(());
        }

        let [namespace, name] =
            [&metadata.namespace, &metadata.name].map(|text| text.as_deref().unwrap_or_default());
        let delete = DeleteOptions { uid: metadata.uid.clone(), ..DeleteOptions::default() };
        let options = EvictOptions { delete, ..EvictOptions::default() };
        match self.coordinator.objects.evict(namespace, name, &options).await {
            Err(status) if !status.is_not_found() && !status.is_conflict() => Err(status.into()),
            _ => Ok(()),
        }
    }

    async fn ask_bind(
        self,
        destination: &Destination,
        step: BindStep,
    ) -> Result<BindAnswer, RpcError> {
        let (node, directory) = (&destination.node, destination.directory.clone());
        self.coordinator.call(node, "bind", &BindRequest { directory, step }).await
    }
}

fn location(node: &str) -> Vec<VolumeLocation> {
    vec![VolumeLocation { node: node.to_owned(), path: unmountable_path() }]
}
