//! Connects a deployment to [its steps for databases](crate::apply::databases::rollout::DatabaseRollout).

use pontoon_compose::databases::service_name;
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_model::stack::DeploymentPhase;
use pontoon_volumes::LostNodes;

use super::Run;
use crate::apply::account::Account;
use crate::apply::databases::rollout::DatabaseRollout;
use crate::apply::{cleanup, recorded_volumes};
use crate::plan::images::choice::KnownImages;
use crate::read::databases::switch::SwitchedDatabase;
use crate::read::databases::{pair, server};
use crate::read::history;
use crate::shared::workloads::present_spec;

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

    /// Records the cause of a failure, and returns the phase after it. If the app may be writing to a
    /// database's new data, the deployment stays in effect, because later ones inherit its records.
    pub(super) async fn fail_unless_switched(
        &self,
        cause: String,
        report: &StackReporter<'_>,
    ) -> DeploymentPhase {
        let desired = self.desired.get().and_then(|desired| desired.as_ref().ok());
        let is_committed =
            |desired: &DesiredStack| self.has_committed_switch() || self.has_ended_pair(desired);
        let Some(desired) = desired.filter(|desired| is_committed(desired)) else {
            return self.fail(cause);
        };
        report(StackEvent::Notice(format!(
            "keeping the database's new data, which may have new writes, although {cause}"
        )));
        let is_stopped = self.deployment.spec.version.stopped;
        if let Err(error) = recorded_volumes::settle(self.handle, desired, is_stopped).await {
            report(StackEvent::Notice(error.to_string()));
        }
        self.record_result(desired, &self.running(desired));
        self.status.send_modify(|status| status.cause = cause);
        DeploymentPhase::Succeeded
    }

    /// Whether a database's standby is gone for good, so that the version before can't return.
    fn has_ended_pair(&self, desired: &DesiredStack) -> bool {
        let Some(current) = history::current(self.earlier) else { return false };
        let cache = self.handle.host.view.read();
        desired.databases.iter().filter(|database| database.standby.is_none()).any(|database| {
            let before = current.spec.version.controls.databases.get(&database.name);
            let after = self.deployment.spec.version.controls.databases.get(&database.name);
            // A pair that the store had forgotten was never in the record.
            let has_ended =
                after.map_or(0, |it| it.last_epoch) > before.map_or(0, |it| it.last_epoch);
            (has_ended || before.is_some_and(|record| record.standby.is_some()))
                && pair::find(&desired.name, &database.name, &cache)
                    .is_none_or(|it| it.is_released())
        })
    }

    fn has_committed_switch(&self) -> bool {
        let current = history::current(self.earlier);
        let Some(current) = current.filter(|_| self.deployment.is_database_change()) else {
            return false;
        };
        let (host, stack) = (&self.handle.host, &self.handle.name);
        let cache = host.view.read();
        let mut records = self.deployment.spec.version.controls.databases.iter();
        records.any(|(name, new)| {
            let old = current.spec.version.controls.databases.get(name);
            let spec = present_spec(&stack.namespace, &service_name(&stack.name, name), &cache);
            let Some((old, spec)) = old.zip(spec) else { return false };
            SwitchedDatabase {
                stack: &stack.name,
                old,
                new,
                mounts: &Vec::from_iter(spec.mounts().map(|mount| mount.source.clone())),
                pods: &server::pods(stack, name, &cache),
                is_alive: &|node| LostNodes::new(&host.volumes).is_alive(node),
            }
            .is_committed()
        })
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
        let controls = &self.deployment.spec.version.controls;
        let databases = controls.databases.keys().filter(|_| !controls.leaves_out_app());
        for name in databases.filter(|_| self.deployment.is_database_change()) {
            let name = service_name(&self.handle.name.name, name);
            if let Err(why) = cleanup::remove_service(&self.account(), &name, report).await {
                report(StackEvent::Notice(why));
            }
        }
    }
}
