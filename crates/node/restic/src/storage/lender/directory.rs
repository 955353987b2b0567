//! Reads and writes a directory for a borrower, which can't reach it. Files travel in pieces, so a
//! lender's memory doesn't depend on their size.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use parking_lot::Mutex;

use super::refusal;
use crate::error::{Error, Reason, Result};
use crate::layout::{CONFIG, Kind};
use crate::signing::rules::file_at;
use crate::signing::{Action, PIECE_BYTES, Permit};
use crate::storage::directory::Directory;
use crate::storage::pace::Pace;
use crate::storage::{Listed, Storage};

const STALL_TIME: Duration = Duration::from_mins(1);
/// The most files in one reply.
const PAGE_FILES: usize = 4096;
/// How many files a borrower can have begun and not finished.
const UPLOADS_MAX: usize = 64;

/// Operations that outlive a cancelled request share the state, so the cleanup comes after them.
pub(super) struct LentDirectory(Arc<State>);

struct State {
    directory: Arc<Directory>,
    /// Sets the temporary files of this access apart from those of others.
    nonce: u64,
    /// The last listing of each directory, sorted by path, until its last page is read.
    listings: Mutex<BTreeMap<String, Arc<[Listed]>>>,
    /// The temporary files of unfinished uploads.
    uploads: Mutex<BTreeSet<String>>,
    /// The paths that had no file before the borrower's upload.
    created: Mutex<BTreeSet<String>>,
}

impl LentDirectory {
    pub(super) fn new(path: &Path) -> Result<Self> {
        Ok(Self(Arc::new(State {
            directory: Arc::new(Directory::new(path, Pace::new(None)?, STALL_TIME)),
            nonce: rand::random(),
            listings: Mutex::default(),
            uploads: Mutex::default(),
            created: Mutex::default(),
        })))
    }

    pub(super) fn has_created(&self, path: &str) -> bool {
        self.0.created.lock().contains(path)
    }

    /// Carries out an action that the rules allow.
    pub(super) async fn carry_out(&self, action: Action) -> Result<Permit> {
        self.blocking(move |state| match action {
            Action::ListFiles { directory, after } => state.list(directory, after.as_deref()),
            Action::Download { path, offset, length } => {
                let range = offset..offset.saturating_add(length.min(PIECE_BYTES));
                let content = state.directory.read(&path, Some(range))?;
                Ok(Permit::Content(content.map(|content| BASE64_STANDARD.encode(content))))
            }
            Action::Upload { path, offset, content, is_last } => {
                state.upload(path, offset, &content, is_last).map(|()| Permit::Written)
            }
            Action::Remove { path } => {
                state.directory.remove(&path)?;
                state.created.lock().remove(&path);
                Ok(Permit::Written)
            }
            _ => Err(refusal()),
        })
        .await
    }

    /// Returns false if the repository is gone.
    pub(super) async fn write_snapshot(&self, path: String, content: Bytes) -> Result<bool> {
        self.blocking(move |state| {
            if state.directory.read(CONFIG, Some(0..1))?.is_none() {
                return Ok(false);
            }
            state.directory.create(&path, content).map(|()| true)
        })
        .await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&State) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let state = Arc::clone(&self.0);
        pontoon_blocking::spawn(move || work(&state)).await.map_err(Error::crashed)?
    }
}

impl State {
    fn list(&self, directory: String, after: Option<&str>) -> Result<Permit> {
        let kept = after.and_then(|_| self.listings.lock().remove(&directory));
        let all = match kept {
            Some(all) => all,
            None => {
                let mut all = self.directory.list(&directory, usize::MAX)?;
                all.sort_unstable_by(|a, b| a.path.cmp(&b.path));
                all.into()
            }
        };

        let rest = &all[all.partition_point(|file| Some(file.path.as_str()) <= after)..];
        let files = Vec::from_iter(rest.iter().take(PAGE_FILES).cloned());
        let is_last = files.len() == rest.len();
        if !is_last {
            self.listings.lock().insert(directory, all);
        }
        Ok(Permit::Files { files, is_last })
    }

    fn upload(&self, path: String, offset: u64, content: &str, is_last: bool) -> Result<()> {
        let (_, id) = file_at(&path).ok_or_else(refusal)?;
        let content = BASE64_STANDARD.decode(content).map_err(|_| refusal())?;
        let temporary =
            Directory::temporary_path(&format!("{:x}-{}", self.nonce, id.to_hex().as_str()));
        {
            let mut uploads = self.uploads.lock();
            if uploads.len() >= UPLOADS_MAX && !uploads.contains(&temporary) {
                return Err(Error::new(Reason::Invalid, "the node has begun too many uploads"));
            }
            uploads.insert(temporary.clone());
        }

        let mut result = self.directory.append(&temporary, offset, content);
        if result.is_ok() && !is_last {
            return Ok(());
        }
        result = result.and_then(|()| {
            let is_new = self.directory.commit(&temporary, &path, id)?;
            self.created.lock().extend(is_new.then_some(path));
            Ok(())
        });
        if result.is_ok() || self.directory.remove(&temporary).is_ok() {
            self.uploads.lock().remove(&temporary);
        }
        result
    }
}

impl Drop for State {
    /// A job that is cancelled has lost its lender, so it can't release its own lock.
    fn drop(&mut self) {
        let mut left = std::mem::take(self.created.get_mut());
        left.retain(|path| Kind::Lock.id_in(path).is_some());
        left.append(self.uploads.get_mut());
        if left.is_empty() {
            return;
        }

        // If this fails, the lock expires, and a prune removes the temporary files.
        let directory = Arc::clone(&self.directory);
        let remove = move || left.iter().try_for_each(|path| directory.remove(path));
        thread::Builder::new().spawn(remove).ok();
    }
}
