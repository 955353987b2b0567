//! The `db` commands that change logins. Each can be repeated after an interruption.

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{ADDED_DATABASE_NAME, check_variable, network_name};
use pontoon_image::Digest;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    AddedDatabase, AttachedDatabase, DatabaseEngine, DatabaseLogin, LoginState, LoginStatus,
    Password, StackControls,
};

use super::attached::attached_logins;
use super::change::DatabaseChange;
use super::logins::{Login, Logins};
use crate::read::databases::DatabaseError;
use crate::read::databases::rules::Occasion;
use crate::read::databases::state::{StackDatabases, read};
use crate::read::needs::attachments::attachment_grants;
use crate::shared::blocking::off_runtime;
use crate::shared::passwords::new_password;

/// The endings of the two users between which a rotation alternates.
const FIRST: &str = "_a";
const SECOND: &str = "_b";
/// How much of a stack's name is in its user. MySQL's clients allow 32 characters in all.
const STACK_CHARS_MAX: usize = 16;

/// The settings of a new database, with generated passwords.
#[must_use]
pub fn new_added(variable: &str) -> AddedDatabase {
    AddedDatabase {
        variable: variable.to_owned(),
        admin_password: Password(new_password()),
        login: new_login(format!("{ADDED_DATABASE_NAME}{FIRST}")),
    }
}

fn new_login(user: String) -> DatabaseLogin {
    DatabaseLogin { user, password: Password(new_password()) }
}

/// The first user of an attached stack. The digest tells apart names that are cut off.
fn attached_user(stack: &str) -> String {
    let name = String::from_iter(stack.replace('-', "_").chars().take(STACK_CHARS_MAX));
    let digest = Digest::of(stack.as_bytes()).short();
    format!("{ADDED_DATABASE_NAME}_{name}_{digest:.8}{FIRST}")
}

fn other_user(user: &str) -> String {
    match user.strip_suffix(FIRST) {
        Some(stem) => format!("{stem}{SECOND}"),
        None => format!("{}{FIRST}", user.strip_suffix(SECOND).unwrap_or(user)),
    }
}

/// The login of an added database, or of the attachment with this variable.
fn login_in<'c>(controls: &'c mut StackControls, name: &str) -> Option<&'c mut DatabaseLogin> {
    match controls.databases.get_mut(name).and_then(|record| record.added.as_mut()) {
        Some(added) => Some(&mut added.login),
        None => controls.attached.get_mut(name).map(|attached| &mut attached.login),
    }
}

fn not_generated(database: &str) -> String {
    format!(
        "{database} wasn't created by `pontoon db add`, so its password is in the stack's own \
         settings"
    )
}

impl DatabaseChange<'_> {
    async fn existing(&self) -> Result<StackDatabases, DatabaseError> {
        self.settled().await?.ok_or_else(|| DatabaseError::NoStack(self.stack.name.clone()))
    }

    /// Gives the stack a new login, and disables `replaced_user` once no replica uses it. `database`
    /// is an added database, or the variable of an attachment.
    ///
    /// # Errors
    /// If the app doesn't run with the new login. It then keeps the old one.
    pub async fn rotate(&self, database: &str, replaced_user: &str) -> Result<(), DatabaseError> {
        let running = self.existing().await?.version;
        let (owner, service) = match running.controls.attached.get(database) {
            Some(attached) => (attached.stack.as_str(), attached.service.as_str()),
            None => (self.stack.name.as_str(), database),
        };
        let owner = StackName::new(&self.stack.namespace, owner);
        let own = read(self.host, &owner).await?;
        if running.stopped || own.is_some_and(|own| own.version.stopped) {
            let stack = if running.stopped { self.stack } else { &owner }.argument();
            return Err(DatabaseError::Invalid(format!(
                "the stack is stopped; start it with `pontoon stack start {stack}`"
            )));
        }

        let replacement = new_login(other_user(replaced_user));
        self.apply(&|controls| {
            let login = login_in(controls, database).ok_or_else(|| {
                let advice = "change its environment variable instead";
                RpcError::conflict(format!("{}; {advice}", not_generated(database)))
            })?;
            if login.user == replaced_user {
                login.clone_from(&replacement);
            }
            Ok(())
        })
        .await?;

        let known = Logins::read(self.host, &owner).await?.known;
        match known.get(&LoginStatus::key(service, replaced_user)) {
            Some(old) if old.state != LoginState::Disabled => Err(DatabaseError::Invalid(format!(
                "the app uses the new password, but the old user {replaced_user} can still log \
                 in. It will be disabled as soon as {service} responds"
            ))),
            _ => Ok(()),
        }
    }

    /// Sets all passwords in a database's data to those that the stack and its attached stacks have.
    ///
    /// # Errors
    /// If the database isn't running, or has no known password.
    pub async fn reset_password(&self, database: &str) -> Result<(), DatabaseError> {
        let found = self.existing().await?;
        let services = found.services().await.map_err(DatabaseError::Invalid)?;
        let StackDatabases { stack, version, .. } = found;
        let service = services.iter().find(|service| service.name == database);
        let service = service.ok_or_else(|| DatabaseError::NoDatabase {
            stack: self.stack.name.clone(),
            database: database.to_owned(),
        })?;

        let mut logins = Logins::new(self.host, &stack);
        let mut wanted = Login::own(&self.stack.name, &version, service);
        wanted.extend(attached_logins(self.host, &logins, database).await?);
        if wanted.is_empty() {
            return Err(DatabaseError::Invalid(format!(
                "{database} has no password in its environment variables that is stored in its data"
            )));
        }
        for login in &wanted {
            logins.sync(login, Occasion::Reset).await?;
            (self.report)(format!("set the password of {}", login.account.user));
        }
        Ok(())
    }

    /// Gives the stack a login to a database that `db add` has created in another stack, and the
    /// [grants](attachment_grants) for it. The caller has checked that the user holds those.
    ///
    /// # Errors
    /// If the database can't be attached, or the variable is in use.
    pub async fn attach(
        &self,
        owner: &str,
        database: &str,
        variable: &str,
    ) -> Result<(), DatabaseError> {
        let engine = self.attachable(owner, database).await?;
        let running = self.settled().await?;
        if running.as_ref().is_some_and(|running| running.stack.preview().is_some()) {
            let why = "a preview can't use the database of another stack";
            return Err(DatabaseError::Invalid(why.to_owned()));
        }
        let version = running.map(|running| running.version).unwrap_or_default();
        let mut attached = version.controls.attached.iter();
        match attached.find(|(_, it)| it.stack == owner && it.service == database) {
            Some((other, _)) if other == variable => return Ok(()),
            Some((other, _)) => {
                let why = format!("{owner}/{database} is already attached as {other}");
                return Err(DatabaseError::Invalid(why));
            }
            None => {}
        }
        let (stack, name) = (self.stack.clone(), variable.to_owned());
        let check = move || check_variable(&stack, &version, &name).map_err(|why| why.to_string());
        off_runtime(check).await.map_err(DatabaseError::Invalid)?;

        let has_name = !matches!(engine, DatabaseEngine::Redis | DatabaseEngine::Valkey);
        let attachment = AttachedDatabase {
            stack: owner.to_owned(),
            service: database.to_owned(),
            engine,
            name: if has_name { ADDED_DATABASE_NAME.to_owned() } else { String::new() },
            login: new_login(attached_user(&self.stack.name)),
        };
        let edit = |controls: &mut StackControls| {
            controls.attached.entry(variable.to_owned()).or_insert_with(|| attachment.clone());
            Ok(())
        };
        self.apply_or_create(&edit, &attachment_grants(owner, database)).await
    }

    async fn attachable(&self, owner: &str, name: &str) -> Result<DatabaseEngine, DatabaseError> {
        let invalid = |why: String| Err(DatabaseError::Invalid(why));
        if owner == self.stack.name {
            return invalid(format!("{name} is already a database of {owner}"));
        }
        let stack = StackName::new(&self.stack.namespace, owner);
        let found = read(self.host, &stack).await?;
        let found = found.ok_or_else(|| DatabaseError::NoStack(owner.to_owned()))?;
        if found.stack.preview().is_some() {
            return invalid(format!("{owner} is a preview, so its databases can't be attached"));
        }

        let record = found.version.controls.databases.get(name);
        let Some(record) = record.filter(|record| record.added.is_some()) else {
            return invalid(format!(
                "{}. To share it, join the network {} and set the URL with `pontoon env set`",
                not_generated(name),
                network_name(owner)
            ));
        };
        Logins::new(self.host, &found.stack).find(name)?;
        Ok(record.engine)
    }

    /// Removes the attachment with this variable, and disables its login.
    ///
    /// # Errors
    /// If the deployment fails.
    pub async fn detach(&self, variable: &str) -> Result<(), DatabaseError> {
        self.apply(&|controls| {
            controls.attached.remove(variable);
            Ok(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_alternates_between_two_users() {
        for first in [new_added("URL").login.user, attached_user("shop")] {
            let second = other_user(&first);
            assert_ne!(second, first);
            assert_eq!(other_user(&second), first);
        }
    }

    #[test]
    fn each_stack_has_its_own_short_user() {
        let long = "a".repeat(40);
        let stacks = ["app", "a-b", "a_b", &format!("{long}1"), &format!("{long}2")];
        let users = std::collections::BTreeSet::from(stacks.map(attached_user));

        assert_eq!(users.len(), stacks.len());
        assert!(users.iter().all(|user| user.len() <= 32 && user != "app_a"));
    }
}
