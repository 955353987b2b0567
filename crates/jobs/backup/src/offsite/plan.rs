//! The jobs of a cluster, and which of them are due. Pure.
//!
//! Backups come in rounds. Each round saves everything that existed at its start, so the cluster's
//! state in a round knows all volumes of that round. A job is due until it has succeeded in the
//! current round. A new volume joins the current round after some minutes, and the state is then
//! saved again. A volume that a database has switched to has its data already, so it doesn't wait.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use pontoon_backup_types::{
    BackupSettings, FailureKind, JOB_CHECK, JOB_CLUSTER, JOB_IMAGES, JOB_NODE_PREFIX, JOB_PRUNE,
    JOB_VERIFY, JobRecord, RestoreRecord,
};
use pontoon_cache::Cache;
use pontoon_data_wire::backup::requests::JOBS_PER_NODE;
use pontoon_diagnosis::backup::jobs;
use pontoon_model::node_state::NodeExt;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::Stack;
use pontoon_volumes::backup_sets::{BackupSet, BackupVolume, BackupVolumes};

use super::commands::is_meant;
use super::verify::rules::ClusterTest;

/// The most jobs at the same time, in the whole cluster.
const JOBS_MAX: usize = 8;

/// The pause after the first failure, which doubles up to the longest one.
const RETRY_FIRST: SignedDuration = SignedDuration::from_secs(30);
const RETRY_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The pause after a check has first found damage, in which the backups that heal it begin.
const RETRY_HEALED: SignedDuration = SignedDuration::from_mins(1);
/// The longest time for which damage holds up the prunes.
const DAMAGE_HOLD_MAX: SignedDuration = SignedDuration::from_hours(3 * 24);
/// The pause after three checks have found damage. The next one reads all data.
const RETRY_DAMAGED: SignedDuration = SignedDuration::from_hours(24);
/// The least time between two prunes, and between two checks. Both are a little short of a day and
/// a week, so that they do not slip to the next round.
const PRUNE_INTERVAL: SignedDuration = SignedDuration::from_hours(20);
const CHECK_INTERVAL: SignedDuration = SignedDuration::from_hours(7 * 24 - 4);
/// The age at which a new volume is first saved. Its application has set itself up by then.
const FIRST_BACKUP_DELAY: SignedDuration = SignedDuration::from_mins(5);
/// How far another manager's clock may be ahead. A later time is that of a wrong clock.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

#[derive(Clone, Debug)]
pub(super) enum Job {
    /// The cluster state and its images, which have a record each.
    Cluster,
    /// The records of a node's engine. Once there is a snapshot, an empty one has to follow it.
    Node {
        name: String,
        has_snapshot: bool,
    },
    Volumes(BackupSet),
    /// A test restore of the cluster state and its images.
    Verify,
    Prune,
    Check {
        reads_all: bool,
    },
}

/// Where the record of a job is.
pub(super) enum RecordPlace<'a> {
    /// In this entry of the status.
    Status(String),
    /// In each volume of the set.
    Volumes(&'a BackupSet),
}

impl Job {
    pub(super) fn record_place(&self) -> RecordPlace<'_> {
        RecordPlace::Status(match self {
            Self::Cluster => JOB_CLUSTER.to_owned(),
            Self::Node { name, .. } => format!("{JOB_NODE_PREFIX}{name}"),
            Self::Volumes(set) => return RecordPlace::Volumes(set),
            Self::Verify => JOB_VERIFY.to_owned(),
            Self::Prune => JOB_PRUNE.to_owned(),
            Self::Check { .. } => JOB_CHECK.to_owned(),
        })
    }

    /// The node that runs it; `None` for the manager itself.
    pub(super) fn node(&self) -> Option<&str> {
        match self {
            Self::Node { name, .. } => Some(name),
            Self::Volumes(set) => Some(&set.node),
            _ => None,
        }
    }

    /// What it is about. No two running jobs have a subject in common.
    pub(super) fn subjects(&self) -> Vec<String> {
        match self.record_place() {
            RecordPlace::Status(entry) => vec![entry],
            RecordPlace::Volumes(set) => {
                set.volumes.iter().map(|(volume, _)| volume.saved.claim.to_string()).collect()
            }
        }
    }

    /// Whether it may start beside these jobs. A prune locks the repository, so it runs alone.
    pub(super) fn fits_beside<'a>(&self, running: impl Iterator<Item = &'a Self>) -> bool {
        let (subjects, running) = (self.subjects(), Vec::from_iter(running));
        let excludes = |other: &&Self| {
            matches!(self, Self::Prune)
                || matches!(other, Self::Prune)
                || other.subjects().iter().any(|subject| subjects.contains(subject))
        };
        let on_node = running.iter().filter(|other| other.node() == self.node()).count();
        running.len() < JOBS_MAX && on_node < JOBS_PER_NODE && !running.iter().any(excludes)
    }
}

/// Something that is saved, since when it exists, and how that has fared.
#[derive(Clone, Debug)]
struct Subject {
    created: Timestamp,
    /// Whether a database switched to it at `created`. Earlier backups have an unfinished copy.
    is_switched: bool,
    record: JobRecord,
}

impl Subject {
    fn is_ripe(&self, now: Timestamp) -> bool {
        let delay = if self.is_switched { SignedDuration::ZERO } else { FIRST_BACKUP_DELAY };
        now.duration_since(self.created) >= delay
    }

    fn lacks_first_backup(&self) -> bool {
        self.record.succeeded.is_none_or(|at| self.is_switched && at < self.created)
    }
}

/// A database's change to another volume, by an upgrade, a restore, an import or a clone.
struct Switch {
    namespace: String,
    volume: String,
    at: Timestamp,
}

impl Switch {
    /// The last switch of each database of a stack, once its server has been replaced.
    fn of(stack: &Stack) -> Vec<Self> {
        let name = stack.full_name();
        let is_settled = stack.status.phase.is_some_and(DeploymentPhase::is_final);
        let switches = stack.spec.version.controls.databases.values().filter_map(|record| {
            let at = record.previous.as_ref()?.switched_at;
            let volume = format!("{}_{}", name.name, record.data.as_ref()?.volume);
            Some(Self { namespace: name.namespace.clone(), volume, at })
        });
        switches.filter(|switch| is_settled && stack.status.since >= Some(switch.at)).collect()
    }
}

/// For each node, when the last volume was created that has joined the current round.
struct Newcomers(BTreeMap<String, Timestamp>);

impl Newcomers {
    /// Whether a job has to run for them. A restore knows only the volumes in the cluster's state.
    fn need(&self, job: &Job, subjects: &[Subject], now: Timestamp) -> bool {
        subjects.iter().any(|subject| {
            let succeeded = subject.record.succeeded.as_ref();
            match job {
                Job::Volumes(_) => subject.lacks_first_backup() && subject.is_ripe(now),
                Job::Node { name, .. } => succeeded < self.0.get(name),
                _ => succeeded < self.0.values().max(),
            }
        })
    }
}

/// All jobs of a cluster.
pub(super) struct Plan {
    /// The cluster's state comes first.
    backups: Vec<(Job, Vec<Subject>)>,
    prune: JobRecord,
    check: JobRecord,
    cluster_test: ClusterTest,
    /// When the test of a restore has last met damage.
    test_damage: Option<Timestamp>,
    /// Whether a prune has to wait, because a node may have been restored from a VM snapshot.
    pub is_prune_held: bool,
    /// The volumes that no node can read, with the reason.
    pub unreachable: Vec<(BackupVolume, &'static str)>,
}

impl Plan {
    pub(super) fn of(cache: &Cache) -> Self {
        let mut records = jobs(cache);
        let mut subject = |job: &str, created: Timestamp| Subject {
            created,
            is_switched: false,
            record: records.remove(job).unwrap_or_default(),
        };
        let [cluster, images, prune, check] =
            [JOB_CLUSTER, JOB_IMAGES, JOB_PRUNE, JOB_CHECK].map(|job| subject(job, Timestamp::MIN));
        let cluster_test = ClusterTest {
            record: subject(JOB_VERIFY, Timestamp::MIN).record,
            saved: images.record.succeeded,
        };
        // Either record makes the job due, so the backoff after a missing image delays no state.
        let mut backups = vec![(Job::Cluster, vec![cluster]), (Job::Cluster, vec![images])];

        for node in cache.list::<Node>(None) {
            let name = node.metadata.name.clone().unwrap_or_default();
            // A ready node takes part in the current round, however new it is: the nodes of a
            // restored cluster are all younger than its first round.
            let created = node.metadata.creation_timestamp.as_ref().filter(|_| !node.is_ready());
            let created = created.map_or(Timestamp::MIN, |it| it.0);
            let subject = subject(&format!("{JOB_NODE_PREFIX}{name}"), created);
            let has_snapshot = subject.record.snapshot.is_some();
            backups.push((Job::Node { name, has_snapshot }, vec![subject]));
        }

        let BackupVolumes { sets, unreachable } = BackupVolumes::of(cache);
        let switches = Vec::from_iter(cache.list::<Stack>(None).flat_map(|it| Switch::of(it)));
        for set in sets {
            let subjects = set.volumes.iter().map(|(volume, _)| {
                let is_its = |it: &&Switch| is_meant(&volume.saved, &it.namespace, &it.volume);
                let switched_at = switches.iter().find(is_its).map(|switch| switch.at);
                Subject {
                    created: switched_at.map_or(volume.created, |at| at.max(volume.created)),
                    is_switched: switched_at.is_some(),
                    record: record_for_retries(volume.record.clone(), set.dump.is_some()),
                }
            });
            let subjects = subjects.collect();
            backups.push((Job::Volumes(set), subjects));
        }

        let volumes = cache.list::<PersistentVolume>(None);
        let failures = volumes.filter_map(|volume| RestoreRecord::of(volume).failure);
        let failures = failures.chain(cluster_test.record.failure.clone());
        let damaged = failures.filter(|failure| failure.kind == FailureKind::Damaged);
        let test_damage = damaged.map(|failure| failure.at).max();
        Self {
            backups,
            prune: prune.record,
            check: check.record,
            cluster_test,
            test_damage,
            unreachable,
            is_prune_held: false,
        }
    }

    /// All jobs that save something.
    pub(super) fn into_backups(self) -> Vec<Job> {
        distinct_jobs(self.backups)
    }

    fn newcomers(&self, round: Timestamp, now: Timestamp) -> Newcomers {
        let mut newest = BTreeMap::new();
        for (job, subjects) in &self.backups {
            let Job::Volumes(set) = job else { continue };
            for subject in subjects.iter().filter(|new| new.created > round && new.is_ripe(now)) {
                let created = newest.entry(set.node.clone()).or_insert(subject.created);
                *created = subject.created.max(*created);
            }
        }
        Newcomers(newest)
    }

    /// The jobs that are due, the most urgent first.
    pub(super) fn due(self, settings: &BackupSettings, now: Timestamp) -> Vec<Job> {
        let round = settings.round(now);
        let is_due = |subject: &Subject| {
            let existed = subject.created <= round || subject.created > now + CLOCK_SKEW;
            // A backup that a user has asked for is retried, too.
            (existed || subject.record.failure.is_some()) && is_pending(&subject.record, round, now)
        };
        let newcomers = self.newcomers(round, now);
        let mut due = self.backups;
        due.retain(|(job, subjects)| {
            let is_held = matches!(job, Job::Volumes(set) if set.is_held);
            let may_run = subjects.iter().all(|it| may_retry(&it.record, settings, now));
            !is_held
                && may_run
                && (subjects.iter().any(is_due) || newcomers.need(job, subjects, now))
        });
        // A job that fails slowly must not keep the others waiting again and again.
        due.sort_by_key(|(_, subjects)| subjects.iter().any(|it| it.record.failure.is_some()));
        if !due.is_empty() {
            return distinct_jobs(due);
        }

        let is_due = |record: &JobRecord, interval: SignedDuration| {
            let is_old =
                |at: Timestamp| at < settings.since || at.duration_until(now).abs() >= interval;
            let is_wanted = is_pending(record, round, now) && record.succeeded.is_none_or(is_old);
            (is_wanted || record.failure.is_some()) && may_retry(record, settings, now)
        };
        let prune_damage = self.prune.failure.as_ref().filter(|_| is_damaged(&self.prune));
        let met = prune_damage.map(|failure| failure.at).max(self.test_damage);
        if awaits_repair(met, &self.check, now) {
            return vec![Job::Check { reads_all: true }];
        }

        // A prune gives up what is lost, so the user first gets time to bring that back.
        let is_damaged = is_damaged(&self.check);
        let since = self.check.failure.as_ref().map_or(now, |failure| failure.since);
        let is_held = is_damaged && now.duration_since(since) < DAMAGE_HOLD_MAX;
        if !is_held && !self.is_prune_held && is_due(&self.prune, PRUNE_INTERVAL) {
            return vec![Job::Prune];
        }
        if is_due(&self.check, CHECK_INTERVAL) {
            return vec![Job::Check { reads_all: is_damaged }];
        }
        Vec::from_iter(self.cluster_test.is_due(settings, now).then_some(Job::Verify))
    }
}

/// The jobs in their order, with only the first [`Job::Cluster`].
fn distinct_jobs(backups: Vec<(Job, Vec<Subject>)>) -> Vec<Job> {
    let mut has_cluster = false;
    let jobs = backups.into_iter().map(|(job, _)| job);
    jobs.filter(|job| !matches!(job, Job::Cluster) || !std::mem::replace(&mut has_cluster, true))
        .collect()
}

/// Whether this record of a job says that it has found damage.
pub(super) fn is_damaged(check: &JobRecord) -> bool {
    check.failure.as_ref().is_some_and(|failure| failure.kind == FailureKind::Damaged)
}

/// Whether no check has looked at the damage that another job has `met`.
fn awaits_repair(met: Option<Timestamp>, check: &JobRecord, now: Timestamp) -> bool {
    check.failure.is_none() && check.succeeded < met.filter(|at| *at <= now)
}

/// Whether a job has yet to succeed in this round, or has failed since.
fn is_pending(record: &JobRecord, round: Timestamp, now: Timestamp) -> bool {
    record.failure.is_some()
        || record
            .succeeded
            .is_none_or(|succeeded| succeeded < round || succeeded > now + CLOCK_SKEW)
}

/// A refused dump waits for the next round only while the volume is still to be dumped. Its record
/// has a success at the time of the failure, because the files were saved instead.
fn record_for_retries(mut record: JobRecord, has_dump: bool) -> JobRecord {
    if let Some(failure) = &mut record.failure
        && record.succeeded == Some(failure.at)
        && !has_dump
    {
        failure.kind = FailureKind::Hook;
    }
    record
}

/// Whether the pause after the last failure is over. New settings end it.
fn may_retry(record: &JobRecord, settings: &BackupSettings, now: Timestamp) -> bool {
    let Some(failure) = &record.failure else { return true };
    let longest = RETRY_MAX.min(SignedDuration::from_secs(settings.every_seconds));
    let pause = match failure.kind {
        FailureKind::Damaged if failure.attempts == 1 => RETRY_HEALED,
        FailureKind::Damaged if failure.attempts == 2 => RETRY_MAX,
        FailureKind::Damaged => RETRY_DAMAGED,
        // Each attempt stops the application three times, so there is one in a round.
        FailureKind::Pause if failure.at < settings.round(now) => SignedDuration::ZERO,
        FailureKind::Pause => SignedDuration::MAX,
        _ => (RETRY_FIRST * (1 << failure.attempts.saturating_sub(1).min(10))).min(longest),
    };

    let has_new_settings = failure.at < settings.since && settings.since <= now;
    has_new_settings || failure.at > now + CLOCK_SKEW || now.duration_since(failure.at) >= pause
}

#[cfg(test)]
mod tests;
