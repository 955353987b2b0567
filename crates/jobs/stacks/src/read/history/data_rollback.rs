//! `pontoon rollback --restore-data`. The client writes one [`DataRestore`], and the leader turns it
//! into two deployments: one stops the stack, and the next restores the snapshots and starts it.

use std::borrow::Cow;

use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{DataRestore, DeploymentSpec, StackDeployment, StackSpec};

/// The restore for which a deployment stops the stack.
pub(crate) fn stops_for(deployment: &DeploymentSpec) -> Option<&DataRestore> {
    deployment.restore_data.as_ref().filter(|restore| restore.stop_request() == deployment.request)
}

/// What the next deployment is made from. `None` if the stack failed to stop for a restore.
pub(crate) fn next_spec<'s>(
    spec: &'s StackSpec,
    history: &[StackDeployment],
) -> Option<Cow<'s, StackSpec>> {
    // Once the stack has stopped, the restore comes before any newer request. Otherwise that request
    // would start the old version on the migrated data.
    if let Some(stop) =
        history.last().filter(|last| last.status.phase == DeploymentPhase::Succeeded)
        && let Some(restore) = stops_for(&stop.spec)
    {
        let mut version = stop.spec.version.clone();
        let target = super::reused(stop, history);
        version.stopped = target.is_some_and(|target| target.spec.version.stopped);
        return Some(Cow::Owned(StackSpec {
            version,
            request: restore.request.clone(),
            rollback_to: stop.spec.rollback_to,
            restore_data: Some(restore.clone()),
            ..StackSpec::default()
        }));
    }

    let Some(restore) = &spec.restore_data else { return Some(Cow::Borrowed(spec)) };
    let mut next = spec.clone();
    let has_begun = |request: &str| history.iter().any(|earlier| earlier.spec.request == request);
    if restore.request != spec.request || has_begun(&restore.request) {
        // A second restore would discard what the app has written since the first.
        next.restore_data = None;
    } else if has_begun(&restore.stop_request()) {
        return None;
    } else {
        next.request = restore.stop_request();
        next.version.stopped = true;
    }
    Some(Cow::Owned(next))
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::Stack;

    use super::*;

    /// Adds the next deployment. Returns its request, and whether it stops and has a restore.
    fn step(
        stack: &Stack,
        all: &mut Vec<StackDeployment>,
        phase: DeploymentPhase,
    ) -> Option<(String, bool, bool)> {
        let mut next = crate::read::history::next(stack, all)?;
        next.status.phase = phase;
        all.push(next.clone());
        Some((next.spec.request, next.spec.version.stopped, next.spec.restore_data.is_some()))
    }

    fn rollback() -> (Stack, Vec<StackDeployment>) {
        let mut stack = Stack::default();
        stack.metadata.name = Some("shop".to_owned());
        stack.spec.version.files.insert("compose.yaml".to_owned(), String::new());
        let mut all = Vec::new();
        step(&stack, &mut all, DeploymentPhase::Succeeded);
        stack.spec.request = "r".to_owned();
        stack.spec.rollback_to = Some(1);
        stack.spec.restore_data = Some(DataRestore { request: "r".to_owned(), deployment: 1 });
        (stack, all)
    }

    #[test]
    fn a_change_during_the_stop_waits_for_the_restore_and_does_not_repeat_it() {
        for request in ["r", "newer"] {
            let (mut stack, mut all) = rollback();
            let mut next = |stack: &Stack| step(stack, &mut all, DeploymentPhase::Succeeded);
            assert_eq!(next(&stack), Some(("r/stop".to_owned(), true, true)));

            stack.spec.request = request.to_owned();
            stack.spec.version.variables.insert("MODE".to_owned(), "new".to_owned());

            assert_eq!(next(&stack), Some(("r".to_owned(), false, true)));
            assert_eq!(next(&stack), Some((request.to_owned(), false, false)));
            assert_eq!(next(&stack), None);
        }
    }

    #[test]
    fn nothing_is_restored_if_the_stack_fails_to_stop() {
        let (stack, mut all) = rollback();
        step(&stack, &mut all, DeploymentPhase::RolledBack);

        assert_eq!(crate::read::history::next(&stack, &all), None);
    }
}
