//! File operations that several crates need: removing directory trees that containers or images
//! have filled, durable atomic writes, spare copies, locks, the mount table, and checks of
//! names and owners.

pub mod damage;
pub mod id_map;
mod lock;
pub mod mounts;
mod name;
mod remove;
pub mod spare;
mod write;

pub use lock::LockedFile;
pub use name::is_safe_file_name;
pub use remove::remove_tree;
pub use write::{sync_dir, write_private};
