//! What a manager keeps of pushes that have no tag yet: unfinished uploads, and finished blobs.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use parking_lot::Mutex;
use pontoon_http::Body;
use pontoon_image::headroom::Meter;
use pontoon_image::{BlobInfo, BlobPin, Digest, ImageStore, Scratch};
use tokio::io::AsyncWriteExt;

use crate::error::{RegistryError, RegistryResult};
use crate::repository::Repository;
use crate::shares::{Place, Pool};

const BLOB_LIFETIME: Duration = Duration::from_secs(3_600);
const BLOBS_MAX: usize = 20_000;
/// How long an upload waits for its next part, and a part for its next bytes.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(600);
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const UPLOADS_MAX: usize = 512;

pub(crate) struct Uploads {
    /// Those between two requests, by repository and ID.
    waiting: Mutex<HashMap<(String, String), (Upload, Instant)>>,
    blobs: Mutex<HashMap<(String, Digest), HeldBlob>>,
    upload_places: Arc<Pool>,
    blob_places: Arc<Pool>,
}

struct HeldBlob {
    since: Instant,
    _pin: BlobPin,
    _place: Place,
}

impl Default for Uploads {
    fn default() -> Self {
        let until_uploads_end = "finish or cancel some, or wait 10 minutes until idle ones end";
        Self {
            waiting: Mutex::default(),
            blobs: Mutex::default(),
            upload_places: Pool::new(UPLOADS_MAX, "unfinished uploads", until_uploads_end),
            blob_places: Pool::new(BLOBS_MAX, "blobs of the last hour", "try again later"),
        }
    }
}

impl Uploads {
    pub(crate) fn begin(&self, repository: &Repository<'_>) -> RegistryResult<Upload> {
        let place = self.upload_places.take(repository.pusher())?;
        let id = uuid::Uuid::new_v4().to_string();
        Ok(Upload { id, size: 0, directory: repository.store().scratch()?, _place: place })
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
        repository: &Repository<'_>,
        digest: Digest,
        pin: BlobPin,
    ) -> RegistryResult<()> {
        let since = Instant::now();
        match self.blobs.lock().entry((repository.name.to_owned(), digest)) {
            Entry::Occupied(mut held) => held.get_mut().since = since,
            Entry::Vacant(entry) => {
                let place = self.blob_places.take(repository.pusher())?;
                entry.insert(HeldBlob { since, _pin: pin, _place: place });
            }
        }
        Ok(())
    }

    pub(crate) fn holds(&self, repository: &str, digest: Digest) -> bool {
        self.blobs.lock().contains_key(&(repository.to_owned(), digest))
    }

    pub(crate) fn release(&self, repository: &str, digest: Digest) -> bool {
        self.blobs.lock().remove(&(repository.to_owned(), digest)).is_some()
    }

    pub(crate) fn expire(&self) {
        self.blobs.lock().retain(|_, blob| blob.since.elapsed() < BLOB_LIFETIME);
        self.waiting.lock().retain(|_, (_, since)| since.elapsed() < UPLOAD_LIFETIME);
    }
}

/// The bytes of a blob so far. They are deleted when this is dropped.
pub(crate) struct Upload {
    pub id: String,
    pub size: u64,
    directory: Scratch,
    _place: Place,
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
