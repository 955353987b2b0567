//! Cgroups on machines with v1, v2 or both: creates them, sets limits, reads counters, kills their
//! processes and removes them.
//!
//! Each controller is used in the hierarchy that has it. `Hierarchies` are the machine's mounted
//! hierarchies; `Cgroup` is one cgroup, a directory in each of them.
//!
//! On a machine with v1, `tests/lifecycle` covers pure v2 in a mount namespace, but without limits.
//! The scenarios of `cargo xtask lab` test those.

mod check;
mod counters;
mod detect;
mod device;
mod docker;
mod freezer;
mod group;
mod mount_table;
mod parent;
mod pause;
mod remove;
mod reserve;
mod service;
mod usage;

pub use counters::{BlockIo, CounterReader, Counters, MemoryUse, Throttling};
pub(crate) use detect::Hierarchies;
pub(crate) use device::{DeviceAccess, DeviceRule};
pub(crate) use freezer::Freezer;
pub(crate) use group::{Cgroup, CgroupHandle, GroupDir};
pub use parent::{CgroupCapacity, join_parent_cgroup, limit_parent_cgroup};
