//! HTTPS for the ACME library, with limits on time and size.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use parking_lot::{Mutex, MutexGuard};
use pontoon_acme_state::config::Config;
use pontoon_acme_state::failure::Failure;
use pontoon_dial::tls::Trust;
use pontoon_egress::{Route, retry_after};
use pontoon_http::BoxedStream;
use pontoon_http::client::{ClientError, Pool, PoolSettings};
use serde_json::Value;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 1 << 20;
/// A request must not be repeated, since its nonce is good only once. So a connection is not used
/// again after a pause, when the server may be closing it.
const POOL: PoolSettings = PoolSettings {
    requests_max: 16,
    idle_max: 1,
    idle_time: Duration::from_secs(1),
    is_idempotent: false,
};

/// A response. The library shows only parts of it.
#[derive(Clone, Default)]
pub(crate) struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub retry_after: Option<Duration>,
}

/// Sends one request at a time, and remembers the last answer.
#[derive(Clone)]
pub(crate) struct Transport {
    trust: Trust,
    pool: Arc<Pool<Authority>>,
    last: Arc<Mutex<Option<Answer>>>,
}

impl Transport {
    pub(crate) async fn new(config: &Config) -> Result<Self, Failure> {
        config.check().map_err(Failure::refused)?;
        let trust = match config.own_trust().map_err(Failure::refused)? {
            Some(trust) => trust,
            None => {
                let roots = pontoon_dial::tls::system_roots().await;
                Trust::Roots(roots.map_err(|error| Failure::unavailable(error.to_string()))?)
            }
        };
        Ok(Self { trust, pool: Arc::new(Pool::new(POOL)), last: Arc::default() })
    }

    /// The answer to the last request, if it had one.
    pub(crate) fn last_answer(&self) -> Option<Answer> {
        self.last().clone()
    }

    fn last(&self) -> MutexGuard<'_, Option<Answer>> {
        self.last.lock()
    }

    pub(crate) async fn send(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<Answer, String> {
        *self.last() = None;
        let (url, is_get) = (request.uri().clone(), request.method() == Method::GET);
        let timed_out = |_| Err(format!("no answer in {} s", REQUEST_TIMEOUT.as_secs()));
        let answer = timeout(REQUEST_TIMEOUT, self.exchange(request)).await;
        let answer = answer.unwrap_or_else(timed_out).map_err(|why| format!("{url}: {why}"))?;
        if is_get && has_bad_nonce_url(&answer.body) {
            return Err(format!("{url}: the directory has an invalid URL"));
        }
        *self.last() = Some(answer.clone());
        Ok(answer)
    }

    async fn exchange(&self, mut request: Request<BodyWrapper<Bytes>>) -> Result<Answer, String> {
        let url = request.uri().clone();
        let authority = url.authority().filter(|_| url.scheme_str() == Some("https"));
        let authority = authority.ok_or("not an https:// URL")?;
        let host = HeaderValue::from_str(authority.as_str()).map_err(|e| e.to_string())?;
        request.headers_mut().insert(HOST, host);
        *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();

        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, body.to_bytes());

        let connect = Box::pin(self.connect_tls(&url));
        let response = self.pool.fetch(authority, connect, &request, BODY_BYTES_MAX).await;
        let response = response.map_err(|error| match error {
            ClientError::Body(error) => format!("read the answer: {error}"),
            error => error.to_string(),
        })?;

        let (head, body) = response.into_parts();
        let retry_after = retry_after(&head.headers, SystemTime::now());
        Ok(Answer { status: head.status, headers: head.headers, body, retry_after })
    }

    async fn connect_tls(&self, url: &Uri) -> io::Result<BoxedStream> {
        let host = url.host().unwrap_or_default();
        let stream = Route::of(url).connect(url).await?;
        match pontoon_dial::tls::connect(stream, host, self.trust.clone(), &[]).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) if pontoon_dial::tls::is_unknown_ca(&error) => {
                Err(io::Error::other(format!("{error}; a private CA needs --ca-file")))
            }
            Err(error) => Err(error),
        }
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let answer = transport.send(request).await;
            let answer = answer.map_err(|why| instant_acme::Error::Other(why.into()))?;
            let mut response = Response::new(Full::new(answer.body));
            *response.status_mut() = answer.status;
            *response.headers_mut() = answer.headers;
            // The library panics over a huge value, and refuses an ARI answer without any. The
            // real one is in the last answer.
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("0"));
            Ok(BytesResponse::from(response))
        })
    }
}

/// Whether this is a directory over whose `newNonce` the library would panic.
fn has_bad_nonce_url(body: &[u8]) -> bool {
    let directory: Value = serde_json::from_slice(body).unwrap_or_default();
    directory["newNonce"].as_str().is_some_and(|url| url.parse::<Uri>().is_err())
}
