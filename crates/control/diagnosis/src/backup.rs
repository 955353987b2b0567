//! Why backups or copies have stopped, and which volumes have neither.

pub mod archives;
mod offers;
pub mod paths;
mod pod_options;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_backup_types::{
    ArchiveRecord, BackupSettings, ClaimOptions, Failure, JOB_CHECK, JOB_CLUSTER, JOB_IMAGES,
    JOB_NODE_PREFIX, JOB_PRUNE, JOB_VERIFY, JobRecord, RestoreRecord, VerifyScope,
};
use pontoon_cache::{Cache, Key};
use pontoon_controllers::volumes::volumes_named_by;
use pontoon_model::docker_volumes::recorded_name;
use pontoon_model::names::{
    ANNOTATION_BACKUP_STATUS, ANNOTATION_COPIES, ANNOTATION_COPIES_STATUS,
    ANNOTATION_DAILY_SNAPSHOT_STATUS, ANNOTATION_DOCKER_NAME, BACKUP_SETTINGS_NAME,
    BACKUP_STATUS_NAME, NAMESPACE_SYSTEM, RESTORE_STATUS_NAME,
};
use pontoon_model::object::Object;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::replicated::is_replicated;
use pontoon_model::resource::{CONFIG_MAPS, PERSISTENT_VOLUMES};
use pontoon_model::volumes::volume_name;
use serde::Serialize;

pub use self::offers::dump_offers;
use crate::cause::{BackupCause, Cause, Saved};
use crate::clock::Clock;
use crate::finding::{Finding, Show, State};
use crate::words::seconds;

/// How long a daily snapshot counts as a second copy. One missed day is no reason for an alert.
const DAILY_SNAPSHOT_SECONDS: i64 = 2 * 86_400;

/// What keeps the data of a volume if its disk is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Protection {
    /// It is backed up, or will be in the next round.
    Backups,
    /// It is only copied to other nodes.
    Copies,
    /// Nothing, and its claim says that this is intended.
    OptedOut,
    Unprotected,
}

/// The diagnosis of one volume.
#[derive(Clone, Debug)]
pub struct VolumeBackups {
    pub namespace: String,
    pub claim: String,
    pub docker_name: Option<String>,
    pub protection: Protection,
    pub record: JobRecord,
    pub restore: RestoreRecord,
    pub findings: Vec<Finding>,
}

/// The diagnosis of the whole cluster.
#[derive(Clone, Debug)]
pub struct Survey {
    /// `None` if backups were never set up, or their settings are invalid.
    pub settings: Option<BackupSettings>,
    /// The records of all but the volumes.
    pub jobs: BTreeMap<String, JobRecord>,
    /// The findings about these jobs.
    pub findings: Vec<Finding>,
    pub volumes: Vec<VolumeBackups>,
}

fn config_map<'c>(cache: &'c Cache, name: &str) -> Option<&'c Object> {
    Some(&cache.entry(&Key::new(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), name))?.object)
}

/// The settings, if there are valid ones.
pub fn settings(cache: &Cache) -> Option<BackupSettings> {
    BackupSettings::read(config_map(cache, BACKUP_SETTINGS_NAME)?).ok()
}

/// The records of all jobs but those of volumes.
pub fn jobs(cache: &Cache) -> BTreeMap<String, JobRecord> {
    config_map(cache, BACKUP_STATUS_NAME).map(JobRecord::all_in).unwrap_or_default()
}

/// The entry that the status of a restore gets when all is back, or waits for a person.
pub const RESTORE_SETTLED_KEY: &str = "settled";

/// Whether a restore of the whole cluster is under way.
pub fn is_restoring(cache: &Cache) -> bool {
    let status = config_map(cache, RESTORE_STATUS_NAME).and_then(|status| status.value().ok());
    status.is_some_and(|status| status["data"].get(RESTORE_SETTLED_KEY).is_none())
}

impl Survey {
    pub fn of(cache: &Cache, clock: &Clock) -> Self {
        let settings = settings(cache);
        let volumes = cache.list::<PersistentVolumeClaim>(None).filter_map(|claim| {
            let volume = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
            let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
            (owner.uid == claim.metadata.uid)
                .then(|| of_claim(cache, settings.as_ref(), claim, volume, clock))
        });
        let volumes = volumes.map(|volume| pod_options::with_mistakes(cache, volume));
        let volumes = volumes.collect();
        Self { settings, jobs: jobs(cache), findings: of_cluster(cache, clock), volumes }
    }

    /// All findings that are failures, each with its volume if it has one.
    pub fn problems(&self) -> impl Iterator<Item = (Option<&VolumeBackups>, &BackupCause)> {
        let of_volumes = self
            .volumes
            .iter()
            .flat_map(|volume| volume.findings.iter().map(move |finding| (Some(volume), finding)));
        let all = self.findings.iter().map(|finding| (None, finding)).chain(of_volumes);
        all.filter_map(|(volume, finding)| match &finding.cause {
            Cause::Backup(cause) if finding.is_problem && cause.is_failure() => {
                Some((volume, cause))
            }
            _ => None,
        })
    }

    pub fn unprotected(&self) -> impl Iterator<Item = &VolumeBackups> {
        self.volumes.iter().filter(|volume| volume.protection == Protection::Unprotected)
    }
}

/// One note for all volumes that have neither copies nor backups. It includes new volumes, which
/// aren't problems yet.
pub fn unprotected(count: usize) -> Option<Finding> {
    (count > 0).then(|| finding(State::Fine, BackupCause::Unprotected(count)))
}

/// What is wrong with the backups of all but the volumes.
pub fn of_cluster(cache: &Cache, clock: &Clock) -> Vec<Finding> {
    let settings = match config_map(cache, BACKUP_SETTINGS_NAME).map(BackupSettings::read) {
        Some(Ok(settings)) if !settings.is_off => settings,
        Some(Err(why)) => return vec![finding(State::Failing, BackupCause::InvalidSettings(why))],
        _ => return Vec::new(),
    };
    if is_restoring(cache) {
        return vec![finding(State::Warning, BackupCause::AwaitsRestore)];
    }

    let mut jobs = jobs(cache);
    let mut take = |job: &str| jobs.remove(job).unwrap_or_default();
    let (check, prune) = (take(JOB_CHECK).failure, take(JOB_PRUNE).failure);
    let test = take(JOB_VERIFY).failure;
    let unsupported = take(archives::JOB_ARCHIVES).failure;
    let mut saved = vec![(Saved::Cluster, take(JOB_CLUSTER)), (Saved::Images, take(JOB_IMAGES))];
    saved.extend(jobs.into_iter().filter_map(|(job, record)| {
        let node = job.strip_prefix(JOB_NODE_PREFIX).filter(|node| cache.node(node).is_some())?;
        let has_containers = record.snapshot.is_some() || record.failure.is_some();
        has_containers.then(|| (Saved::Node(node.to_owned()), record))
    }));

    let stopped =
        |(saved, record): (Saved, JobRecord)| stopped(&settings, saved, &record, None, clock);
    let mut findings: Vec<Finding> = saved.into_iter().filter_map(stopped).collect();
    findings.extend(check.map(|it| failed(State::Failing, it, BackupCause::CheckFailed)));
    findings.extend(prune.map(|it| failed(State::Warning, it, BackupCause::PruneFailed)));
    findings.extend(test.map(|test| failed(State::Warning, test, BackupCause::ClusterTestFailed)));
    findings.extend(unsupported.and_then(|failure| archives::unsupported(failure, clock)));
    findings.extend(paths::problems(cache).map(|cause| finding(State::Warning, cause)));
    findings
}

/// Whether this is the second volume of a database with a standby. The database's backups are all
/// recorded on its first one, while that exists.
pub fn is_peer_volume(cache: &Cache, volume: &PersistentVolume) -> bool {
    cache.list::<PostgresPair>(None).any(|pair| {
        pair.names_volume(&pair.spec.peer, volume)
            && !volumes_named_by(cache, pair, &pair.spec.home).is_empty()
    })
}

/// `volume` is the one that is bound to the claim.
pub fn of_claim(
    cache: &Cache,
    settings: Option<&BackupSettings>,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    clock: &Clock,
) -> VolumeBackups {
    if is_peer_volume(cache, volume) {
        let backups = of_volume(None, claim, volume, clock);
        return VolumeBackups { protection: Protection::Copies, ..backups };
    }
    of_volume(settings, claim, volume, clock)
}

fn of_volume(
    settings: Option<&BackupSettings>,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    clock: &Clock,
) -> VolumeBackups {
    let options = ClaimOptions::of(claim);
    let record = JobRecord::of_volume(volume, ANNOTATION_BACKUP_STATUS);
    let annotations = claim.metadata.annotations.as_ref();
    let has_schedule = annotations.is_some_and(|all| all.contains_key(ANNOTATION_COPIES));
    let schedule = JobRecord::of_volume(volume, ANNOTATION_COPIES_STATUS);
    let copies = schedule.failure.filter(|_| has_schedule);

    // In a cluster of one node, the snapshots are on the volume's own disk.
    let leaves_node = has_schedule && copies.is_none() && schedule.skipped.is_none();
    let is_copied = leaves_node || is_replicated(volume);
    let mut protection = match (is_copied, options.is_opted_out) {
        (true, _) => Protection::Copies,
        (false, true) => Protection::OptedOut,
        (false, false) => Protection::Unprotected,
    };
    let daily = JobRecord::of_volume(volume, ANNOTATION_DAILY_SNAPSHOT_STATUS);
    let lacks_snapshot =
        || clock.has_passed(daily.succeeded.map(Timestamp::as_second), DAILY_SNAPSHOT_SECONDS);
    let mut findings = Vec::new();
    if let Some(settings) = settings.filter(|it| !it.is_off && !options.is_opted_out) {
        let succeeded = record.succeeded.map(Timestamp::as_second);
        if record.skipped.is_none() || !clock.has_passed(succeeded, settings.overdue_seconds()) {
            protection = Protection::Backups;
        }

        let created = [&claim.metadata, &volume.metadata].map(|it| seconds(&it.creation_timestamp));
        let stopped = stopped(settings, Saved::Volume, &record, created[0].max(created[1]), clock);
        findings.extend(match (record.skipped.clone().map(BackupCause::Unreachable), stopped) {
            (Some(cause), Some(it)) => Some(finding(State::Warning, cause).since(it.since)),
            (Some(cause), None) => Some(finding(State::Fine, cause)),
            (None, stopped) => stopped,
        });
        let test = RestoreRecord::of(volume).failure;
        let test = test.filter(|_| options.verify != VerifyScope::Nothing);
        findings.extend(test.map(|test| failed(State::Warning, test, BackupCause::RestoreFailed)));
        let archive = ArchiveRecord::of(volume);
        findings.extend(archive.iter().flat_map(|record| archives::findings(record, clock)));
        let mistake = options.mistake.map(BackupCause::InvalidOption);
        findings.extend(mistake.map(|cause| finding(State::Warning, cause)));
        // Of the volumes with backups, only those on that node have a record of daily snapshots.
        if settings.same_disk_node.is_some() && !has_schedule && lacks_snapshot() {
            let missing = |failure| failed(State::Warning, failure, BackupCause::SameDisk);
            findings.extend(daily.failure.map(missing));
        }
    } else if protection == Protection::Unprotected && !has_schedule {
        if lacks_snapshot() {
            let missing = |failure| failed(State::Warning, failure, BackupCause::NoSecondCopy);
            findings.extend(daily.failure.map(missing));
        } else {
            protection = Protection::Copies;
        }
    }
    findings.extend(copies.map(|it| failed(State::Warning, it, BackupCause::CopiesStopped)));

    // The application still works, so nothing about its volume is more than a warning.
    let as_warning = |finding: Finding| {
        let finding = Finding { state: finding.state.max(State::Warning), ..finding };
        finding.read_from(PERSISTENT_VOLUMES)
    };
    let name_in_class =
        || Some(&**claim.metadata.annotations.as_ref()?.get(ANNOTATION_DOCKER_NAME)?);
    VolumeBackups {
        namespace: claim.metadata.namespace.clone().unwrap_or_default(),
        claim: claim.metadata.name.clone().unwrap_or_default(),
        docker_name: recorded_name(volume).or_else(name_in_class).map(str::to_owned),
        protection,
        record,
        restore: RestoreRecord::of(volume),
        findings: findings.into_iter().map(as_warning).collect(),
    }
}

/// Whether the backups of something that exists since `created` fail, or are overdue.
fn stopped(
    settings: &BackupSettings,
    saved: Saved,
    record: &JobRecord,
    created: Option<i64>,
    clock: &Clock,
) -> Option<Finding> {
    if let Some(failure) = record.failure.clone() {
        let kind = failure.kind;
        let cause = |message| BackupCause::Failed { saved, kind, message };
        return Some(failed(State::Failing, failure, cause));
    }

    let (newest, limit) = (record.succeeded, settings.overdue_seconds());
    let since = newest.map(Timestamp::as_second).max(created).max(Some(settings.since.as_second()));
    clock.has_passed(since, limit).then(|| {
        finding(State::Failing, BackupCause::Overdue { saved, newest })
            .since(since.map(|since| since + limit))
    })
}

fn failed(state: State, failure: Failure, cause: impl FnOnce(String) -> BackupCause) -> Finding {
    finding(state, cause(failure.message)).since(Some(failure.since.as_second()))
}

fn finding(state: State, cause: BackupCause) -> Finding {
    Finding::new(state, Show::Events, Cause::Backup(cause))
}

#[cfg(test)]
mod tests {
    use pontoon_backup_types::Retention;
    use pontoon_model::names::ANNOTATION_BACKUP;
    use serde_json::{Value, json};

    use super::*;

    const HOUR: i64 = 3_600;

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * HOUR).unwrap()
    }

    /// The diagnosis at the hour 100 of a volume from the hour 0. Backups are daily.
    fn diagnose(is_on: bool, of_claim: Value, backups: Value, copies: Value) -> String {
        let settings = BackupSettings {
            isolation: None,
            same_disk_node: None,
            target: "/mnt/backups".to_owned(),
            every_seconds: 24 * HOUR,
            start: at(0),
            since: at(0),
            keep: Retention::default(),
            verify_seconds: 0,
            is_off: !is_on,
        };
        let records = json!({
            ANNOTATION_BACKUP_STATUS: backups.to_string(),
            ANNOTATION_COPIES_STATUS: copies.to_string(),
        });
        let object = |annotations| json!({"metadata": {"annotations": annotations}});
        let claim = serde_json::from_value(object(of_claim)).unwrap();
        let volume = serde_json::from_value(object(records)).unwrap();

        let found = of_volume(Some(&settings), &claim, &volume, &Clock::new(100 * HOUR));
        let findings = found.findings.iter().map(|finding| {
            format!(" | {}{}", if finding.is_problem { "! " } else { "" }, finding.cause.sentence())
        });
        format!("{:?}{}", found.protection, findings.collect::<String>())
    }

    #[test]
    fn a_backup_that_fails_or_is_late_is_a_problem() {
        let failure = json!({"since": at(99), "at": at(99), "attempts": 1, "kind": "target", "message": "full"});
        for (record, expected) in [
            (json!({"succeeded": at(65)}), "Backups"),
            (
                json!({"succeeded": at(64)}),
                "Backups | ! The backup of the volume is overdue: the last one is from 1970-01-03 16:00 UTC",
            ),
            (json!({}), "Backups | ! The first backup of the volume is overdue"),
            (
                json!({"succeeded": at(90), "failure": failure}),
                "Backups | ! The backup of the volume has failed: full",
            ),
            (json!({"skipped": "no pod"}), "Unprotected | ! The volume is not backed up: no pod"),
            (
                json!({"succeeded": at(90), "skipped": "no pod"}),
                "Backups | The volume is not backed up: no pod",
            ),
            (
                json!({"succeeded": at(90), "skipped": "no pod", "failure": failure}),
                "Backups | ! The volume is not backed up: no pod",
            ),
        ] {
            assert_eq!(diagnose(true, json!({}), record, json!({})), expected);
        }
    }

    #[test]
    fn snapshots_on_the_only_node_are_no_problem_and_no_second_copy() {
        let hourly = || json!({ANNOTATION_COPIES: "every=1h"});
        assert_eq!(diagnose(false, hourly(), json!({}), json!({})), "Copies");
        assert_eq!(
            diagnose(false, hourly(), json!({}), json!({"skipped": "alone"})),
            "Unprotected"
        );
    }

    #[test]
    fn a_volume_without_a_recent_daily_snapshot_is_reported() {
        let diagnose = |of_claim: Value, daily: Value| {
            let object = |annotations| json!({"metadata": {"annotations": annotations}});
            let claim = serde_json::from_value(object(of_claim)).unwrap();
            let records = json!({ANNOTATION_DAILY_SNAPSHOT_STATUS: daily.to_string()});
            let volume = serde_json::from_value(object(records)).unwrap();
            let found = of_volume(None, &claim, &volume, &Clock::new(100 * HOUR));
            let reported = found.findings.iter().filter(|it| it.is_problem).count();
            let protection = found.protection;

            let jobs = BTreeMap::new();
            let survey =
                Survey { settings: None, jobs, findings: Vec::new(), volumes: vec![found] };
            assert_eq!(survey.problems().count(), 0, "`backup status` must not fail");
            (protection, reported)
        };
        let failure = json!({"since": at(99), "at": at(99), "attempts": 1, "kind": "pause", "message": "busy"});
        let after = |hour| json!({"succeeded": at(hour), "failure": failure});

        assert_eq!(diagnose(json!({}), json!({})), (Protection::Unprotected, 0));
        assert_eq!(diagnose(json!({}), after(53)), (Protection::Copies, 0));
        assert_eq!(diagnose(json!({}), after(52)), (Protection::Unprotected, 1));
        let scratch = json!({ANNOTATION_BACKUP: "false"});
        assert_eq!(diagnose(scratch, after(52)), (Protection::OptedOut, 0));
    }

    #[test]
    fn backups_on_the_same_disk_are_no_second_copy() {
        let failure = json!({"since": at(99), "at": at(99), "attempts": 1, "kind": "node", "message": "alone"});
        let records = json!({
            ANNOTATION_BACKUP_STATUS: json!({"succeeded": at(99)}).to_string(),
            ANNOTATION_DAILY_SNAPSHOT_STATUS: json!({"failure": failure}).to_string(),
        });
        let volume = serde_json::from_value(json!({"metadata": {"annotations": records}})).unwrap();
        let causes = |node: Option<&str>| {
            let settings = json!({"target": "/backups", "everySeconds": 24 * HOUR, "start": at(0),
                "since": at(0), "keep": {}, "sameDiskNode": node});
            let settings = serde_json::from_value(settings).unwrap();
            let claim = PersistentVolumeClaim::default();
            let found = of_volume(Some(&settings), &claim, &volume, &Clock::new(100 * HOUR));
            Vec::from_iter(found.findings.iter().map(|finding| finding.cause.sentence()))
        };

        assert!(causes(Some("a")).concat().contains("on the same disk and alone"));
        assert_eq!(causes(None), [""; 0]);
    }

    #[test]
    fn only_a_volume_with_a_schedule_has_copies_that_stop() {
        let none = || json!({});
        let copied = || json!({ANNOTATION_COPIES: "every=1h"});
        let failure = json!({"since": at(99), "at": at(99), "attempts": 1, "kind": "node", "message": "full"});
        let stopped = || json!({"failure": failure});

        assert_eq!(diagnose(false, none(), stopped(), stopped()), "Unprotected");
        assert_eq!(diagnose(true, json!({ANNOTATION_BACKUP: "false"}), none(), none()), "OptedOut");
        assert_eq!(diagnose(false, copied(), none(), none()), "Copies");
        assert_eq!(
            diagnose(false, copied(), none(), stopped()),
            "Unprotected | ! Snapshots of the volume have stopped: full"
        );
    }
}
