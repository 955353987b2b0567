//! The volumes of the pods on a node: their directories and mounts.

pub mod disk_usage;
pub mod fill;
pub mod host_mounts;
mod named;
pub mod ownership;
mod sub_path;

pub use named::{NamedVolume, NamedVolumes};
pub use sub_path::SubPath;
