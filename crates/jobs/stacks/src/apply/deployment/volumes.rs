//! Prepares a deployment's volumes: a preview's copies, or the snapshots before a migration.

use std::time::Duration;

use pontoon_compose::{DesiredStack, StackReporter};
use pontoon_stack_types::DeploymentStatus;
use pontoon_volumes::LockOwner;

use super::Run;
use crate::apply::preview_claims::Provision;
use crate::apply::snapshots;
use crate::plan::snapshots::Copies;
use crate::plan::snapshots::scope::SnapshotScope;

/// How long a node may take to measure the volumes that are copied before the steps.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(120);

impl Run<'_> {
    pub(super) async fn provide_volumes(
        &self,
        desired: &DesiredStack,
        report: &StackReporter<'_>,
    ) -> Result<(), String> {
        let stack = &self.handle.retry(|| self.handle.newest()).await;
        let is_resumed = self.deployment.status != DeploymentStatus::default();
        let owner = LockOwner::deployment(self.deployment);
        Provision { account: &self.account(), stack, desired, owner, report }.run(is_resumed).await
    }

    /// The copies are recorded before a step begins, so a new leader copies no half-migrated data.
    pub(super) async fn copy_volumes(
        &self,
        desired: &DesiredStack,
        report: &StackReporter<'_>,
    ) -> Result<(), String> {
        let (host, spec) = (&self.handle.host, &self.deployment.spec);
        let scope = SnapshotScope::new(desired, &spec.version, self.earlier, &host.view.read());
        if scope.services().is_empty() || self.status.borrow().copies.is_some() {
            return Ok(());
        }

        let mut copies =
            Copies::prepare(host, &scope, self.earlier, MEASURE_TIMEOUT, report).await?;
        // Nobody watches a scheduled update, so a warning is not enough. `db upgrade` has promised one.
        let is_required = (spec.is_scheduled() || spec.version.is_database_change())
            && !scope.upgraded.is_empty();
        if is_required && let Some(why) = copies.gap(&scope) {
            return Err(why);
        }
        self.status.send_modify(|status| copies.add_to(status.plan.get_or_insert_default()));

        let made = snapshots::take(&copies, host, self.earlier, report).await?;
        if made.is_empty() && desired.steps.is_empty() && !is_required {
            return Ok(());
        }
        copies.skip_failed(&made);
        self.status.send_modify(|status| {
            copies.add_to(status.plan.get_or_insert_default());
            status.copies = Some(made);
        });
        self.save().await.map_err(|status| format!("record the snapshots: {}", status.message))
    }
}
