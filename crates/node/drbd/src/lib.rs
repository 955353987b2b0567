//! A node's copies of replicated volumes, on the kernel's DRBD. This crate carries out the steps of
//! [`pontoon_replication`], and is never in the path of the data.

mod config;
mod deleted;
mod device;
mod file_system;
mod files;
mod host;
mod link_key;
mod loops;
mod module;
mod node;
mod program;
mod replicas;
mod status;
mod task;

pub use config::{PORTS, ReplicaConfig};
pub use deleted::{mount_retired, unmount_retired};
pub use host::{check_host, has_copies, module_warning};
pub use replicas::Replicas;

/// Runs work that waits for a disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    pontoon_blocking::spawn(work).await?
}
