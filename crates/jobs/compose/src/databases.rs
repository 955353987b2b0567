//! The databases of a stack. Pure.
//!
//! A stack's files are read without its database records. Rendering then adds the services that
//! `db add` has created, replaces the image and volume of a database that has switched to other
//! data, adds the copies, and gives the URLs to the other services. That also happens in a rollback,
//! so no version of the files can take a database away.

mod added;
mod clients;
mod config;
mod copy;
mod data;
mod dependencies;
mod overrides;
mod rules;
mod settings;
mod standby;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_database_engines::images::{self, major_version};
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    COPY_SUFFIX, DatabaseConfig, DatabaseData, DatabaseEngine, DatabaseLogin, LABEL_ADDED_DATABASE,
    LABEL_ARCHIVED, LABEL_PITR, StackControls, StackDatabase, StackVersion,
};

pub use self::added::{ADDED_DATABASE_NAME, check_name};
pub use self::clients::{check_variable, default_variable, network_name, part_variable};
pub(crate) use self::clients::{digest_of_urls, url_parts, variables_with_urls};
pub use self::config::{data_limit, edit_config};
pub use self::data::{data_for, is_database_volume, new_volume, volume_name};
pub(crate) use self::dependencies::drop_dependencies;
pub(crate) use self::overrides::{DatabaseOverride, added_names, take_overrides};
pub use self::rules::ConfigError;
use self::settings::ServerSettings;
pub use self::standby::{DatabaseSeat, StandbyObstacle, peer_name};
use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::names::dns_name;
use crate::service::StackService;
use crate::sidecars;

/// Why a `db` command can't use a name or a variable.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseSpecError {
    #[error(
        "{0:?} is not a valid database name; use up to 32 lowercase letters, digits and dashes, \
         start with a letter, and don't end with -copy"
    )]
    InvalidName(String),
    #[error("the stack already has a service named {0}; choose another name with --name")]
    NameInUse(String),
    #[error("{0:?} is not a valid environment variable; use uppercase letters, digits and _")]
    InvalidVariable(String),
    #[error(
        "{variable} is already set by {owner}; remove it there, or choose another environment \
         variable with --variable"
    )]
    VariableInUse { variable: String, owner: String },
    #[error("{0}")]
    InvalidFiles(String),
}

/// A service that runs a database server, with the stack's controls applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseService {
    /// The service's name in the stack, such as `postgres`.
    pub name: String,
    /// Its name in Docker, such as `shop_postgres`.
    pub full_name: String,
    pub engine: DatabaseEngine,
    /// The image and the volume that it runs with.
    pub data: DatabaseData,
    /// What the stack's files say. `None` if `db add` has created it.
    pub declared: Option<DatabaseData>,
    /// The name in Docker of its data volume. `None` for a bind mount or an anonymous volume.
    pub volume: Option<String>,
    /// The name of its copy's service in the stack.
    pub copy: Option<String>,
    /// Whether point-in-time recovery is on. That has no effect without a backup target.
    pub is_archived: bool,
    /// The superuser. Its password is empty if the service's settings don't show one.
    pub admin: DatabaseLogin,
    /// The users whose passwords the image only sets at its first start, the superuser first.
    pub users: Vec<DatabaseUser>,
    /// The name of the app's database on the server. Empty if there is none.
    pub database: String,
    /// Why it can't get a copy, and so can't be restored, upgraded or replaced.
    pub obstacle: Option<String>,
    /// What an added database runs with, including the defaults for its memory limit.
    pub config: DatabaseConfig,
    /// Its second server, if it has a standby.
    pub standby: Option<DatabaseSeat>,
    /// Why it can't get a standby.
    pub standby_obstacle: Option<StandbyObstacle>,
}

/// A user that a database's environment variables create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseUser {
    pub login: DatabaseLogin,
    /// The container's variable with the password, or with the path of a file that has it.
    pub variable: String,
}

impl DatabaseService {
    #[must_use]
    pub fn is_added(&self) -> bool {
        self.declared.is_none()
    }

    /// `None` if the image's tag doesn't tell.
    #[must_use]
    pub fn major_version(&self) -> Option<u32> {
        major_version(&self.data.image)
    }
}

/// The databases of a version that has no deployment yet. It has none if it has nothing to deploy.
///
/// # Errors
/// If its files are invalid, or a service lacks its build.
pub fn list(
    stack: &StackName,
    version: &StackVersion,
) -> Result<Vec<DatabaseService>, ComposeError> {
    if !version.is_deployable() {
        return Ok(Vec::new());
    }
    Ok(crate::load_kept(stack, version)?.databases)
}

/// The name in Docker of a stack's service.
#[must_use]
pub fn service_name(stack: &str, service: &str) -> String {
    dns_name(&format!("{stack}_{service}"))
}

/// The name of the service that runs a database's copy.
#[must_use]
pub fn copy_name(database: &str) -> String {
    format!("{database}{COPY_SUFFIX}")
}

/// What rendering the databases depends on, besides the app.
struct RenderContext<'c> {
    stack: &'c StackName,
    version: &'c StackVersion,
}

impl App {
    /// The services that are databases, once the app is [completed](Self::completed).
    #[must_use]
    pub fn into_databases(self) -> Vec<DatabaseService> {
        self.databases
    }

    /// Applies the database records of a version, and finds the services that are databases.
    pub(crate) fn add_databases(
        &mut self,
        stack: &StackName,
        version: &StackVersion,
    ) -> ComposeResult<()> {
        let context = RenderContext { stack, version };
        let unused = self.unused_overrides(version);
        self.notices.extend(unused);
        let mut configs = added::add_services(self, &context)?;

        let mut services = std::mem::take(&mut self.services);
        let mut copies = Vec::new();
        for service in &mut services {
            // The mark decides whose archive a server writes to, so a file must not set it.
            service.spec.labels.remove(LABEL_ARCHIVED);
            let record = version.controls.databases.get(&service.name);
            let Some(engine) = settings::recognize(service, record) else {
                self.note_unused_label(service);
                continue;
            };
            let record = record.filter(|record| record.engine == engine);
            copies.extend(self.add_database(service, engine, record, &context)?);
        }
        self.services = services;
        for database in &mut self.databases {
            database.config = configs.remove(&database.name).unwrap_or_default();
        }

        clients::connect(self, &context);
        standby::add_all(self, &context)?;
        for copy in copies {
            copy::add(self, copy)?;
        }
        for service in self.services.iter_mut().filter(|service| service.is_generated) {
            service.spec.labels.insert(LABEL_ADDED_DATABASE.to_owned(), "true".to_owned());
        }
        let controls = &version.controls;
        if controls.leaves_out_app() {
            self.keep_only_databases(&controls.databases_without_app);
        }
        if !controls.databases.is_empty() || controls.leaves_out_app() {
            data::drop_unused_paths(self);
        }
        Ok(())
    }

    /// Keeps these databases, the added ones and the copies. The other services stay declared, so a
    /// deployment neither changes nor removes them.
    fn keep_only_databases(&mut self, names: &BTreeSet<String>) {
        self.databases.retain(|database| database.is_added() || names.contains(&database.name));
        self.services.retain(|service| service.is_generated || names.contains(&service.name));
        let kept = self.services.iter().flat_map(|service| sidecars::of(service, &self.sidecars));
        let kept = BTreeSet::from_iter(kept.map(|sidecar| sidecar.name.clone()));
        self.sidecars.retain(|sidecar| kept.contains(&sidecar.name));
    }

    /// Applies a record to its service, and returns the service of the copy.
    fn add_database(
        &mut self,
        service: &mut StackService,
        engine: DatabaseEngine,
        record: Option<&StackDatabase>,
        context: &RenderContext<'_>,
    ) -> ComposeResult<Option<StackService>> {
        let declared = data::declared(service, engine, &self.name);
        let is_archived = self.mark_archived(service, engine, record, context)?;
        let wanted_copy = record.and_then(|record| record.copy.as_ref());
        let copy = wanted_copy.map(|wanted| copy::of(service, engine, wanted, context));

        let mut effective = declared.clone();
        if let Some(data) = record.and_then(|record| record.data.as_ref()) {
            let image = images::choose(engine, &declared.image, &data.image);
            if image != declared.image {
                let notice = images::explain_choice(&service.name, &declared.image, image);
                self.notices.push(format!("{}: {notice}", service.place));
            }
            effective = DatabaseData { image: image.to_owned(), ..data.clone() };
            data::apply(service, engine, &effective, context);
        }

        let settings = ServerSettings { service, secrets: &self.secrets };
        let mount = data::mount_of(service, engine).filter(|mount| mount.is_volume());
        let has_namesake = self.declared.contains(&copy_name(&service.name));
        let database = DatabaseService {
            name: service.name.clone(),
            full_name: service.spec.name.clone(),
            engine,
            data: effective,
            declared: (!service.is_generated).then_some(declared),
            volume: mount.map(|mount| mount.source.clone()).filter(|name| !name.is_empty()),
            copy: copy.as_ref().map(|copy| copy.name.clone()),
            is_archived,
            admin: settings.admin(engine),
            users: settings.users(engine),
            database: settings.database(engine),
            obstacle: copy::obstacle(service, has_namesake),
            ..DatabaseService::default()
        };
        self.databases.push(database);
        Ok(copy)
    }

    /// Returns whether point-in-time recovery is on.
    fn mark_archived(
        &mut self,
        service: &mut StackService,
        engine: DatabaseEngine,
        record: Option<&StackDatabase>,
        context: &RenderContext<'_>,
    ) -> ComposeResult<bool> {
        if engine != DatabaseEngine::Postgres {
            self.note_unused_label(service);
            return Ok(false);
        }

        // On the container, a change of the label would restart the server.
        let label = service.spec.container.config.labels.remove(LABEL_PITR);
        let by_label = label.map(|value| value.parse::<bool>()).transpose().map_err(|_| {
            let place = &service.place;
            ComposeError::new(format!("{place}: the label {LABEL_PITR} must be true or false"))
        })?;
        let by_command = record.and_then(|record| record.pitr);
        if by_command.zip(by_label).is_some_and(|(command, label)| command != label) {
            self.notices.push(format!(
                "{}: the label {LABEL_PITR} has no effect, because `pontoon db pitr` overrides it",
                service.place
            ));
        }

        let is_on = by_command.or(by_label).unwrap_or(service.is_generated)
            && context.version.preview.is_none();
        if is_on {
            service.spec.labels.insert(LABEL_ARCHIVED.to_owned(), service.name.clone());
        }
        Ok(is_on)
    }

    fn note_unused_label(&mut self, service: &StackService) {
        if service.spec.container.config.labels.contains_key(LABEL_PITR) {
            self.notices.push(format!(
                "{}: the label {LABEL_PITR} has no effect, because this is not a PostgreSQL \
                 server. For a custom image, add the label pontoon.io/backup-dump=postgres",
                service.place
            ));
        }
    }

    /// The images of an earlier deployment that a rollback or an adjustment may run again. The image
    /// of a database must fit its current data instead.
    pub(crate) fn reusable_images(
        &self,
        former: &BTreeMap<String, String>,
        controls: &StackControls,
    ) -> BTreeMap<String, String> {
        let mut images = former.clone();
        for database in &self.databases {
            let former_major = former.get(&database.name).and_then(|image| major_version(image));
            let majors = former_major.zip(database.major_version());
            if controls.databases.contains_key(&database.name)
                || majors.is_some_and(|(former, current)| former != current)
            {
                images.remove(&database.name);
            }
            if let Some(copy) = &database.copy {
                images.remove(copy);
            }
        }
        images
    }
}
