//! Signs a borrower's requests to a bucket.
//!
//! A signature covers the SHA-256 of the content, which is the file's name, so Amazon's S3 lets
//! nothing be overwritten. Some other servers compare no hash, and obey headers that are not
//! signed. So a lender also refuses to sign a write to a file that exists, and adds [`GUARDS`].

// SeaweedFS 4.18 is such a server. If a server obeys unsigned headers and also rejects an empty
// `x-amz-copy-source`, a borrower can copy any file that the credentials can read, if it guesses the
// name. So users should give Pontoon credentials that only reach the backups.

use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use http::{HeaderName, HeaderValue, Method, Request};
use object_store::client::HttpRequest;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::OnceCell;

use super::refusal;
use crate::error::{Error, Result};
use crate::layout::{CONFIG, Kind};
use crate::repository::Repository;
use crate::signing::rules::file_at;
use crate::signing::{Action, Permit};
use crate::storage::pace::Pace;
use crate::storage::refusal::Failure;
use crate::storage::signature::{BucketKeys, CONTENT_MD5, md5_of};
use crate::storage::transport::Transport;
use crate::target::Bucket;

const STALL_TIME: Duration = Duration::from_secs(20);
/// What S3's signatures want escaped.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

type Header<'a> = (&'static str, &'a str);

/// Headers that are signed with each write, as far as the server accepts them. The first makes a
/// signature good for one write. The second keeps a borrower from turning the write into a copy.
const GUARDS: [Header<'static>; 2] = [("if-none-match", "*"), ("x-amz-copy-source", "")];

pub(super) struct LentBucket {
    repository: Repository,
    bucket: Bucket,
    transport: Transport,
    /// Learnt at the first need, so that the borrower's retries cover a server that fails.
    keys: OnceCell<BucketKeys>,
    guards: [OnceCell<bool>; GUARDS.len()],
}

impl LentBucket {
    pub(super) fn new(repository: &Repository, bucket: &Bucket) -> Result<Self> {
        let ca = repository.ca_certificate.as_deref();
        Ok(Self {
            repository: repository.clone(),
            bucket: bucket.clone(),
            transport: Transport::new(bucket.https, ca, Pace::new(None)?, STALL_TIME)?,
            keys: OnceCell::new(),
            guards: Default::default(),
        })
    }

    /// Signs the request for an action that the rules allow.
    pub(super) async fn sign(&self, action: Action) -> Result<Permit> {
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
            _ => return Err(refusal()),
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

    /// Returns false if the repository is gone.
    pub(super) async fn write_snapshot(&self, path: &str, content: Bytes) -> Result<bool> {
        let keys = self.keys.get_or_try_init(|| self.find_region()).await?;
        if !self.exists(keys, CONFIG).await? {
            return Ok(false);
        }
        let written = self.write(keys, path, content, None).await;
        written.map(|()| true).map_err(|failure| self.explain("write to", failure))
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
