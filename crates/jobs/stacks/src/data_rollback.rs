//! `pontoon rollback --restore-data`. The client writes one [`DataRestore`], and the leader turns it
//! into two deployments: one stops the stack, and the next restores the snapshots and starts it.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::{StackEvent, StackReporter};
use pontoon_data_wire::ClaimName;
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_operations::{OperationRun, StoredOperation};
use pontoon_stack_types::rollback::snapshots_to_restore;
use pontoon_stack_types::{DataCopy, DataRestore, DeploymentSpec, StackDeployment, StackSpec};
use pontoon_volumes::{VolumeCoordinator, VolumeRestore};
use tokio::time::{Instant, sleep};

use crate::history;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
pub(crate) enum DataNotRestored {
    #[error("deployment {0} has no snapshots to restore")]
    NoSnapshots(u32),
    #[error("could not restore {volumes}: {cause}\nTo try again, run `{command}`.")]
    Failed { volumes: String, cause: String, command: String },
}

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
        let target = history::reused(stop, history);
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

/// Restores the snapshots that a deployment asks for, if any.
pub(crate) struct SnapshotRestorer<'r> {
    pub volumes: &'r VolumeCoordinator,
    pub stack: &'r StackName,
    pub deployment: &'r StackDeployment,
    /// How long a failing restore is retried.
    pub timeout: Duration,
    pub report: &'r StackReporter<'r>,
}

impl SnapshotRestorer<'_> {
    /// A new leader can repeat this: a volume that has its snapshot back is skipped.
    pub(crate) async fn run(&self, earlier: &[StackDeployment]) -> Result<(), DataNotRestored> {
        let spec = &self.deployment.spec;
        let restore = spec.restore_data.as_ref().filter(|restore| restore.request == spec.request);
        let Some(number) = restore.map(|restore| restore.deployment) else { return Ok(()) };
        let migration = earlier.iter().find(|migration| migration.spec.number == number);
        let copies = migration.map(|migration| snapshots_to_restore(earlier, migration));
        let copies = copies.filter(|copies| !copies.is_empty());

        for copy in copies.ok_or(DataNotRestored::NoSnapshots(number))? {
            let volumes = copy.volumes.join(", ");
            (self.report)(StackEvent::Waiting(format!("the restore of {volumes}")));
            if let Err(error) = self.restore(&copy).await {
                let stack = self.stack.argument();
                let target = spec.rollback_to.unwrap_or(spec.number);
                let command =
                    format!("pontoon rollback {stack} --to {target} --restore-data={number}");
                return Err(DataNotRestored::Failed { volumes, cause: error.message, command });
            }
            (self.report)(StackEvent::Done(format!(
                "restored {volumes} from before deployment {number}"
            )));
        }
        Ok(())
    }

    async fn restore(&self, copy: &DataCopy) -> Result<(), RpcError> {
        let claim = ClaimName { namespace: self.stack.namespace.clone(), name: copy.claim.clone() };
        let restore = VolumeRestore::of_copy(claim, copy.name.clone(), copy.created);
        let uid = self.deployment.metadata.uid.as_deref().unwrap_or_default();
        let run = OperationRun {
            id: format!("{uid}-{}", copy.name),
            is_resumed: true,
            report: Arc::new(|step| tracing::debug!(step, "restoring a snapshot")),
        };

        let began = Instant::now();
        let mut backoff = BACKOFF.start();
        loop {
            match restore.run(self.volumes, &run).await {
                Ok(restored) => {
                    if let Some(warning) = restored.warning.get() {
                        (self.report)(StackEvent::Notice(warning.clone()));
                    }
                    return Ok(());
                }
                // The site is down until this succeeds, so a node that restarts is worth the wait.
                Err(error) if began.elapsed() < self.timeout => {
                    (self.report)(StackEvent::Waiting(format!("another try: {}", error.message)));
                }
                Err(error) => return Err(error),
            }
            sleep(backoff.next_delay()).await;
        }
    }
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
        let mut next = history::next(stack, all)?;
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

        assert_eq!(history::next(&stack, &all), None);
    }
}
