//! The backup jobs that a node runs when a manager asks, and the restore of its Docker containers.
//!
//! [`LocalBackups`] handles the requests. Managers send them from `pontoon_backup`.

pub mod archive;
pub mod containers;
pub mod images;
mod local;
pub mod mounts;
pub mod requests;
pub mod staging;

pub use local::LocalBackups;
pub use requests::PREFIX;
