//! The third layer: carries out one deployment or `db` command, as the stack's account.

pub(crate) mod account;
pub(crate) mod cleanup;
mod data_restore;
pub(crate) mod databases;
pub(crate) mod deployment;
pub(crate) mod handle;
mod handover;
mod hosts;
pub(crate) mod pairs;
pub(crate) mod preview_claims;
mod recorded_volumes;
pub(crate) mod retained_variables;
mod rollout;
mod site;
mod snapshots;
pub(crate) mod takeover;
pub(crate) mod uploads;
