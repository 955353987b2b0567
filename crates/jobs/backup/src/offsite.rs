//! Backups off the cluster, in a repository of restic (decision 42). The crate's README has an
//! overview, and `pontoon_data_wire::backup_layout` says what the snapshots hold.

mod archive;
mod clones;
mod commands;
mod coordinator;
mod damage;
pub(crate) mod images;
mod inventory;
mod isolation;
mod jobs;
mod maintenance;
mod manual;
mod metrics;
mod password;
mod path_records;
pub(crate) mod paths;
mod plan;
mod probe;
mod records;
mod retention;
mod retry;
mod same_disk;
mod schedule;
mod setup;
mod state;
mod status;
mod vanished;
mod verify;

pub use archive::run as run_archives;
pub use clones::sweep::run as sweep_clones;
pub use coordinator::BackupCoordinator;
pub use inventory::Inventory;
pub use manual::ManualBackup;
pub use metrics::write_metrics;
pub use password::PasswordRequest;
pub use schedule::run as run_schedule;
pub use setup::{SetupClient, SetupRequest};
pub use status::{partial_status, summarize};
