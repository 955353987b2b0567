//! Backups in the format of restic, in an S3 bucket or a directory.
//!
//! A [`Repository`] says where the backups are and how to open them. A [`Client`] works on one.
//! Each of its calls runs in a child process, and dropping the call's future ends that process.
//! The crate's README says how a backup gets one moment of a tree that is in use.
//!
//! ```no_run
//! # use pontoon_restic::{Backup, Client, Error, Repository, Source};
//! # async fn example() -> Result<(), Error> {
//! let mut repository = Repository::new("/mnt/backups".parse()?, "a password");
//! repository.id = Some(Client::new(repository.clone()).init().await?.id);
//!
//! let backup = Backup::new("node-a", vec![Source::new("/srv/data", "/volumes/default/data")]);
//! let saved = Client::new(repository).backup(&backup, None).await?;
//! # Ok(()) }
//! ```

mod backup;
mod blobs;
mod browse;
mod cache;
mod child;
mod chunker;
mod cipher;
mod client;
mod entry;
mod error;
#[cfg(test)]
mod fuzz;
mod halt;
mod index;
mod job;
mod keys;
mod layout;
mod library;
mod lock;
mod maintenance;
mod meter;
mod nested;
mod node;
mod pack_header;
mod packer;
mod parallel;
mod protocol;
mod repository;
mod requests;
mod restore;
mod results;
mod session;
mod settings;
mod signing;
mod snapshots;
mod storage;
mod store;
mod stream;
mod target;
mod trees;
mod windows;

pub use crate::cache::clean_cache;
pub use crate::child::run_if_restic;
pub use crate::client::{Client, Pause, Paused, simulate_tasks};
pub use crate::error::{Error, Reason};
pub use crate::protocol::{RootTask, Task};
pub use crate::repository::{Credentials, Nested, Repository, Secret};
pub use crate::requests::{Backup, GrowingFile, GrowingFiles, Restore, Source, Subset};
pub use crate::restore::LEFT_OUT_MAX;
pub use crate::results::{
    Checked, DamagedSnapshot, FileKind, Opened, PackMark, Phase, Progress, Pruned, Restored, Saved,
    SavedFile, SavedFiles, Snapshot, split_snapshot_id,
};
pub use crate::signing::rules::Purpose;
pub use crate::signing::{Action, Permit, Question, RemoteSigner, Reply, Signer};
pub use crate::storage::{Lender, Listed};
pub use crate::target::{Bucket, Target};

#[cfg(test)]
mod tests;
