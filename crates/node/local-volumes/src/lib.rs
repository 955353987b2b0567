//! What a node does with the data of volumes when a manager asks: it copies trees from other nodes,
//! keeps snapshots, downloads and tests backups, and pauses the pods that write to a volume.
//!
//! [`LocalVolumes`] handles the requests. Managers send them from `pontoon_volumes`.

mod api;
mod aside;
pub mod backup_layout;
pub mod binds;
pub mod deleted;
mod directories;
mod disk;
pub mod download;
pub mod hook_command;
pub mod host;
pub mod host_directory;
pub mod loans;
mod local;
pub mod migration;
mod remaining;
mod remote;
pub mod requests;
mod stream;
pub mod uploads;
pub mod volume_copy;
pub mod volume_files;
pub mod wal_archive;

pub use aside::{Proof, Verdict, VerifyRequest};
pub use directories::PARTIAL_VOLUME;
pub use local::LocalVolumes;
pub use remaining::RemainingData;
pub use requests::{ClaimName, PREFIX, ReportStep};
pub use volume_copy::{CopyPurpose, VolumeCopy};
