//! What a deployment takes from earlier ones, so that only `db` commands change databases. Pure.

use pontoon_stack_types::{Adjustment, Stack, StackDeployment, StackVersion};

use crate::read::history;

/// Gives a version the databases and attachments of an earlier one. A preview also keeps the
/// databases that it has just been given, because they come from its parent.
pub(crate) fn databases(version: &mut StackVersion, earlier: Option<&StackVersion>) {
    let mut own = std::mem::take(&mut version.controls.databases);
    if version.preview.is_none() || (version.is_database_change() && earlier.is_some()) {
        own.clear();
    }

    let earlier = earlier.map(|earlier| earlier.controls.clone()).unwrap_or_default();
    own.extend(earlier.databases);
    version.controls.databases = own;
    version.controls.attached = earlier.attached;
}

/// The stack with the databases that really run, if its next deployment would have others. A deploy
/// that arrives during a `db` command can't know whether that will succeed.
pub(crate) fn corrected(
    stack: &Stack,
    history: &[StackDeployment],
    retained: Option<&StackVersion>,
) -> Option<Stack> {
    if stack.spec.version.is_database_change() {
        return None;
    }
    let mut corrected = stack.clone();
    let running = history::current(history).map(|it| &it.spec.version);
    databases(&mut corrected.spec.version, running.or(retained));
    // A restart gives a database the newest defaults.
    let asked = &stack.spec.version.controls;
    if matches!(asked.adjustment, Some(Adjustment::Restart(_))) {
        for (name, record) in &mut corrected.spec.version.controls.databases {
            let revision = asked.databases.get(name).map_or(0, |it| it.revision);
            record.revision = record.revision.max(revision);
        }
    }
    (corrected.spec.version.controls != stack.spec.version.controls).then_some(corrected)
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::DeploymentPhase;
    use pontoon_stack_types::DatabaseData;
    use pontoon_stack_types::previews::Preview;

    use super::*;

    fn version(volume: &str) -> StackVersion {
        let mut version = StackVersion::default();
        let data = DatabaseData { volume: volume.to_owned(), ..DatabaseData::default() };
        version.controls.databases.entry("db".to_owned()).or_default().data = Some(data);
        version
    }

    fn deployment(version: StackVersion, phase: DeploymentPhase) -> StackDeployment {
        let mut deployment = StackDeployment::default();
        deployment.spec.version = version;
        deployment.status.phase = phase;
        deployment
    }

    #[test]
    fn a_deploy_during_a_switch_gets_its_outcome() {
        use DeploymentPhase::{RolledBack, Succeeded};
        for (guess, phase, expected) in [
            ("old", Succeeded, Some("new")),
            ("new", RolledBack, Some("old")),
            ("new", Succeeded, None),
        ] {
            let history =
                [deployment(version("old"), Succeeded), deployment(version("new"), phase)];
            let mut stack = Stack::default();
            stack.spec.version = version(guess);

            let corrected = corrected(&stack, &history, None).map(|stack| stack.spec.version);

            assert_eq!(corrected, expected.map(version), "{guess} {phase:?}");
        }
    }

    #[test]
    fn a_new_stack_keeps_the_databases_of_a_removed_one_through_failures() {
        let history = [deployment(version("kept"), DeploymentPhase::Failed)];

        let stack = corrected(&Stack::default(), &history, Some(&version("kept"))).unwrap();

        assert_eq!(stack.spec.version, version("kept"));
    }

    #[test]
    fn only_a_restart_brings_new_defaults() {
        let history = [deployment(version("data"), DeploymentPhase::Succeeded)];
        let mut stack = Stack::default();
        stack.spec.version = version("data");
        stack.spec.version.controls.databases.get_mut("db").unwrap().revision = 1;
        assert!(corrected(&stack, &history, None).is_some());

        stack.spec.version.controls.adjustment = Some(Adjustment::Restart([].into()));
        assert!(corrected(&stack, &history, None).is_none());
    }

    #[test]
    fn only_a_preview_brings_its_own_databases() {
        for preview in [None, Some(Preview::default())] {
            let mut new = StackVersion { preview: preview.clone(), ..version("data") };
            databases(&mut new, None);
            assert_eq!(new.controls.databases.is_empty(), preview.is_none());
        }
    }
}
