//! The backup jobs that a manager gives to a node, and the steps that both of them run.

pub mod archive;
pub mod containers;
pub mod directories;
pub mod images;
pub mod mounts;
pub mod requests;
pub mod staging;
