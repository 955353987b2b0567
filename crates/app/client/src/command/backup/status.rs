//! `pontoon backup status`, and the line about backups in `pontoon status`.

use std::process::ExitCode;

use jiff::SignedDuration;
use pontoon_admin_types::data::backup_status::{
    BackupStatus, BackupSummary, PathStatus, TestRestore, VolumeStatus,
};
use pontoon_admin_types::databases::RecoveryStatus;
use pontoon_backup_types::{
    FailureKind, JOB_CHECK, JOB_CLUSTER, JOB_IMAGES, JOB_NODE_PREFIX, JOB_PRUNE, JOB_VERIFY,
    JobRecord, Retention,
};

use crate::cli::OutputFormat;
use crate::client::Whole;
use crate::command::volume::cells::{age, cell, size};
use crate::output::{self, TextTable};

/// The most users that a cell names.
const USERS_MAX: usize = 2;

/// The line in `pontoon status`.
pub(crate) fn summary(backups: &BackupSummary) -> String {
    let target = cell(backups.target.as_ref());
    let (state, advice) = match (backups.enabled, backups.last) {
        (true, _) if backups.partial => match backups.unsaved {
            0 => ("on".to_owned(), ""),
            1 => ("on, but 1 of your volumes is not backed up".to_owned(), ""),
            count => (format!("on, but {count} of your volumes are not backed up"), ""),
        },
        (false, _) if backups.partial => ("off".to_owned(), "; an administrator can turn them on"),
        (true, None) => (format!("none yet in {target}"), ""),
        (true, last) => {
            let age = age(last);
            let incomplete = |volumes: &str| {
                format!(
                    "incomplete in {target}: the cluster state was backed up {age} ago, but \
                     {volumes} not backed up"
                )
            };
            let state = match backups.unsaved {
                0 => format!("{age} old: {target}"),
                1 => incomplete("1 volume is"),
                count => incomplete(&format!("{count} volumes are")),
            };
            (state, "")
        }
        (false, _) if backups.target.is_none() => {
            ("none".to_owned(), "; run `pontoon backup setup TARGET` to set up backups")
        }
        (false, _) if backups.is_rehearsal => (
            "off in this rehearsal".to_owned(),
            "; to back up during the drill, set up another target. To end the drill, run `pontoon \
             backup rehearsal promote`",
        ),
        (false, _) => ("off".to_owned(), "; run `pontoon backup setup` to turn them on"),
    };
    let note = backups.note.as_ref().map(|note| format!("; {note}"));
    let paths = match backups.unsaved_paths {
        _ if !backups.enabled => String::new(),
        0 => String::new(),
        1 => "; 1 writable path is not backed up".to_owned(),
        count => format!("; {count} writable paths are not backed up"),
    };
    format!("{state}{paths}{}{advice}", note.unwrap_or_default())
}

/// Prints the status. The exit code says whether there is a problem.
pub(super) fn print(
    output: OutputFormat,
    response: &Whole<BackupStatus>,
) -> anyhow::Result<ExitCode> {
    let status = &response.known;
    let code = if status.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    if matches!(output, OutputFormat::Json | OutputFormat::Yaml) {
        return output::print_document(output, response.document()).map(|()| code);
    }

    let mut lines = vec![("Backups", summary(&status.summary))];
    if let Some(settings) = status.settings.get().filter(|_| status.summary.enabled) {
        let (every_seconds, keep) = settings.schedule();
        let next = status.summary.next.unwrap_or_default();
        lines.extend([
            (
                "Schedule",
                format!("{}; next on {}", schedule(every_seconds), next.strftime("%F %R UTC")),
            ),
            ("Kept", retention(keep)),
        ]);
        if !status.summary.partial {
            lines.push(("Pruned", maintenance(&job_record(status, JOB_PRUNE))));
            lines.push(("Checked", maintenance(&job_record(status, JOB_CHECK))));
            lines.push(("Tested", cluster_test(&job_record(status, JOB_VERIFY))));
        }
    }
    for (label, notes) in
        [("Exposure", &status.exposure), ("Advice", &status.offers), ("Note", &status.gaps)]
    {
        lines.extend(notes.iter().flatten().map(|line| (label, line.clone())));
    }
    lines.extend(status.problems.iter().map(|line| ("Problem", line.clone())));
    for (label, line) in lines {
        output::print_line(&format!("{label:<10}{line}"))?;
    }

    if status.summary.enabled || !status.volumes.is_empty() {
        output::print_line("")?;
        output::print(output, response.document(), |_| table(status))?;
    }
    if !status.databases.is_empty() {
        output::print_line("")?;
        output::print(output, response.document(), |_| windows_table(status))?;
    }
    print_paths(output, response).map(|()| code)
}

/// The record is empty if the job hasn't run yet.
fn job_record(status: &BackupStatus, job: &str) -> JobRecord {
    status.jobs.as_ref().and_then(|jobs| jobs.get(job)).cloned().unwrap_or_default()
}

/// Prints the writable paths that no backup has.
fn print_paths(output: OutputFormat, response: &Whole<BackupStatus>) -> anyhow::Result<()> {
    let status = &response.known;
    let is_shown = |path: &&PathStatus| output == OutputFormat::Wide || path.state != "scratch";
    let paths: Vec<&PathStatus> = status.paths.iter().flatten().filter(is_shown).collect();
    if paths.is_empty() {
        return Ok(());
    }

    output::print_line("")?;
    output::print(output, response.document(), |_| {
        let headings = ["WRITABLE PATH", "NODE", "KIND", "USED BY", "STATE", "MOUNTED AT"];
        let mut table = TextTable::new(&headings).with_wide_columns(1);
        for path in &paths {
            table.row(vec![
                path.path.clone(),
                path.node.clone(),
                words(&path.kind),
                some_of(&path.users),
                words(&path.state),
                some_of(&path.targets),
            ]);
        }
        table
    })?;

    let mistake = |path: &&PathStatus| Some(format!("{}: {}", path.path, path.mistake.as_ref()?));
    let advice = status.advice.get().cloned();
    for line in paths.iter().filter_map(mistake).chain(advice) {
        output::note(&output::one_line(&line));
    }
    Ok(())
}

/// The kind or the state of a path.
fn words(value: &str) -> String {
    match value {
        "anonymous" => "anonymous volume",
        "image" => "image's VOLUME",
        "share" => "network share",
        "unknown" => "-",
        "notSaved" => "not saved",
        "optedOut" => "opted out",
        other => other,
    }
    .to_owned()
}

/// Such as `web, worker, +3`.
fn some_of(names: &[String]) -> String {
    let more = (names.len() > USERS_MAX).then(|| format!("+{}", names.len() - USERS_MAX));
    let shown: Vec<String> = names.iter().take(USERS_MAX).cloned().chain(more).collect();
    if shown.is_empty() { "-".to_owned() } else { shown.join(", ") }
}

/// The last test restore of a volume, such as `3d ago in 40s, healthy`.
fn last_restore(record: &TestRestore) -> String {
    match (record.restored, record.seconds) {
        _ if record.failure.is_some() => "failed".to_owned(),
        (Some(time), Some(seconds)) => {
            let took = match seconds {
                ..120 => format!("{seconds}s"),
                _ => format!("{}m", seconds.div_ceil(60)),
            };
            let later = if record.skipped.is_some() { "; then skipped" } else { "" };
            format!("{} ago in {took}, {}{later}", age(time), cell(record.depth.as_ref()))
        }
        _ if record.skipped.is_some() => "skipped".to_owned(),
        _ => "-".to_owned(),
    }
}

/// The last test restore of the cluster state and images.
fn cluster_test(record: &JobRecord) -> String {
    let result = match (&record.failure, record.succeeded) {
        (Some(_), _) => "failed".to_owned(),
        (None, None) => "not yet".to_owned(),
        (None, time) => format!("{} ago", age(time)),
    };
    format!("{result} (cluster state and images)")
}

/// When a prune or a check last succeeded.
fn maintenance(record: &JobRecord) -> String {
    match record.succeeded {
        None => "not yet".to_owned(),
        time => {
            format!("{} ago; {} at the target", age(time), size(record.bytes))
        }
    }
}

fn table(status: &BackupStatus) -> TextTable {
    let headings =
        ["CONTENT", "NODE", "LAST BACKUP", "SIZE", "LAST RESTORE", "STATE", "SNAPSHOT", "USED BY"];
    let mut table = TextTable::new(&headings).with_wide_columns(2);
    let mut row = |content: String, about: &VolumeStatus, record: &JobRecord, state: String| {
        let has_snapshot = record.snapshot.is_some();
        table.row(vec![
            content,
            cell(about.node.as_ref()),
            age(record.succeeded.filter(|_| has_snapshot)),
            size(record.bytes.filter(|_| has_snapshot)),
            last_restore(&about.restore),
            state,
            cell(record.snapshot.as_ref()),
            some_of(&about.users),
        ]);
    };

    if status.summary.enabled && !status.summary.partial {
        let cluster = &job_record(status, JOB_CLUSTER);
        row(JOB_CLUSTER.to_owned(), &VolumeStatus::default(), cluster, state(cluster, status));
        for (job, record) in status.jobs.iter().flatten() {
            let node =
                job.strip_prefix(JOB_NODE_PREFIX).map(|node| format!("containers of {node}"));
            let content = node.or_else(|| (job == JOB_IMAGES).then(|| job.clone()));
            let has_any = record.snapshot.is_some() || record.failure.is_some();
            if let Some(content) = content.filter(|_| has_any) {
                let node = job.strip_prefix(JOB_NODE_PREFIX).map(str::to_owned);
                let about = VolumeStatus { node, ..VolumeStatus::default() };
                row(content, &about, record, state(record, status));
            }
        }
    }

    for volume in &status.volumes {
        let claim = || format!("{}/{}", volume.namespace, volume.claim);
        let name = volume.docker_name.clone().unwrap_or_else(claim);
        row(name, volume, &volume.record, volume_state(volume, status));
    }
    table
}

/// One row for each recovery window. Times are rounded inward, so `db restore` accepts both.
fn windows_table(status: &BackupStatus) -> TextTable {
    let mut table = TextTable::new(&["DATABASE", "RECOVERABLE FROM", "UNTIL", "STATE"]);
    for database in &status.databases {
        let name = format!("{}/{}/{}", database.namespace, database.stack, database.name);
        let RecoveryStatus { windows, problem } = &database.recovery;
        let mut spans = Vec::from_iter(windows.iter().map(|window| {
            let from = window.from + SignedDuration::from_nanos(999_999_999);
            [format!("{:.0}", from.min(window.until)), format!("{:.0}", window.until)]
        }));

        let newest = spans.pop();
        let state = match (problem, &newest) {
            (Some(problem), _) => output::one_line(problem),
            (None, Some(_)) => "current".to_owned(),
            (None, None) => "waiting for the first base backup".to_owned(),
        };
        for [from, until] in spans {
            table.row(vec![name.clone(), from, until, "ended".to_owned()]);
        }
        let [from, until] = newest.unwrap_or_else(|| ["-".to_owned(), "-".to_owned()]);
        table.row(vec![name, from, until, state]);
    }
    table
}

fn volume_state(volume: &VolumeStatus, status: &BackupStatus) -> String {
    let record = &volume.record;
    let skipped = record.skipped.as_ref().filter(|_| status.summary.enabled);
    match (volume.protection.as_str(), skipped) {
        ("optedOut", _) => "opted out".to_owned(),
        ("copies", _) => "snapshots only".to_owned(),
        ("backups", Some(why)) => format!("skipped: {why}"),
        ("backups", None) => state(record, status),
        (_, Some(why)) => format!("unprotected: {why}"),
        (_, None) => "unprotected".to_owned(),
    }
}

/// How a job stands in the present round.
fn state(record: &JobRecord, status: &BackupStatus) -> String {
    match &record.failure {
        Some(failure) if failure.kind == FailureKind::Damaged => "damaged".to_owned(),
        Some(failure) if failure.attempts == 1 => "failed".to_owned(),
        Some(failure) => format!("failed {} times", failure.attempts),
        None if record.succeeded.as_ref() >= status.round.get() => "saved".to_owned(),
        None => "pending".to_owned(),
    }
}

/// Such as `every 6h`.
pub(super) fn schedule(every_seconds: i64) -> String {
    let seconds = every_seconds.unsigned_abs();
    let units = [("d", 86_400), ("h", 3_600), ("m", 60)];
    let (unit, size) =
        units.into_iter().find(|(_, size)| seconds.is_multiple_of(*size)).unwrap_or(("s", 1));
    format!("every {}{unit}", seconds / size)
}

/// Such as `the last 5, 14 daily, 12 monthly`.
pub(super) fn retention(keep: Retention) -> String {
    let Retention { last, hourly, daily, weekly, monthly, .. } = keep;
    let periods = [("hourly", hourly), ("daily", daily), ("weekly", weekly), ("monthly", monthly)];
    let periods = periods.into_iter().filter(|(_, count)| *count > 0);
    let periods: String = periods.map(|(rule, count)| format!(", {count} {rule}")).collect();
    format!("the last {}{periods}", last.max(1))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_rehearsal_is_not_told_to_turn_backups_on() {
        let status = json!({"enabled": false, "target": "/b", "isRehearsal": true});
        let line = summary(&from_value(status).unwrap());
        assert!(line.contains("rehearsal promote") && !line.contains("backup setup"), "{line}");
    }

    #[test]
    fn an_earlier_pass_does_not_hide_a_skipped_test() {
        let record = json!({"restored": Timestamp::now(), "seconds": 1, "skipped": "no room"});
        assert!(last_restore(&from_value(record).unwrap()).ends_with("; then skipped"));
    }

    #[test]
    fn a_recent_state_does_not_hide_unsaved_volumes() {
        let line = |unsaved: u32| {
            let last = Timestamp::now();
            let status = json!({"enabled": true, "target": "/b", "last": last, "unsaved": unsaved});
            summary(&from_value(status).unwrap())
        };
        assert!(line(0).ends_with(" old: /b"));
        assert!(
            line(2).starts_with("incomplete") && line(2).ends_with("2 volumes are not backed up")
        );
    }
}
