//! Route statistics and request search, outside Raft.
//!
//! Each node keeps its own [history](NodeTraffic) and access log. A manager asks the nodes when
//! somebody wants to know, and merges their answers into a [`report`], a list of [`requests`], or
//! the recent [`failures`] for alerts.

mod access_log;
pub mod failures;
mod fan_out;
mod file;
mod node;
pub mod owners;
pub mod report;
pub mod requests;

pub use node::{NodeTraffic, PREFIX};
