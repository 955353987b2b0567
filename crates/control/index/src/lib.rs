//! A manager's one index of what exists and what is wrong with it. `pontoon status`, `pontoon
//! problems`, the dashboard, the metrics and notifications read it. The README says how it stays
//! current.

pub mod availability;
pub mod backups;
pub mod custom;
mod demand;
pub mod deployment;
pub mod downtime;
pub mod feed;
pub mod fields;
pub mod host_errors;
pub mod index;
pub mod kinds;
mod lists;
mod losses;
mod metrics;
mod observer;
mod outdated;
mod pair_metrics;
mod paths;
pub mod problem;
mod problem_rows;
pub mod recent_changes;
pub mod relations;
pub mod release;
pub mod route_errors;
pub mod row;
mod shared;
mod source;
pub mod tables;
mod unread;
pub mod words;

pub use demand::Need;
pub use metrics::write_metrics;
pub use observer::{Observer, ProblemUpdate};
pub use pair_metrics::write_pair_metrics;
pub use shared::{Reader, SharedIndex};
pub use source::{Reports, Source};
