//! The client for this node's daemon: HTTP over its Unix socket. `/pontoon/v1` is the daemon's
//! admin API, `/api` and `/apis` are the Kubernetes API as `system:masters`. The commands for stacks
//! and pods can also use the Kubernetes API of a remote cluster.

mod remote;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_cluster::rpc::RpcReason;
use pontoon_config::socket_in;
use pontoon_http::{Body, BoxedStream, client, full};
use serde_json::Value;
use tokio::net::UnixStream;

use self::remote::RemoteCluster;
use crate::cli::{ClusterChoice, Global};
use crate::output::spinner;

/// An error response of the daemon.
#[derive(Debug)]
struct ErrorResponse {
    status: StatusCode,
    /// An [`RpcReason`], or Kubernetes' word such as `AlreadyExists`; empty if there is none.
    reason: String,
    message: String,
}

impl ErrorResponse {
    fn new(status: StatusCode, body: &[u8]) -> Self {
        let parsed: Value = serde_json::from_slice(body).unwrap_or_default();
        let member = |name: &str| parsed.get(name).and_then(Value::as_str).map(str::to_owned);
        let message =
            member("message").unwrap_or_else(|| String::from_utf8_lossy(body).trim().to_owned());
        let message =
            if message.is_empty() { format!("the daemon answered {status}") } else { message };
        Self { status, reason: member("reason").unwrap_or_default(), message }
    }
}

impl std::fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ErrorResponse {}

/// Whether the daemon answered 404.
pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref::<ErrorResponse>();
    response.is_some_and(|response| response.status == StatusCode::NOT_FOUND)
}

/// Adds advice to a refusal in the namespace `default`, which a user may not have meant.
pub(crate) fn suggest_namespace(namespace: &str, error: anyhow::Error) -> anyhow::Error {
    let response = error.downcast_ref::<ErrorResponse>();
    let is_forbidden = response.is_some_and(|response| response.status == StatusCode::FORBIDDEN);
    match is_forbidden && namespace == pontoon_model::names::NAMESPACE_DEFAULT {
        true => anyhow::anyhow!("{error:#}; name your namespace with --namespace"),
        false => error,
    }
}

/// Whether an object was not changed because it has changed since it was read.
pub(crate) fn is_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorResponse>().is_some_and(|response| response.reason == "Conflict")
}

/// Whether the admin API has refused a request for this reason.
pub(crate) fn has_reason(error: &anyhow::Error, reason: RpcReason) -> bool {
    let name = serde_json::to_value(reason).unwrap_or_default();
    error.downcast_ref::<ErrorResponse>().is_some_and(|response| name == response.reason)
}

/// Whether the user may not send the request.
pub(crate) fn is_refusal(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<ErrorResponse>().map(|response| response.status);
    matches!(status, Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
}

/// Whether an object was not created because another one has its name. Workers answer 409, too.
pub(crate) fn already_exists(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref::<ErrorResponse>();
    response.is_some_and(|response| response.reason == "AlreadyExists")
}

/// Replaces a 404 by a uniform message that names the command which lists the existing objects, for
/// use with `map_err`. Other errors stay unchanged.
pub(crate) fn explain_not_found(
    kind: &str,
    name: &str,
    list_command: &str,
) -> impl Fn(anyhow::Error) -> anyhow::Error {
    let message = format!("{kind} {name:?} not found; see `pontoon {list_command}`");
    move |error| if is_not_found(&error) { anyhow::anyhow!("{message}") } else { error }
}

/// The client. Each request uses its own connection.
#[derive(Clone)]
pub(crate) struct DaemonClient {
    socket: PathBuf,
    /// Gets the requests in place of the socket.
    remote: Option<Arc<RemoteCluster>>,
}

impl DaemonClient {
    /// A client of the daemon with this run directory.
    pub(crate) fn new(run_dir: &Path) -> Self {
        Self { socket: socket_in(run_dir), remote: None }
    }

    /// A client of the cluster that the options name. By default that is this node's, or on a
    /// computer without a daemon the one that `kubectl` uses.
    ///
    /// # Errors
    /// If the kubeconfig is invalid, or there is neither one nor a daemon.
    pub(crate) async fn choose(global: &Global, choice: &ClusterChoice) -> anyhow::Result<Self> {
        let local = Self::new(&global.run_dir);
        let is_chosen = choice.kubeconfig.is_some() || choice.context.is_some();
        // A node whose daemon is down must not turn to another cluster.
        let is_node = global.run_dir.exists();
        if !is_chosen && is_node && rustix::process::geteuid().is_root() {
            return local.connect().await.map(|_| local.clone());
        }

        let listed = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty());
        let mut paths = match listed {
            Some(list) => std::env::split_paths(&list).collect(),
            None => Vec::from_iter(std::env::home_dir().map(|home| home.join(".kube/config"))),
        };
        paths.retain(|path| path.is_file());
        let paths = choice.kubeconfig.clone().map_or(paths, |path| vec![path]);
        if paths.is_empty() && !is_chosen && is_node {
            return local.connect().await.map(|_| local.clone());
        }
        anyhow::ensure!(
            !paths.is_empty(),
            "no cluster found: run this on a manager, or get a kubeconfig there with `pontoon user add \
             NAME --role pontoon:deployer --namespace default`, and name it with --kubeconfig"
        );

        let remote =
            RemoteCluster::open(&paths, choice.context.as_deref()).context("use the kubeconfig")?;
        Ok(Self { remote: Some(Arc::new(remote)), ..local })
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Connects to the socket.
    ///
    /// # Errors
    /// When no daemon listens, with what to do.
    pub(crate) async fn connect(&self) -> anyhow::Result<UnixStream> {
        UnixStream::connect(&self.socket).await.map_err(|error| {
            let advice = match error.kind() {
                std::io::ErrorKind::PermissionDenied => "only root may use it: run this as root",
                _ => {
                    "is it running? Start it with `systemctl start pontoon` (or `pontoon up`, without a service), or \
                     point --run-dir at its run directory; `pontoon machine ssh` runs commands on a local machine"
                }
            };
            let action = format!("reach the daemon at {}: {advice}", self.socket.display());
            anyhow::Error::new(error).context(action)
        })
    }

    /// Whether a daemon listens.
    pub(crate) async fn is_up(&self) -> bool {
        UnixStream::connect(&self.socket).await.is_ok()
    }

    /// Opens the connection for a request, and adds the headers that a remote cluster needs.
    ///
    /// # Errors
    /// When the daemon cannot be reached.
    pub(crate) async fn open(&self, headers: &mut HeaderMap) -> anyhow::Result<BoxedStream> {
        let Some(remote) = &self.remote else { return Ok(Box::new(self.connect().await?)) };

        let host = remote.server.authority().map_or("", |host| host.as_str());
        headers.insert(header::HOST, host.parse()?);
        headers.extend(remote.authorization.clone().map(|token| (header::AUTHORIZATION, token)));
        remote.connect().await
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    /// When the daemon cannot be reached.
    pub(crate) async fn send(
        &self,
        mut request: Request<Body>,
    ) -> anyhow::Result<Response<Incoming>> {
        let stream = self.open(request.headers_mut()).await?;
        let sent = client::send(stream, request).await;
        let (response, connection) = sent.context("send a request to the daemon")?;
        connection.detach();
        Ok(response)
    }

    /// Sends a JSON request and reads a JSON response.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        self.call_with_type(method, path, body, "application/json").await
    }

    /// `PATCH` with a JSON merge patch.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub(crate) async fn merge(&self, path: &str, patch: &Value) -> anyhow::Result<Value> {
        self.call_with_type(Method::PATCH, path, Some(patch), "application/merge-patch+json").await
    }

    async fn call_with_type(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        content_type: &'static str,
    ) -> anyhow::Result<Value> {
        let bytes = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let mut request = request(method, path, full(bytes))?;
        let content_type = header::HeaderValue::from_static(content_type);
        request.headers_mut().insert(header::CONTENT_TYPE, content_type);
        let response = error_for_status(self.send(request).await?).await?;
        let bytes =
            response.into_body().collect().await.context("read the daemon's response")?.to_bytes();
        if bytes.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&bytes).context("read the daemon's response")
    }

    /// `GET` of a JSON document.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None).await
    }

    /// `POST` of a JSON document.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call(Method::POST, path, Some(body)).await
    }
}

/// A request for the daemon.
///
/// # Errors
/// When the path is malformed.
pub(crate) fn request(method: Method, path: &str, body: Body) -> anyhow::Result<Request<Body>> {
    let request = Request::builder().method(method).uri(path).header(header::HOST, "pontoon");
    // The API server records it as the manager of what the request changes.
    Ok(request.header(header::USER_AGENT, "pontoon").body(body)?)
}

/// Turns an error response into an error with the message in its body.
///
/// # Errors
/// When the status is not a success.
pub(crate) async fn error_for_status(
    response: Response<Incoming>,
) -> anyhow::Result<Response<Incoming>> {
    let status = response.status();
    if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response);
    }
    let bytes = response.into_body().collect().await.map(|b| b.to_bytes()).unwrap_or_default();
    Err(ErrorResponse::new(status, &bytes).into())
}

/// Follows the progress of long work, which the daemon sends as JSON lines. Returns the last line,
/// which has the result.
///
/// # Errors
/// The daemon's error, or that the response is cut off.
pub(crate) async fn follow_progress(response: Response<Incoming>) -> anyhow::Result<Value> {
    let spinner = spinner("");
    let (mut body, mut buffer, mut last_line) = (response.into_body(), Vec::new(), Value::Null);
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("read the daemon's response")?.into_data() {
            buffer.extend_from_slice(&data);
        }
        while let Some(end) = buffer.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            last_line = serde_json::from_slice(&line).context("read the daemon's response")?;
            if let Some(progress) = last_line["progress"].as_str() {
                spinner.set_message(progress.to_owned());
            }
        }
    }
    if let Some(error) = last_line["error"].as_str() {
        bail!("{error}");
    }
    Ok(last_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_does_not_say_that_an_object_exists() {
        let error = |body: &str| {
            anyhow::Error::from(ErrorResponse::new(StatusCode::CONFLICT, body.as_bytes()))
        };
        assert!(already_exists(&error(r#"{"reason": "AlreadyExists", "message": "x exists"}"#)));
        let of_worker = error(r#"{"status": 409, "message": "this node is a worker"}"#);
        assert!(!already_exists(&of_worker));
        assert_eq!(of_worker.to_string(), "this node is a worker");
        assert_eq!(error("").to_string(), "the daemon answered 409 Conflict");
    }
}
