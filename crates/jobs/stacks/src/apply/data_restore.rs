//! Restores the snapshots that a rollback with data asks for.

use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::{StackEvent, StackReporter};
use pontoon_data_wire::ClaimName;
use pontoon_model::stack::StackName;
use pontoon_operations::OperationRun;
use pontoon_stack_types::rollback::snapshots_to_restore;
use pontoon_stack_types::{DataCopy, StackDeployment};
use pontoon_volumes::{
    DataReplacement, DataSource, LockOwner, LockedVolume, VolumeCoordinator, VolumeLocks,
};
use tokio::time::{Instant, sleep};

use crate::read::databases::pair;
use crate::read::history::data_rollback::stops_for;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(500), Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
pub(crate) enum DataNotRestored {
    #[error("deployment {0} has no snapshots to restore")]
    NoSnapshots(u32),
    #[error(
        "the data of {0} can't be rolled back while it has a standby; run `pontoon db standby rm \
         {0}` first, and add the standby again afterward"
    )]
    Standby(String),
    #[error("{0}")]
    Locked(String),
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
        let stop = stops_for(spec);
        let Some(number) = restore.or(stop).map(|restore| restore.deployment) else {
            return Ok(());
        };
        let migration = earlier.iter().find(|migration| migration.spec.number == number);
        let copies = migration.map(|migration| snapshots_to_restore(earlier, migration));
        let copies = copies.filter(|copies| !copies.is_empty());
        if stop.is_some() {
            self.refuse_pairs(copies.as_deref().unwrap_or_default())?;
            return self.lock(&copies.unwrap_or_default()).await;
        }

        for copy in copies.ok_or(DataNotRestored::NoSnapshots(number))? {
            let volumes = copy.volumes.join(", ");
            (self.report)(StackEvent::Waiting(format!("the restore of {volumes}")));
            let undo = self.restore(&copy).await.map_err(|error| {
                let stack = self.stack.argument();
                let target = spec.rollback_to.unwrap_or(spec.number);
                let command =
                    format!("pontoon rollback {stack} --to {target} --restore-data={number}");
                DataNotRestored::Failed { volumes: volumes.clone(), cause: error.message, command }
            })?;
            (self.report)(StackEvent::Done(format!(
                "restored {volumes} from before deployment {number}"
            )));
            for command in undo {
                let advice = "to get the replaced data back within 7 days, run";
                (self.report)(StackEvent::Done(format!("{advice} `{command}`")));
            }
        }
        Ok(())
    }

    /// The other seat would bring the replaced data back.
    fn refuse_pairs(&self, copies: &[DataCopy]) -> Result<(), DataNotRestored> {
        let is_restored = |volume: &String| copies.iter().any(|copy| copy.volumes.contains(volume));
        let pairs = pair::of_stack(self.stack, &self.volumes.view.read());
        let found = pairs.iter().find(|pair| pair.seats().iter().any(|it| is_restored(&it.volume)));
        found.map_or(Ok(()), |pair| Err(DataNotRestored::Standby(pair.spec.database.clone())))
    }

    /// A rollback whose volumes are busy must fail before it stops the stack.
    async fn lock(&self, copies: &[DataCopy]) -> Result<(), DataNotRestored> {
        let names = copies.iter().flat_map(|copy| &copy.volumes);
        let volumes =
            Vec::from_iter(names.map(|name| LockedVolume::named(&self.stack.namespace, name)));
        let owner = LockOwner::deployment(self.deployment);
        let title = format!("rollback of {} with its data", self.stack.name);
        let locked =
            VolumeLocks::new(&self.volumes.objects).acquire(&owner, &title, &volumes).await;
        locked.map_err(|error| DataNotRestored::Locked(error.message))
    }

    /// Returns the commands that undo the restore.
    async fn restore(&self, copy: &DataCopy) -> Result<Vec<String>, RpcError> {
        let claim = ClaimName { namespace: self.stack.namespace.clone(), name: copy.claim.clone() };
        let source = DataSource::Copy { name: copy.name.clone(), only: false };
        let restore = DataReplacement::new(claim, source);
        let uid = self.deployment.metadata.uid.as_deref().unwrap_or_default();
        let run = OperationRun {
            id: format!("{uid}-{}", copy.name),
            is_resumed: true,
            report: Arc::new(|step| tracing::debug!(step, "restoring a snapshot")),
        };

        let began = Instant::now();
        let mut backoff = BACKOFF.start();
        loop {
            match restore.run_for(self.volumes, LockOwner::deployment(self.deployment), &run).await
            {
                Ok(restored) => {
                    if let Some(warning) = restored.warning.get() {
                        (self.report)(StackEvent::Notice(warning.clone()));
                    }
                    return Ok(restored.undo.into_iter().map(|undo| undo.command).collect());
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
