//! A client for Docker's API on a Unix socket.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, header};
use hyper::body::Incoming;
use pontoon_http::client::{self, BodyError, ResponseConnection};
use pontoon_http::full;
use pontoon_http::percent::encode;
use serde_json::Value;
use tokio::net::UnixStream;

use crate::error::{ComposeError, ComposeResult};

/// The newest version of the API that this client knows.
const API_VERSION: (u32, u32) = (1, 51);
/// The timeout of a request. The creation of a network waits until an old one with its name is
/// deleted.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest response: each config can have a megabyte.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// A connection to an engine's socket.
#[derive(Clone, Debug)]
pub struct DockerEngine {
    socket: PathBuf,
    /// The first segment of all paths, such as `/v1.51`.
    version: String,
}

impl DockerEngine {
    /// Connects to an engine, and negotiates the version of the API.
    ///
    /// # Errors
    /// If no engine responds there.
    pub async fn connect(socket: &Path) -> Result<Self, ComposeError> {
        let engine = Self { socket: socket.to_owned(), version: String::new() };
        let shown = socket.display();
        let answer = engine.answer(Method::GET, "/_ping", None).await;
        let (response, _connection) = answer.map_err(|failure| {
            ComposeError::new(format!("no engine answers at {shown}: {failure}"))
        })?;
        let offered = response.headers().get("api-version").and_then(|value| value.to_str().ok());
        let offered = offered.and_then(|text| {
            let (major, minor) = text.split_once('.')?;
            Some((major.parse().ok()?, minor.parse().ok()?))
        });
        let (major, minor) = offered.unwrap_or(API_VERSION).min(API_VERSION);
        Ok(Self { version: format!("/v{major}.{minor}"), ..engine })
    }

    /// Reads a JSON document.
    pub(crate) async fn get(&self, path: &str) -> ComposeResult<Value> {
        self.json(Method::GET, path, None).await
    }

    /// Reads a list with the objects that match these filters.
    pub(crate) async fn list(&self, path: &str, filters: &Value) -> ComposeResult<Vec<Value>> {
        let sign = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{sign}filters={}", encode(&filters.to_string()));
        match self.get(&path).await? {
            Value::Array(items) => Ok(items),
            Value::Null => Ok(Vec::new()),
            _ => Err(ComposeError::new(format!("the engine's response to {path} is not a list"))),
        }
    }

    /// Sends a JSON document.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> ComposeResult<Value> {
        self.json(Method::POST, path, Some(body)).await
    }

    /// Deletes an object.
    pub(crate) async fn delete(&self, path: &str) -> ComposeResult<()> {
        self.json(Method::DELETE, path, None).await.map(drop)
    }

    async fn json(&self, method: Method, path: &str, body: Option<&Value>) -> ComposeResult<Value> {
        let (response, _connection) = self.answer(method, path, body).await?;
        let bytes = read(response).await?;
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&bytes).map_err(|error| without_answer(path, error))
    }

    /// Sends a request, and returns the response before its body is read. Error responses become
    /// errors.
    async fn answer(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> ComposeResult<(Response<Incoming>, ResponseConnection)> {
        let failure = |error: &dyn Display| without_answer(path, error);
        let content = body.map(Value::to_string).unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.version))
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/json")
            .body(full(content));
        let request = request.map_err(|error| failure(&error))?;
        let exchange = async {
            let stream = UnixStream::connect(&self.socket).await.map_err(|e| failure(&e))?;
            client::send(Box::new(stream), request).await.map_err(|e| failure(&e))
        };
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let (response, connection) =
            answer.map_err(|_| failure(&"the engine is not responding"))??;
        let status = response.status();
        if status.is_success() {
            return Ok((response, connection));
        }

        let bytes = read(response).await?;
        let message = serde_json::from_slice::<Value>(&bytes).ok();
        let message = message.and_then(|value| Some(value["message"].as_str()?.to_owned()));
        let message = message.unwrap_or_else(|| format!("the engine returned {status}"));
        Err(ComposeError::new(message))
    }
}

/// The ID of an object.
pub(crate) fn id(object: &Value) -> &str {
    object["ID"].as_str().or_else(|| object["Id"].as_str()).unwrap_or_default()
}

async fn read(response: Response<Incoming>) -> ComposeResult<Bytes> {
    let body = client::read_body_within(response.into_body(), ANSWER_BYTES_MAX, REQUEST_TIMEOUT);
    body.await.map_err(|error| match error {
        BodyError::TimedOut => ComposeError::new("the engine's response did not finish"),
        error => ComposeError::new(error),
    })
}

fn without_answer(path: &str, error: impl Display) -> ComposeError {
    ComposeError::new(format!("request {path}: {error}"))
}
