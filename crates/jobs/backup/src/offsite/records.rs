//! Records the results of jobs in the store, with one small write for each subject, and tells the
//! claims by events.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_backup_types::{
    Failure, FailureKind, JOB_CHECK, JOB_CLUSTER, JOB_IMAGES, JOB_NODE_PREFIX, JOB_PRUNE,
    JOB_VERIFY, JobRecord,
};
use pontoon_controllers::EventType;
use pontoon_data_wire::backup::requests::{JobError, Outcome};
use pontoon_diagnosis::backup::archives::JOB_ARCHIVES;
use pontoon_diagnosis::backup::jobs;
use pontoon_manager::events::EventDetails;
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_BACKUP_STATUS, ANNOTATION_RESTORE_STATUS,
    BACKUP_STATUS_NAME, NAMESPACE_SYSTEM,
};
use pontoon_model::resource::{CONFIG_MAPS, PERSISTENT_VOLUMES, Resource};
use pontoon_model::status::Status;
use pontoon_model::text::cut_at;
use pontoon_volumes::backup_sets::BackupVolume;
use serde_json::{Map, Value, json};

use super::coordinator::BackupCoordinator;
use super::plan::{Job, RecordPlace, is_damaged};

/// The source of events.
const COMPONENT: &str = "backups";
/// The most characters of a message in a record.
const MESSAGE_MAX: usize = 800;

impl BackupCoordinator {
    pub(super) async fn record(
        &self,
        job: &Job,
        result: &Result<Outcome, JobError>,
    ) -> Result<(), Status> {
        let now = Timestamp::now();
        let set = match job.record_place() {
            RecordPlace::Volumes(set) => set,
            RecordPlace::Status(entry) => {
                let mut records = jobs(&self.volumes.view.read());
                let before = records.remove(&entry).unwrap_or_default();
                let record = match job {
                    Job::Check { reads_all } => after_check(before, *reads_all, result, now),
                    _ => after(before, result, now),
                };
                let mut entries = json!({ entry: json!(record).to_string() });
                if let Some(images) = images_result(job, result) {
                    let before = records.remove(JOB_IMAGES).unwrap_or_default();
                    entries[JOB_IMAGES] = json!(after(before, images, now)).to_string().into();
                }
                return self.write_status(entries).await;
            }
        };

        for (index, (volume, _)) in set.volumes.iter().enumerate() {
            let result = result.clone().map(|outcome| Outcome {
                bytes: outcome.volume_bytes.get(index).copied().unwrap_or(outcome.bytes),
                ..outcome
            });
            self.write_volume(volume, &after(self.present_record(volume), &result, now)).await?;
            match result {
                Ok(Outcome { snapshot, .. }) => {
                    let message = format!("Saved as snapshot {:.8}", snapshot.unwrap_or_default());
                    self.tell(volume, EventType::Normal, "BackedUp", message);
                }
                Err(error) => self.tell(volume, EventType::Warning, "BackupFailed", error.message),
            }
        }
        Ok(())
    }

    /// Records why no node can read a volume, unless that is known.
    pub(super) async fn record_unreachable(
        &self,
        volume: &BackupVolume,
        why: &str,
    ) -> Result<(), Status> {
        if volume.record.skipped.as_deref() == Some(why) {
            return Ok(());
        }

        let skipped = Some(why.to_owned());
        let record = JobRecord { skipped, ..volume.record.clone() };
        self.write_volume(volume, &record).await?;
        let message = format!("The volume is not backed up: {why}");
        self.tell(volume, EventType::Warning, "BackupSkipped", message);
        Ok(())
    }

    /// Records which databases can't be archived and why, if that has changed.
    pub(super) async fn record_unsupported(&self, why: Option<String>) {
        let record = jobs(&self.volumes.view.read()).remove(JOB_ARCHIVES);
        let earlier = record.and_then(|record| record.failure);
        let error = why.map(|why| JobError::new(FailureKind::Other, why));
        let failure = error.map(|error| next_failure(earlier.as_ref(), &error, Timestamp::now()));
        if failure.as_ref().map(|it| &it.message) == earlier.as_ref().map(|it| &it.message) {
            return;
        }

        let record = failure.map(|it| JobRecord { failure: Some(it), ..JobRecord::default() });
        let text = record.map(|record| json!(record).to_string());
        if let Err(status) = self.write_status(json!({ JOB_ARCHIVES: text })).await {
            tracing::warn!(error = status.message, "cannot update the status of the backups");
        }
    }

    /// Removes the records of the nodes that have left the cluster.
    pub(super) async fn forget_former_nodes(&self) -> Result<(), Status> {
        let former: Map<String, Value> = {
            let cache = self.volumes.view.read();
            let is_former = |entry: &String| {
                entry.strip_prefix(JOB_NODE_PREFIX).is_some_and(|node| cache.node(node).is_none())
            };
            jobs(&cache).into_keys().filter(is_former).map(|entry| (entry, Value::Null)).collect()
        };
        if former.is_empty() { Ok(()) } else { self.write_status(former.into()).await }
    }

    /// Removes the records that would describe a new repository with the facts of the former one.
    pub(super) async fn forget_former_repository(&self) {
        let entries =
            json!({ JOB_CLUSTER: null, JOB_PRUNE: null, JOB_CHECK: null, JOB_VERIFY: null });
        if let Err(status) = self.write_status(entries).await {
            tracing::warn!(error = status.message, "cannot update the status of the backups");
        }

        let volumes =
            Vec::from_iter(self.volumes.view.read().list::<PersistentVolume>(None).filter_map(
                |volume| volume.metadata.name.clone().filter(|_| has_outdated_record(volume)),
            ));
        // An empty record still says that the volume's data is worth restoring.
        let annotations = json!({ANNOTATION_BACKUP_STATUS: "{}", ANNOTATION_RESTORE_STATUS: null});
        for volume in volumes {
            let change = json!({"metadata": {"annotations": annotations}});
            if let Err(status) = self.patch(PERSISTENT_VOLUMES, None, &volume, change).await {
                tracing::warn!(volume, error = status.message, "cannot reset a backup's record");
            }
        }
    }

    /// Another job may have written it since this one was planned.
    fn present_record(&self, volume: &BackupVolume) -> JobRecord {
        let cache = self.volumes.view.read();
        let found = cache.get::<PersistentVolume>(None, &volume.volume);
        found.map(|it| JobRecord::of_volume(it, ANNOTATION_BACKUP_STATUS)).unwrap_or_default()
    }

    async fn write_volume(&self, volume: &BackupVolume, record: &JobRecord) -> Result<(), Status> {
        self.annotate_volume(volume, ANNOTATION_BACKUP_STATUS, json!(record)).await
    }

    pub(super) async fn annotate_volume(
        &self,
        volume: &BackupVolume,
        annotation: &str,
        record: Value,
    ) -> Result<(), Status> {
        let annotations = json!({ annotation: record.to_string() });
        let change = json!({"metadata": {"annotations": annotations}});
        match self.patch(PERSISTENT_VOLUMES, None, &volume.volume, change).await {
            Err(status) if status.is_not_found() => Ok(()),
            written => written,
        }
    }

    /// Merges entries into the status, which the first write creates.
    async fn write_status(&self, entries: Value) -> Result<(), Status> {
        let change = json!({ "data": entries });
        let patch =
            || self.patch(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), BACKUP_STATUS_NAME, change.clone());
        match patch().await {
            Err(status) if status.is_not_found() => {}
            written => return written,
        }

        let metadata = ObjectMeta {
            namespace: Some(NAMESPACE_SYSTEM.to_owned()),
            name: Some(BACKUP_STATUS_NAME.to_owned()),
            ..ObjectMeta::default()
        };
        // Another job may be faster. After any other error, the patch fails again.
        let empty = ConfigMap { metadata, ..ConfigMap::default() };
        let created = self.volumes.objects.create_as(&empty).await;
        patch().await.map_err(|status| created.err().unwrap_or(status))
    }

    pub(super) async fn patch(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        name: &str,
        change: Value,
    ) -> Result<(), Status> {
        let (patch, options) = (Patch::Merge(change), WriteOptions::default());
        let objects = &self.volumes.objects;
        let written = objects.patch(resource, namespace, name, &patch, WrittenPart::None, &options);

        // Otherwise the next plan could start the job again.
        self.volumes.view.apply_written(written.await?);
        Ok(())
    }

    pub(super) fn tell(
        &self,
        volume: &BackupVolume,
        kind: EventType,
        reason: &'static str,
        message: String,
    ) {
        let (reason, at) = (reason.into(), Timestamp::now());
        let event = EventDetails { kind, reason, message, at, component: COMPONENT, host: None };
        self.recorder.record(volume.reference(), event);
    }
}

/// Whether a volume's record describes the former repository. A volume that awaits its data from
/// there keeps the record.
fn has_outdated_record(volume: &PersistentVolume) -> bool {
    let has = |name: &str| volume.metadata.annotations.iter().any(|all| all.contains_key(name));
    has(ANNOTATION_BACKUP_STATUS) && !has(ANNOTATION_AWAITS_RESTORE)
}

/// The result for the images, if this job backs them up. They fail together with their state.
pub(super) fn images_result<'a>(
    job: &Job,
    result: &'a Result<Outcome, JobError>,
) -> Option<&'a Result<Outcome, JobError>> {
    match result {
        Ok(outcome) => outcome.images.as_deref(),
        Err(_) => matches!(job, Job::Cluster).then_some(result),
    }
}

/// The record after an attempt.
fn after(before: JobRecord, result: &Result<Outcome, JobError>, now: Timestamp) -> JobRecord {
    match result {
        Ok(outcome) => JobRecord {
            succeeded: Some(outcome.captured.unwrap_or(now)),
            snapshot: outcome.snapshot.as_ref().map(|id| format!("{id:.8}")),
            bytes: Some(outcome.bytes),
            failure: None,
            skipped: None,
        },
        Err(error) => {
            let failure = next_failure(before.failure.as_ref(), error, now);
            let saved = match error.fallback.clone() {
                Some(outcome) => after(before, &Ok(*outcome), now),
                None => before,
            };
            JobRecord { failure: Some(failure), skipped: None, ..saved }
        }
    }
}

pub(super) fn next_failure(earlier: Option<&Failure>, error: &JobError, now: Timestamp) -> Failure {
    Failure {
        since: earlier.map_or(now, |failure| failure.since),
        at: now,
        attempts: earlier.map_or(1, |failure| failure.attempts.saturating_add(1)),
        kind: error.kind,
        message: cut_at(&error.message, MESSAGE_MAX),
    }
}

/// The record after a check. Only a successful check of all data shows that damage is gone: another
/// one may have missed the target, or have begun before the damage was found.
fn after_check(
    before: JobRecord,
    reads_all: bool,
    result: &Result<Outcome, JobError>,
    now: Timestamp,
) -> JobRecord {
    let Some(damage) = before.failure.clone().filter(|_| is_damaged(&before)) else {
        return after(before, result, now);
    };
    if result.is_ok() && !reads_all {
        return before;
    }

    let mut record = after(before, result, now);
    if let Some(failure) = record.failure.as_mut().filter(|new| new.kind != FailureKind::Damaged) {
        (failure.kind, failure.message) = (damage.kind, damage.message);
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_good_check_of_all_data_clears_damage() {
        let now = Timestamp::UNIX_EPOCH;
        let failed = |kind| Err(JobError::new(kind, "why".to_owned()));
        let damaged = after_check(JobRecord::default(), false, &failed(FailureKind::Damaged), now);
        let stays =
            |reads_all, result| is_damaged(&after_check(damaged.clone(), reads_all, &result, now));

        assert!(stays(false, Ok(Outcome::default())));
        assert!(stays(true, failed(FailureKind::Target)));
        assert!(!stays(true, Ok(Outcome::default())));
    }

    #[test]
    fn failures_are_counted_until_a_success_and_keep_the_last_one() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let saved = Ok(Outcome { snapshot: Some("0123456789".to_owned()), ..Outcome::default() });
        let failed = Err(JobError::new(FailureKind::Target, "x".repeat(9_999)));

        let record = after(JobRecord::default(), &saved, at(1));
        let record = after(after(record, &failed, at(2)), &failed, at(3));
        let failure = record.failure.clone().unwrap();

        assert_eq!((record.succeeded, record.snapshot.as_deref()), (Some(at(1)), Some("01234567")));
        assert_eq!((failure.since, failure.at, failure.attempts), (at(2), at(3), 2));
        assert_eq!(failure.message.chars().count(), MESSAGE_MAX);
        assert_eq!(after(record, &saved, at(4)).failure, None);
    }
}
