//! Starts the jobs that are due, while this manager is the leader. All that it knows is in the
//! store, so after a crash or an election the next leader repeats only the jobs that were running.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_backup_types::BackupSettings;
use pontoon_diagnosis::backup::is_restoring;
use pontoon_model::names::{BACKUP_SETTINGS_NAME, NAMESPACE_SYSTEM};
use pontoon_model::resource::CONFIG_MAPS;
use pontoon_store::WatchRequest;
use pontoon_supervisor::PeriodicJob;
use pontoon_volumes::backup_access::read_settings;
use pontoon_volumes::backup_sets::BackupSet;
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio::time::Instant;

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;
use super::path_records::RECORD_INTERVAL;
use super::plan::{Job, Plan};
use super::verify::rules::next_due;

/// How often the leader looks for jobs that are due, or for settings that it could not read.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a job keeps its place if its result cannot be recorded, so that it is not repeated
/// without a pause.
const UNRECORDED_PAUSE: Duration = Duration::from_secs(60);

/// Runs the schedule while backups are on.
pub async fn run(coordinator: &BackupCoordinator) {
    with_settings(coordinator, &|settings| match settings.is_off {
        true => std::future::pending().boxed(),
        false => Schedule::new(coordinator, settings).run().boxed(),
    })
    .await;
}

/// Runs `work` with the present settings. A change of them ends the running jobs, which may write
/// to a former target. Without settings, it only waits for them.
pub(super) async fn with_settings<'a>(
    coordinator: &BackupCoordinator,
    work: &(dyn Fn(BackupSettings) -> BoxFuture<'a, ()> + Sync),
) {
    let objects = &coordinator.volumes.objects;
    let key = CONFIG_MAPS.key(Some(NAMESPACE_SYSTEM), BACKUP_SETTINGS_NAME);
    loop {
        // Watch before reading, so that no change is lost.
        let watch = objects.store().watch(WatchRequest::key(key.clone()));
        if let (Ok(mut watch), Ok(settings)) = (watch, read_settings(objects).await) {
            let scheduling = async {
                match settings {
                    Some(settings) => work(settings).await,
                    None => std::future::pending().await,
                }
            };
            let has_changed = tokio::select! {
                () = scheduling => false,
                change = watch.next() => matches!(change, Some(Ok(_))),
            };
            if has_changed {
                continue;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

struct Schedule<'a> {
    coordinator: &'a BackupCoordinator,
    settings: BackupSettings,
    /// The running jobs. They are aborted when this is dropped.
    tasks: JoinSet<()>,
    running: HashMap<Id, Job>,
    /// The last test restore.
    test: Option<AbortHandle>,
}

impl<'a> Schedule<'a> {
    fn new(coordinator: &'a BackupCoordinator, settings: BackupSettings) -> Self {
        Self { coordinator, settings, tasks: JoinSet::new(), running: HashMap::new(), test: None }
    }

    async fn run(mut self) {
        let mut job = PeriodicJob::register("backup-schedule");
        let (mut next_record, mut last_asked) = (Instant::now(), String::new());
        loop {
            if Instant::now() >= next_record && !is_restoring(&self.coordinator.volumes.view.read())
            {
                self.coordinator.record_next_paths(&mut last_asked, &self.settings.target).await;
                next_record = Instant::now() + RECORD_INTERVAL;
            }
            self.start_due().await;
            if self.tasks.is_empty() {
                job.mark_idle();
            }
            tokio::select! {
                () = job.requested() => next_record = Instant::now(),
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                Some(ended) = self.tasks.join_next_with_id() => match ended {
                    Ok((id, ())) => drop(self.running.remove(&id)),
                    // The panic is in the log, and the diagnosis will find the job overdue.
                    Err(error) => {
                        self.running.remove(&error.id());
                        tokio::time::sleep(UNRECORDED_PAUSE).await;
                    }
                },
            }
        }
    }

    async fn start_due(&mut self) {
        let coordinator = self.coordinator;
        let mut plan = {
            let cache = coordinator.volumes.view.read();
            // A backup of what is not back yet would become the newest one.
            if is_restoring(&cache) {
                return;
            }
            Plan::of(&cache)
        };

        plan.is_prune_held = !pontoon_deletions::are_allowed();
        let unreachable = std::mem::take(&mut plan.unreachable);
        let now = Timestamp::now();
        let round = self.settings.round(now);
        let is_testing = self.test.as_ref().is_some_and(|test| !test.is_finished());
        for job in plan.due(&self.settings, now) {
            // A test holds a lock on the repository.
            let must_wait = is_testing && matches!(job, Job::Prune | Job::Check { .. });
            if !must_wait && job.fits_beside(self.running.values()) {
                let task =
                    self.tasks.spawn(run_job(coordinator.clone(), job.clone(), round).boxed());
                self.running.insert(task.id(), job);
            }
        }

        if !is_testing && self.running.is_empty() {
            let set = next_due(&coordinator.volumes.view.read(), &self.settings, now);
            let test = set.map(|set| run_test(coordinator.clone(), set, round).boxed());
            self.test = test.map(|test| self.tasks.spawn(test));
        }

        let mut result = coordinator.forget_former_nodes().await;
        // A pod that is only being replaced is no reason for a record.
        let is_due = |at: Option<Timestamp>| at.is_none_or(|succeeded| succeeded < round);
        for (volume, why) in unreachable {
            if volume.created <= round && is_due(volume.record.succeeded) {
                result = result.and(coordinator.record_unreachable(&volume, why).await);
            }
        }
        if let Err(status) = result {
            tracing::warn!(error = status.message, "cannot update the status of the backups");
        }
    }
}

async fn run_test(coordinator: BackupCoordinator, set: BackupSet, round: Timestamp) {
    let occasion = Occasion { round, is_awaited: false, report: Arc::new(drop::<String>) };
    if let Err(error) = coordinator.verify_set(&set, &occasion).await {
        tracing::warn!(error = error.message, "cannot record a test restore");
        tokio::time::sleep(UNRECORDED_PAUSE).await;
    }
}

async fn run_job(coordinator: BackupCoordinator, job: Job, round: Timestamp) {
    let occasion = Occasion { round, is_awaited: false, report: Arc::new(drop::<String>) };
    let result = coordinator.run(&job, &occasion).await;

    let name = job.subjects().join(", ");
    match &result {
        Ok(outcome) => tracing::debug!(job = name, ?outcome, "a backup job is done"),
        Err(error) => tracing::warn!(job = name, error = error.message, "a backup job has failed"),
    }
    if let Err(status) = coordinator.record(&job, &result).await {
        tracing::warn!(job = name, error = status.message, "cannot record a backup job");
        tokio::time::sleep(UNRECORDED_PAUSE).await;
    }
}
