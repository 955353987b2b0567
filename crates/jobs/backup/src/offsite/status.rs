//! The diagnosis of backups and copies, for `pontoon status` and `pontoon backup status`. It is
//! read from the view, so it needs neither the target nor a quorum.

use jiff::Timestamp;
use pontoon_cache::Cache;
use pontoon_diagnosis::backup::{Protection, Survey, VolumeBackups, unprotected};
use pontoon_diagnosis::cause::{BackupCause, Saved};
use pontoon_diagnosis::words::clause;
use pontoon_diagnosis::{Clock, Finding};
use pontoon_model::backups::{FailureKind, JOB_CLUSTER};
use serde_json::{Value, json};

use super::coordinator::BackupCoordinator;

/// What `pontoon status` says about backups, besides their problems.
pub fn summarize(cache: &Cache) -> Value {
    let now = Timestamp::now();
    overview(&Survey::of(cache, &Clock::new(now.as_second())), now)
}

impl BackupCoordinator {
    /// The settings, and how each job has fared.
    pub fn status(&self) -> Value {
        let now = Timestamp::now();
        let survey = Survey::of(&self.volumes.view.read(), &Clock::new(now.as_second()));
        let describe = |volume: &VolumeBackups| {
            let sentences = volume.findings.iter().map(|finding| finding.cause.sentence());
            json!({
                "namespace": volume.namespace,
                "claim": volume.claim,
                "dockerName": volume.docker_name,
                "protection": volume.protection,
                "record": volume.record,
                "hasProblem": volume.findings.iter().any(|finding| finding.is_problem),
                "findings": sentences.collect::<Vec<_>>(),
            })
        };

        let mut status = overview(&survey, now);
        status["settings"] = json!(survey.settings);
        status["round"] = json!(survey.settings.as_ref().map(|settings| settings.round(now)));
        status["jobs"] = json!(survey.jobs);
        status["volumes"] = survey.volumes.iter().map(describe).collect();
        status["problems"] = json!(problems(&survey));
        status
    }
}

fn overview(survey: &Survey, now: Timestamp) -> Value {
    let active = survey.settings.as_ref().filter(|settings| !settings.is_off);
    let count = survey.unprotected().count();
    let sentence = |finding: Finding| finding.cause.sentence();
    let is_unsaved = |it: &&VolumeBackups| {
        it.protection == Protection::Backups
            && (it.record.succeeded.is_none() || it.record.failure.is_some())
    };
    json!({
        "enabled": active.is_some(),
        "target": survey.settings.as_ref().map(|settings| &settings.target),
        "last": survey.jobs.get(JOB_CLUSTER).and_then(|record| record.succeeded),
        "next": active.map(|settings| settings.next_round(now)),
        "unsaved": survey.volumes.iter().filter(is_unsaved).count(),
        "unprotected": count,
        "note": unprotected(count).map(sentence),
    })
}

/// The problems as clauses. Backups that fail for one reason are one problem.
fn problems(survey: &Survey) -> Vec<String> {
    let mut groups: Vec<(BackupCause, String, usize)> = Vec::new();
    for (volume, cause) in survey.problems() {
        let common = common_cause(cause);
        if let Some((.., count)) = groups.iter_mut().find(|(other, ..)| *other == common) {
            *count += 1;
            continue;
        }

        let name = volume.map(|it| {
            it.docker_name.clone().unwrap_or_else(|| format!("{}/{}", it.namespace, it.claim))
        });
        let prefix = name.map(|name| format!("{name}: ")).unwrap_or_default();
        groups.push((common, prefix + &clause(&cause.sentence()), 0));
    }

    let line = |(_, text, others): (BackupCause, String, usize)| match others {
        0 => text,
        _ => format!("{text} (and {others} more like it)"),
    };
    groups.into_iter().map(line).collect()
}

/// A cause without what differs between the backups that it affects.
fn common_cause(cause: &BackupCause) -> BackupCause {
    let saved = Saved::Volume;
    match cause.clone() {
        BackupCause::Failed { kind: kind @ FailureKind::Target, .. } => {
            BackupCause::Failed { saved, kind, message: String::new() }
        }
        BackupCause::Failed { kind, message, .. } => BackupCause::Failed { saved, kind, message },
        BackupCause::Overdue { .. } => BackupCause::Overdue { saved, newest: None },
        other => other,
    }
}
