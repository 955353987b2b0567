//! Plans the commands that leave a database's data where it is. Pure.

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, check_name, check_variable, default_variable};
use pontoon_database_engines::images::resolve_image;
use pontoon_stack_types::{AttachedDatabase, DatabaseEngine};

use super::{Plan, Planner, refuse};
use crate::operation::{Change, DatabaseName};
use crate::state::StackState;
use crate::text;

/// The most databases that a stack can add, and the most that it can attach.
const DATABASES_MAX: usize = 16;

pub(super) fn invalid(error: impl std::error::Error) -> RpcError {
    RpcError::conflict(error.to_string())
}

fn parse_engine(name: &str) -> Result<DatabaseEngine, RpcError> {
    DatabaseEngine::ALL.into_iter().find(|engine| engine.name() == name).ok_or_else(|| {
        RpcError::conflict(format!(
            "unknown engine {name:?}; use postgres, mariadb, mysql, redis or valkey"
        ))
    })
}

fn name_of(attached: &AttachedDatabase) -> DatabaseName {
    DatabaseName::new(&attached.stack, &attached.service)
}

impl<'p> Planner<'p> {
    pub(super) fn add(
        &self,
        image: &str,
        engine: Option<&str>,
        variable: Option<&str>,
    ) -> Result<Plan, RpcError> {
        let StackState { name: stack, version, databases, .. } = self.state;
        let engine = engine.map(parse_engine).transpose()?;
        let (engine, image) = resolve_image(image, engine).map_err(invalid)?;
        let service = self.name.unwrap_or(engine.name());
        let variable = variable.unwrap_or(default_variable(engine));
        check_name(stack, version, service).map_err(invalid)?;
        check_variable(stack, version, variable).map_err(invalid)?;
        if databases.iter().filter(|database| database.is_added()).count() >= DATABASES_MAX {
            return refuse(format!("a stack can add at most {DATABASES_MAX} databases"));
        }

        let change = Change::Add { engine, image, variable: variable.to_owned() };
        Ok(self.change(DatabaseName::new(&stack.name, service), change))
    }

    pub(super) fn remove(&self) -> Result<Plan, RpcError> {
        let database = self.state.choose(self.name, "added database", DatabaseService::is_added)?;
        let name = &database.name;
        let Some(added) = self.state.record(database).added else {
            return refuse(format!(
                "{name} is a service in the stack's files; remove it there, and deploy again"
            ));
        };
        Ok(self.change_own(database, Change::Remove).losing(format!(
            "This removes the database {name} and all of its data, and restarts the app without \
             {}. You can recover its volume for a week with `pontoon volume undelete`.",
            added.variable
        )))
    }

    pub(super) fn attach(&self, variable: Option<&str>) -> Result<Plan, RpcError> {
        let StackState { name: stack, version, .. } = self.state;
        let owner = &self.source.name.name;
        if *owner == stack.name {
            return refuse("a stack's services already have access to its own databases");
        }
        if version.preview.is_some() || self.source.version.preview.is_some() {
            return refuse("a preview has its own databases, and can't share any");
        }
        let database =
            self.source.choose(self.name, "added database", DatabaseService::is_added)?;
        if !database.is_added() {
            return refuse(format!(
                "{owner}/{} is a service in that stack's files; you can only attach a database \
                 from `pontoon db add`",
                database.name
            ));
        }
        self.source.check_running()?;

        let name = DatabaseName::new(owner, &database.name);
        let attached = &version.controls.attached;
        if let Some((variable, _)) = attached.iter().find(|(_, other)| name_of(other) == name) {
            return refuse(format!("{name} is already attached as {variable}"));
        }
        if attached.len() >= DATABASES_MAX {
            return refuse(format!("a stack can attach at most {DATABASES_MAX} databases"));
        }
        let variable = variable.unwrap_or(default_variable(database.engine));
        check_variable(stack, version, variable).map_err(invalid)?;
        let change = Change::Attach { client: stack.name.clone(), variable: variable.to_owned() };
        Ok(self.change(name, change))
    }

    /// The attachments that the request names by variable, by service or as `STACK/SERVICE`.
    fn attachments(&self) -> Vec<(&'p String, &'p AttachedDatabase)> {
        let is_named = |(variable, attached): &(&String, &AttachedDatabase)| {
            self.name.is_none_or(|name| {
                [variable.as_str(), attached.service.as_str(), &name_of(attached).to_string()]
                    .contains(&name)
            })
        };
        self.state.version.controls.attached.iter().filter(is_named).collect()
    }

    fn attachment(&self) -> Result<(&'p String, &'p AttachedDatabase), RpcError> {
        let stack = &self.state.name.name;
        match self.attachments()[..] {
            [only] => Ok(only),
            [] => refuse(format!(
                "the stack {stack} has no such attached database; see `pontoon db ls`"
            )),
            ref several => {
                let variables = Vec::from_iter(several.iter().map(|(name, _)| name.as_str()));
                refuse(format!(
                    "the stack {stack} has several attached databases; name one of {}",
                    variables.join(", ")
                ))
            }
        }
    }

    pub(super) fn detach(&self) -> Result<Plan, RpcError> {
        let (variable, attached) = self.attachment()?;
        let client = self.state.name.name.clone();
        Ok(self.change(name_of(attached), Change::Detach { client, variable: variable.clone() }))
    }

    pub(super) fn rotate(&self) -> Result<Plan, RpcError> {
        self.state.check_running()?;
        let client = self.state.name.name.clone();
        let is_own = |database: &DatabaseService| {
            self.name.map_or(database.is_added(), |name| name == database.name)
        };
        if !self.state.databases.iter().any(is_own) && !self.attachments().is_empty() {
            let (variable, attached) = self.attachment()?;
            let replaced_user = attached.login.user.clone();
            let change = Change::Rotate { client, name: variable.clone(), replaced_user };
            return Ok(self.change(name_of(attached), change));
        }

        let database = self.state.choose(self.name, "added database", DatabaseService::is_added)?;
        let name = database.name.clone();
        let Some(added) = self.state.record(database).added else {
            return refuse(format!(
                "the password of {name} comes from the stack's files; change its environment \
                 variable and deploy, and Pontoon sets the new password in the database"
            ));
        };
        let change = Change::Rotate { client, name, replaced_user: added.login.user };
        Ok(self.change_own(database, change))
    }

    pub(super) fn reset_password(&self) -> Result<Plan, RpcError> {
        self.state.check_running()?;
        let database = self.state.choose(self.name, "database", |_| true)?;
        Ok(self.change_own(database, Change::ResetPassword).losing(format!(
            "This sets the passwords in {} to those that the stack has. If someone changed a \
             password because it had leaked, the leaked password will work again.",
            database.name
        )))
    }

    pub(super) fn pitr(&self, is_enabled: bool) -> Result<Plan, RpcError> {
        let database = self.postgres("point-in-time recovery")?;
        if is_enabled && self.state.version.preview.is_some() {
            return refuse("previews aren't backed up");
        }
        let plan = self.change_own(database, Change::Pitr { is_enabled });
        if is_enabled || !database.is_archived {
            return Ok(plan);
        }
        let name = &database.name;
        Ok(plan.losing(format!(
            "This stops archiving {name}, so a lost server can cost all writes since the last \
             daily backup. To start again, run {}.",
            text::command("pitr on", name, &self.state.name)
        )))
    }
}
