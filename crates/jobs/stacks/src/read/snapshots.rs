//! Ranks a stack's pre-migration snapshots, and finds the deployments that a rollback needs to
//! restore them. A history is sorted by deployment number. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_data_wire::CopyPurpose;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{DataCopy, StackDeployment};
use pontoon_volumes::{MIGRATION_SNAPSHOTS_MAX, SnapshotRanking};

/// The most deployments that are kept for their snapshots. It exceeds a volume's limit, because the
/// history still lists the snapshots that a user or a full node has deleted.
const MIGRATIONS_MAX: usize = 2 * MIGRATION_SNAPSHOTS_MAX;
/// The most failed deployments and stops that are kept between a migration and the version that ran
/// before it. A client needs all of them to find that version, and otherwise asks for `--to`.
const BETWEEN_MAX: usize = 10;

pub(crate) fn snapshots(deployment: &StackDeployment) -> &[DataCopy] {
    deployment.status.copies.as_deref().unwrap_or_default()
}

fn has_succeeded(deployment: &StackDeployment) -> bool {
    deployment.status.phase == DeploymentPhase::Succeeded
}

/// Whether a deployment ran the same pre-deploy commands as the one just before it, as a retry or a
/// change of variables does. Those commands have most likely had nothing new to do.
fn is_rerun(previous: &StackDeployment, deployment: &StackDeployment) -> bool {
    let [old, new] = [previous, deployment].map(|one| &one.spec.version);
    let [old_command, new_command] =
        [old, new].map(|it| it.app.as_ref().map(|app| &app.pre_deploy));
    // A tag may point to a new image. Only successful deployments record their images.
    let has_run_before = if has_succeeded(previous) {
        !old.stopped && previous.status.images == deployment.status.images
    } else {
        previous.status.copies.is_some()
    };
    deployment.spec.number.checked_sub(1) == Some(previous.spec.number)
        && has_run_before
        && old_command == new_command
        && has_same_source(old, new)
}

/// The positions of the deployments with snapshots, least valuable first: reruns, then by age.
fn by_value(history: &[StackDeployment]) -> Vec<usize> {
    let mut positions =
        Vec::from_iter((0..history.len()).filter(|at| !snapshots(&history[*at]).is_empty()));
    positions.sort_by_cached_key(|at| {
        !history[..*at].last().is_some_and(|previous| is_rerun(previous, &history[*at]))
    });
    positions
}

pub(crate) fn ranking(history: &[StackDeployment]) -> SnapshotRanking {
    // While a migration keeps failing, only the first attempt's snapshot has untouched data.
    // Turning on maintenance mode in between doesn't repair the data.
    let attempts =
        history.iter().rev().take_while(|one| !has_succeeded(one) || one.is_adjustment());
    let first = attempts.map(snapshots).filter(|all| !all.is_empty()).last().unwrap_or_default();

    let ordered = by_value(history).into_iter().flat_map(|at| snapshots(&history[at]));
    SnapshotRanking {
        order: ordered.map(|snapshot| snapshot.name.clone()).collect(),
        protected: first.iter().map(|snapshot| snapshot.name.clone()).collect(),
    }
}

/// The numbers of the deployments that `rollback --restore-data=N` needs: each deployment whose
/// snapshots haven't expired, and the version that ran on that data.
pub(crate) fn needed_deployments(history: &[StackDeployment], now: Timestamp) -> BTreeSet<u32> {
    let is_live = |snapshot: &DataCopy| {
        CopyPurpose::Migration.expiry(snapshot.created.min(now)).is_some_and(|end| now < end)
    };
    let positions = by_value(history).into_iter().rev();
    let live = positions.filter(|at| snapshots(&history[*at]).iter().any(is_live));

    let mut needed = BTreeSet::new();
    for at in live.take(MIGRATIONS_MAX) {
        let path = path_to_running_version(&history[..at]);
        needed.insert(history[at].spec.number);
        needed.extend(path.iter().take(BETWEEN_MAX).chain(path.last()));
    }
    needed
}

/// The numbers from the newest deployment back to the one whose version ran last.
fn path_to_running_version(history: &[StackDeployment]) -> Vec<u32> {
    let mut path = Vec::new();
    let mut highest = u32::MAX;
    for deployment in history.iter().rev() {
        if deployment.spec.number > highest {
            continue;
        }
        path.push(deployment.spec.number);
        if has_succeeded(deployment) {
            if !deployment.spec.version.stopped {
                break;
            }
            // A stop names the deployment whose version it has.
            highest = deployment.spec.rollback_to.unwrap_or(highest);
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;

    /// A letter is a version, whose deployment has failed if it is a capital. The deployments with
    /// these numbers took a snapshot at the epoch.
    fn history(letters: &str, migrations: impl IntoIterator<Item = u32>) -> Vec<StackDeployment> {
        let migrations = BTreeSet::from_iter(migrations);
        let deployment = |(number, letter): (u32, char)| {
            let mut one = StackDeployment::default();
            one.spec.number = number;
            one.spec.version.commit = letter.to_lowercase().collect();
            one.status.phase = match letter.is_lowercase() {
                true => DeploymentPhase::Succeeded,
                false => DeploymentPhase::RolledBack,
            };
            let snapshot = DataCopy { name: number.to_string(), ..DataCopy::default() };
            one.status.copies = migrations.contains(&number).then(|| vec![snapshot]);
            one
        };
        (1..).zip(letters.chars()).map(deployment).collect()
    }

    fn needed(history: &[StackDeployment], hours: i64) -> Vec<u32> {
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours);
        Vec::from_iter(needed_deployments(history, now))
    }

    #[test]
    fn snapshots_of_reruns_go_first() {
        let mut all = history("abbbc", 2..=5);
        assert_eq!(ranking(&all).order, ["3", "4", "2", "5"]);

        all[3].status.images.insert("web".to_owned(), "app:latest@new".to_owned());
        assert_eq!(ranking(&all).order, ["3", "2", "4", "5"]);
    }

    #[test]
    fn the_first_attempt_is_protected_until_a_deployment_succeeds() {
        let all = history("abCCDd", 2..=6);
        assert_eq!(Vec::from_iter(ranking(&all[..5]).protected), ["3"]);
        assert!(ranking(&all).protected.is_empty());
    }

    #[test]
    fn a_snapshot_keeps_its_deployment_and_the_previous_version_for_seven_days() {
        let all = history("abCdefghijklmnopq", [4]);
        assert_eq!(needed(&all, 7 * 24 - 1), [2, 3, 4]);
        assert!(needed(&all, 7 * 24).is_empty());

        let mut all = history("abac", [4]);
        all[2].spec.version.stopped = true;
        all[2].spec.rollback_to = Some(1);
        assert_eq!(needed(&all, 0), [1, 3, 4]);
    }

    #[test]
    fn the_kept_deployments_are_bounded_and_include_the_real_migration() {
        let reruns = needed(&history(&format!("a{}", "b".repeat(300)), 2..=301), 0);
        assert_eq!((&reruns[..2], reruns.len()), (&[1, 2][..], MIGRATIONS_MAX + 2));

        let failures = needed(&history(&format!("a{}c", "B".repeat(300)), [302]), 0);
        assert_eq!((failures[0], failures.len()), (1, BETWEEN_MAX + 2));
    }
}
