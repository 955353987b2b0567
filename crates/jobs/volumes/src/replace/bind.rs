//! Restores a directory of a host from its backup. The node downloads the files beside the
//! directory, and its pods are stopped only while the two change places.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_admin_types::data::restores::{RestoredVolume, Undo};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::binds::{BindRecord, pods_saving};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::binds::{BindAnswer, BindRequest, BindStep, former_name};
use pontoon_data_wire::download::DownloadRequest;
use pontoon_data_wire::host_directory::{HostDirectory, check_name, configures_host};
use pontoon_data_wire::requests::VolumeData;
use pontoon_model::docker_volumes::{directory, is_container};
use pontoon_model::mounted_paths::{MountedPath, normal_path};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_model::volumes::only_node;
use pontoon_restic::Repository;
use tokio::time::{Instant, sleep};

use super::fill::OpenedSource;
use super::{Attempt, DataReplacement, DataSource, Destination, add_warnings};
use crate::backup_reader::download::describe_left_out;
use crate::backup_reader::{BackupReader, VolumeBackup};
use crate::bind_records::unmountable_path;
use crate::coordinator::{VolumeCoordinator, new_operation};
use crate::cutover::{Cutover, HOLD_KNOWN_AFTER, STOP_CHECK_INTERVAL, STOP_TIMEOUT};
use crate::hold::{VolumeHold, VolumeLocation};
use crate::lost_nodes::LostNodes;
use crate::restore::awaited::AwaitedVolume;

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
struct BindTarget {
    node: String,
    directory: HostDirectory,
    /// The record that names this node afterwards.
    record: Option<BindRecord>,
    /// The node from which it is recovered. If that node returns, its files are newer.
    lost_node: Option<String>,
}

impl BindTarget {
    fn new(node: &str, path: &str, record: Option<BindRecord>) -> Self {
        let resolved = record.as_ref().map_or(path, |record| &record.bind.resolved).to_owned();
        let directory = HostDirectory { path: path.to_owned(), resolved };
        Self { node: node.to_owned(), directory, record, lost_node: None }
    }
}

impl DataReplacement {
    /// Gives the directory `PATH` or `PATH@NODE` the files back that a restore has moved aside.
    #[must_use]
    pub fn of_former_files(claim: ClaimName, typed: &str, name: String) -> Self {
        let (path, node) = typed.split_once('@').map_or((typed, None), |(a, b)| (a, Some(b)));
        Self {
            node: node.map(str::to_owned),
            destination: Destination::Bind { path: Some(path.to_owned()), overwrites: true },
            ..Self::new(claim, DataSource::Copy { name, only: true })
        }
    }
}

impl Attempt<'_> {
    /// The swap on the host and the write that records it aren't atomic. After a crash between the
    /// two, the next attempt swaps again or refuses, and neither deletes a file.
    pub(super) async fn replace_bind(
        &self,
        other_path: Option<&str>,
        overwrites: bool,
        is_done: bool,
    ) -> Result<RestoredVolume, RpcError> {
        let backup = self.bind_backup().await?;
        let backup = backup.as_deref();
        let target = self.bind_target(backup, other_path)?;
        let node = &target.node;
        let path = &target.directory.path;
        let mut result =
            RestoredVolume { path: Some(path.clone()), ..self.request.result_on(node) };
        if is_done {
            let former = format!("any former files are in {path}.before-restore-TIME");
            add_warnings(&mut result, [self.request.note_on_lost_list(), Some(former)]);
            return Ok(result);
        }

        self.lock_bind(&target).await?;
        let restorer = BindRestorer::new(self.volumes);
        let found = self.inspect_bind(&target, overwrites).await?;

        let report =
            |step: String| (self.report)(format!("restoring {path} on node {node}, {step}"));
        let former = match backup {
            Some(backup) => {
                let claim = &backup.volume.claim;
                let request = backup.request(claim, claim, &new_operation());
                let (former, left_out) =
                    restorer.download_and_swap(&target, request, overwrites, &report).await?;
                result.left_out = Some(describe_left_out(path, &left_out));
                result.warning = backup.note_on_binds().filter(|_| other_path.is_none()).into();
                former
            }
            None => restorer.swap(&target, self.revert_step(&target, &found)?, &report).await?,
        };

        result.undo = Vec::from_iter(former.as_deref().and_then(former_name).map(|copy| Undo {
            command: format!("pontoon volume restore {path}@{node} --snapshot {copy}"),
            copy: copy.to_owned(),
        }));
        result.former = former.into();
        Ok(result)
    }

    /// Runs the checks of [`Self::replace_bind`], and names the directory and its node.
    pub(super) async fn preview_bind(
        &self,
        other_path: Option<&str>,
        overwrites: bool,
    ) -> Result<String, RpcError> {
        let backup = self.bind_backup().await?;
        let target = self.bind_target(backup.as_deref(), other_path)?;
        let found = self.inspect_bind(&target, overwrites).await?;
        if backup.is_none() {
            self.revert_step(&target, &found)?;
        }
        Ok(format!("{} on node {}", target.directory.path, target.node))
    }

    /// `None` if the directory gets its former files back.
    async fn bind_backup(&self) -> Result<Option<Box<VolumeBackup>>, RpcError> {
        if !matches!(self.request.source, DataSource::Backup { .. }) {
            return Ok(None);
        }
        Ok(match OpenedSource::open(self.volumes, self.request).await? {
            OpenedSource::Backup(backup) => Some(backup),
            _ => None,
        })
    }

    /// Fails unless the directory's files may be replaced.
    async fn inspect_bind(
        &self,
        target: &BindTarget,
        overwrites: bool,
    ) -> Result<BindAnswer, RpcError> {
        let restorer = BindRestorer::new(self.volumes);
        let found = restorer.ask_bind(target, BindStep::Inspect).await?;
        if found.has_files && !overwrites {
            return Err(RpcError::conflict(format!(
                "{} has files on node {}; add --overwrite to move the existing files aside, or \
                 --as DIRECTORY to restore somewhere else",
                target.directory.path, target.node
            )));
        }
        restorer.pods_to_stop(target, &found)?;
        Ok(found)
    }

    fn bind_target(
        &self,
        backup: Option<&VolumeBackup>,
        other_path: Option<&str>,
    ) -> Result<BindTarget, RpcError> {
        let path = other_path.or_else(|| backup?.bind_path());
        let path = normal_path(path.unwrap_or_default());
        check_name(&path).map_err(|why| RpcError::bad_request(format!("{path:.512} {why}")))?;

        let claim = backup.map_or(&self.request.claim, |backup| &backup.volume.claim);
        let records: Vec<BindRecord> = BindRecord::all(&self.volumes.view.read()).collect();
        let own = records.iter().find(|record| record.name == claim.name);
        let home = own.map(|own| &own.node).or(backup.map(|backup| &backup.snapshot.tags.node));
        let node = self.request.node.as_ref().or(home).ok_or_else(|| {
            RpcError::bad_request(format!("specify the directory's node, as in {path}@NODE"))
        })?;
        if !self.volumes.live_nodes().contains(node) {
            return Err(RpcError::conflict(format!(
                "node {node} does not respond; use --node to restore {path} to another node"
            )));
        }

        let there = records.iter().find(|record| record.node == *node && record.bind.path == path);
        let record = there.or(own.filter(|_| other_path.is_none())).cloned();
        let lost_node = self.request.lost_node.clone();
        Ok(BindTarget { lost_node, ..BindTarget::new(node, &path, record) })
    }

    async fn lock_bind(&self, target: &BindTarget) -> Result<(), RpcError> {
        let name = target.record.as_ref().map_or(&target.directory.path, |record| &record.name);
        self.lock_claims(&[ClaimName { name: name.clone(), ..self.request.claim.clone() }]).await?;

        if target.record.is_some() {
            let volume: PersistentVolume = self.volumes.objects.get_as(None, name).await?;
            self.request.check_unrecovered(only_node(&volume).unwrap_or_default())?;
        }
        Ok(())
    }

    fn revert_step(&self, target: &BindTarget, found: &BindAnswer) -> Result<BindStep, RpcError> {
        match &self.request.source {
            DataSource::Copy { name, .. } if found.formers.contains(name) => {
                Ok(BindStep::Revert { name: name.clone() })
            }
            _ => Err(RpcError::not_found(format!(
                "{} has no such snapshot on node {}; it has: {}",
                target.directory.path,
                target.node,
                if found.formers.is_empty() { "none".to_owned() } else { found.formers.join(", ") }
            ))),
        }
    }
}

/// Swaps the files of bind mounts.
#[derive(Clone, Copy)]
pub struct BindRestorer<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> BindRestorer<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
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
        let target = BindTarget::new(node, &record.bind.path, Some(record.clone()));
        let has_files = self.ask_bind(&target, BindStep::Inspect).await?.has_files;
        let needs_consent =
            configures_host(&record.bind.path) || configures_host(&record.bind.resolved);

        let outcome = if volume.backup().is_some() && !has_files && !needs_consent {
            let files = volume.files(repository);
            let (claim, operation) = (volume.claim.clone(), new_operation());
            let request = DownloadRequest { claim, operation, files, host: None };
            self.download_and_swap(&target, request, false, report).await?;
            AwaitedBind::Restored
        } else if accepts_any {
            let holds = self.hold_bind(&target).await?;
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
    async fn download_and_swap(
        self,
        target: &BindTarget,
        mut request: DownloadRequest,
        overwrites: bool,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<(Option<PathBuf>, Vec<String>), RpcError> {
        request.host = Some(target.directory.clone());
        let replace = async {
            let reader = BackupReader::new(self.coordinator);
            let left_out = reader.download(&target.node, &request, report).await?;
            let finish = BindStep::Finish { operation: request.operation.clone(), overwrites };
            self.swap(target, finish, report).await.map(|former| (former, left_out))
        };

        let replaced = replace.await;
        if replaced.is_err() {
            // Otherwise the next restore of the directory removes the download.
            let discard = BindStep::Discard { operation: request.operation };
            drop(self.ask_bind(target, discard).await);
        }
        replaced
    }

    /// Takes a step while the directory's pods are stopped. Returns where the former files are.
    async fn swap(
        self,
        target: &BindTarget,
        step: BindStep,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<Option<PathBuf>, RpcError> {
        self.check_still_lost(target)?;
        report("stopping the application".to_owned());
        let holds = self.hold_bind(target).await?;
        let finished = self.stop_and_finish(target, step).await;
        let placed = if finished.is_ok() { location(&target.node) } else { Vec::new() };
        let released = Cutover::new(self.coordinator).end_holds(&holds, Ok(placed)).await;
        finished.and_then(|answer| released.map(|()| answer.former))
    }

    fn check_still_lost(self, target: &BindTarget) -> Result<(), RpcError> {
        let lost = LostNodes::new(self.coordinator);
        target.lost_node.as_deref().map_or(Ok(()), |node| lost.check_still_off(node))
    }

    async fn hold_bind(self, target: &BindTarget) -> Result<Vec<VolumeHold>, RpcError> {
        let Some(record) = &target.record else { return Ok(Vec::new()) };
        let directory = directory(&record.volume).unwrap_or_default().to_owned();
        let data = VolumeData { volume: record.name.clone(), directory };
        Ok(vec![VolumeHold::take(self.coordinator, &data).await?])
    }

    async fn stop_and_finish(
        self,
        target: &BindTarget,
        step: BindStep,
    ) -> Result<BindAnswer, RpcError> {
        let held = Instant::now();
        loop {
            let found = self.ask_bind(target, BindStep::Inspect).await?;
            let pods = self.pods_to_stop(target, &found).unwrap_or_default();
            match found.users.first() {
                None if held.elapsed() > HOLD_KNOWN_AFTER => break,
                Some((_, name)) if held.elapsed() > STOP_TIMEOUT => {
                    let message = format!("{name} has not stopped within 10 minutes");
                    return Err(RpcError::unavailable(message));
                }
                _ => {}
            }

            for pod in &pods {
                Cutover::new(self.coordinator).evict(pod, false).await?;
            }
            sleep(STOP_CHECK_INTERVAL).await;
        }

        // The pods may have taken minutes to stop.
        self.check_still_lost(target)?;
        self.ask_bind(target, step).await
    }

    /// Fails if the directory has a user that the hold would not keep away, or that would not come
    /// back. If the record moves, the pods that it takes along are stopped, too.
    fn pods_to_stop(
        self,
        target: &BindTarget,
        found: &BindAnswer,
    ) -> Result<Vec<Arc<Pod>>, RpcError> {
        let BindTarget { node, directory, record, .. } = target;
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

    async fn ask_bind(self, target: &BindTarget, step: BindStep) -> Result<BindAnswer, RpcError> {
        let (node, directory) = (&target.node, target.directory.clone());
        self.coordinator.call(node, "bind", &BindRequest { directory, step }).await
    }
}

fn location(node: &str) -> Vec<VolumeLocation> {
    vec![VolumeLocation { node: node.to_owned(), path: unmountable_path(), is_restored: false }]
}
