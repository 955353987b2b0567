//! The diagnosis of backups and copies as metrics.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_backup_types::{JOB_NODE_PREFIX, JobRecord, RestoreRecord};
use pontoon_diagnosis::Clock;
use pontoon_diagnosis::backup::Survey;
use pontoon_diagnosis::cause::BackupCause;
use pontoon_manager::view::View;
use pontoon_metrics::series::Output;

use super::{archive, paths};

/// The values of the label `cause`. Each always has a series, so that alerts end.
const CAUSES: [&str; 7] = ["failed", "overdue", "check", "prune", "settings", "copies", "archive"];

fn label(cause: &BackupCause) -> &'static str {
    match cause {
        BackupCause::Failed { .. } | BackupCause::Unreachable(_) => "failed",
        BackupCause::Overdue { .. } | BackupCause::AwaitsRestore => "overdue",
        BackupCause::CheckFailed(_)
        | BackupCause::RestoreFailed(_)
        | BackupCause::ClusterTestFailed(_) => "check",
        BackupCause::PruneFailed(_) => "prune",
        BackupCause::ArchiveBehind { .. }
        | BackupCause::ArchiveHole(_)
        | BackupCause::NoRecoveryWindow(_)
        | BackupCause::BaseBackupFailed(_) => "archive",
        BackupCause::CopiesStopped(_) | BackupCause::NoSecondCopy(_) | BackupCause::SameDisk(_) => {
            "copies"
        }
        BackupCause::InvalidSettings(_)
        | BackupCause::InvalidOption(_)
        | BackupCause::Undecided(_)
        | BackupCause::Unprotected(_) => "settings",
    }
}

fn write_paths(view: &View, out: &mut Output<'_>) {
    let writable = paths::list_recorded(&view.read());
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for path in paths::unsaved(&writable) {
        *counts.entry(&path.node).or_default() += 1;
    }

    let help =
        "Number of writable paths outside volume claims that are not backed up or opted out.";
    out.gauges("pontoon_backup_unsaved_paths", help, |family| {
        for (node, count) in &counts {
            family.add(&[("node", *node)], *count);
        }
    });
}

fn write_restores(survey: &Survey, out: &mut Output<'_>) {
    let mut write = |name: &str, help: &str, value: fn(&RestoreRecord) -> Option<f64>| {
        out.gauges(name, help, |family| {
            for volume in &survey.volumes {
                let labels = [("namespace", &*volume.namespace), ("name", &*volume.claim)];
                value(&volume.restore).into_iter().for_each(|value| family.add(&labels, value));
            }
        });
    };
    write(
        "pontoon_backup_last_restore_timestamp_seconds",
        "When a volume's backup last passed a test restore.",
        |record| record.restored.map(|time| time.as_second() as f64),
    );
    write("pontoon_backup_last_restore_duration_seconds", "How long that took.", |record| {
        record.seconds.map(|seconds| seconds as f64)
    });
}

pub fn write_metrics(view: &View, out: &mut Output<'_>) {
    let survey = Survey::of(&view.read(), &Clock::new(Timestamp::now().as_second()));

    let is_enabled = survey.settings.as_ref().is_some_and(|settings| !settings.is_off);
    out.gauge("pontoon_backup_enabled", "Whether backups are scheduled.", u64::from(is_enabled));
    let exposures = survey.settings.as_ref().map_or(0, |settings| settings.exposure().len());
    let help = "Whether a node could read or delete the backups of other nodes.";
    out.gauge("pontoon_backup_exposed", help, u64::from(exposures > 0));
    let help = "Number of volumes that have no copies or backups, and have not opted out.";
    out.gauge("pontoon_backup_unprotected_volumes", help, survey.unprotected().count());
    out.gauges(
        "pontoon_backup_problems",
        "Number of current problems with backups and volume copies.",
        |family| {
            for cause in CAUSES {
                let count = survey.problems().filter(|(_, found)| label(found) == cause).count();
                family.add(&[("cause", cause)], count);
            }
        },
    );

    write_paths(view, out);
    write_restores(&survey, out);
    archive::status::write_metrics(&view.read(), out);

    let is_idle_node = |job: &str, record: &JobRecord| {
        job.starts_with(JOB_NODE_PREFIX) && record.snapshot.is_none() && record.failure.is_none()
    };
    let jobs = survey.jobs.iter().filter(|(job, record)| !is_idle_node(job, record));
    let jobs = jobs.map(|(job, record)| match job.strip_prefix(JOB_NODE_PREFIX) {
        Some(node) => (["node", "", node], record),
        None => ([job.as_str(), "", ""], record),
    });
    let volumes = survey.volumes.iter();
    let volumes =
        volumes.map(|it| (["volume", it.namespace.as_str(), it.claim.as_str()], &it.record));
    let records: Vec<([&str; 3], &JobRecord)> = jobs.chain(volumes).collect();

    let mut write = |name: &str, help: &str, value: fn(&JobRecord) -> Option<f64>| {
        out.gauges(name, help, |family| {
            for ([kind, namespace, name], record) in &records {
                let labels = [("kind", *kind), ("namespace", *namespace), ("name", *name)];
                value(record).into_iter().for_each(|value| family.add(&labels, value));
            }
        });
    };
    write(
        "pontoon_backup_last_success_timestamp_seconds",
        "When a job last succeeded.",
        |record| record.succeeded.map(|time| time.as_second() as f64),
    );
    write("pontoon_backup_size_bytes", "Bytes that a job last backed up or checked.", |record| {
        record.bytes.map(|bytes| bytes as f64)
    });
    write(
        "pontoon_backup_failed_attempts",
        "Failed attempts since a job last succeeded.",
        |record| {
            let attempts = record.failure.as_ref().map(|failure| f64::from(failure.attempts));
            attempts.or(record.succeeded.map(|_| 0.0))
        },
    );
}
