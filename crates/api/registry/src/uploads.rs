//! What a manager keeps of pushes that have no tag yet: unfinished uploads, and finished blobs.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use http::StatusCode;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use pontoon_http::Body;
use pontoon_image::headroom::Meter;
use pontoon_image::{BlobInfo, BlobPin, Digest, ImageStore, Scratch};
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{RegistryError, RegistryResult};

const BLOB_LIFETIME: Duration = Duration::from_secs(3_600);
const BLOBS_MAX: usize = 20_000;
/// How long an upload waits for its next part, and a part for its next bytes.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(600);
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const UPLOADS_MAX: usize = 512;

pub(crate) struct Uploads {
    /// Those between two requests, by repository and ID.
    waiting: Mutex<HashMap<(String, String), (Upload, Instant)>>,
    blobs: Mutex<HashMap<(String, Digest), (BlobPin, Instant)>>,
    permits: std::sync::Arc<Semaphore>,
}

impl Default for Uploads {
    fn default() -> Self {
        let permits = Semaphore::new(UPLOADS_MAX).into();
        Self { waiting: Mutex::default(), blobs: Mutex::default(), permits }
    }
}

fn too_many(what: &str) -> RegistryError {
    let why = format!("this manager has too many {what}; try again later");
    RegistryError::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", why)
}

impl Uploads {
    pub(crate) fn begin(&self, store: &ImageStore) -> RegistryResult<Upload> {
        let permit = self.permits.clone().try_acquire_owned();
        let permit = permit.map_err(|_| too_many("unfinished uploads"))?;
        let id = uuid::Uuid::new_v4().to_string();
        Ok(Upload { id, size: 0, directory: store.scratch()?, _permit: permit })
    }

    /// Takes an upload for one request, so that its parts arrive in turn.
    pub(crate) fn take(&self, repository: &str, id: &str) -> Option<Upload> {
        let key = (repository.to_owned(), id.to_owned());
        self.waiting.lock().remove(&key).map(|(upload, _)| upload)
    }

    pub(crate) fn keep(&self, repository: &str, upload: Upload) {
        let key = (repository.to_owned(), upload.id.clone());
        self.waiting.lock().insert(key, (upload, Instant::now()));
    }

    /// Keeps a blob for the manifest that will refer to it.
    pub(crate) fn hold(
        &self,
        repository: &str,
        digest: Digest,
        pin: BlobPin,
    ) -> RegistryResult<()> {
        let mut blobs = self.blobs.lock();
        if blobs.len() >= BLOBS_MAX {
            return Err(too_many("blobs of the last hour"));
        }
        blobs.insert((repository.to_owned(), digest), (pin, Instant::now()));
        Ok(())
    }

    pub(crate) fn holds(&self, repository: &str, digest: Digest) -> bool {
        self.blobs.lock().contains_key(&(repository.to_owned(), digest))
    }

    pub(crate) fn release(&self, repository: &str, digest: Digest) -> bool {
        self.blobs.lock().remove(&(repository.to_owned(), digest)).is_some()
    }

    pub(crate) fn expire(&self) {
        self.blobs.lock().retain(|_, (_, since)| since.elapsed() < BLOB_LIFETIME);
        self.waiting.lock().retain(|_, (_, since)| since.elapsed() < UPLOAD_LIFETIME);
    }
}

/// The bytes of a blob so far. They are deleted when this is dropped.
pub(crate) struct Upload {
    pub id: String,
    pub size: u64,
    directory: Scratch,
    _permit: OwnedSemaphorePermit,
}

impl Upload {
    fn path(&self) -> PathBuf {
        self.directory.path().join("blob")
    }

    pub(crate) async fn append(
        &mut self,
        store: &ImageStore,
        mut body: Body,
    ) -> RegistryResult<()> {
        let mut file =
            tokio::fs::File::options().create(true).append(true).open(self.path()).await?;
        let mut meter = Meter::new(self.directory.path());
        let broken =
            |why: &dyn std::fmt::Display| RegistryError::invalid("BLOB_UPLOAD_INVALID", why);

        loop {
            let frame = tokio::time::timeout(READ_TIMEOUT, body.frame()).await;
            let Some(frame) = frame.map_err(|_| broken(&"the upload has stalled"))? else { break };
            let data = frame.map_err(|why| broken(&why))?.into_data().unwrap_or_default();

            self.size += data.len() as u64;
            if self.size > store.blob_bytes_max() {
                let why = format!("a blob has at most {} bytes", store.blob_bytes_max());
                return Err(RegistryError::invalid("SIZE_INVALID", why));
            }
            meter.add(data.len())?;
            file.write_all(&data).await?;
        }
        Ok(file.flush().await?)
    }

    /// Verifies the bytes, and adds them to the store.
    pub(crate) async fn finish(
        self,
        store: &ImageStore,
        digest: Digest,
    ) -> RegistryResult<BlobPin> {
        let file = tokio::fs::File::open(self.path()).await?;
        Ok(store.add_pinned_blob(BlobInfo { digest, size: self.size }, Box::new(file)).await?)
    }
}
