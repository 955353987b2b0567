//! What a deployment does with logins once its services run.

use pontoon_cache::Cache;
use pontoon_compose::StackEvent;
use pontoon_diagnosis::stack::rejected_logins;
use pontoon_stack_types::{DatabaseEngine, LoginState, Stack};

use super::DatabaseRollout;
use crate::apply::databases::logins::{Login, Logins};
use crate::read::databases::{DatabaseError, pair, server};

impl DatabaseRollout<'_> {
    /// Disables the logins that the version has replaced, and warns about rejected passwords and
    /// read-only servers. What fails here is tried again by the reconciler of the database's stack.
    pub(crate) async fn finish(&self) {
        let mut result = Ok(());
        let had_databases = self.replaced.is_some_and(|it| !it.controls.databases.is_empty());
        let has_records = {
            let cache = self.rollout.account.host.view.read();
            let stack = cache.get::<Stack>(Some(&self.name().namespace), &self.name().name);
            stack.is_some_and(|stack| !stack.status.logins.is_empty())
        };
        if had_databases || has_records || !self.rollout.desired.databases.is_empty() {
            result = self.finish_own().await;
        }
        for owner in self.owners() {
            result = result.and(self.finish_attached(&owner).await);
        }
        if let Err(error) = result {
            self.report(StackEvent::Notice(format!("could not update the logins: {error}")));
        }
        self.report_read_only().await;
    }

    async fn finish_own(&self) -> Result<(), DatabaseError> {
        let (name, services) = (self.name(), &self.rollout.desired.databases);
        let mut logins = self.logins_of(&name.name).await?;
        logins.forget_others(services).await?;
        for service in services {
            let wanted = Login::own(&name.name, self.version, service);
            for login in &wanted {
                logins.remember(login).await?;
            }
            if !self.is_running(&service.name) {
                continue;
            }
            for login in &wanted {
                if logins.state(login) != Some(LoginState::Working) {
                    Self::check(&mut logins, login).await;
                }
            }
            self.disable_replaced(&mut logins, &service.name, service.engine, &wanted).await?;
        }

        let objects = &self.rollout.account.host.objects;
        let stack = objects.get_as::<Stack>(Some(&name.namespace), &name.name).await?;
        rejected_logins(&stack).for_each(|it| self.report(StackEvent::Notice(it.to_string())));
        Ok(())
    }

    async fn finish_attached(&self, owner: &str) -> Result<(), DatabaseError> {
        let mut logins = match self.logins_of(owner).await {
            Err(DatabaseError::NoStack(_)) => return Ok(()),
            logins => logins?,
        };
        let wanted = Login::attached(&self.name().name, self.version, owner);
        let before = self.replaced.map(|it| Login::attached(&self.name().name, it, owner));
        for login in before.unwrap_or_default() {
            self.disable_replaced(&mut logins, &login.database, login.engine, &wanted).await?;
        }
        Ok(())
    }

    async fn disable_replaced(
        &self,
        logins: &mut Logins<'_>,
        database: &str,
        engine: DatabaseEngine,
        wanted: &[Login],
    ) -> Result<(), DatabaseError> {
        let stack = &self.name().name;
        let mut enabled = logins.unwanted(database, stack, wanted);
        enabled.retain(|_, known| known.state != LoginState::Disabled);
        if enabled.is_empty() {
            return Ok(());
        }

        // A replica that is finishing its requests may still open connections.
        let have_stopped = |cache: &Cache| {
            let services = self.rollout.desired.services.iter();
            let mut names = services.map(|it| pair::primary_service(self.name(), &it.name, cache));
            !names.any(|name| server::is_stopping(self.name(), &name, cache))
        };
        self.wait("the old replicas to stop", &have_stopped).await;
        Box::pin(logins.disable_others(database, engine, stack, wanted)).await?;
        for known in enabled.values() {
            self.report(StackEvent::Done(format!(
                "disabled the user {} in {database}",
                known.user
            )));
        }
        Ok(())
    }
}
