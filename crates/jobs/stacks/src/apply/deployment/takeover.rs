//! Connects a deployment to [its takeover](crate::apply::takeover), and commits that.
//!
//! The commit is stored before the first outside request can reach the stack. Until then, a failure
//! restores the originals. Afterward, the copies may have newer data, so it never does.

use std::sync::Arc;

use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_stack_types::{Takeover, TakeoverOutcome};
use pontoon_volumes::{LockOwner, LockedVolume, VolumeLocks};

use super::Run;
use crate::apply::account::Account;
use crate::apply::rollout::Rollout;
use crate::apply::takeover::{Handoff, mark_abandoned};
use crate::plan::takeover::AbandonedCopy;
use crate::plan::takeover::closed::closed;
use crate::read::takeover;

impl Run<'_> {
    /// The takeover, until it is committed.
    pub(super) fn takeover(&self) -> Option<&Takeover> {
        let is_committed = self.status.borrow().takeover == Some(TakeoverOutcome::Committed);
        takeover::pending(&self.deployment.spec.version, self.earlier).filter(|_| !is_committed)
    }

    fn handoff<'a>(
        &'a self,
        account: &'a Account<'a>,
        report: &'a StackReporter<'a>,
    ) -> Option<Handoff<'a>> {
        Some(Handoff {
            account,
            takeover: self.takeover()?,
            id: self.deployment.metadata.uid.as_deref()?,
            report,
        })
    }

    /// Stops the originals and copies their data. Returns the form in which services may start now.
    pub(super) async fn begin_takeover(
        &self,
        desired: &Arc<DesiredStack>,
        report: &StackReporter<'_>,
    ) -> Result<Arc<DesiredStack>, String> {
        let account = self.account();
        let Some(handoff) = self.handoff(&account, report) else {
            self.adopt_abandoned_copies(desired).await?;
            return Ok(Arc::clone(desired));
        };
        self.lock_volumes(desired).await?;
        // A new leader must not plan again once there are copies.
        self.save().await.map_err(|status| format!("record the plan: {}", status.message))?;
        handoff.begin(desired).await?;

        if let Some(closed) = closed(desired, handoff.takeover) {
            return Ok(Arc::new(closed));
        }
        self.commit_takeover(report).await;
        Ok(Arc::clone(desired))
    }

    /// The user has accepted these copies with the plan. From now on they have the stack's data, so
    /// no takeover may delete them.
    async fn adopt_abandoned_copies(&self, desired: &DesiredStack) -> Result<(), String> {
        let host = &self.handle.host;
        let copies = AbandonedCopy::mounted_by(desired, &host.view.read());
        for copy in copies {
            mark_abandoned(host, &copy.node, &copy.id, None).await?;
        }
        Ok(())
    }

    async fn lock_volumes(&self, desired: &DesiredStack) -> Result<(), String> {
        let mounts = takeover::mounts(desired).map(|(_, _, mount)| mount);
        let named = mounts.filter(|mount| mount.is_volume() && !mount.source.is_empty());
        let namespace = &desired.name.namespace;
        let volumes = Vec::from_iter(named.map(|it| LockedVolume::named(namespace, &it.source)));
        let owner = LockOwner::deployment(self.deployment);
        let title = format!("takeover of {}", desired.name.name);
        let locked = VolumeLocks::new(self.handle.objects()).acquire(&owner, &title, &volumes);
        Box::pin(locked).await.map_err(|error| error.message)
    }

    /// Runs the stack without its ports and routes, and commits once it is healthy.
    pub(super) async fn prove_takeover(
        &self,
        desired: &DesiredStack,
        report: &StackReporter<'_>,
    ) -> Result<(), String> {
        let Some(takeover) = self.takeover() else { return Ok(()) };
        if let Some(closed) = closed(desired, takeover) {
            let account = self.account_for(desired);
            let rollout = Rollout { is_site_down: true, ..self.rollout(&account, &closed, report) };
            rollout.replace_services().await?;
        }
        self.commit_takeover(report).await;
        Ok(())
    }

    /// Returns once the commit is durable. A write that fails may have been stored all the same, so
    /// it is repeated rather than taken back.
    async fn commit_takeover(&self, report: &StackReporter<'_>) {
        report(StackEvent::Done("committing the takeover, and opening the stack".to_owned()));
        self.status.send_modify(|status| status.takeover = Some(TakeoverOutcome::Committed));
        self.handle.retry(|| self.save()).await;
    }

    pub(super) async fn undo_takeover(&self, report: &StackReporter<'_>) {
        let account = self.account();
        let Some(handoff) = self.handoff(&account, report) else { return };
        let undone = handoff.undo(self.timeout).await;
        self.status.send_modify(|status| {
            status.takeover = Some(match undone {
                Ok(()) => TakeoverOutcome::Undone,
                Err(why) => {
                    status.cause += &format!("\nundoing the takeover also failed: {why}");
                    TakeoverOutcome::UndoFailed
                }
            });
        });
    }
}
