//! What a node does with the data of volumes when a manager asks: it copies trees from other nodes,
//! keeps snapshots, downloads and tests backups, and pauses the pods that write to a volume.
//!
//! [`LocalVolumes`] handles the requests in `pontoon_data_wire`. Managers
//! send them from `pontoon_volumes`.

mod api;
mod aside;
mod binds;
mod deleted;
mod directories;
mod disk;
mod download;
mod host;
mod host_directory;
mod local;
mod migration;
mod remaining;
mod remote;
mod signing;
mod stream;
mod uploads;
mod volume_files;

pub use host::RemoveNamedVolume;
pub use local::LocalVolumes;
pub use remaining::RemainingData;
