//! Signs the requests of a borrower, and writes its snapshot.
//!
//! A signature covers the SHA-256 of the content, which is the file's name, so Amazon's S3 lets
//! nothing be overwritten. Some other servers compare no hash, and obey headers that are not
//! signed. So a lender also refuses to sign a write to a file that exists, and adds [`GUARDS`].

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, Request};
use jiff::Timestamp;
use object_store::client::HttpRequest;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustic_core::Id;
use tokio::sync::OnceCell;

use super::pace::Pace;
use super::refusal::Failure;
use super::signature::{BucketKeys, CONTENT_MD5, md5_of};
use super::transport::Transport;
use crate::cipher::{Cipher, hash};
use crate::error::{Error, Reason, Result};
use crate::layout::{CONFIG, Kind};
use crate::repository::Repository;
use crate::signing::rules::{Purpose, file_at};
use crate::signing::{Action, Permit, Signer};
use crate::target::{Bucket, Target};

const STALL_TIME: Duration = Duration::from_secs(20);
const SNAPSHOT_BYTES_MAX: u64 = 1 << 20;
/// What S3's signatures want escaped.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

type Header<'a> = (&'static str, &'a str);

/// Headers that are signed with each write, as far as the server accepts them. The first makes a
/// signature good for one write. The second keeps a borrower from turning the write into a copy.
const GUARDS: [Header<'static>; 2] = [("if-none-match", "*"), ("x-amz-copy-source", "")];

/// Lends one repository in a bucket for one job.
pub struct Lender {
    repository: Repository,
    bucket: Bucket,
    purpose: Purpose,
    began: Timestamp,
    transport: Transport,
    /// Learnt at the first need, so that the borrower's retries cover a server that fails.
    keys: OnceCell<BucketKeys>,
    guards: [OnceCell<bool>; GUARDS.len()],
    /// The only snapshot that the borrower may write, and its id once it is written.
    endorsed: Mutex<Option<Bytes>>,
    published: OnceCell<Id>,
}

impl Lender {
    /// Lends a repository from [`crate::Client::open_nested`]. `None` for a directory, which takes
    /// no signatures.
    pub fn new(repository: &Repository, purpose: Purpose) -> Result<Option<Self>> {
        let Target::S3(bucket) = &repository.target else { return Ok(None) };
        let ca = repository.ca_certificate.as_deref();
        Ok(Some(Self {
            repository: repository.clone(),
            bucket: bucket.clone(),
            purpose,
            began: Timestamp::now(),
            transport: Transport::new(bucket.https, ca, Pace::new(None)?, STALL_TIME)?,
            keys: OnceCell::new(),
            guards: Default::default(),
            endorsed: Mutex::default(),
            published: OnceCell::new(),
        }))
    }

    /// The id of the snapshot that the borrower has made.
    pub fn published(&self) -> Option<String> {
        self.published.get().map(|id| id.to_hex().as_str().to_owned())
    }

    async fn grant(&self, action: Action) -> Result<Permit> {
        if !self.purpose.allows(&action) {
            return Err(Error::new(Reason::Denied, "the manager does not sign such a request"));
        }

        let keys = self.keys.get_or_try_init(|| self.find_region()).await?;
        let request = match action {
            Action::List { directory, page } => self.listing(keys, &directory, page.as_deref())?,
            Action::Read { path } => self.request(keys, Method::GET, &path, &[])?,
            Action::Remove { path } => self.request(keys, Method::DELETE, &path, &[])?,
            Action::Write { path, md5 } => {
                if Kind::Lock.id_in(&path).is_none() && self.exists(keys, &path).await? {
                    return Ok(Permit::Written);
                }
                let mut headers = vec![(CONTENT_MD5, md5.as_str())];
                for (guard, is_accepted) in GUARDS.into_iter().zip(&self.guards) {
                    if *is_accepted.get_or_try_init(|| self.accepts(keys, guard)).await? {
                        headers.push(guard);
                    }
                }
                self.request(keys, Method::PUT, &path, &headers)?
            }
            Action::Publish { snapshot } => {
                self.published.get_or_try_init(|| self.publish(keys, &snapshot)).await?;
                return Ok(Permit::Written);
            }
        };

        let header = |(name, value): (&HeaderName, &HeaderValue)| {
            (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let headers = request.headers().iter().map(header).collect();
        Ok(Permit::Signed { url: request.uri().to_string(), headers })
    }

    async fn find_region(&self) -> Result<BucketKeys> {
        let keys = BucketKeys::new(&self.repository, &self.bucket, None)?;
        let request = self.request(&keys, Method::GET, CONFIG, &[])?;
        match self.transport.exchange(request).await {
            Err(ref failure) if let Some(region) = failure.asked_region() => {
                BucketKeys::new(&self.repository, &self.bucket, Some(region))
            }
            Err(failure) if !failure.is_status(&[404]) => Err(self.explain("read from", failure)),
            _ => Ok(keys),
        }
    }

    async fn exists(&self, keys: &BucketKeys, path: &str) -> Result<bool> {
        match self.transport.exchange(self.request(keys, Method::HEAD, path, &[])?).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.is_status(&[404]) => Ok(false),
            Err(failure) => Err(self.explain("read from", failure)),
        }
    }

    /// Whether the server takes a write with this header.
    async fn accepts(&self, keys: &BucketKeys, guard: Header<'_>) -> Result<bool> {
        let path = format!("tmp/{:032x}", rand::random::<u128>());
        let is_accepted = match self.write(keys, &path, Bytes::new(), Some(guard)).await {
            Ok(()) => true,
            Err(failure) if failure.is_status(&[400, 403, 404, 501]) => {
                // Unless a plain write works, the header is not the cause.
                let plain = self.write(keys, &path, Bytes::new(), None).await;
                plain.map_err(|failure| self.explain("write to", failure))?;
                false
            }
            Err(failure) => return Err(self.explain("write to", failure)),
        };

        // The file is empty, and does no harm if it stays.
        self.transport.exchange(self.request(keys, Method::DELETE, &path, &[])?).await.ok();
        Ok(is_accepted)
    }

    async fn publish(&self, keys: &BucketKeys, offered: &str) -> Result<Id> {
        // A write that has failed may still arrive, so each attempt has the same content.
        let content = self.endorse(offered)?;
        let content = self.endorsed.lock().get_or_insert(content).clone();
        if !self.exists(keys, CONFIG).await? {
            let message = "a prune has removed the repository while it was empty; try again";
            return Err(Error::new(Reason::Locked, message));
        }

        let id = hash(&content);
        let written = self.write(keys, &Kind::Snapshot.path(id), content, None).await;
        written.map(|()| id).map_err(|failure| self.explain("write to", failure))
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

    async fn write(
        &self,
        keys: &BucketKeys,
        path: &str,
        content: Bytes,
        guard: Option<Header<'_>>,
    ) -> std::result::Result<(), Failure> {
        let md5 = md5_of(&content);
        let headers = Vec::from_iter(guard.into_iter().chain([(CONTENT_MD5, md5.as_str())]));
        let mut request = self.request(keys, Method::PUT, path, &headers)?;
        *request.body_mut() = content.into();
        self.transport.exchange(request).await.map(drop)
    }

    /// A signed request. A write is signed for the content whose hash the path has, or for none.
    fn request(
        &self,
        keys: &BucketKeys,
        method: Method,
        path: &str,
        headers: &[Header<'_>],
    ) -> Result<HttpRequest> {
        let file = file_at(path).filter(|_| method == Method::PUT);
        let sha256 = file.and_then(|(_, id)| HEXLOWER.decode(id.to_hex().as_bytes()).ok());
        let prefix = utf8_percent_encode(&self.bucket.prefix, IN_PATH);
        let url = format!("{}/{}/{prefix}/{path}", keys.endpoint, self.bucket.name);

        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut request = request.body(Bytes::new().into()).map_err(Error::crashed)?;
        keys.sign(&mut request, sha256.as_deref())?;
        Ok(request)
    }

    fn listing(
        &self,
        keys: &BucketKeys,
        directory: &str,
        page: Option<&str>,
    ) -> Result<HttpRequest> {
        let prefix = format!("{}/{directory}/", self.bucket.prefix);
        let prefix = utf8_percent_encode(&prefix, IN_QUERY);
        let mut url = format!("{}/{}?list-type=2&prefix={prefix}", keys.endpoint, self.bucket.name);
        if let Some(page) = page {
            url += &format!("&continuation-token={}", utf8_percent_encode(page, IN_QUERY));
        }

        let mut request = Request::get(url).body(Bytes::new().into()).map_err(Error::crashed)?;
        keys.sign(&mut request, None)?;
        Ok(request)
    }

    fn explain(&self, action: &str, failure: Failure) -> Error {
        failure.into_error(&format!("the manager cannot {action} {}", self.repository.target))
    }
}

impl Signer for Lender {
    fn permit(&self, action: Action) -> BoxFuture<'_, Result<Permit>> {
        Box::pin(self.grant(action))
    }
}
