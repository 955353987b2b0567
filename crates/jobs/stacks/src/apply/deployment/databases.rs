//! Connects a deployment to [its steps for databases](crate::apply::databases::rollout::DatabaseRollout).

use pontoon_compose::databases::service_name;
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_model::stack::DeploymentPhase;

use super::Run;
use crate::apply::account::Account;
use crate::apply::cleanup;
use crate::apply::databases::rollout::DatabaseRollout;
use crate::plan::images::choice::KnownImages;
use crate::read::history;

impl Run<'_> {
    /// During a rollback, `desired` is that of the last good version.
    pub(super) fn databases<'a>(
        &'a self,
        account: &'a Account<'a>,
        desired: &'a DesiredStack,
        report: &'a StackReporter<'a>,
    ) -> DatabaseRollout<'a> {
        let own = &self.deployment.spec.version;
        let current = history::current(self.earlier);
        let good = current.map(|good| &good.spec.version);
        let is_rollback = self.status.borrow().phase == DeploymentPhase::RollingBack;
        let (version, replaced) = match good {
            Some(good) if is_rollback => (good, Some(own)),
            _ => (own, good),
        };
        let rollout = self.rollout(account, desired, report);
        DatabaseRollout { rollout, version, replaced, current, is_rollback }
    }

    pub(super) async fn finish_databases(
        &self,
        desired: &DesiredStack,
        report: &StackReporter<'_>,
    ) {
        let account = self.account();
        Box::pin(self.databases(&account, desired, report).finish()).await;
    }

    /// A rollback of the app must not restart a database with the image that it had then.
    pub(super) fn keep_database_images(&self, known: &mut KnownImages) {
        let Some(current) = history::current(self.earlier) else { return };
        for (name, record) in &self.deployment.spec.version.controls.databases {
            if let Some(pin) = current.status.pins.get(name).filter(|_| record.data.is_some()) {
                known.kept.insert(name.clone(), pin.clone());
            }
        }
    }

    /// Undoes a failed `db add` on a stack that has no version to roll back to. The volume stays.
    pub(super) async fn remove_first_database(&self, report: &StackReporter<'_>) {
        let databases = self.deployment.spec.version.controls.databases.keys();
        for name in databases.filter(|_| self.deployment.is_database_change()) {
            let name = service_name(&self.handle.name.name, name);
            if let Err(why) = cleanup::remove_service(&self.account(), &name, report).await {
                report(StackEvent::Notice(why));
            }
        }
    }
}
