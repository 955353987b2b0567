//! The second seat of a database that has a standby.
//!
//! It isn't among a version's services. A rollout [derives it](DatabaseSeat::service) from the
//! database's finished service, so both seats have the same digest, variables, limits and restarts.

mod command;
mod obstacle;
#[cfg(test)]
mod tests;

use std::path::Path;

use pontoon_docker_types::app::{AppService, ServiceOptions, StackMarks};
use pontoon_docker_types::names::new_metadata;
use pontoon_docker_types::spec::{PlacementSettings, ReferenceKind, TaskMount, TaskNetwork};
use pontoon_model::docker::ComposeSettings;
use pontoon_model::names::LABEL_PROJECT_PATH;
use pontoon_model::postgres_pair::PASSWORD_KEY;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    DatabaseEngine, DatabaseStandby, LABEL_ADDED_DATABASE, LABEL_ARCHIVED, PEER_SUFFIX, Password,
};
use serde_json::json;

pub use self::obstacle::StandbyObstacle;
use super::copy::INIT_DIRECTORY;
use super::{DatabaseService, RenderContext, service_name, settings, volume_name};
use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::kept::{DesiredObject, DesiredService};
use crate::names::{SERVICE_LABEL, content_name};
use crate::objects::STACK_LABEL;
use crate::service::StackService;

/// The second server of a database. It can have either role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSeat {
    /// Its service's name in the stack, such as `postgres-peer`.
    pub name: String,
    /// That name in Docker.
    pub full_name: String,
    /// The name in Docker of its data volume.
    pub volume: String,
    /// The hostname of its node.
    pub node: String,
    pub first_epoch: u64,
    /// The port of both servers.
    pub port: u16,
    password: Password,
}

/// The name of the service that runs a database's second seat.
#[must_use]
pub fn peer_name(database: &str) -> String {
    format!("{database}{PEER_SUFFIX}")
}

impl DatabaseSeat {
    fn new(service: &StackService, standby: &DatabaseStandby, stack: &str) -> Self {
        let name = peer_name(&service.name);
        Self {
            full_name: service_name(stack, &name),
            name,
            volume: volume_name(stack, &standby.volume),
            node: standby.node.clone(),
            first_epoch: standby.first_epoch,
            port: port_of(service),
            password: standby.password.clone(),
        }
    }

    /// The name in Docker of the Secret with the replication password. Each standby has its own.
    #[must_use]
    pub fn secret_name(&self) -> String {
        content_name(&format!("{}-replication", self.volume))
    }

    pub(crate) fn secret(&self, stack: &StackName) -> DesiredObject {
        let name = self.secret_name();
        let metadata = new_metadata(&name, &[(STACK_LABEL.to_owned(), stack.label())].into());
        let values = json!({PASSWORD_KEY: self.password.0});
        let manifest = json!({"metadata": metadata, "immutable": true, "stringData": values});
        let place = format!("the replication password of {}", self.name);
        DesiredObject { kind: ReferenceKind::Secret, name, manifest, place }
    }

    /// The seat's service: the database's own, without its names, ports and sites. It keeps the
    /// database's name in the file, because it serves the database while it is the primary.
    #[must_use]
    pub fn service(&self, database: &DatabaseService, own: &DesiredService) -> DesiredService {
        let original = &own.spec;
        let mut container = original.container.clone();
        container.config.hostname.clear();
        container.config.labels.retain(|label, _| !is_route(label));
        let mounts = original.container.config.mounts.iter();
        container.config.mounts = mounts.filter_map(|it| self.mount_for(database, it)).collect();
        if let Some(compose) = &mut container.compose {
            self.rename(compose);
        }

        let mut labels = original.labels.clone();
        labels.retain(|label, _| {
            !is_route(label) && label != SERVICE_LABEL && label != LABEL_ARCHIVED
        });
        labels.insert(LABEL_ADDED_DATABASE.to_owned(), "true".to_owned());
        if !self.full_name.ends_with(&self.name) {
            labels.insert(SERVICE_LABEL.to_owned(), self.name.clone());
        }
        let with_own_name = |network: &TaskNetwork| TaskNetwork {
            target: network.target.clone(),
            aliases: vec![self.name.clone()],
        };
        let spec = AppService {
            name: self.full_name.clone(),
            labels,
            container,
            mode: original.mode.clone(),
            placement: PlacementSettings {
                constraints: vec![format!("node.hostname=={}", self.node)],
                platforms: original.placement.platforms.clone(),
                ..PlacementSettings::default()
            },
            restart_policy: original.restart_policy.clone(),
            update_config: original.update_config.clone(),
            rollback_config: original.rollback_config.clone(),
            networks: original.networks.iter().map(with_own_name).collect(),
            options: ServiceOptions {
                restarts_on_change: original.options.restarts_on_change,
                ..ServiceOptions::default()
            },
            marks: StackMarks { image: original.marks.image.clone(), ..StackMarks::default() },
            ..AppService::default()
        };
        DesiredService { spec, ..own.clone() }
    }

    fn rename(&self, compose: &mut ComposeSettings) {
        compose.service.clone_from(&self.name);
        compose.container_name = None;
        compose.default_port = None;
        compose.uploads.clear();
    }

    /// A standby gets its data from the primary, so it runs no init scripts. Any other volume is an
    /// unnamed one, such as an image's `VOLUME` beside the data.
    fn mount_for(&self, database: &DatabaseService, mount: &TaskMount) -> Option<TaskMount> {
        if mount.is_volume() && mount.target == database.data.path {
            let mut own = TaskMount { source: self.volume.clone(), ..mount.clone() };
            own.volume_options.labels.remove(LABEL_PROJECT_PATH);
            return Some(own);
        }
        if (mount.is_volume() || mount.is_bind()) && is_for_init(mount) {
            return None;
        }
        Some(if mount.is_volume() { TaskMount::tmpfs(&mount.target) } else { mount.clone() })
    }
}

fn is_for_init(mount: &TaskMount) -> bool {
    Path::new(&mount.target).starts_with(INIT_DIRECTORY)
}

fn is_route(label: &str) -> bool {
    label.starts_with("traefik.") || label.starts_with("ingress.pontoon.io/")
}

/// The port from the server's command, from `PGPORT`, or else the usual one.
fn port_of(service: &StackService) -> u16 {
    let words = settings::words(service);
    let of_option = words.iter().skip_while(|word| *word != "-p").nth(1).cloned();
    let of_setting = command::settings(&words).remove("port");
    let port = of_option.or(of_setting).or_else(|| settings::variable(service, "PGPORT"));
    port.and_then(|port| port.parse().ok()).unwrap_or(DatabaseEngine::Postgres.port())
}

/// Finds what keeps each database from having a standby, and adds the recorded ones.
///
/// Only `db standby rm` ends a pair, because either seat may have the newest data. So a version that
/// can't keep a standby is invalid.
pub(super) fn add_all(app: &mut App, context: &RenderContext<'_>) -> ComposeResult<()> {
    let mut databases = std::mem::take(&mut app.databases);
    for database in &mut databases {
        let service = app.services.iter().find(|service| service.name == database.name);
        database.standby_obstacle =
            service.and_then(|service| obstacle::find(app, service, database, context));
    }

    let records = context.version.controls.databases.iter();
    for (name, record) in records.filter(|_| context.version.preview.is_none()) {
        let Some(standby) = &record.standby else { continue };
        let refusal = |why: String| {
            ComposeError::new(format!(
                "{name} can't keep its standby, because {why}. Undo that change, or first run \
                 `pontoon db standby rm {name} --stack {}`",
                context.stack.argument()
            ))
        };
        let service = app.services.iter().find(|service| service.name == *name);
        let database = databases.iter_mut().find(|database| database.name == *name);
        let Some((service, database)) = service.zip(database) else {
            return Err(refusal("this version doesn't run that database".to_owned()));
        };
        if let Some(obstacle) = &database.standby_obstacle {
            return Err(refusal(obstacle.to_string()));
        }
        let seat = DatabaseSeat::new(service, standby, &context.stack.name);
        app.declared.insert(seat.name.clone());
        database.standby = Some(seat);
    }
    app.databases = databases;
    Ok(())
}
