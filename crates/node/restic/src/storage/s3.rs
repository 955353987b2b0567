//! A repository in an S3 bucket.

use std::error::Error as _;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::pace::Pace;
use super::refusal::{Failure, is_region};
use super::transport::Transport;
use super::{Listed, Storage};
use crate::error::{Error, Reason, Result, shortened};
use crate::repository::Repository;
use crate::target::{AMAZON, Bucket};

const DEFAULT_REGION: &str = "us-east-1";

pub(super) struct S3 {
    repository: Repository,
    bucket: Bucket,
    transport: Transport,
    store: Mutex<AmazonS3>,
    runtime: Runtime,
}

impl S3 {
    pub(super) fn new(
        repository: &Repository,
        bucket: &Bucket,
        pace: Pace,
        stall_time: Duration,
    ) -> Result<Self> {
        let ca = repository.ca_certificate.as_deref();
        let transport = Transport::new(bucket.https, ca, pace, stall_time)?;
        let region = repository.region.as_deref().unwrap_or(DEFAULT_REGION);
        let store = Mutex::new(build(repository, bucket, &transport, region)?);

        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().map_err(Error::crashed)?;
        Ok(Self {
            repository: repository.clone(),
            bucket: bucket.clone(),
            transport,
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
        if let Err(Failure::Refused { status: 301 | 307 | 400, region: Some(region), .. }) = &result
            && self.repository.region.is_none()
        {
            *self.store.lock() = build(&self.repository, &self.bucket, &self.transport, region)?;
            result = attempt();
        }

        match result {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.is_status(expected) => Ok(None),
            Err(failure) => {
                let ((reason, advice), target) = (failure.diagnose(), &self.repository.target);
                let message = format!("{action} {target}: {failure}; {advice}");
                Err(Error { reason, message, wait: failure.wait() })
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
}

fn build(
    repository: &Repository,
    bucket: &Bucket,
    transport: &Transport,
    region: &str,
) -> Result<AmazonS3> {
    let invalid = |message: &str| Error::new(Reason::Invalid, message);
    if !is_region(region) {
        return Err(invalid("the region is not valid: write one like eu-central-1"));
    }
    let endpoint = match bucket.host == AMAZON && region != DEFAULT_REGION {
        true => format!("https://s3.{region}.amazonaws.com"),
        false => bucket.endpoint(),
    };

    // The builder always gets keys, if only empty ones: it would ask a metadata service otherwise.
    let keys = repository.credentials.as_ref();
    let id = keys.map_or("", |keys| keys.access_key_id.trim());
    let secret = keys.map_or("", |keys| keys.secret_access_key.expose().trim());
    let token =
        keys.and_then(|keys| keys.session_token.as_ref()).map(|token| token.expose().trim());
    if !id.bytes().chain(token.unwrap_or("").bytes()).all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid("the access key or the session token has an invalid character"));
    }

    let mut builder = AmazonS3Builder::new()
        .with_endpoint(endpoint)
        .with_allow_http(!bucket.https)
        .with_bucket_name(&bucket.name)
        .with_region(region)
        .with_access_key_id(id)
        .with_secret_access_key(secret)
        .with_skip_signature(keys.is_none())
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_http_connector(transport.clone());
    if let Some(token) = token {
        builder = builder.with_token(token);
    }
    builder.build().map_err(|why| invalid(&format!("the target: {why}")))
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
