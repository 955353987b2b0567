//! The files at a target. Each call makes one attempt, and ends within a bounded time.

mod below;
mod borrowed_directory;
mod borrower;
mod connector;
mod directory;
mod lender;
mod pace;
mod refusal;
mod s3;
mod signature;
mod transport;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::below::Below;
use self::borrowed_directory::BorrowedDirectory;
use self::directory::Directory;
pub use self::lender::Lender;
use self::pace::Pace;
use self::s3::S3;
use crate::error::Result;
use crate::repository::Repository;
use crate::signing::Signer;
use crate::target::Target;

/// The size of the largest file that is read at once.
pub(crate) const READ_BYTES_MAX: u64 = 1 << 30;

/// A file in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// From the repository's root.
    pub(crate) path: String,
    pub(crate) size: u64,
    /// By the target's clock.
    pub(crate) modified: SystemTime,
}

/// Paths are relative to the repository's root.
pub(crate) trait Storage: Send + Sync {
    /// Makes the place for a new repository.
    fn prepare(&self) -> Result<()> {
        Ok(())
    }

    /// Up to `limit` files at any depth below a directory. The root's path is empty.
    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>>;

    /// The names of the files and directories in a directory.
    fn children(&self, directory: &str) -> Result<BTreeSet<String>> {
        let child =
            |file: Listed| Some(file.path.strip_prefix(directory)?.split('/').nth(1)?.into());
        Ok(self.list(directory, usize::MAX)?.into_iter().filter_map(child).collect())
    }

    /// A file, or as much of a range as it has; `None` if it is missing.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;

    /// Writes a file durably, and whole or not at all.
    fn write(&self, path: &str, content: Bytes) -> Result<()>;

    /// Like `write`, but leaves an existing file as it is.
    fn create(&self, path: &str, content: Bytes) -> Result<()>;

    /// Removes a file durably, if it exists.
    fn remove(&self, path: &str) -> Result<()>;

    /// Removes what interrupted writes have left.
    fn sweep(&self) -> Result<()> {
        Ok(())
    }

    /// When and why the target will delete the repository by itself. Known once the configuration
    /// file has been read or written.
    fn expiration(&self) -> Option<String> {
        None
    }
}

/// The storage of a repository. A call fails when it has moved no data for `stall_time`.
pub(crate) fn connect(repository: &Repository, stall_time: Duration) -> Result<Arc<dyn Storage>> {
    let pace = Pace::new(repository.upload_limit)?;
    Ok(match &repository.target {
        Target::Directory(path) => Arc::new(Directory::new(path, pace, stall_time)),
        Target::S3(bucket) => Arc::new(S3::new(repository, bucket, None, pace, stall_time)?),
    })
}

/// Like [`connect`]. If the access is temporary, `signer` signs or carries out the requests.
pub(crate) fn connect_through(
    repository: &Repository,
    signer: Arc<dyn Signer>,
    stall_time: Duration,
) -> Result<Arc<dyn Storage>> {
    if repository.access_id.is_none() {
        return connect(repository, stall_time);
    }
    let pace = Pace::new(repository.upload_limit)?;
    Ok(match &repository.target {
        Target::Directory(_) => Arc::new(BorrowedDirectory::new(signer, pace)?),
        Target::S3(bucket) => {
            Arc::new(S3::new(repository, bucket, Some(signer), pace, stall_time)?)
        }
    })
}
