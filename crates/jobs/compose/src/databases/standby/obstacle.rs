//! What in a database's service keeps it from having a standby.

use pontoon_docker_types::spec::TaskMount;
use pontoon_stack_types::DatabaseEngine;

use super::{command, is_for_init, peer_name};
use crate::app::App;
use crate::databases::settings::{variable, words};
use crate::databases::{DatabaseService, RenderContext};
use crate::service::StackService;
use crate::sidecars;

/// The first version that can limit the WAL which a slot keeps.
const MAJOR_MIN: u32 = 13;
/// The settings that Pontoon changes while a server runs, or that it must be able to rely on.
const RESERVED: [&str; 8] = [
    "data_directory",
    "primary_conninfo",
    "primary_slot_name",
    "recovery_min_apply_delay",
    "recovery_target",
    "restart_after_crash",
    "restore_command",
    "synchronous_standby_names",
];
const OFF: &[&str] = &["off", "false", "no", "0"];
/// The values with which replication doesn't work, or can lose a commit.
const REFUSED: [(&str, &[&str]); 9] = [
    ("fsync", OFF),
    ("full_page_writes", OFF),
    ("hot_standby", OFF),
    ("max_replication_slots", &["0"]),
    ("max_wal_senders", &["0"]),
    ("ssl", OFF),
    ("synchronous_commit", OFF),
    ("synchronous_commit", &["local", "remote_write"]),
    ("wal_level", &["minimal"]),
];

/// Completes "db can't have a standby, because".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StandbyObstacle {
    #[error("only PostgreSQL can have one, and it runs {0}")]
    Engine(DatabaseEngine),
    #[error("it runs PostgreSQL {0}; upgrade it to {MAJOR_MIN} or later with `pontoon db upgrade`")]
    OldVersion(u32),
    #[error("it belongs to a preview")]
    Preview,
    #[error("the stack has a service named {0}; rename that service")]
    Namesake(String),
    #[error("it can have several replicas; run exactly one")]
    Replicas,
    #[error("it may start elsewhere without its data; remove the label pontoon.wait-for-node")]
    LeavesData,
    #[error("its data isn't in a named volume of its own; move the data to one")]
    NoVolume,
    #[error("its volume isn't on a node's disk; move the data to a local volume")]
    NotLocal,
    /// Only the cluster knows what a storage class provides, so rendering never finds this.
    #[error(
        "its volume is replicated, shared or not made by Pontoon; move the data to a volume \
         without a driver"
    )]
    Storage,
    #[error("it sets POSTGRES_INITDB_WALDIR, so its files aren't in one volume")]
    WalDirectory,
    #[error(
        "it mounts {0}, which another node wouldn't have; remove that mount, or add `:ro` if it \
         is a file of the project"
    )]
    Mount(String),
    #[error("clients wouldn't follow a failover with {0}; remove that from its service")]
    Network(&'static str),
    #[error("the service {0} shares its network; let that service connect by name instead")]
    Sidecar(String),
    #[error("its command runs {0}; run `postgres` without a path instead")]
    Command(String),
    #[error("its command sets {0}; remove that setting")]
    Setting(String),
}

pub(super) fn find(
    app: &App,
    service: &StackService,
    database: &DatabaseService,
    context: &RenderContext<'_>,
) -> Option<StandbyObstacle> {
    let peer = peer_name(&service.name);
    let scaled = context.version.controls.scale.get(&service.name).map(|it| it.replicas.into());
    let replicas = scaled.or(service.spec.mode.tasks_at_once());

    if database.engine != DatabaseEngine::Postgres {
        Some(StandbyObstacle::Engine(database.engine))
    } else if let Some(major) = database.major_version().filter(|major| *major < MAJOR_MIN) {
        Some(StandbyObstacle::OldVersion(major))
    } else if context.version.preview.is_some() {
        Some(StandbyObstacle::Preview)
    } else if app.declared.contains(&peer) {
        Some(StandbyObstacle::Namesake(peer))
    } else if replicas.is_none_or(|count| count > 1) || service.spec.options.autoscale.is_some() {
        Some(StandbyObstacle::Replicas)
    } else if service.spec.options.waits_for_node == Some(false) {
        Some(StandbyObstacle::LeavesData)
    } else if let Some(sidecar) = sidecars::of(service, &app.sidecars).next() {
        Some(StandbyObstacle::Sidecar(sidecar.name.clone()))
    } else {
        of_storage(service, database)
            .or_else(|| of_network(service).map(StandbyObstacle::Network))
            .or_else(|| of_command(&words(service)))
    }
}

fn of_storage(service: &StackService, database: &DatabaseService) -> Option<StandbyObstacle> {
    let is_data = |mount: &&TaskMount| mount.target == database.data.path;
    let is_named = |mount: &TaskMount| mount.is_volume() && !mount.source.is_empty();
    // Backups and previews take one seat's volume for the other's, so both need the same layout.
    let is_whole = |mount: &&TaskMount| {
        is_named(mount) && mount.volume_options.subpath.is_empty() && !mount.source.contains("{{")
    };
    let Some(data) = service.spec.mounts().find(is_data).filter(is_whole) else {
        return Some(StandbyObstacle::NoVolume);
    };
    if data.volume_options.driver_config.options.contains_key("device") {
        return Some(StandbyObstacle::NotLocal);
    }
    if variable(service, "POSTGRES_INITDB_WALDIR").is_some_and(|path| !path.is_empty()) {
        return Some(StandbyObstacle::WalDirectory);
    }

    let mut others = service.spec.mounts().filter(|mount| !is_data(mount) && !is_for_init(mount));
    let tied = others.find(|mount| is_named(mount) || (mount.is_bind() && !mount.read_only))?;
    Some(StandbyObstacle::Mount(tied.target.clone()))
}

fn of_network(service: &StackService) -> Option<&'static str> {
    let spec = &service.spec;
    let has_host_port = spec.endpoint.ports.iter().any(|port| port.publish_mode == "host");
    if spec.uses_host_network() || spec.network_owner().is_some() {
        Some("`network_mode`")
    } else if has_host_port || spec.bound_ports().next().is_some() {
        Some("a port that only its own node publishes")
    } else if spec.endpoint.mode == "dnsrr" {
        Some("`endpoint_mode: dnsrr`")
    } else if spec.container.compose.iter().any(|compose| !compose.addresses.is_empty()) {
        Some("`ipv4_address`")
    } else {
        None
    }
}

fn of_command(words: &[String]) -> Option<StandbyObstacle> {
    // These don't find the wrapper in `PATH`, so the server would start writable.
    let bypasses = |word: &&String| word.ends_with("bin/postgres") || word.ends_with("pg_ctl");
    if let Some(program) = words.iter().find(bypasses) {
        return Some(StandbyObstacle::Command(program.clone()));
    }
    command::settings(words).into_iter().find_map(|(name, value)| {
        if RESERVED.iter().any(|reserved| name.starts_with(reserved)) {
            return Some(StandbyObstacle::Setting(name));
        }
        let is_refused =
            REFUSED.iter().any(|(it, values)| *it == name && values.contains(&&*value));
        is_refused.then(|| StandbyObstacle::Setting(format!("{name}={value}")))
    })
}
