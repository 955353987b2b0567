//! What managers and nodes share about the data of volumes: the requests of the node API, and the
//! stored layout of backups. The jobs on the leader use this crate, so it doesn't depend on the
//! agent. `pontoon_local_volumes` and `pontoon_local_backups` serve the requests.

pub mod backup;
pub mod backup_layout;
pub mod binds;
pub mod database;
pub mod deleted;
pub mod download;
pub mod host;
pub mod host_directory;
pub mod migration;
pub mod requests;
pub mod signing;
pub mod uploads;
pub mod verify;
pub mod volume_copy;
pub mod volume_files;
pub mod wal_archive;

pub use requests::{ClaimName, PREFIX, ReportStep};
pub use volume_copy::{CopyPurpose, VolumeCopy};
