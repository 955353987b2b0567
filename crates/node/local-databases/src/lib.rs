//! What a node does in a database's container and with its files: it keeps PostgreSQL's replication
//! slot, replays WAL, and checks restored data. `pontoon_local_backups` and `pontoon_local_volumes`
//! call this crate, and move the data to and from the backup target.

pub mod archive;
mod contents;
pub mod hook_command;
mod other_files;
mod replay;
mod segments;
mod wal_files;

pub use contents::Contents;
pub use replay::{WAL_MOUNT, buffer_bytes, replay};
pub use segments::Segments;
