//! Restores the snapshots that a rollback with data asks for.

use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::{StackEvent, StackReporter};
use pontoon_data_wire::ClaimName;
use pontoon_model::stack::StackName;
use pontoon_operations::{OperationRun, StoredOperation};
use pontoon_stack_types::rollback::snapshots_to_restore;
use pontoon_stack_types::{DataCopy, StackDeployment};
use pontoon_volumes::{VolumeCoordinator, VolumeRestore};
use tokio::time::{Instant, sleep};

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
pub(crate) enum DataNotRestored {
    #[error("deployment {0} has no snapshots to restore")]
    NoSnapshots(u32),
    #[error("could not restore {volumes}: {cause}\nTo try again, run `{command}`.")]
    Failed { volumes: String, cause: String, command: String },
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
