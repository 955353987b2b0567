//! The data of volumes: copies on other nodes, archives, and moves. `pontoon_tree` copies files.
//!
//! Each node serves the trees on its disk, and copies trees from other nodes (`local`, `api`). A
//! manager coordinates that (`coordinator`, `operations`), keeps the application stopped if
//! necessary (`stopping`, `hold`), and repeats copies by the schedules of the claims (`schedules`).

mod api;
mod aside;
pub mod backup_access;
mod backup_files;
pub mod backup_layout;
pub mod backup_loans;
pub mod backup_sets;
mod bind_records;
mod client;
mod coordinator;
mod copy_health;
mod copy_rules;
mod deleted;
mod directories;
mod disks;
mod duplicate;
mod hold;
pub mod hook_command;
pub mod host;
pub mod host_directory;
mod local;
mod local_binds;
mod metrics;
mod migration;
mod named;
mod operations;
mod remaining;
mod remote;
mod removal;
mod replication;
pub mod requests;
mod restore;
pub mod restore_awaited;
mod restore_backup;
mod restore_bind;
pub mod restore_choice;
mod restore_claim;
mod restore_download;
mod restore_replicated;
mod schedules;
mod sets;
mod stopping;
mod stream;
pub mod uploads;
mod volume_move;
mod volume_restore;

pub use aside::{Proof, Verdict, VerifyRequest};
pub use coordinator::{ReportStep, VolumeCoordinator};
pub use copy_rules::{CopyPurpose, CopySchedule, VolumeCopy, parse_pause, parse_rate};
pub use deleted::{DeletedChoice, UndeleteTarget};
pub use disks::measure_disks;
pub use duplicate::Original;
pub use local::LocalVolumes;
pub use metrics::write_metrics;
pub use migration::{
    DisplacedSnapshot, DisplacementReason, MIGRATION_SNAPSHOTS_MAX, MigrationForecast,
    MigrationSet, SnapshotRanking,
};
pub use named::shown_name;
pub use remaining::RemainingData;
pub use requests::{ClaimName, PREFIX};
pub use restore::RestoreSource;
pub use restore_backup::VolumeBackup;
pub use restore_bind::{AwaitedBind, BindRestore};
pub use schedules::run as run_schedules;
pub use volume_move::VolumeMove;
pub use volume_restore::VolumeRestore;
