//! The node's side: keeps the counter file, compares it with the store, and advances both.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_deletions::State;
use serde::{Deserialize, Serialize};

use crate::counter::{DiskCounter, StoredCounter};
use crate::records::{Request, Response};

/// Sends a node's requests to any manager.
pub trait Managers: Sync {
    fn send(&self, request: Request) -> BoxFuture<'_, Result<Response, RpcError>>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CounterFile {
    counter: DiskCounter,
    /// Keeps the hold in force if the node restarts and can't reach a manager.
    is_held: bool,
}

#[must_use]
pub fn counter_file(data_dir: &Path) -> PathBuf {
    data_dir.join("disk-counter.json")
}

/// What a cluster member may delete before its first check.
#[must_use]
pub fn state_at_start(data_dir: &Path) -> State {
    if Tracker::load(data_dir).is_held() { State::Held } else { State::Unchecked }
}

/// A node's counter.
pub struct Tracker {
    path: PathBuf,
    /// Newer than the file while the disk is full.
    known: Option<CounterFile>,
}

impl Tracker {
    /// Reads the file. If it is missing or damaged, the next check rebuilds it.
    #[must_use]
    pub fn load(data_dir: &Path) -> Self {
        let path = counter_file(data_dir);
        let known = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { path, known }
    }

    /// Whether the node has never been checked.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.known.is_none()
    }

    /// Also true if the node has detected a restore, but couldn't report it yet.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.is_held)
    }

    /// Compares the disk with the store, and reports a restore. Works on a full disk. Returns the
    /// store's counter, for [`Self::advance`].
    ///
    /// # Errors
    /// When no manager handles a request.
    pub async fn check(&mut self, managers: &dyn Managers) -> Result<StoredCounter, RpcError> {
        let Response { counter: stored, mut is_held } = managers.send(Request::Read).await?;
        let mut counter = DiskCounter::matching(&stored);
        match &mut self.known {
            Some(known) => {
                if let Some(rewind) = known.counter.compare(&stored) {
                    tracing::warn!(?rewind, "this node's disk and the store are of different ages");
                    known.is_held = true;
                    // The counter is the only evidence, so it stays until the store has the report.
                    is_held = managers.send(Request::Report(rewind)).await?.is_held;
                } else if known.counter.confirmed == stored {
                    // A request that timed out may still arrive.
                    counter.proposed = known.counter.proposed;
                }
            }
            // The same goes for a request from before the file was lost.
            None => counter.proposed = stored.value.saturating_add(1),
        }

        let file = CounterFile { counter, is_held };
        if self.known.as_ref() != Some(&file)
            && let Err(error) = self.save(file).await
        {
            tracing::warn!(error = error.message, "cannot save the disk counter");
        }
        Ok(stored)
    }

    /// Advances the counter that [`Self::check`] has just returned. From then on, the restore of
    /// any earlier snapshot is detected.
    ///
    /// # Errors
    /// When the disk or the store cannot be written.
    pub async fn advance(
        &mut self,
        managers: &dyn Managers,
        stored: StoredCounter,
        now: Timestamp,
    ) -> Result<(), RpcError> {
        let is_held = self.is_held();
        let value = stored.value.saturating_add(1);
        let next = StoredCounter { value, time: Some(now), ..stored.clone() };
        let counter = DiskCounter { confirmed: stored, proposed: value };
        self.save(CounterFile { counter, is_held }).await?;

        if managers.send(Request::Advance(next.clone())).await?.counter == next {
            self.save(CounterFile { counter: DiskCounter::matching(&next), is_held }).await?;
            tracing::debug!(value, "advanced the disk counter");
        }
        Ok(())
    }

    /// The file is durable when this succeeds.
    async fn save(&mut self, file: CounterFile) -> Result<(), RpcError> {
        let bytes = serde_json::to_vec(&file).expect("plain data becomes JSON");
        self.known = Some(file);
        let path = self.path.clone();
        let write = move || pontoon_files::write_private(&path, &bytes);
        let written = pontoon_blocking::spawn(write).await;
        written.map_err(|e| RpcError::internal(&e))?.map_err(|e| RpcError::internal(&e))
    }
}
