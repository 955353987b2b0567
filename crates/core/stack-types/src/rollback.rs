//! Where a rollback leads. A history is sorted by the numbers of its deployments.

use pontoon_model::stack::DeploymentPhase;

use crate::plan::{DeploymentPlan, PlannedKind};
use crate::{Adjustment, AppSettings, DataCopy, StackDeployment, StackVersion};

/// A version without what belongs to the stack, and outlasts a rollback.
fn source(version: &StackVersion) -> StackVersion {
    let mut source = version.inheriting(&StackVersion::default());
    (source.stopped, source.origin) = (false, None);
    source.takeover = None;
    source.forget_embedded_values();
    source.forget_base_images();
    source.app.iter_mut().for_each(|app| app.hosts.clear());
    let plain = StackVersion { app: Some(AppSettings::default()), ..StackVersion::default() };
    copy_build_options(&mut source, &plain);
    source
}

/// These say how the next version is made. A rollback neither builds nor runs a step.
pub fn copy_build_options(version: &mut StackVersion, from: &StackVersion) {
    version.build_args.clone_from(&from.build_args);
    if let Some((app, from)) = version.app.as_mut().zip(from.app.as_ref()) {
        app.dockerfile.clone_from(&from.dockerfile);
        app.ignores_compose_file = from.ignores_compose_file;
        app.target.clone_from(&from.target);
        app.pre_deploy.clone_from(&from.pre_deploy);
        app.procfile = from.procfile;
        app.stop_grace_seconds = from.stop_grace_seconds;
        app.health_path.clone_from(&from.health_path);
    }
}

#[must_use]
pub fn has_same_source(a: &StackVersion, b: &StackVersion) -> bool {
    source(a) == source(b)
}

/// The newest deployment that has succeeded.
#[must_use]
pub fn current(history: &[StackDeployment]) -> Option<&StackDeployment> {
    history.iter().rfind(|deployment| deployment.status.phase == DeploymentPhase::Succeeded)
}

/// The deployment that brought the running version, before any adjustments.
#[must_use]
pub fn current_release(history: &[StackDeployment]) -> Option<&StackDeployment> {
    history
        .iter()
        .rfind(|one| one.status.phase == DeploymentPhase::Succeeded && !one.is_adjustment())
}

/// The history without its last adjustments. They aren't versions that a rollback would undo.
#[must_use]
pub fn before_adjustments(history: &[StackDeployment]) -> &[StackDeployment] {
    let last = history.iter().rposition(|deployment| !deployment.is_adjustment());
    last.map_or(history, |position| &history[..=position])
}

/// Whether a rollback only cancels a scale or a failed `db` command. The code is not at fault.
fn only_cancels(history: &[StackDeployment]) -> bool {
    let Some(last) = history.last() else { return false };
    match (&last.spec.version.controls.adjustment, last.status.phase) {
        (Some(adjustment), phase) if adjustment.is_scale() => phase != DeploymentPhase::Succeeded,
        (Some(Adjustment::Database(_)), DeploymentPhase::Failed | DeploymentPhase::RolledBack) => {
            true
        }
        _ => false,
    }
}

/// Where a rollback leads by default. After a failure that is the last good deployment. Otherwise it
/// is the last good one with another version before it, so that each rollback goes further back.
/// Unless the rollback is exact, what it would leave to the stack makes no other version.
#[must_use]
pub fn rollback_target(history: &[StackDeployment], is_exact: bool) -> Option<&StackDeployment> {
    if only_cancels(history) {
        let databases = current(history).filter(|it| it.spec.version.has_only_databases());
        return current_release(history).or(databases);
    }

    let history = before_adjustments(history);
    let (newest, current) = (history.last()?, current_release(history)?);
    // A version that has only been stopped has proven nothing.
    let has_run = |deployment: &&StackDeployment| {
        deployment.status.phase == DeploymentPhase::Succeeded
            && !deployment.spec.version.stopped
            && !deployment.is_adjustment()
            && !deployment.spec.version.has_only_databases()
    };
    if current.spec.version.stopped {
        return history.iter().rfind(has_run);
    }
    if newest.spec.number != current.spec.number {
        return Some(current);
    }

    let differs_exactly = |version: &StackVersion| {
        let controls = current.spec.version.controls.clone();
        !current.spec.version.is_equivalent(&StackVersion { controls, ..version.clone() })
    };
    let follow = |origin, deployment: &StackDeployment| {
        deployment.spec.rollback_to.filter(|_| deployment.spec.number == origin).unwrap_or(origin)
    };
    let origin = history.iter().rev().fold(current.spec.number, follow);
    // Only the first rollback after a change of variables undoes that.
    let has_other_variables = |version: &StackVersion| {
        current.spec.rollback_to.is_none() && version.variables != current.spec.version.variables
    };
    history.iter().rfind(|deployment| {
        deployment.spec.number < origin
            && has_run(deployment)
            && (!has_same_source(&deployment.spec.version, &current.spec.version)
                || (is_exact && differs_exactly(&deployment.spec.version))
                || has_other_variables(&deployment.spec.version)
                || deployment.status.images != current.status.images)
    })
}

/// Whether the last deployment has changed only domains or options that outlast a rollback. That
/// is then likely meant to undo them, which it would not.
#[must_use]
pub fn has_only_lasting_changes(history: &[StackDeployment]) -> bool {
    let Some((last, earlier)) = before_adjustments(history).split_last() else { return false };
    let Some(before) = current_release(earlier) else { return false };
    let (old, new) = (&before.spec.version, &last.spec.version);

    last.status.phase == DeploymentPhase::Succeeded
        && !only_cancels(history)
        && has_same_source(old, new)
        && (&old.variables, &before.status.images) == (&new.variables, &last.status.images)
        && (&old.domains, &old.app) != (&new.domains, &new.app)
}

/// Whether a deployment with snapshots has run pre-deploy commands, rather than only new images.
#[must_use]
pub fn has_run_steps(deployment: &StackDeployment) -> bool {
    let has_steps =
        |plan: &DeploymentPlan| plan.changes.iter().any(|it| it.kind == PlannedKind::Step);
    deployment.status.plan.as_ref().is_none_or(has_steps)
}

/// The snapshots that bring back the data from before `first`. An image update only takes snapshots
/// of the updated services, so each other volume gets the earliest of its later snapshots. Without
/// those, an old database image would start on upgraded files.
#[must_use]
pub fn snapshots_to_restore(history: &[StackDeployment], first: &StackDeployment) -> Vec<DataCopy> {
    let mut snapshots = first.status.copies.clone().unwrap_or_default();
    if has_run_steps(first) {
        return snapshots;
    }
    let later = history.iter().filter(|later| later.spec.number > first.spec.number);
    for snapshot in later.flat_map(|later| later.status.copies.iter().flatten()) {
        let mut covered = snapshots.iter().flat_map(|earlier| &earlier.volumes);
        if !covered.any(|volume| snapshot.volumes.contains(volume)) {
            snapshots.push(snapshot.clone());
        }
    }
    snapshots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_covers_every_volume_whose_service_was_updated_since() {
        let mut history = history("abcd");
        for (deployment, volume) in history.iter_mut().zip(["files", "cache", "db", "db"]) {
            let name = format!("{volume}-{}", deployment.spec.number);
            let snapshot =
                DataCopy { name, volumes: vec![volume.to_owned()], ..DataCopy::default() };
            deployment.status.copies = Some(vec![snapshot]);
            deployment.status.plan = Some(DeploymentPlan::default());
        }
        let restored = |history: &[StackDeployment]| {
            Vec::from_iter(snapshots_to_restore(history, &history[1]).into_iter().map(|it| it.name))
        };
        assert_eq!(restored(&history), ["cache-2", "db-3"]);

        // A migration has taken snapshots of all the volumes that existed then.
        history[1].status.plan = None;
        assert_eq!(restored(&history), ["cache-2"]);
    }

    /// A letter is a version. The deployment of a capital letter has failed.
    fn history(letters: &str) -> Vec<StackDeployment> {
        let deployment = |(number, letter): (u32, char)| {
            let mut deployment = StackDeployment::default();
            deployment.spec.number = number;
            deployment.spec.version.commit = letter.to_lowercase().collect();
            deployment.status.phase = match letter.is_lowercase() {
                true => DeploymentPhase::Succeeded,
                false => DeploymentPhase::RolledBack,
            };
            deployment
        };
        (1..).zip(letters.chars()).map(deployment).collect()
    }

    #[test]
    fn a_rollback_skips_failures_and_repetitions() {
        for (letters, expected) in [
            ("ab", Some(1)),
            ("aBcc", Some(1)),
            ("abC", Some(2)),
            ("abB", Some(2)),
            ("aa", None),
            ("Ab", None),
        ] {
            let target =
                rollback_target(&history(letters), false).map(|deployment| deployment.spec.number);
            assert_eq!(target, expected, "{letters}");
        }
    }

    #[test]
    fn a_rollback_after_a_failed_db_command_keeps_the_running_version() {
        // The deployments from this position on are `db` commands.
        for (letters, first, expected) in
            [("aA", 1, 1), ("abB", 2, 2), ("abbB", 2, 2), ("abb", 2, 1), ("aaA", 0, 2)]
        {
            let mut history = history(letters);
            for deployment in &mut history[first..] {
                let adjustment = Adjustment::Database("set db".to_owned());
                deployment.spec.version.controls.adjustment = Some(adjustment);
            }
            assert_eq!(
                rollback_target(&history, false).unwrap().spec.number,
                expected,
                "{letters}"
            );
        }

        let mut history = history("aaA");
        history[1].spec.version.domains.insert("shop.test".to_owned(), Default::default());
        history[2].spec.version.controls.adjustment = Some(Adjustment::Database("set".to_owned()));
        assert!(!has_only_lasting_changes(&history));
    }

    #[test]
    fn only_an_exact_rollback_undoes_a_domain() {
        let mut history = history("abb");
        assert!(!has_only_lasting_changes(&history));
        history[2].spec.version.domains.insert("typo.test".to_owned(), Default::default());

        let target = |is_exact| rollback_target(&history, is_exact).unwrap().spec.number;
        assert!(has_only_lasting_changes(&history));
        assert_eq!([target(true), target(false)], [2, 1]);
    }

    #[test]
    fn a_failed_start_goes_back_to_what_has_run() {
        let mut history = history("aabB");
        history[1..3].iter_mut().for_each(|deployment| deployment.spec.version.stopped = true);
        assert_eq!(rollback_target(&history, false).unwrap().spec.number, 1);
    }

    #[test]
    fn each_rollback_goes_further_back() {
        let mut history = history("abcb");
        history[3].spec.rollback_to = Some(2);
        assert_eq!(
            rollback_target(&history, false).map(|deployment| deployment.spec.number),
            Some(1)
        );
    }
}
