//! Snapshots on request: written to disk, and read as a byte stream, for backups.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::WaitError;
use tokio::sync::OwnedSemaphorePermit;

use crate::core::Core;
use crate::disk::StoreFile;
use crate::error::SnapshotError;
use crate::raft::{Types, expected_shortage, snapshot_bytes};
use crate::runtime::{Instant, blocking};
use crate::snapshot;

/// Most concurrent streams. Each can keep an obsolete file on disk.
pub(crate) const MAX_STREAMS: usize = 4;

/// Bytes read at a time.
const CHUNK: usize = 256 << 10;

/// Interval at which a snapshot is requested again, since the engine ignores requests while it
/// writes one.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for writing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A snapshot file that is read in chunks. A slow reader costs no memory.
pub struct SnapshotStream {
    file: Arc<StoreFile>,
    path: PathBuf,
    /// The offset of the next chunk.
    at: u64,
    /// Size of the file.
    bytes: u64,
    revision: u64,
    _slot: OwnedSemaphorePermit,
}

impl SnapshotStream {
    /// The revision of the state in it.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Where the file is, until a newer snapshot replaces it.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The number of remaining bytes.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        self.bytes - self.at
    }

    /// The next bytes; `None` at the end.
    pub async fn next(&mut self) -> Option<io::Result<Bytes>> {
        let len = usize::try_from(self.remaining()).unwrap_or(CHUNK).min(CHUNK);
        if len == 0 {
            return None;
        }
        let (file, at) = (Arc::clone(&self.file), self.at);
        let read = blocking(move || {
            let mut chunk = vec![0; len];
            file.read_exact_at(&mut chunk, at)?;
            Ok(Bytes::from(chunk))
        });
        let read = read.await;
        self.at += len as u64;
        Some(read)
    }
}

impl Core {
    /// Ensures that a snapshot on disk contains everything that is applied at the time of the call.
    pub(crate) async fn snapshot(&self) -> Result<(), SnapshotError> {
        let applied = *self.replica.applied().borrow();
        if applied == 0 {
            return Err(SnapshotError::NotInCluster);
        }
        let is_covered = |metrics: &RaftMetrics<Types>| {
            metrics.snapshot.as_ref().is_some_and(|id| id.index() + 1 >= applied)
        };
        if is_covered(&self.engine.metrics().borrow_watched()) {
            return Ok(());
        }
        // Fail at once if there is no space: the caller learns the reason, and the log on the same
        // disk keeps the remaining space.
        let needed = snapshot_bytes(&self.replica.state());
        if let Some(shortage) = expected_shortage(&self.snapshots, needed) {
            return Err(SnapshotError::NoRoom(shortage));
        }
        let began = Instant::now();
        while !is_covered(&self.engine.metrics().borrow_watched()) {
            if self.engine.trigger().snapshot().await.is_err() {
                return Err(SnapshotError::Stopped);
            }
            let wait = self.engine.wait(Some(REQUEST_INTERVAL));
            match wait.metrics(is_covered, "a snapshot is written").await {
                Err(WaitError::ShuttingDown) => return Err(SnapshotError::Stopped),
                Ok(_) => return Ok(()),
                Err(WaitError::Timeout(..)) => {}
            }
            if let Some(shortage) = self.replica.space.shortage_since(began) {
                return Err(SnapshotError::NoRoom(shortage));
            }
            if began.elapsed() > SNAPSHOT_TIMEOUT {
                let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                return Err(SnapshotError::Timeout { waited_ms });
            }
        }
        Ok(())
    }

    /// Opens a snapshot that contains everything that is applied at the time of the call. The file
    /// stays readable when a newer snapshot replaces it.
    pub(crate) async fn snapshot_stream(&self) -> Result<SnapshotStream, SnapshotError> {
        let slot = Arc::clone(&self.streams).try_acquire_owned();
        let slot = slot.map_err(|_| SnapshotError::Busy { limit: MAX_STREAMS })?;
        self.snapshot().await?;
        let snapshots = Arc::clone(&self.snapshots);
        let open = move || {
            let newest = snapshots.list().first().copied();
            let newest = newest.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
            let path = snapshots.path(newest);
            Ok(snapshot::open(&path).map(|opened| (opened, path)))
        };
        let (opened, path) = blocking(open).await.map_err(|_| SnapshotError::Stopped)??;
        let bytes = opened.bytes;
        Ok(SnapshotStream {
            file: Arc::new(opened.file),
            path,
            at: 0,
            bytes,
            revision: opened.revision,
            _slot: slot,
        })
    }
}
