//! A manager's operations on the data of volumes: snapshots, moves, restores and replication.
//!
//! [`VolumeCoordinator`] finds volumes and sends requests to nodes, where `pontoon_local_volumes`
//! handles them. Each job has its own type that borrows the coordinator, such as [`Snapshots`]. The
//! crate's README lists these types.

mod archives;
pub mod backup_access;
mod backup_reader;
pub mod backup_sets;
mod bind_records;
mod claims;
mod coordinator;
mod cutover;
mod deleted;
mod disks;
mod duplicate;
mod hold;
mod hosts;
mod locks;
mod lost_nodes;
mod metrics;
mod migration;
mod moves;
pub mod needs;
mod placement;
mod recoveries;
mod replace;
mod replication;
pub mod restore;
mod sets;
mod snapshots;
pub mod source;
pub mod standbys;
pub mod temporary_access;
mod transfer;
mod uploads;

pub use archives::Archives;
pub use backup_reader::{BackupReader, VolumeBackup};
pub use bind_records::BindClaims;
pub use bind_records::selection::{BindSelection, has_moved, is_same_mount};
pub use claims::{Claims, NameScope, SettingsChange, TypedVolume};
pub use coordinator::named::shown_name;
pub use coordinator::{ReportStep, VolumeCoordinator};
pub use deleted::{DeletedChoice, DeletedVolumes, UndeleteTarget};
pub use disks::measure_disks;
pub use duplicate::{Duplicates, Original};
pub use hosts::Hosts;
pub use locks::{LockOwner, LockedVolume, VolumeLock, VolumeLocks};
pub use lost_nodes::LostNodes;
pub use lost_nodes::recover::RecoverNode;
pub use metrics::write_metrics;
pub use migration::{
    DisplacedSnapshot, DisplacementReason, MIGRATION_SNAPSHOTS_MAX, MigrationForecast,
    MigrationSet, MigrationSnapshots, SnapshotRanking,
};
pub use moves::command::VolumeMove;
pub use recoveries::{Recoveries, RecoveryTarget};
pub use replace::bind::{AwaitedBind, BindRestorer};
pub use replace::{DataReplacement, DataSource, Destination};
pub use replication::ReplicatedVolumes;
pub use restore::awaited::AwaitedRestores;
pub use snapshots::Snapshots;
pub use snapshots::manual::ManualSnapshot;
pub use snapshots::rules::{CopySchedule, parse_pause, parse_rate};
pub use snapshots::schedules::run as run_schedules;
pub use source::request::RestoreOptions;
pub use temporary_access::AccessIssuer;
pub use uploads::Uploads;
