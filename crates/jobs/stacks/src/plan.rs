//! The second layer: what a deployment would change. It asks the view, the registries and the
//! nodes, and changes none of the stack's objects.

// A valid, healthy version can still be destructive, which no health check sees. The manager plans
// when a `Stack` is written, so all clients share one plan, and a refused deployment changes not
// even a variable. Consent names each destructive change, so it doesn't cover one that appeared
// after the user read the plan. Only a result that is likely wrong counts as destructive, or every
// script would pass `--yes`. A plan needs the images, so a dry run builds them. It reserves
// nothing, and doesn't see ports that host programs hold.
//
// A project that replaces another is recognized by a different origin and a dropped site, so
// replacing a stack without sites isn't stopped.

pub(crate) mod changes;
pub(crate) mod container_files;
pub(crate) mod database_rollback;
pub(crate) mod deferred;
pub(crate) mod deleted_volumes;
pub(crate) mod dependents;
pub(crate) mod displaced;
mod file_copies;
pub(crate) mod host_needs;
pub(crate) mod hosts;
pub(crate) mod images;
pub(crate) mod lost_nodes;
mod network_owners;
pub(crate) mod planner;
pub(crate) mod recorded_volumes;
pub(crate) mod runs;
pub(crate) mod snapshots;
pub(crate) mod takeover;
pub(crate) mod updates;
pub(crate) mod uploads;
pub(crate) mod volumes;
