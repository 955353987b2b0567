//! `pontoon backup now`, `ls`, `prune` and `check`. They run on the manager that is asked, which
//! records the results as the leader would.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use pontoon_admin_types::data::backups::{
    BackedUpVolume, Backup, BackupList, BackupResult, BackupRun, Checked, ClaimReference, Pruned,
};
use pontoon_admin_types::data::variant_name;
use pontoon_admin_types::data::volumes::Preview;
use pontoon_backup_types::{BackupSettings, FailureKind, JOB_CHECK, JOB_IMAGES};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::{JobError, Outcome, client};
use pontoon_data_wire::backup_layout::{SavedVolume, TaggedSnapshot};
use pontoon_diagnosis::backup::{is_restoring, jobs};
use pontoon_docker_types::names::object_name;
use pontoon_model::mounted_paths::normal_path;
use pontoon_restic::split_snapshot_id;
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::{read_repository, read_settings};

use super::coordinator::BackupCoordinator;
use super::jobs::{Occasion, sized};
use super::paths::{self, Reports};
use super::plan::{Job, Plan, is_damaged};
use super::records::images_result;
use super::retry::Retries;
use crate::restore_cluster::is_rehearsal;

pub(super) const REHEARSAL_REFUSAL: &str = "this cluster is a rehearsal (a disaster recovery \
     drill), so it doesn't change the original cluster's backups. To back up this cluster to a \
     target of its own, run `pontoon backup setup TARGET`. To replace the original cluster, run \
     `pontoon backup rehearsal promote`, and then `pontoon backup setup`";

/// Whether a user means this volume by a name in a namespace, or by `NAMESPACE/NAME`. The name is
/// that of its claim, or that in Docker. A bind has its path, in any namespace.
pub(super) fn is_meant(volume: &SavedVolume, namespace: &str, name: &str) -> bool {
    if name.starts_with('/') {
        return volume.bind_path() == Some(normal_path(name).as_str());
    }

    let (namespace, name) = name.split_once('/').unwrap_or((namespace, name));
    // The claim of a volume whose driver is a StorageClass has a name that follows from Docker's.
    let has_name = volume.claim.name == name || volume.claim.name == object_name(name);
    volume.claim.namespace == namespace && (has_name || volume.docker_name.as_deref() == Some(name))
}

/// Lets a job save the volumes that a user has named even if their data is gone.
fn allow_empty(job: &mut Job, namespace: &str, names: &[String]) {
    let Job::Volumes(set) = job else { return };
    for (volume, _) in &mut set.volumes {
        if names.iter().any(|name| is_meant(&volume.saved, namespace, name)) {
            volume.record.bytes = None;
        }
    }
}

/// What users call the subject of a job.
fn job_title(job: &Job) -> String {
    match job {
        Job::Node { name, .. } => format!("containers of {name}"),
        Job::Volumes(set) => {
            Vec::from_iter(set.volumes.iter().map(|(volume, _)| volume.saved.title())).join(", ")
        }
        other => other.subjects().concat(),
    }
}

/// `None` if there was nothing to save.
fn describe_result(
    content: &str,
    node: &str,
    result: Result<Outcome, JobError>,
) -> Option<BackupResult> {
    let subject = BackupResult {
        content: content.to_owned(),
        node: node.to_owned(),
        ..BackupResult::default()
    };
    Some(match result {
        Ok(outcome) => BackupResult {
            snapshot: Some(outcome.snapshot?),
            bytes: Some(outcome.bytes),
            volume_bytes: Some(outcome.volume_bytes),
            added: Some(outcome.added),
            paused_milliseconds: Some(outcome.paused_milliseconds),
            dump: Some(outcome.is_dump),
            ..subject
        },
        Err(error) => {
            BackupResult { error: Some(error.message), cause: Some(error.kind), ..subject }
        }
    })
}

/// Data that no job has saved counts as a failed backup, unless its owner has opted out.
fn left_out(content: &str, why: &str) -> BackupResult {
    BackupResult {
        content: content.to_owned(),
        error: Some(why.to_owned()),
        cause: Some(FailureKind::Other),
        ..BackupResult::default()
    }
}

fn describe_volume(SavedVolume { claim, uid, docker_name }: SavedVolume) -> BackedUpVolume {
    let claim = ClaimReference { namespace: claim.namespace, name: claim.name };
    BackedUpVolume { claim, uid, docker_name }
}

impl BackupCoordinator {
    pub(super) async fn settings(&self) -> Result<BackupSettings, RpcError> {
        read_settings(&self.volumes.objects).await?.ok_or_else(|| {
            RpcError::conflict("backups are not set up; run `pontoon backup setup TARGET`")
        })
    }

    /// Fails unless the repository may be changed.
    pub(super) async fn begin(&self, report: Arc<ReportStep>) -> Result<Occasion, RpcError> {
        if self.settings().await?.is_off && is_rehearsal(&self.volumes.objects).await? {
            return Err(RpcError::conflict(REHEARSAL_REFUSAL));
        }
        self.volumes.view.wait_until_synced().await;
        if is_restoring(&self.volumes.view.read()) {
            return Err(RpcError::conflict(
                "the cluster restore is not finished; see `pontoon backup restore --help`",
            ));
        }
        Ok(Occasion { round: Timestamp::now(), is_awaited: true, report })
    }

    /// Saves these volumes, with the others of their pods and perhaps the cluster's state. Without
    /// names, saves everything. The result lists what was left out or has failed, too.
    ///
    /// # Errors
    /// When backups are not set up, or a name is not that of a volume that can be saved.
    pub async fn back_up(
        &self,
        namespace: &str,
        names: &[String],
        saves_state: bool,
        report: Arc<ReportStep>,
    ) -> Result<BackupRun, RpcError> {
        let occasion = self.begin(report).await?;
        let reports = match saves_state {
            true => self.record_paths(&self.settings().await?.target).await,
            false => Reports::new(),
        };
        let mut plan = Plan::of(&self.volumes.view.read());
        let mut unreachable = std::mem::take(&mut plan.unreachable);
        let mut jobs = plan.into_backups();

        let has = |job: &Job, name: &String| match job {
            Job::Volumes(set) => {
                set.volumes.iter().any(|(it, _)| is_meant(&it.saved, namespace, name))
            }
            _ => false,
        };
        if let Some(name) = names.iter().find(|name| !jobs.iter().any(|job| has(job, name))) {
            let known = unreachable.iter().find(|(it, _)| is_meant(&it.saved, namespace, name));
            return Err(RpcError::not_found(match known {
                Some((_, why)) => format!("the volume {name} cannot be backed up: {why}"),
                None => format!(
                    "volume {name:?} not found, or it has opted out of backups; see `pontoon \
                     backup status`"
                ),
            }));
        }
        if !names.is_empty() {
            // A restore knows only the volumes in the state.
            let is_needed = |job: &Job| saves_state && matches!(job, Job::Cluster);
            jobs.retain(|job| is_needed(job) || names.iter().any(|name| has(job, name)));
            jobs.iter_mut().for_each(|job| allow_empty(job, namespace, names));
            unreachable.clear();
        }

        for (volume, why) in &unreachable {
            self.record_unreachable(volume, why).await?;
        }
        let mut backups = self.run_all(jobs, &occasion).await;
        backups.extend(unreachable.iter().map(|(it, why)| left_out(&it.saved.title(), why)));
        if !names.is_empty() {
            return Ok(BackupRun { backups, warning: None });
        }

        let mut on_nodes = paths::list(&self.volumes.view.read(), &reports);
        let shares = Vec::from_iter(on_nodes.extract_if(.., |path| path.outlives_cluster()));
        backups.extend(paths::warning(&on_nodes).map(|why| left_out("other data", &why)));
        Ok(BackupRun { backups, warning: paths::warning(&shares) })
    }

    /// Runs jobs as the schedule would, and describes the results in their order.
    async fn run_all(&self, jobs: Vec<Job>, occasion: &Occasion) -> Vec<BackupResult> {
        let total = jobs.len();
        let retries = Retries::new(self.live_nodes());
        let mut waiting: BTreeMap<usize, Job> = jobs.into_iter().enumerate().collect();
        let (mut running, mut tasks) = (BTreeMap::<usize, Job>::new(), FuturesUnordered::new());
        let mut results = BTreeMap::new();

        loop {
            waiting.retain(|index, job| {
                let fits = job.fits_beside(running.values());
                if fits {
                    let prefix = format!("{} of {total}, {}", index + 1, job_title(job));
                    tasks.push(
                        self.run_one(*index, job.clone(), prefix, occasion, &retries).boxed(),
                    );
                    running.insert(*index, job.clone());
                }
                !fits
            });
            let Some((index, result)) = tasks.next().await else { break };
            running.remove(&index);
            results.insert(index, result);
        }
        results.into_values().flatten().collect()
    }

    /// Returns a result for each snapshot that the job has made, or failed to make.
    async fn run_one(
        &self,
        index: usize,
        job: Job,
        prefix: String,
        occasion: &Occasion,
        retries: &Retries,
    ) -> (usize, Vec<BackupResult>) {
        let report = Arc::clone(&occasion.report);
        let report = Arc::new(move |step: String| report(format!("{prefix}: {step}")));
        let occasion = Occasion { report, ..occasion.clone() };
        let node = job.node().unwrap_or(&self.node);
        let is_alive = || self.check_node(node).is_ok();
        let attempt = || self.run(&job, &occasion).boxed();
        let result = retries.run(node, is_alive, attempt, &*occasion.report).await;
        // Waiting for a move does not count as a failed backup.
        if !matches!(&job, Job::Volumes(set) if set.is_held) {
            self.record_quietly(&job, &result).await;
        }

        let images = images_result(&job, &result).cloned();
        let images = images.and_then(|images| describe_result(JOB_IMAGES, node, images));
        (index, describe_result(&job_title(&job), node, result).into_iter().chain(images).collect())
    }

    /// The user gets the result even if it cannot be recorded.
    pub(super) async fn record_quietly(&self, job: &Job, result: &Result<Outcome, JobError>) {
        if let Err(status) = self.record(job, result).await {
            tracing::warn!(error = status.message, "cannot record a backup job");
        }
    }

    /// The cluster's snapshots, the oldest first. With a name, only those with that volume.
    ///
    /// # Errors
    /// When backups are not set up, or the target does not work.
    pub async fn list(&self, namespace: &str, name: Option<&str>) -> Result<BackupList, RpcError> {
        self.settings().await?;
        let repository = read_repository(&self.volumes.objects).await?;
        let report: Arc<ReportStep> = Arc::new(drop::<String>);
        let snapshots = client(&repository, true, &report).snapshots().await;
        let mut snapshots = TaggedSnapshot::among(snapshots.map_err(JobError::from)?);

        let has = |it: &TaggedSnapshot, name| {
            it.tags.volumes.iter().any(|it| is_meant(it, namespace, name))
        };
        snapshots
            .retain(|it| it.snapshot.host == self.cluster && name.is_none_or(|name| has(it, name)));
        let damage = self.known_damage().await?;
        let describe = |TaggedSnapshot { snapshot, tags }: TaggedSnapshot| {
            let (id, nested) = split_snapshot_id(&snapshot.id);
            let target = &repository.target;
            let location = nested.map_or_else(|| target.clone(), |name| target.nested(name));
            Backup {
                id: id.to_owned(),
                repository: Some(location.into()),
                time: snapshot.time,
                kind: variant_name(tags.kind),
                round: tags.round,
                node: tags.node,
                volumes: tags.volumes.into_iter().map(describe_volume).collect(),
                consistent: Some(tags.is_consistent),
                dump: tags.is_dump,
                damaged: damage.has(&snapshot.id),
                paths: Some(snapshot.paths),
                files: snapshot.files,
                bytes: snapshot.bytes,
                added: snapshot.added,
            }
        };
        Ok(BackupList { snapshots: snapshots.into_iter().map(describe).collect() })
    }

    pub(super) fn has_found_damage(&self) -> bool {
        jobs(&self.volumes.view.read()).get(JOB_CHECK).is_some_and(is_damaged)
    }

    /// Removes the backups that the retention does not keep.
    ///
    /// # Errors
    /// When backups are not set up, the target does not work, or the repository is damaged.
    pub async fn prune(&self, report: Arc<ReportStep>) -> Result<Pruned, RpcError> {
        let occasion = self.begin_prune(report).await?;
        let pruned = self.prune_now(&occasion).await;
        let result = pruned.as_ref().map(|pruned| sized(pruned.size)).map_err(Clone::clone);
        self.record_quietly(&Job::Prune, &result).await;
        Ok(pruned?)
    }

    /// What [`Self::prune`] would do.
    ///
    /// # Errors
    /// When it would fail before it deletes anything.
    pub async fn preview_prune(&self) -> Result<Preview, RpcError> {
        let occasion = self.begin_prune(Arc::new(drop::<String>)).await?;
        let expired = self.list_expired(&occasion).await?;
        let ids = expired.iter().map(|id| format!("\n  {:.8}", split_snapshot_id(id).0));
        let action = match expired.is_empty() {
            true => "deletes no backups, because none has expired. It frees unused data".to_owned(),
            false => format!("deletes these expired backups:{}", String::from_iter(ids)),
        };
        Ok(Preview { action, ..Preview::default() })
    }

    async fn begin_prune(&self, report: Arc<ReportStep>) -> Result<Occasion, RpcError> {
        let occasion = self.begin(report).await?;
        if pontoon_deletions::are_held() {
            return Err(RpcError::conflict(pontoon_deletions::HELD_MESSAGE));
        }
        if self.has_found_damage() {
            return Err(RpcError::conflict(
                "the last check has found damage in the backups; run `pontoon backup status` to \
                 see how to repair it",
            ));
        }
        Ok(occasion)
    }

    /// Checks and repairs the repository. After damage, only a check of all data ends the problem.
    ///
    /// # Errors
    /// When backups are not set up, the target does not work, or the repository is damaged.
    pub async fn check(
        &self,
        reads_all: bool,
        report: Arc<ReportStep>,
    ) -> Result<Checked, RpcError> {
        self.settings().await?;
        let occasion = Occasion { round: Timestamp::now(), is_awaited: true, report };
        let reads_all = reads_all || self.has_found_damage();

        let checked = self.check_now(reads_all, &occasion).await;
        let result = checked.as_ref().map(|checked| sized(checked.size)).map_err(Clone::clone);
        self.record_quietly(&Job::Check { reads_all }, &result).await;
        Ok(checked?)
    }
}
