//! Decides on the requests of a borrower, and writes its snapshot.

mod bucket;
mod directory;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::Id;
use tokio::sync::OnceCell;

use self::bucket::LentBucket;
use self::directory::LentDirectory;
use crate::cipher::{Cipher, hash};
use crate::error::{Error, Reason, Result};
use crate::layout::Kind;
use crate::repository::Repository;
use crate::signing::rules::Purpose;
use crate::signing::{Action, Permit, Signer};
use crate::target::Target;

const SNAPSHOT_BYTES_MAX: u64 = 1 << 20;

/// Lends one repository for one job.
pub struct Lender {
    repository: Repository,
    place: Place,
    purpose: Purpose,
    began: Timestamp,
    /// The only snapshot that the borrower may write, and its id once it is written.
    endorsed: Mutex<Option<Bytes>>,
    published: OnceCell<Id>,
}

enum Place {
    Bucket(Box<LentBucket>),
    Directory(LentDirectory),
}

impl Lender {
    /// Lends a repository from [`crate::Client::open_nested`].
    pub fn new(repository: &Repository, purpose: Purpose) -> Result<Self> {
        let place = match &repository.target {
            Target::S3(bucket) => Place::Bucket(Box::new(LentBucket::new(repository, bucket)?)),
            Target::Directory(path) => Place::Directory(LentDirectory::new(path)?),
        };
        Ok(Self {
            repository: repository.clone(),
            place,
            purpose,
            began: Timestamp::now(),
            endorsed: Mutex::default(),
            published: OnceCell::new(),
        })
    }

    /// The id of the snapshot that the borrower has made.
    pub fn published(&self) -> Option<String> {
        self.published.get().map(|id| id.to_hex().as_str().to_owned())
    }

    async fn grant(&self, action: Action) -> Result<Permit> {
        if !self.purpose.allows(&action) && !self.takes_back(&action) {
            return Err(refusal());
        }
        match (action, &self.place) {
            (Action::Publish { snapshot }, _) => {
                self.published.get_or_try_init(|| self.publish(&snapshot)).await?;
                Ok(Permit::Written)
            }
            (action, Place::Bucket(bucket)) => bucket.sign(action).await,
            (action, Place::Directory(directory)) => directory.carry_out(action).await,
        }
    }

    /// Whether the borrower removes a file of its own that no snapshot needs, as on a full disk.
    fn takes_back(&self, action: &Action) -> bool {
        let (Action::Remove { path }, Place::Directory(directory)) = (action, &self.place) else {
            return false;
        };
        directory.has_created(path) && self.endorsed.lock().is_none()
    }

    async fn publish(&self, offered: &str) -> Result<Id> {
        // A write that has failed may still arrive, so each attempt has the same content.
        let content = self.endorse(offered)?;
        let content = self.endorsed.lock().get_or_insert(content).clone();
        let id = hash(&content);
        let path = Kind::Snapshot.path(id);

        let is_written = match &self.place {
            Place::Bucket(bucket) => bucket.write_snapshot(&path, content).await?,
            Place::Directory(directory) => directory.write_snapshot(path, content).await?,
        };
        let message = "a prune has removed the repository while it was empty; try again";
        is_written.then_some(id).ok_or_else(|| Error::new(Reason::Locked, message))
    }

    fn endorse(&self, offered: &str) -> Result<Bytes> {
        let invalid = || Error::new(Reason::Invalid, "the snapshot is malformed, or over 1 MiB");
        let key = self.repository.master_key().ok_or_else(invalid)?;
        let cipher = Cipher::of(&key).ok_or_else(invalid)?;

        let sealed = BASE64_STANDARD.decode(offered).map_err(|_| invalid())?;
        let json = cipher.open_file_within(&sealed, SNAPSHOT_BYTES_MAX).ok_or_else(invalid)?;
        let offered = serde_json::from_slice(&json).map_err(|_| invalid())?;

        let snapshot = self.purpose.endorse(offered, self.began, Timestamp::now());
        let json = serde_json::to_vec(&snapshot.ok_or_else(invalid)?).map_err(Error::crashed)?;
        Ok(cipher.seal_file(json, false)?.into())
    }
}

impl Signer for Lender {
    fn permit(&self, action: Action) -> BoxFuture<'_, Result<Permit>> {
        Box::pin(self.grant(action))
    }
}

fn refusal() -> Error {
    Error::new(Reason::Denied, "the manager does not sign such a request")
}
