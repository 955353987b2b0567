//! Checks, sets and disables the logins of a stack's databases, and records the results in the
//! stack's status. Each record is written after its change, so a new leader repeats the change.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_compose::databases::DatabaseService;
use pontoon_data_wire::database::{DatabaseServer, EngineError, ExistingPassword};
use pontoon_image::Digest;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    DatabaseEngine, DatabaseLogin, LoginState, LoginStatus, Stack, StackVersion,
};
use serde_json::{Value, json};

use crate::read::databases::DatabaseError;
use crate::read::databases::rules::{Candidate, Occasion, Step, next_step, revoked_digest};
use crate::read::databases::server::{RunningServer, is_other_data};
use crate::read::databases::state::{list, load};
use crate::read::host::StackHost;
use crate::read::store::patch_status;

/// A password that a stack has for a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub database: String,
    pub engine: DatabaseEngine,
    pub account: DatabaseLogin,
    /// See [`LoginStatus::created_for`].
    pub created_for: String,
}

impl Login {
    /// The logins of a stack to one of its own databases.
    pub(crate) fn own(stack: &str, version: &StackVersion, service: &DatabaseService) -> Vec<Self> {
        let login = |account: &DatabaseLogin, created_for: &str| Self {
            database: service.name.clone(),
            engine: service.engine,
            account: account.clone(),
            created_for: created_for.to_owned(),
        };
        let record = version.controls.databases.get(&service.name);
        match record.and_then(|record| record.added.as_ref()) {
            Some(added) => vec![login(&added.login, stack)],
            None => service.users.iter().map(|user| login(&user.login, "")).collect(),
        }
    }

    /// The logins of a stack to the databases of `owner`.
    pub(crate) fn attached(stack: &str, version: &StackVersion, owner: &str) -> Vec<Self> {
        let attached = version.controls.attached.values().filter(|it| it.stack == owner);
        Vec::from_iter(attached.map(|attached| Self {
            database: attached.service.clone(),
            engine: attached.engine,
            account: attached.login.clone(),
            created_for: stack.to_owned(),
        }))
    }

    pub(crate) fn is_generated(&self) -> bool {
        !self.created_for.is_empty()
    }

    pub(crate) fn key(&self) -> String {
        LoginStatus::key(&self.database, &self.account.user)
    }
}

/// The logins to the databases of one stack.
pub(crate) struct Logins<'l> {
    host: &'l StackHost,
    pub stack: StackName,
    salt: String,
    is_preview: bool,
    pub known: BTreeMap<String, LoginStatus>,
}

impl<'l> Logins<'l> {
    pub(crate) fn new(host: &'l StackHost, stack: &Stack) -> Self {
        Self {
            host,
            stack: stack.full_name(),
            salt: stack.metadata.uid.clone().unwrap_or_default(),
            is_preview: stack.preview().is_some(),
            known: stack.status.logins.clone(),
        }
    }

    pub(crate) async fn read(host: &'l StackHost, name: &StackName) -> Result<Self, DatabaseError> {
        match host.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await {
            Err(status) if status.is_not_found() => Err(DatabaseError::NoStack(name.name.clone())),
            stack => Ok(Self::new(host, &stack?)),
        }
    }

    fn digest(&self, login: &Login) -> String {
        Digest::of(format!("{}/{}", self.salt, login.account.password.0).as_bytes()).short()
    }

    fn step(&self, login: &Login, data: &str, occasion: Occasion) -> Step {
        let candidate = Candidate {
            digest: &self.digest(login),
            is_generated: login.is_generated(),
            may_be_cloned: self.is_preview,
            data,
        };
        next_step(self.known.get(&login.key()), candidate, occasion)
    }

    /// Whether a login has a new password, whatever data the server has.
    pub(crate) fn is_new(&self, login: &Login, occasion: Occasion) -> bool {
        self.step(login, "", occasion) == Step::Set
    }

    pub(crate) fn state(&self, login: &Login) -> Option<LoginState> {
        self.known.get(&login.key()).map(|known| known.state)
    }

    pub(crate) fn find(&self, service: &str) -> Result<RunningServer, DatabaseError> {
        RunningServer::find(&self.stack, service, &self.host.view.read()).ok_or_else(|| {
            DatabaseError::NotRunning { stack: self.stack.argument(), database: service.to_owned() }
        })
    }

    fn connect(
        &self,
        engine: DatabaseEngine,
        running: &RunningServer,
    ) -> Result<DatabaseServer, EngineError> {
        DatabaseServer::new(&self.host.volumes.dialer, engine, &running.pod)
    }

    /// Checks a password, and sets it if the [rules](crate::read::databases::rules) say so.
    pub(crate) async fn sync(
        &mut self,
        login: &Login,
        occasion: Occasion,
    ) -> Result<(), DatabaseError> {
        let running = self.find(&login.database)?;
        let server = self.connect(login.engine, &running)?;
        let step = self.step(login, &running.data, occasion);
        let works = match step {
            Step::Skip => return Ok(()),
            Step::Check => server.check_login(&login.account).await?,
            Step::Repair if server.check_login(&login.account).await? => true,
            Step::Repair | Step::Set => {
                let (stack, user) = (self.stack.label(), &login.account.user);
                tracing::info!(stack, database = login.database, user, ?step, "setting a password");
                match self.set(&server, login).await {
                    Ok(()) => true,
                    // The user may have set it by hand, or on the primary of this standby.
                    Err(_) if server.check_login(&login.account).await == Ok(true) => true,
                    Err(error) => return Err(error),
                }
            }
        };
        let state = if works { LoginState::Working } else { LoginState::Rejected };
        self.record(login, state, running.data).await
    }

    /// A new container has lost the permission to create PostgreSQL's extensions that
    /// [`DatabaseServer::ensure_login`] gives. A login that doesn't work is left as it is.
    pub(crate) async fn renew(&self, login: &Login) -> Result<(), DatabaseError> {
        if login.engine != DatabaseEngine::Postgres || login.created_for != self.stack.name {
            return Ok(());
        }
        let server = self.connect(login.engine, &self.find(&login.database)?)?;
        if server.check_login(&login.account).await? {
            server.ensure_login(&login.account, ExistingPassword::Keep).await?;
        }
        Ok(())
    }

    /// Creates a login on a database's copy, which gets no record.
    pub(crate) async fn create_on(&self, copy: &str, login: &Login) -> Result<(), DatabaseError> {
        self.set(&self.connect(login.engine, &self.find(copy)?)?, login).await
    }

    async fn set(&self, server: &DatabaseServer, login: &Login) -> Result<(), DatabaseError> {
        let rejection = match set_password(server, login).await {
            Err(error @ EngineError::AdminRejected { .. }) => error,
            result => return Ok(result?),
        };
        for admin in self.other_admins(&login.database).await? {
            match set_password(&server.clone().with_admin(admin), login).await {
                Err(EngineError::AdminRejected { .. }) => {}
                result => return Ok(result?),
            }
        }
        Err(rejection.into())
    }

    /// The administrator's logins in the stack's history, the newest first. MariaDB needs the one
    /// that is in the data, which after a change or a restore isn't the container's.
    async fn other_admins(&self, database: &str) -> Result<Vec<DatabaseLogin>, DatabaseError> {
        let (_, history) = load(self.host, &self.stack).await?.unwrap_or_default();
        let mut admins = Vec::new();
        for deployment in history.iter().rev() {
            let services = list(deployment).await.unwrap_or_default();
            let service = services.into_iter().find(|service| service.name == database);
            let admin = service.map(|service| service.admin).filter(|it| !admins.contains(it));
            admins.extend(admin);
        }
        Ok(admins)
    }

    /// Records a password from the stack's files if it has no record, so that a change is noticed.
    pub(crate) async fn remember(&mut self, login: &Login) -> Result<(), DatabaseError> {
        if login.is_generated() || self.known.contains_key(&login.key()) {
            return Ok(());
        }
        self.record(login, LoginState::Unchecked, String::new()).await
    }

    async fn record(
        &mut self,
        login: &Login,
        state: LoginState,
        data: String,
    ) -> Result<(), DatabaseError> {
        let digest = self.digest(login);
        let known = self.known.get(&login.key());
        let since = known.filter(|known| known.state == state).and_then(|known| known.since);
        let status = LoginStatus {
            database: login.database.clone(),
            user: login.account.user.clone(),
            created_for: login.created_for.clone(),
            revoked_digest: revoked_digest(known, &digest),
            digest,
            state,
            data,
            since: Some(since.unwrap_or_else(Timestamp::now)),
        };
        self.save(login.key(), Some(status)).await
    }

    /// Disables the logins to a database that were generated for `stack`, except for the `wanted`
    /// ones. A restore can bring back a disabled login, so that is disabled again.
    pub(crate) async fn disable_others(
        &mut self,
        database: &str,
        engine: DatabaseEngine,
        stack: &str,
        wanted: &[Login],
    ) -> Result<(), DatabaseError> {
        let others = self.unwanted(database, stack, wanted);
        let is_detached = wanted.iter().all(|login| login.database != database);
        for (key, known) in others {
            let running = self.find(database)?;
            if known.state == LoginState::Disabled && !is_other_data(&known.data, &running.data) {
                continue;
            }

            let (label, user) = (self.stack.label(), &known.user);
            tracing::info!(stack = label, database, user, "disabling a login");
            let server = self.connect(engine, &running)?;
            server.disable_login(user).await?;
            // After a rotation, a job that is still running keeps its connections.
            if is_detached {
                server.end_sessions(user).await?;
            }
            let since = Some(Timestamp::now());
            let status =
                LoginStatus { state: LoginState::Disabled, data: running.data, since, ..known };
            self.save(key, Some(status)).await?;
        }
        Ok(())
    }

    /// The records of the logins that [`Self::disable_others`] is about, by their keys.
    pub(crate) fn unwanted(
        &self,
        database: &str,
        stack: &str,
        wanted: &[Login],
    ) -> BTreeMap<String, LoginStatus> {
        let mut others = self.known.clone();
        others.retain(|key, known| {
            known.database == database
                && known.created_for == stack
                && wanted.iter().all(|login| login.key() != *key)
        });
        others
    }

    /// Deletes the records of databases and users that the stack no longer has.
    pub(crate) async fn forget_others(
        &mut self,
        services: &[DatabaseService],
    ) -> Result<(), DatabaseError> {
        let exists = |known: &LoginStatus| {
            let service = services.iter().find(|service| service.name == known.database);
            service.is_some_and(|service| match known.created_for.as_str() {
                "" => service.users.iter().any(|user| user.login.user == known.user),
                _ => service.is_added(),
            })
        };
        let mut others = self.known.clone();
        others.retain(|_, known| !exists(known));
        for key in others.into_keys() {
            self.save(key, None).await?;
        }
        Ok(())
    }

    /// Only changes one key, because the deployments of attached stacks write the others.
    async fn save(
        &mut self,
        key: String,
        status: Option<LoginStatus>,
    ) -> Result<(), DatabaseError> {
        if self.known.get(&key) == status.as_ref() {
            return Ok(());
        }
        let mut value = json!(status);
        if status.as_ref().is_some_and(|status| status.revoked_digest.is_none()) {
            value["revokedDigest"] = Value::Null;
        }
        let patch = json!({"logins": {&key: value}});
        let StackName { namespace, name } = &self.stack;
        patch_status(&self.host.objects, STACKS, namespace, name, patch).await?;

        match status {
            Some(status) => self.known.insert(key, status),
            None => self.known.remove(&key),
        };
        Ok(())
    }
}

async fn set_password(server: &DatabaseServer, login: &Login) -> Result<(), EngineError> {
    if login.is_generated() {
        server.ensure_login(&login.account, ExistingPassword::Replace).await
    } else {
        server.set_password(&login.account).await
    }
}
