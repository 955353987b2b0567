//! A repository in an S3 bucket.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::borrower::Borrower;
use super::connector::Connector;
use super::pace::Pace;
use super::refusal::Failure;
use super::signature::BucketKeys;
use super::transport::Transport;
use super::{Listed, Storage};
use crate::error::{Error, Reason, Result, shortened};
use crate::repository::Repository;
use crate::signing::Signer;
use crate::target::Bucket;

pub(super) struct S3 {
    repository: Repository,
    bucket: Bucket,
    connector: Connector,
    store: Mutex<AmazonS3>,
    runtime: Runtime,
}

impl S3 {
    pub(super) fn new(
        repository: &Repository,
        bucket: &Bucket,
        signer: Option<Arc<dyn Signer>>,
        pace: Pace,
        stall_time: Duration,
    ) -> Result<Self> {
        let ca = repository.ca_certificate.as_deref();
        let connector = Connector {
            transport: Transport::new(bucket.https, ca, pace, stall_time)?,
            keys: Arc::new(BucketKeys::new(repository, bucket, None)?),
            borrower: signer.map(|signer| Arc::new(Borrower::new(signer, bucket))),
            expiration: Arc::default(),
        };
        let store = Mutex::new(build(bucket, connector.clone())?);

        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().map_err(Error::crashed)?;
        Ok(Self {
            repository: repository.clone(),
            bucket: bucket.clone(),
            connector,
            store,
            runtime,
        })
    }

    /// Makes a request for a path, again if the server names another region than the default.
    /// Returns `None` if the server answers with one of the `expected` statuses.
    fn request<T>(
        &self,
        action: &str,
        path: &str,
        expected: &[u16],
        send: impl Fn(AmazonS3, Path) -> BoxFuture<'static, object_store::Result<T>>,
    ) -> Result<Option<T>> {
        let key = Path::parse(format!("{}/{path}", self.bucket.prefix));
        let key = key.map_err(|why| Error::new(Reason::Invalid, format!("the target: {why}")))?;
        let attempt = || {
            let store = self.store.lock().clone();
            self.runtime.block_on(send(store, key.clone())).map_err(|error| failure_of(&error))
        };

        let mut result = attempt();
        if let Some(region) = result.as_ref().err().and_then(Failure::asked_region)
            && self.repository.region.is_none()
        {
            let keys = Arc::new(BucketKeys::new(&self.repository, &self.bucket, Some(region))?);
            *self.store.lock() = build(&self.bucket, Connector { keys, ..self.connector.clone() })?;
            result = attempt();
        }

        match result {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.is_status(expected) => Ok(None),
            Err(failure) => {
                Err(failure.into_error(&format!("{action} {}", self.repository.target)))
            }
        }
    }

    fn put(&self, path: &str, content: &Bytes, mode: &PutMode, expected: &[u16]) -> Result<bool> {
        let put = self.request("write to", path, expected, |store, key| {
            let (content, mode) = (content.clone(), mode.clone());
            Box::pin(async move { store.put_opts(&key, content.into(), mode.into()).await })
        });
        Ok(put?.is_some())
    }
}

impl Storage for S3 {
    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>> {
        let files = self.request("list", directory, &[], |store, key| {
            let prefix = self.bucket.prefix.clone();
            let listed = move |object: ObjectMeta| {
                let key = object.location.as_ref();
                let path = key.strip_prefix(&prefix).unwrap_or(key).trim_start_matches('/');
                let modified = object.last_modified.into();
                Listed { path: path.to_owned(), size: object.size, modified }
            };
            Box::pin(store.list(Some(&key)).take(limit).map_ok(listed).try_collect::<Vec<_>>())
        });
        Ok(files?.unwrap_or_default())
    }

    fn children(&self, directory: &str) -> Result<BTreeSet<String>> {
        let names = self.request("list", directory, &[], |store, key| {
            Box::pin(async move {
                let listed = store.list_with_delimiter(Some(&key)).await?;
                let files = listed.objects.into_iter().map(|object| object.location);
                let child = |path: Path| Some(path.prefix_match(&key)?.next()?.as_ref().to_owned());
                Ok(files.chain(listed.common_prefixes).filter_map(child).collect::<BTreeSet<_>>())
            })
        });
        Ok(names?.unwrap_or_default())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.request("read from", path, &[404, 416], |store, key| match range.clone() {
            Some(range) => Box::pin(async move { store.get_range(&key, range).await }),
            None => Box::pin(async move { store.get(&key).await?.bytes().await }),
        })
    }

    fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.put(path, &content, &PutMode::Overwrite, &[]).map(drop)
    }

    fn create(&self, path: &str, content: Bytes) -> Result<()> {
        // Some servers do not know the condition, and refuse the request with 400 or 501.
        if self.put(path, &content, &PutMode::Create, &[400, 412, 501])?
            || self.read(path, None)?.is_some()
        {
            return Ok(());
        }
        self.write(path, content)
    }

    fn remove(&self, path: &str) -> Result<()> {
        let removed = self.request("remove from", path, &[404], |store, key| {
            Box::pin(async move { store.delete(&key).await })
        });
        removed.map(drop)
    }

    fn expiration(&self) -> Option<String> {
        self.connector.expiration.lock().clone()
    }
}

fn build(bucket: &Bucket, connector: Connector) -> Result<AmazonS3> {
    // The connector signs. Without keys, if only empty ones, the builder would ask a metadata
    // service.
    let builder = AmazonS3Builder::new()
        .with_endpoint(&connector.keys.endpoint)
        .with_allow_http(!bucket.https)
        .with_bucket_name(&bucket.name)
        .with_access_key_id("")
        .with_secret_access_key("")
        .with_skip_signature(true)
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_http_connector(connector);
    builder.build().map_err(|why| Error::new(Reason::Invalid, format!("the target: {why}")))
}

/// What the transport has reported, or else what was wrong with a successful response.
fn failure_of(error: &object_store::Error) -> Failure {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.find_map(|cause| cause.downcast_ref::<Failure>()).cloned().unwrap_or_else(|| {
        Failure::Connection(format!(
            "the answer is not one of S3: {}",
            shortened(&error.to_string())
        ))
    })
}
