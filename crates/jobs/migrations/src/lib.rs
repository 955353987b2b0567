//! The ordered list of migrations that bring the store's contents to today's format.

mod backup_inventory;
mod context;
mod copied_logins;
mod existing_sites;
mod host_access;
mod limited_writers;
mod load_balancer_annotations;
mod node_ports;
mod removed_settings;
mod runner;
mod stack_apps;
mod stack_grants;
mod stack_pins;
#[cfg(test)]
mod testing;
mod traefik_ingresses;

use futures::future::BoxFuture;
use pontoon_model::status::Status;

pub use context::{Context, Failure};
pub use host_access::HostAccessExceptions;
pub use runner::Migrator;

/// All migrations, in the order in which they run. Add new ones at the end.
pub const MIGRATIONS: &[Migration] = &[
    node_ports::MIGRATION,
    traefik_ingresses::MIGRATION,
    load_balancer_annotations::MIGRATION,
    existing_sites::MIGRATION,
    stack_grants::MIGRATION,
    stack_pins::MIGRATION,
    limited_writers::MIGRATION,
    backup_inventory::MIGRATION,
    host_access::MIGRATION,
    stack_apps::MIGRATION,
    removed_settings::MIGRATION,
    copied_logins::MIGRATION,
];

/// One change of the stored format. It must be idempotent, because it can be interrupted at any
/// `await`, and is then run again from the start.
pub struct Migration {
    /// Identifies the migration in the log, in problems and in the store, so it never changes.
    pub name: &'static str,
    /// The migration waits until the cluster uses this protocol version. Use the previous
    /// release's version if that release reads the result correctly, and today's otherwise.
    pub protocol: u32,
    /// Returns an error if the store is unavailable. If only one object can't be migrated, it
    /// calls [`Context::report`] and continues.
    pub run: fn(&Context) -> BoxFuture<'_, Result<(), Status>>,
}
