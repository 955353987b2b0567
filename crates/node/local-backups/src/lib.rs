//! The backup jobs that a node runs when a manager asks, and the restore of its Docker containers.
//!
//! [`LocalBackups`] handles the requests in `pontoon_data_wire`. Managers
//! send them from `pontoon_backup`.

pub mod containers;
mod local;

pub use local::LocalBackups;
