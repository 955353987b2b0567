//! A node's PostgreSQL servers that belong to a pair. This crate carries out the steps of
//! [`pontoon_failover`], and is never in the path of the data.

mod error;
mod files;
mod members;
mod node;
mod order;
mod outbox;
mod pods;
mod server;
mod supervisor;
mod task;

pub use files::DIRECTORY;
pub use members::{Members, SeatId};
pub use node::{CurrentPairs, StandbyNode};
pub use pods::{HELPER, PodLookup, Pods, Sandbox, SeatPod};

/// Runs work that waits for a disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    pontoon_blocking::spawn(work).await?
}
