//! The HTTP client below `object_store`.
//!
//! That of `object_store` limits a request's whole time, which a slow uplink exceeds, and hides the
//! server's reasons. This one limits only the time without progress, and paces uploads.

use std::convert::Infallible;
use std::error::Error as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::Method;
use http::header::CONTENT_LENGTH;
use http_body_util::BodyExt;
use object_store::client::{HttpRequest, HttpResponse};
use parking_lot::Mutex;
use pontoon_dial::tls::{Trust, client_config};
use pontoon_egress::{Reach, client_builder, is_forbidden, retry_after};
use reqwest::{Body, Response};
use tokio::time::{sleep, timeout, timeout_at};

use super::READ_BYTES_MAX;
use super::pace::{PIECE, Pace};
use super::refusal::{Failure, check_listing};
use crate::error::{Error, Reason, Result, shortened};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(20);
/// The client and the kernel buffer about this much of an upload, which leaves without our notice.
const BUFFERED_BYTES: usize = 1 << 20;
/// The buffers get the time that they need at this rate.
const SLOWEST_BYTES_PER_SECOND: usize = 8 << 10;

#[derive(Debug, Clone)]
pub(super) struct Transport {
    client: reqwest::Client,
    pace: Arc<Pace>,
    stall_time: Duration,
}

impl Transport {
    pub(super) fn new(https: bool, ca: Option<&str>, pace: Pace, stall: Duration) -> Result<Self> {
        let invalid =
            |why: String| Error::new(Reason::Invalid, format!("the CA certificate: {why}"));
        if ca.is_some_and(|pem| !pem.contains("-----BEGIN CERTIFICATE-----")) {
            return Err(invalid("it is not in the PEM format".to_owned()));
        }
        let files = Vec::from_iter(ca.map(|pem| pem.as_bytes().to_vec()));
        let trust = if https { Trust::system_and(&files) } else { Trust::from_pem(b"") };
        let trust = trust.map_err(|why| invalid(why.to_string()))?;

        let client = client_builder(Reach::AnyServer)
            .tls_backend_preconfigured(client_config(trust).map_err(Error::crashed)?)
            .connect_timeout(CONNECT_TIME_MAX.min(stall / 2))
            .build();
        Ok(Self {
            client: client.map_err(Error::crashed)?,
            pace: Arc::new(pace),
            stall_time: stall,
        })
    }

    pub(super) async fn exchange(
        &self,
        request: HttpRequest,
    ) -> std::result::Result<HttpResponse, Failure> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let mut response = self.send(request).await?;
        let expected = response.content_length().unwrap_or(0).min(READ_BYTES_MAX);
        let mut body = Vec::with_capacity(expected as usize);
        loop {
            let piece = timeout(self.stall_time, response.chunk()).await;
            let piece = piece.map_err(|_| Failure::Stalled(self.stall_time.as_secs()))?;
            let Some(piece) = piece.map_err(broken)? else { break };
            if (body.len() + piece.len()) as u64 > READ_BYTES_MAX {
                return Err(Failure::Connection("the answer is larger than 1 GiB".to_owned()));
            }
            body.extend_from_slice(&piece);
        }

        let status = response.status();
        if !status.is_success() {
            let region = response.headers().get("x-amz-bucket-region");
            let region = region.and_then(|region| region.to_str().ok());
            let wait = retry_after(response.headers(), SystemTime::now()).unwrap_or_default();
            let body = String::from_utf8_lossy(&body);
            return Err(Failure::refused(status.as_u16(), region, wait, &body));
        }
        if is_listing {
            check_listing(&String::from_utf8_lossy(&body))?;
        }

        let mut answer = HttpResponse::new(body.into());
        *answer.status_mut() = status;
        *answer.headers_mut() = std::mem::take(response.headers_mut());
        Ok(answer)
    }

    /// Sends a request, and waits for the head of the response.
    async fn send(&self, request: HttpRequest) -> std::result::Result<Response, Failure> {
        let (mut head, body) = request.into_parts();
        let url = head.uri.to_string();
        Reach::AnyServer.check_url(&url).map_err(|_| Failure::Forbidden)?;

        let content = body.collect().await.map_err(|why| Failure::Connection(why.to_string()))?;
        let content = content.to_bytes();
        let buffered = content.len().min(BUFFERED_BYTES) / SLOWEST_BYTES_PER_SECOND;
        let allowed = self.stall_time + Duration::from_secs(buffered as u64);

        let moved = Arc::new(Mutex::new(Instant::now()));
        if head.method == Method::PUT {
            head.headers.insert(CONTENT_LENGTH, content.len().into());
        }
        let mut request = self.client.request(head.method, url);
        if !content.is_empty() {
            request = request.body(self.paced(content, Arc::clone(&moved)));
        }

        let mut response = pin!(request.headers(head.headers).send());
        loop {
            let deadline = *moved.lock() + allowed;
            if deadline <= Instant::now() {
                return Err(Failure::Stalled(allowed.as_secs()));
            }
            if let Ok(response) = timeout_at(deadline.into(), &mut response).await {
                return response.map_err(broken);
            }
        }
    }

    /// A body that keeps to the upload limit, and notes when its last piece was due.
    fn paced(&self, content: Bytes, moved: Arc<Mutex<Instant>>) -> Body {
        let pace = Arc::clone(&self.pace);
        Body::wrap_stream(futures::stream::unfold(content, move |mut rest| {
            let piece = rest.split_to(rest.len().min(PIECE));
            let delay = pace.delay(piece.len(), Instant::now());
            *moved.lock() = Instant::now() + delay;
            async move {
                if !delay.is_zero() {
                    sleep(delay).await;
                }
                (!piece.is_empty()).then_some((Ok::<_, Infallible>(piece), rest))
            }
        }))
    }
}

/// The innermost cause, which is the one that says something.
fn broken(error: reqwest::Error) -> Failure {
    if is_forbidden(&error) {
        return Failure::Forbidden;
    }

    let error = error.without_url();
    let innermost = std::iter::successors(error.source(), |&cause| cause.source()).last();
    let text = innermost.map_or_else(|| error.to_string(), ToString::to_string);
    let is_silent = error.is_connect() && error.is_timeout();
    Failure::Connection(if is_silent {
        "connecting timed out".to_owned()
    } else {
        shortened(&text)
    })
}
