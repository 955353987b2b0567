//! Takes the unsigned requests of `object_store`, and sends them with a checksum and a signature.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ETAG, RANGE};
use http::request::Parts;
use http::{HeaderValue, Method, Request};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;

use super::borrower::Borrower;
use super::refusal::Failure;
use super::signature::{BucketKeys, CONTENT_MD5, md5_of};
use super::transport::Transport;
use crate::error::{Error, shortened};
use crate::layout::CONFIG;
use crate::signing::Permit;

/// S3 sends this header for an object that a lifecycle rule will delete. Unlike the rules
/// themselves, it needs no further permission.
const EXPIRATION: &str = "x-amz-expiration";

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) transport: Transport,
    pub(super) keys: Arc<BucketKeys>,
    /// Stands in for the keys.
    pub(super) borrower: Option<Arc<Borrower>>,
    /// The [`EXPIRATION`] of the repository's configuration file.
    pub(super) expiration: Arc<Mutex<Option<String>>>,
}

impl Connector {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (mut head, body) = request.into_parts();
        let content = body.collect().await.map_err(Error::crashed)?.to_bytes();
        if let Some(borrower) = &self.borrower {
            let permit = borrower.permit(&head, &content).await?;
            return self.exchange_with(permit, head, content).await;
        }

        if head.method == Method::PUT {
            head.headers.insert(CONTENT_MD5, md5_of(&content).parse().map_err(Error::crashed)?);
        }
        // A rule for the lock files alone does no harm.
        let is_config = head.uri.path().rsplit('/').next() == Some(CONFIG);
        let mut request = Request::from_parts(head, content.into());
        self.keys.sign(&mut request, None)?;
        let response = self.transport.exchange(request).await?;
        if is_config && let Some(expiration) = response.headers().get(EXPIRATION) {
            let text = String::from_utf8_lossy(expiration.as_bytes());
            *self.expiration.lock() = Some(shortened(&text));
        }
        Ok(response)
    }

    async fn exchange_with(
        &self,
        permit: Permit,
        head: Parts,
        content: Bytes,
    ) -> Result<HttpResponse, Failure> {
        let Permit::Signed { url, headers } = permit else { return Ok(written()) };
        let mut request = Request::builder().method(head.method).uri(url);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if let Some(range) = head.headers.get(RANGE) {
            request = request.header(RANGE, range);
        }

        let request = request.body(content.into()).map_err(Error::crashed)?;
        match self.transport.exchange(request).await {
            // An earlier attempt has arrived after all.
            Err(failure) if failure.is_status(&[412]) => Ok(written()),
            response => response,
        }
    }
}

/// What `object_store` expects after a write.
fn written() -> HttpResponse {
    let mut response = HttpResponse::new(Vec::new().into());
    response.headers_mut().insert(ETAG, HeaderValue::from_static("\"\""));
    response
}

impl fmt::Debug for Connector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl HttpService for Connector {
    fn call<'own, 'future>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'own: 'future,
        Self: 'future,
    {
        // `object_store` passes an error of this kind on, without a retry.
        let wrap = |failure: Failure| HttpError::new(HttpErrorKind::Unknown, failure);
        Box::pin(async move { self.exchange(request).await.map_err(wrap) })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
