//! A request of a Docker client, and its parts: path, query, body and upgrade.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use pontoon_go_compat::json as go_json;
use pontoon_http::{Body, UrlQuery, percent};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::{DockerError, DockerResult};

/// What a part of the API returns for a request: `None` if the path is not one of its own.
pub type Routed = Option<DockerResult<Response<Body>>>;

/// The largest JSON body. The largest config of Swarm is 1 MB, and base64 makes it a third longer.
const JSON_BYTES_MAX: usize = 4 << 20;
/// How long a client may take to send a JSON body.
const JSON_TIMEOUT: Duration = Duration::from_secs(30);

/// The limits for the body of a request that is refused before it is read.
const DISCARDED_BYTES_MAX: usize = 16 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// A version of the Engine API, such as 1.51: major and minor number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiVersion(pub u32, pub u32);

/// A request, after its path was split from the version.
pub struct DockerCall {
    pub method: Method,
    /// The decoded segments of the path, without the version.
    pub segments: Vec<String>,
    pub query: UrlQuery,
    pub headers: HeaderMap,
    /// The API version in the path, or the newest if the path has none.
    pub version: ApiVersion,
    /// `None` inside once it was read.
    pub body: CallBody,
    /// For `attach` and `exec`, which turn the connection into a raw stream.
    pub upgrade: Option<OnUpgrade>,
    /// Whether a manager has forwarded the request: it is about a container of this node.
    pub is_forwarded: bool,
}

/// The body of a request. [`Body`] is not `Sync`, but a call is also borrowed across awaits.
pub struct CallBody(Mutex<Option<Body>>);

impl CallBody {
    pub fn new(body: Body) -> Self {
        Self(Mutex::new(Some(body)))
    }

    /// Takes the body; `None` from the second time on.
    pub fn take(&mut self) -> Option<Body> {
        self.0.get_mut().take()
    }
}

impl DockerCall {
    /// The segments as `&str`, to match them.
    pub fn path(&self) -> Vec<&str> {
        self.segments.iter().map(String::as_str).collect()
    }

    /// A parameter of the query; `None` if it is missing or empty.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.first(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// A boolean parameter, as Go's clients write it.
    pub fn flag(&self, name: &str) -> bool {
        let value = self.parameter(name).unwrap_or_default().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// Takes the body, to stream it.
    pub fn take_body(&mut self) -> DockerResult<Body> {
        self.body.take().ok_or_else(|| DockerError::internal("the body was read already"))
    }

    /// Takes the whole request, for a task of its own.
    pub fn take(&mut self) -> Self {
        Self {
            method: self.method.clone(),
            segments: self.segments.clone(),
            query: self.query.clone(),
            headers: self.headers.clone(),
            version: self.version,
            body: std::mem::replace(&mut self.body, CallBody(Mutex::default())),
            upgrade: self.upgrade.take(),
            is_forwarded: self.is_forwarded,
        }
    }

    /// Reads the rest of the body before an error response. Otherwise the connection would be
    /// closed while the client still writes, and the client would report that instead of the error.
    pub async fn discard_body(&mut self) {
        let Some(body) = self.body.take() else { return };
        let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
        let read = async { while let Some(Ok(_)) = body.frame().await {} };
        // If the client sends more, the connection is closed.
        drop(tokio::time::timeout(DISCARD_TIMEOUT, read).await);
    }

    /// The request, to forward it: with the present segments, and with the client's connection in
    /// its extensions. Its body must not have been read.
    pub fn take_request(&mut self) -> DockerResult<Request<Body>> {
        let ApiVersion(major, minor) = self.version;
        let mut target = format!("/v{major}.{minor}");
        for segment in &self.segments {
            target.push('/');
            target.push_str(&percent::encode(segment));
        }
        for (index, (name, value)) in self.query.pairs().iter().enumerate() {
            target.push(if index == 0 { '?' } else { '&' });
            target.push_str(&format!("{}={}", percent::encode(name), percent::encode(value)));
        }
        let mut request = Request::new(self.take_body()?);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = target.parse::<Uri>().map_err(DockerError::internal)?;
        *request.headers_mut() = self.headers.clone();
        if let Some(upgrade) = self.upgrade.take() {
            request.extensions_mut().insert(upgrade);
        }
        Ok(request)
    }

    /// Reads a JSON body.
    pub async fn json<T: DeserializeOwned>(&mut self) -> DockerResult<T> {
        parse_json(&self.bytes().await?)
    }

    /// Reads a JSON body that clients may leave out.
    pub async fn json_or_default<T: DeserializeOwned + Default>(&mut self) -> DockerResult<T> {
        let bytes = self.bytes().await?;
        if bytes.is_empty() { Ok(T::default()) } else { parse_json(&bytes) }
    }

    async fn bytes(&mut self) -> DockerResult<Bytes> {
        let body = Limited::new(self.take_body()?, JSON_BYTES_MAX);
        let read = tokio::time::timeout(JSON_TIMEOUT, body.collect()).await;
        let read = read.map_err(|_| {
            DockerError::new(StatusCode::REQUEST_TIMEOUT, "the request's body did not arrive")
        })?;
        let read =
            read.map_err(|error| DockerError::bad_request(format!("read the body: {error}")))?;
        Ok(read.to_bytes())
    }
}

/// Completes writes that belong together, even if the client disconnects between two of them.
pub async fn complete<T: Send + 'static>(
    writes: impl Future<Output = DockerResult<T>> + Send + 'static,
) -> DockerResult<T> {
    tokio::spawn(writes.boxed()).await.map_err(DockerError::internal)?
}

fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> DockerResult<T> {
    let value: Result<Value, _> = serde_json::from_slice(bytes);
    value
        .and_then(|mut value| go_json::decode(&mut value))
        .map_err(|error| DockerError::bad_request(format!("invalid JSON: {error}")))
}
