//! Saves CSI volumes from their drivers' snapshots, so that the pause does not grow with the data.
//!
//! The pods stand still only while the snapshots are cut: some drivers copy file by file, and the
//! volumes of a set must be of one moment. Each snapshot becomes a claim, its *clone*, which a pod
//! without running containers mounts on the set's node. The backup reads the clones.
//!
//! A Lease owns these objects. The job renews it, and the [leader](sweep) deletes it otherwise.

mod objects;
pub(super) mod sweep;

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_apiserver::{DeleteOptions, WriteOptions};
use pontoon_backoff::Schedule;
use pontoon_backup_types::FailureKind;
use pontoon_cache::Key;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::EventType;
use pontoon_data_wire::backup::requests::{JobError, NodeRequest, Outcome, client};
use pontoon_data_wire::volume_files::VolumeFiles;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::names::{ANNOTATION_BACKUP_SNAPSHOTS, ANNOTATION_SNAPSHOT_FAILED};
use pontoon_model::object::Object;
use pontoon_model::pod_state::{PodConditionType, PodExt};
use pontoon_model::resource::{
    LEASES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, Resource,
};
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_sets::BackupSet;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::objects::ClonePlan;
use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;

/// A shorter pause is cheaper than a snapshot, which takes about as long to cut.
const LONG_PAUSE_MILLISECONDS: u64 = 2_000;
/// The polls of the view begin quickly, because the pods may stand still.
const POLLS: Schedule = Schedule::new(Duration::from_millis(10), Duration::from_millis(200));
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// How long a driver may take to finish a snapshot that it has cut, and to provide its clone.
const READY_TIMEOUT: Duration = Duration::from_hours(1);
const MOUNT_TIMEOUT: Duration = Duration::from_mins(15);
/// A backup without snapshots would meet these, too.
const LASTING_FAILURES: [FailureKind; 3] =
    [FailureKind::Hook, FailureKind::Target, FailureKind::Damaged];

/// The objects of one backup.
struct Cloning<'a> {
    coordinator: &'a BackupCoordinator,
    plan: &'a ClonePlan,
    lease: &'a Object,
    report: &'a ReportStep,
}

impl BackupCoordinator {
    /// Saves the clones of a set. `None` if it has to be saved in a pause instead.
    pub(super) async fn save_clones(
        &self,
        set: &BackupSet,
        occasion: &Occasion,
    ) -> Result<Option<Outcome>, JobError> {
        let plan = ClonePlan::of(&self.volumes.view.read(), set, Timestamp::now());
        let Some(plan) = plan.filter(|plan| plan.is_wanted()) else {
            return Ok(None);
        };

        // Each attempt costs a pause and a disk, which are in vain while the target is down.
        let repository = read_repository(&self.volumes.objects).await?;
        client(&repository, occasion.is_awaited, &occasion.report).open().await?;

        match self.save_with_lease(&plan, set, occasion).boxed().await {
            Ok(outcome) => Ok(Some(outcome)),
            Err(error) if LASTING_FAILURES.contains(&error.kind) => Err(error),
            Err(error) => {
                self.note_failed_snapshot(set, &error).await;
                Ok(None)
            }
        }
    }

    /// Marks the volumes of a set for snapshots if they can have any, and this backup has needed a
    /// long pause. Returns whether the marks are new.
    pub(super) async fn note_pause(
        &self,
        set: &BackupSet,
        result: &Result<Outcome, JobError>,
    ) -> bool {
        let was_long = match result {
            Ok(outcome) => outcome.paused_milliseconds > LONG_PAUSE_MILLISECONDS,
            Err(error) => error.kind == FailureKind::Pause,
        };
        let plan = ClonePlan::of(&self.volumes.view.read(), set, Timestamp::now());
        if !was_long || plan.is_none_or(|plan| plan.is_wanted()) {
            return false;
        }

        let mark = json!({"metadata": {"annotations": {ANNOTATION_BACKUP_SNAPSHOTS: "true"}}});
        for (volume, _) in &set.volumes {
            let key = Key::new(PERSISTENT_VOLUMES, None, &volume.volume);
            sweep::merge(&self.volumes, &key, mark.clone()).await;
        }
        true
    }

    async fn save_with_lease(
        &self,
        plan: &ClonePlan,
        set: &BackupSet,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        let (objects, namespace) = (&self.volumes.objects, Some(plan.namespace.as_str()));
        let options = WriteOptions::default();
        let lease = objects.create(LEASES, namespace, objects::lease(), &options).await;
        let lease = lease.map_err(RpcError::from)?;
        let cloning = Cloning { coordinator: self, plan, lease: &lease, report: &*occasion.report };

        let work = async {
            let paused = cloning.cut(set).await?;
            let clones = cloning.mount(set).await?;
            let saved = self.save_files(&clones, true, occasion).await?;
            let paused_milliseconds = paused.as_millis().try_into().unwrap_or(u64::MAX);
            Ok(Outcome { paused_milliseconds, ..saved })
        };
        let result = tokio::select! {
            result = work => result,
            never = cloning.renew() => match never {},
        };

        let options = DeleteOptions::default();
        let _sweep_retries = objects.delete(LEASES, namespace, &lease.meta.name, &options).await;
        result
    }

    async fn note_failed_snapshot(&self, set: &BackupSet, error: &JobError) {
        let message =
            format!("Backing up without a snapshot from the storage driver: {}", error.message);
        let mark =
            json!({"metadata": {"annotations": {ANNOTATION_SNAPSHOT_FAILED: Timestamp::now()}}});
        for (volume, _) in &set.volumes {
            self.tell(volume, EventType::Warning, "SnapshotFailed", message.clone());

            // A disturbed pause or node says nothing about the driver.
            if error.kind == FailureKind::Other {
                let key = Key::new(PERSISTENT_VOLUMES, None, &volume.volume);
                sweep::merge(&self.volumes, &key, mark.clone()).await;
            }
        }
    }
}

impl Cloning<'_> {
    /// Cuts the snapshots while the pods stand still. Returns how long that took.
    async fn cut(&self, set: &BackupSet) -> Result<Duration, JobError> {
        let (id, pause_seconds) = (&self.lease.meta.uid, set.pause_seconds.unsigned_abs());
        let volumes = set.volumes.iter();
        let volumes = volumes.map(|(volume, files)| (volume.saved.claim.clone(), files.clone()));
        let request =
            NodeRequest::Standstill { id: id.clone(), volumes: volumes.collect(), pause_seconds };
        self.coordinator.run_on(&set.node, &request, self.report).await?;

        let began = Instant::now();
        let cut = self.create_snapshots(Duration::from_secs(pause_seconds)).await;
        let has_held = self.coordinator.volumes.resume(&set.node, id).await?;
        cut?;
        if !has_held {
            let message =
                "the paused pods resumed before the storage driver had taken the snapshots";
            return Err(JobError::new(FailureKind::Pause, message));
        }
        Ok(began.elapsed())
    }

    async fn create_snapshots(&self, limit: Duration) -> Result<(), JobError> {
        (self.report)("cutting the driver's snapshots".to_owned());
        for index in 0..self.plan.sources.len() {
            self.create(self.plan.snapshots, self.plan.snapshot(self.lease, index)).await?;
        }

        let is_cut = |status: &Value| status["creationTime"].is_string();
        self.wait_for_snapshots("cut", limit, is_cut).await.map(drop)
    }

    /// Returns the set with the files of the clones.
    async fn mount(&self, set: &BackupSet) -> Result<BackupSet, JobError> {
        (self.report)("mounting the driver's snapshots".to_owned());
        let is_ready = |status: &Value| status["readyToUse"] == true;
        let statuses = self.wait_for_snapshots("ready", READY_TIMEOUT, is_ready).await?;

        let mut clones = set.clone();
        for (index, status) in statuses.iter().enumerate() {
            let claim = self.plan.claim(self.lease, index, status["restoreSize"].as_str());
            self.create(PERSISTENT_VOLUME_CLAIMS, claim).await?;
            clones.volumes[index].1 = VolumeFiles::of_clone(objects::name(self.lease, index));
        }
        let pod = self.create(PODS, self.plan.pod(self.lease)).await?;
        self.coordinator.volumes.view.apply_written(pod);

        let (deadline, mut polls) = (Instant::now() + MOUNT_TIMEOUT, POLLS.start());
        while !self.is_mounted()? {
            if Instant::now() >= deadline {
                let (name, minutes) = (&self.lease.meta.name, MOUNT_TIMEOUT.as_secs() / 60);
                return Err(failure(format!(
                    "the snapshots were not mounted in {minutes} minutes; see the events of {name}"
                )));
            }
            sleep(polls.next_delay()).await;
        }
        Ok(clones)
    }

    fn is_mounted(&self) -> Result<bool, JobError> {
        let (cache, name) = (self.coordinator.volumes.view.read(), &self.lease.meta.name);
        let pod = cache.get::<Pod>(Some(&self.plan.namespace), name);
        let Some(pod) = pod.filter(|pod| !pod.is_finished()) else {
            let message = format!("the pod {name} was refused or deleted; see its events");
            return Err(JobError::new(FailureKind::Node, message));
        };

        let has_sandbox = pod.condition(PodConditionType::ReadyToStartContainers);
        Ok(has_sandbox.is_some_and(ConditionExt::is_true))
    }

    /// Returns the statuses. An error in one does not end the wait: the driver tries again.
    async fn wait_for_snapshots(
        &self,
        state: &str,
        limit: Duration,
        has_state: fn(&Value) -> bool,
    ) -> Result<Vec<Value>, JobError> {
        let (deadline, mut polls) = (Instant::now() + limit, POLLS.start());
        loop {
            let statuses = self.plan.statuses(&self.coordinator.volumes.view.read(), self.lease);
            let Some(late) = statuses.iter().find(|status| !has_state(status)) else {
                return Ok(statuses);
            };

            if Instant::now() >= deadline {
                let guess = "the storage driver may be slow, or its snapshotter may not be running";
                let (why, seconds) =
                    (late["error"]["message"].as_str().unwrap_or(guess), limit.as_secs());
                return Err(failure(format!("the snapshot was not {state} in {seconds} s: {why}")));
            }
            sleep(polls.next_delay()).await;
        }
    }

    async fn create(&self, resource: &'static Resource, body: Value) -> Result<Object, RpcError> {
        let (namespace, options) = (Some(self.plan.namespace.as_str()), WriteOptions::default());
        Ok(self.coordinator.volumes.objects.create(resource, namespace, body, &options).await?)
    }

    async fn renew(&self) -> Infallible {
        let key = Key::of(self.lease);
        loop {
            sleep(RENEW_INTERVAL).await;
            let renewal = json!({"spec": {"renewTime": format!("{:.6}", Timestamp::now())}});
            sweep::merge(&self.coordinator.volumes, &key, renewal).await;
        }
    }
}

fn failure(message: String) -> JobError {
    JobError::new(FailureKind::Other, message)
}
