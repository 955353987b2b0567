//! What a plan says about a write that returns to an earlier version: a rollback, or a change of
//! the running version after a failure. Pure.

use pontoon_stack_edits::discarded_settings;
use pontoon_stack_types::failure::running_instead;
use pontoon_stack_types::plan::{
    DeploymentPlan, DestructiveChange, PlannedAction, PlannedChange, PlannedKind,
};
use pontoon_stack_types::rollback::{current, has_same_source};
use pontoon_stack_types::{DeploymentSpec, StackDeployment, StackSpec};

/// The most variables that get a line.
const NAMES_MAX: usize = 30;

pub(super) fn explain(
    old: &StackSpec,
    new: &StackSpec,
    history: &[StackDeployment],
    plan: &mut DeploymentPlan,
) {
    let (Some(last), Some(running)) = (history.last(), current(history)) else { return };
    let (last, running) = (last.spec.number, &running.spec);
    let target = history.iter().map(|deployment| &deployment.spec).find(|target| {
        Some(target.number) == new.rollback_to && has_same_source(&target.version, &new.version)
    });

    if new.version.controls.adjustment.is_some() {
        // The failed version may have the only copy of a new password.
        let message = discarded_settings(&old.version, &new.version, &running.version, last);
        let change = message.map(|message| DestructiveChange::new("discard".to_owned(), message));
        plan.destructive_changes.extend(change);
    } else if let Some(target) = target {
        plan.destructive_changes.extend(stop(new, target, running));
        keep_variables(new, target, plan);
    } else if running_instead(old, history).is_some()
        && has_same_source(&new.version, &running.version)
    {
        let message = discarded_settings(&old.version, &new.version, &running.version, last);
        plan.warnings.extend(message.clone());
        plan.questions.extend(message);

        let is_deploy = new.image_request().is_some_and(|images| images.resolve_all);
        if !is_deploy && !has_same_source(&old.version, &running.version) {
            let name = format!("deployment {}", running.number);
            let detail = format!("deployment {last} failed, and isn't tried again");
            let line = PlannedChange::new(PlannedAction::Keep, PlannedKind::Source, &name, &detail);
            plan.changes.insert(0, line);
        }
    }
}

/// A stop also names a deployment to return to, but one that has run.
fn stop(
    new: &StackSpec,
    target: &DeploymentSpec,
    running: &DeploymentSpec,
) -> Option<DestructiveChange> {
    let message = format!(
        "the stack was stopped in deployment {}, so this stops all replicas and takes its sites \
         offline",
        target.number
    );
    let stops = target.version.stopped && new.version.stopped && !running.version.stopped;
    stops.then(|| DestructiveChange::new("stop".to_owned(), message))
}

/// Adds a line for each variable that a rollback doesn't take back.
fn keep_variables(new: &StackSpec, target: &DeploymentSpec, plan: &mut DeploymentPlan) {
    let is_listed = |name: &str| {
        plan.changes.iter().any(|line| line.kind == PlannedKind::Variable && line.name == name)
    };
    let variables = new.version.variables.iter();
    let kept = variables.filter(|(name, value)| {
        target.version.variables.get(*name) != Some(value) && !is_listed(name)
    });
    let line = |(name, _): (&String, &String)| {
        PlannedChange::new(PlannedAction::Keep, PlannedKind::Variable, name, "not rolled back")
    };
    let lines = Vec::from_iter(kept.take(NAMES_MAX).map(line));

    let position = plan.changes.partition_point(|line| line.kind <= PlannedKind::Variable);
    plan.changes.splice(position..position, lines);
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::DeploymentPhase;
    use pontoon_stack_types::{Adjustment, StackVersion};

    use super::*;

    /// From words: a file, variables such as `A=1`, `stopped`, and `scaled`.
    fn version(words: &str) -> StackVersion {
        let mut version = StackVersion::default();
        for word in words.split(' ') {
            match (word, word.split_once('=')) {
                ("stopped", _) => version.stopped = true,
                ("scaled", _) => version.controls.adjustment = Some(Adjustment::Scale([].into())),
                (_, Some((name, value))) => {
                    version.variables.insert(name.into(), value.into());
                }
                (file, None) => {
                    version.files.insert(file.into(), String::new());
                }
            }
        }
        version
    }

    /// The deployment of the file `broken` has failed.
    fn plan(earlier: &[&str], new: &str, rollback_to: Option<u32>) -> DeploymentPlan {
        let history = Vec::from_iter((1..).zip(earlier).map(|(number, words)| {
            let mut deployment = StackDeployment::default();
            deployment.spec.number = number;
            deployment.spec.version = version(words);
            deployment.status.phase = match words.starts_with("broken") {
                true => DeploymentPhase::RolledBack,
                false => DeploymentPhase::Succeeded,
            };
            deployment
        }));
        let old = StackSpec { version: version(earlier.last().unwrap()), ..StackSpec::default() };
        let new = StackSpec { version: version(new), rollback_to, ..StackSpec::default() };

        let mut plan = DeploymentPlan::default();
        explain(&old, &new, &history, &mut plan);
        plan
    }

    fn ids(plan: &DeploymentPlan) -> Vec<&str> {
        plan.destructive_changes.iter().map(|change| change.id.as_str()).collect()
    }

    fn names(plan: &DeploymentPlan) -> Vec<&str> {
        plan.changes.iter().map(|change| change.name.as_str()).collect()
    }

    #[test]
    fn only_a_rollback_to_a_stopped_deployment_asks_about_the_stop() {
        let history = ["v1", "v1 stopped", "v1"];
        assert_eq!(ids(&plan(&history, "v1 stopped", Some(2))), ["stop"]);
        assert!(ids(&plan(&history, "v1 stopped", Some(3))).is_empty());
        assert!(ids(&plan(&history, "v1", Some(1))).is_empty());
    }

    #[test]
    fn a_rollback_names_the_variables_that_it_keeps() {
        let history = ["v1 A=1 B=1", "v2 A=2 B=1 C=1"];
        assert_eq!(names(&plan(&history, "v1 A=2 B=1 C=1", Some(1))), ["A", "C"]);
        assert!(names(&plan(&history, "v1 A=1 B=1", Some(1))).is_empty());
    }

    #[test]
    fn a_scale_after_a_failure_only_asks_if_it_discards_settings() {
        assert!(ids(&plan(&["v1 A=1", "broken A=1"], "v1 A=1 scaled", Some(1))).is_empty());
        assert_eq!(ids(&plan(&["v1 A=1", "broken A=2"], "v1 A=1 scaled", Some(1))), ["discard"]);
    }

    #[test]
    fn a_change_after_a_failure_says_what_it_leaves_behind() {
        let history = ["v1", "broken A=1 B=1"];
        let changed = plan(&history, "v1 B=2", None);
        assert_eq!(names(&changed), ["deployment 1"]);
        assert_eq!(
            changed.questions,
            ["deployment 2 didn't succeed; this discards its changes to A"]
        );

        assert_eq!(plan(&history, "fixed A=1 B=1", None), DeploymentPlan::default());
    }
}
