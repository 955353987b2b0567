//! The rollout of a `db` command.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::databases::{DatabaseService, copy_name, peer_name, service_name};
use pontoon_compose::{DesiredService, DesiredStack, StackEvent};
use pontoon_stack_types::{CopyOrigin, LoginState, StackControls, StackDeployment};

use super::{DatabaseRollout, copy_of};
use crate::apply::databases::attached::attached_logins;
use crate::apply::databases::logins::Login;
use crate::read::databases::DatabaseError;
use crate::shared::passwords::new_password;
use crate::shared::workloads::{own_name, workloads_of};

/// Lets a version with only databases leave alone what a failed first deploy has started.
pub(crate) fn keep_undeployed(
    desired: &mut DesiredStack,
    deployments: &[&StackDeployment],
    cache: &Cache,
) {
    let records = deployments.iter().flat_map(|it| &it.spec.version.controls.databases);
    let services = records.flat_map(|(name, record)| {
        let peer = record.standby.as_ref().map(|_| peer_name(name));
        record.added.as_ref().map(|_| name.clone()).into_iter().chain([copy_name(name)]).chain(peer)
    });
    let databases = BTreeSet::from_iter(services.map(|it| service_name(&desired.name.name, &it)));
    let present = workloads_of(&desired.name, cache).map(|workload| own_name(workload).to_owned());
    let others = Vec::from_iter(present.filter(|name| !databases.contains(name)));
    desired.declared.extend(others);
}

/// The users in a stack's URLs, with their variables.
fn url_users(controls: &StackControls) -> Vec<(&String, &String)> {
    let added = controls.databases.values().filter_map(|record| record.added.as_ref());
    let attached = controls.attached.iter().map(|(variable, it)| (variable, &it.login.user));
    added.map(|added| (&added.variable, &added.login.user)).chain(attached).collect()
}

fn is_rotation(old: &StackControls, new: &StackControls) -> bool {
    let old = url_users(old);
    let is_replaced = |(variable, user): &(&String, &String)| {
        old.iter().any(|(old_variable, old_user)| old_variable == variable && old_user != user)
    };
    url_users(new).iter().any(is_replaced)
}

impl DatabaseRollout<'_> {
    /// Rolls out what a `db` command has changed. The app may be broken, and that may be the reason
    /// for the command. So only a rotation fails if the app doesn't run.
    pub(super) async fn apply_change(&self) -> Result<(), String> {
        let (old, new) = (&self.replaced_controls(), &self.version.controls);
        let databases = &self.rollout.desired.databases;
        let copy = |database: &DatabaseService| {
            let record = new.databases.get(&database.name)?;
            let before = old.databases.get(&database.name).and_then(|it| it.copy.as_ref());
            database.copy.clone().filter(|_| record.copy.as_ref() != before)
        };
        let mut awaited = Vec::from_iter(databases.iter().filter_map(copy));
        let has_new_config = |name: &String| {
            let records = old.databases.get(name).zip(new.databases.get(name));
            records.is_some_and(|(old, new)| old.config != new.config)
        };
        awaited.extend(databases.iter().map(|it| it.name.clone()).filter(has_new_config));
        let is_server = |service: &DesiredService| {
            let name = &service.name;
            databases.iter().any(|it| it.name == *name || it.copy.as_ref() == Some(name))
        };
        let has_new_urls = url_users(old) != url_users(new);

        let is_client = |service: &DesiredService| has_new_urls && !is_server(service);
        self.rollout.update(&is_client, &|service| awaited.contains(&service.name)).await?;
        for service in databases.iter().filter(|_| !self.is_rollback) {
            self.create_copy_logins(service, old).await?;
        }
        if !has_new_urls {
            return Ok(());
        }
        match self.rollout.update(&|service| !is_client(service), &is_client).await {
            Err(why) if !is_rotation(old, new) => {
                self.report(StackEvent::Notice(why));
                Ok(())
            }
            result => result,
        }
    }

    /// A dump can only be loaded once the owners of its tables exist. A restored copy has them.
    async fn create_copy_logins(
        &self,
        service: &DatabaseService,
        old: &StackControls,
    ) -> Result<(), String> {
        let record = self.version.controls.databases.get(&service.name);
        let copy = record.and_then(|record| record.copy.as_ref()).filter(|copy| {
            !matches!(copy.origin, CopyOrigin::Restore(_))
                && Some(&copy.data) != copy_of(old, &service.name)
        });
        let name = copy_name(&service.name);
        if copy.is_none() || !service.is_added() || !self.is_running(&name) {
            return Ok(());
        }

        let create = async {
            let logins = self.logins_of(&self.name().name).await?;
            let mut wanted = Login::own(&self.name().name, self.version, service);
            wanted
                .extend(attached_logins(self.rollout.account.host, &logins, &service.name).await?);
            for login in &wanted {
                // The copy needs the user, but must not accept a password that was replaced by hand.
                let mut login = login.clone();
                if logins.state(&login) == Some(LoginState::Rejected) {
                    login.account.password.0 = new_password();
                }
                logins.create_on(&name, &login).await?;
            }
            Ok::<(), DatabaseError>(())
        };
        create.await.map_err(|error| format!("could not create the logins of {name}: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::databases::commands::new_added;

    #[test]
    fn only_another_user_for_the_same_variable_is_a_rotation() {
        let with = |variable: &str, user: &str| {
            let mut added = new_added(variable);
            user.clone_into(&mut added.login.user);
            let mut controls = StackControls::default();
            controls.databases.entry("db".to_owned()).or_default().added = Some(added);
            controls
        };

        assert!(is_rotation(&with("URL", "app_a"), &with("URL", "app_b")));
        assert!(!is_rotation(&with("URL", "app_a"), &with("OTHER", "app_b")));
        assert!(!is_rotation(&StackControls::default(), &with("URL", "app_a")));
    }
}
