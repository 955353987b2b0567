//! The client for this node's daemon: HTTP over its Unix socket. `/pontoon/v1` is the daemon's
//! admin API, `/api` and `/apis` are the Kubernetes API as `system:masters`. The same
//! requests can go to a remote cluster, with the roles of a user.

mod advice;
mod choice;
mod connection;
pub(crate) mod contexts;
mod floor;
pub(crate) mod kubeconfig;
pub(crate) mod login;
pub(crate) mod pin;
pub(crate) mod reach;
pub(crate) mod remote;
pub(crate) mod route;
pub(crate) mod ssh;
#[cfg(unix)]
pub(crate) mod unix;
pub(crate) mod upgrade;
mod whole;
#[cfg(windows)]
pub(crate) mod windows;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use futures::FutureExt;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_admin_types::services::progress::ProgressLine;
use pontoon_build_wire::PLAIN_ORDER_TYPE;
use pontoon_http::{Body, BoxedStream, client, full};
use pontoon_model::names::NAMESPACE_DEFAULT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::advice::ssh_advice;
use self::choice::ClusterSources;
use self::remote::RemoteCluster;
#[cfg(unix)]
pub(crate) use self::unix as computer;
pub use self::whole::Whole;
#[cfg(windows)]
pub(crate) use self::windows as computer;
use crate::cli::{ClusterChoice, Global, RUN_DIR, environment};
use crate::output::spinner;

/// The daemon's socket in its run directory.
const SOCKET: &str = "pontoon.sock";
/// What only the data directory of a cluster's member has.
const MEMBERSHIP: &str = "node.json";
const ERROR_BYTES_MAX: usize = 4 << 20;
/// Lets a later release refuse this client once it is too old.
const VERSION_HEADER: &str = "x-pontoon-version";

/// The context of an error: no daemon listens.
#[derive(Debug)]
struct NoDaemon(String);

impl std::fmt::Display for NoDaemon {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// An extension of a response with the status 401: what its user can do.
#[derive(Clone)]
struct EndedLogin(String);

/// An error response of the daemon.
#[derive(Debug)]
struct ErrorResponse {
    status: StatusCode,
    /// The admin API's reason, or Kubernetes' word such as `AlreadyExists`; empty if there is none.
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
pub fn is_not_found(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref::<ErrorResponse>();
    response.is_some_and(|response| response.status == StatusCode::NOT_FOUND)
}

/// Adds advice to a refusal in the namespace `default`, which a user may not have meant.
pub fn suggest_namespace(namespace: &str, mut error: anyhow::Error) -> anyhow::Error {
    const ADVICE: &str = "; name your namespace with --namespace";
    if let Some(response) = error.downcast_mut::<ErrorResponse>()
        && response.status == StatusCode::FORBIDDEN
        && namespace == NAMESPACE_DEFAULT
        && !response.message.ends_with(ADVICE)
    {
        response.message += ADVICE;
    }
    error
}

/// Whether an object was not changed because it has changed since it was read.
pub fn is_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorResponse>().is_some_and(|response| response.reason == "Conflict")
}

/// Whether the admin API has refused a request for this reason.
pub fn has_reason(error: &anyhow::Error, reason: impl Serialize) -> bool {
    let name = serde_json::to_value(reason).unwrap_or_default();
    error.downcast_ref::<ErrorResponse>().is_some_and(|response| name == response.reason)
}

/// Whether the user may not send the request.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<ErrorResponse>().map(|response| response.status);
    matches!(status, Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
}

/// Whether an object was not created because another one has its name. Workers answer 409, too.
pub fn already_exists(error: &anyhow::Error) -> bool {
    let response = error.downcast_ref::<ErrorResponse>();
    response.is_some_and(|response| response.reason == "AlreadyExists")
}

/// Replaces a 404 by a uniform message that names the command which lists the existing objects, for
/// use with `map_err`. Other errors stay unchanged.
pub fn explain_not_found(
    kind: &str,
    name: &str,
    list_command: &str,
) -> impl Fn(anyhow::Error) -> anyhow::Error {
    let message = format!("{kind} {name:?} not found; see `pontoon {list_command}`");
    move |error| if is_not_found(&error) { anyhow::anyhow!("{message}") } else { error }
}

/// Replaces the error of a missing daemon by [`ssh_advice`], on a computer that is not a node and
/// is logged in to a cluster.
pub fn suggest_ssh(global: &Global, error: anyhow::Error) -> anyhow::Error {
    let is_local = is_node(global) || names_daemon(global);
    match error.is::<NoDaemon>() && !is_local && advice::is_logged_in() {
        true => ssh_advice(&ClusterChoice::default()),
        false => error,
    }
}

/// Whether the options lead to another computer, rather than to this node.
///
/// # Errors
/// If they name a context that doesn't exist.
pub fn is_remote_choice(global: &Global, choice: &ClusterChoice) -> anyhow::Result<bool> {
    Ok(cluster_sources(global).choose(choice)?.is_some())
}

fn cluster_sources(global: &Global) -> ClusterSources {
    ClusterSources {
        owns_node: is_node(global) && computer::is_root(),
        names_daemon: names_daemon(global),
        ..ClusterSources::of_process()
    }
}

/// Whether `--run-dir` names another directory than the default.
fn names_daemon(global: &Global) -> bool {
    global.run_dir != environment::dir("--run-dir", "PONTOON_RUN_DIR", RUN_DIR)
}

/// Whether this computer is a node, even if its daemon has not run since the boot.
fn is_node(global: &Global) -> bool {
    global.run_dir.exists() || global.data_dir.join(MEMBERSHIP).exists()
}

/// Whether a request changes the cluster. Reviews, dry runs and plain orders only ask, and only its
/// sender knows what an upgrade will do.
fn is_change<B>(request: &Request<B>) -> bool {
    let uri = request.uri();
    let is_review = uri.path().contains(".k8s.io/v1/selfsubject");
    let is_dry_run = uri.query().is_some_and(|query| query.contains("dryRun=All"));
    let is_upgrade = request.headers().contains_key(header::UPGRADE);
    let is_order =
        request.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == PLAIN_ORDER_TYPE);
    !(request.method().is_safe() || is_review || is_dry_run || is_upgrade || is_order)
}

/// The client. Its clones share the connection to a remote cluster.
#[derive(Clone)]
pub struct DaemonClient {
    socket: PathBuf,
    /// Gets the requests in place of the socket.
    remote: Option<Arc<RemoteCluster>>,
    /// How the cluster was chosen, if the command had a choice.
    chosen_from: Option<Arc<(ClusterSources, ClusterChoice)>>,
}

impl DaemonClient {
    /// A client of the daemon with this run directory.
    pub fn new(run_dir: &Path) -> Self {
        Self { socket: run_dir.join(SOCKET), remote: None, chosen_from: None }
    }

    /// Connects to the cluster that the options name. By default that is this node's, or on
    /// another computer that of the current context. ssh may ask questions meanwhile.
    ///
    /// # Errors
    /// If there is no cluster, it cannot be reached, or it is not Pontoon.
    pub async fn choose(global: &Global, choice: &ClusterChoice) -> anyhow::Result<Self> {
        let is_node = is_node(global);
        let sources = cluster_sources(global);
        let chosen_from = Some(Arc::new((sources.clone(), choice.clone())));
        let local = Self { chosen_from, ..Self::new(&global.run_dir) };
        if let Some(context) = sources.choose(choice)? {
            let is_implicit = context.login.is_some() && choice.context.is_none();
            let remote = RemoteCluster::connect(context).boxed().await?;
            if is_implicit && sources.own_contexts()?.names().len() > 1 {
                remote.announce();
            }
            return Ok(Self { remote: Some(Arc::new(remote)), ..local });
        }

        ensure!(
            is_node || sources.names_daemon,
            "no cluster found: run `pontoon login USER@SERVER` to connect to one. To use a \
             kubeconfig file instead, set --kubeconfig or $KUBECONFIG. If this server is a \
             manager, check that the daemon is running"
        );
        local.connect().await?;
        Ok(local)
    }

    /// Fails if a project with this `x-context` is meant for another cluster.
    pub(crate) fn check_pin(&self, pin: &str) -> anyhow::Result<()> {
        let Some((sources, choice)) = self.chosen_from.as_deref() else { return Ok(()) };
        sources.check_pin(choice, self.remote.as_deref().map(RemoteCluster::context_name), pin)
    }

    /// Names a remote cluster on standard error, once.
    pub fn announce(&self) {
        if let Some(remote) = &self.remote {
            remote.announce();
        }
    }

    /// The namespace that the context selects, unless that is `default`.
    pub(crate) fn context_namespace(&self) -> Option<&str> {
        let namespace = self.remote.as_ref()?.context.namespace.as_deref();
        namespace.filter(|namespace| *namespace != NAMESPACE_DEFAULT)
    }

    /// The options that lead a suggested command to this cluster, each after a space.
    pub(crate) fn advice(&self) -> String {
        self.chosen_from.as_deref().map(|(_, choice)| choice.advice()).unwrap_or_default()
    }

    /// How a suggested command names a stack or service: with the namespace and the cluster, where
    /// this user needs them.
    pub(crate) fn argument(&self, namespace: &str, name: &str) -> String {
        match namespace == NAMESPACE_DEFAULT && self.context_namespace().is_none() {
            true => format!("{name}{}", self.advice()),
            false => format!("{name} -n {namespace}{}", self.advice()),
        }
    }

    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Connects to the socket.
    ///
    /// # Errors
    /// When no daemon listens, with what to do.
    pub async fn connect(&self) -> anyhow::Result<BoxedStream> {
        computer::connect_socket(&self.socket).await.map_err(|error| {
            let advice = match error.kind() {
                std::io::ErrorKind::PermissionDenied => {
                    "only root can connect to the daemon; run this command with sudo"
                }
                _ => &format!(
                    "is it running? Start it with `{}`, or with `pontoon up` if you haven't \
                     installed the service. If the daemon uses a custom run directory, pass \
                     --run-dir. For a local test node, use `pontoon machine ssh`",
                    crate::service_manager::ServiceManager::local().command("start")
                ),
            };
            let action = format!("reach the daemon at {}: {advice}", self.socket.display());
            anyhow::Error::new(error).context(NoDaemon(action))
        })
    }

    /// Whether a daemon listens.
    pub async fn is_up(&self) -> bool {
        computer::connect_socket(&self.socket).await.is_ok()
    }

    /// Opens a stream for HTTP/1.1, and adds the headers that a remote cluster needs.
    ///
    /// # Errors
    /// When the daemon cannot be reached.
    pub async fn open(&self, headers: &mut HeaderMap) -> anyhow::Result<BoxedStream> {
        match &self.remote {
            Some(remote) => remote.open(headers).boxed().await,
            None => self.connect().await,
        }
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    /// When the daemon cannot be reached.
    pub async fn send(&self, request: Request<Body>) -> anyhow::Result<Response<Incoming>> {
        let Some(remote) = &self.remote else {
            // Only the commands that manage this server, such as `install`, work with any daemon.
            if self.chosen_from.is_some() && is_change(&request) {
                let version = self::request(Method::GET, floor::VERSION_PATH, full(""))?;
                floor::check(&floor::read_answer(self.send_to_socket(version).await?).await)?;
            }
            return self.send_to_socket(request).await;
        };

        if is_change(&request) {
            remote.announce();
        }
        let mut response = remote.send(request).boxed().await?;
        if response.status() == StatusCode::UNAUTHORIZED
            && let Some(message) = remote.ended_login()
        {
            response.extensions_mut().insert(EndedLogin(message));
        }
        Ok(response)
    }

    async fn send_to_socket(&self, request: Request<Body>) -> anyhow::Result<Response<Incoming>> {
        let sent = client::send(self.connect().await?, request).await;
        let (response, connection) = sent.context("send a request to the daemon")?;
        connection.detach();
        Ok(response)
    }

    /// Sends a JSON request and reads a JSON response.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub async fn call(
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
    pub async fn merge(&self, path: &str, patch: &Value) -> anyhow::Result<Value> {
        self.call_with_type(Method::PATCH, path, Some(patch), "application/merge-patch+json").await
    }

    pub(crate) async fn call_with_type(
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
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None).await
    }

    /// `POST` of a JSON document.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call(Method::POST, path, Some(body)).await
    }

    /// Like [`Self::get`], for a response with a known type.
    ///
    /// # Errors
    /// Also if the response doesn't have that type.
    pub async fn get_as<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
    ) -> anyhow::Result<Whole<T>> {
        Whole::new(self.get(path).await?).context("read the daemon's response")
    }

    /// Like [`Self::post`], for a request and a response with known types.
    ///
    /// # Errors
    /// Also if the response doesn't have that type.
    pub async fn post_as<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<Whole<T>> {
        let body = serde_json::to_value(body)?;
        Whole::new(self.post(path, &body).await?).context("read the daemon's response")
    }
}

/// A request for the daemon.
///
/// # Errors
/// When the path is malformed.
pub fn request(method: Method, path: &str, body: Body) -> anyhow::Result<Request<Body>> {
    let request = Request::builder().method(method).uri(path).header(header::HOST, "pontoon");
    let request = request.header(VERSION_HEADER, env!("CARGO_PKG_VERSION"));
    // The API server records it as the manager of what the request changes, and shows its own
    // annotations only to exactly this agent. So the version can't be a part of it.
    Ok(request.header(header::USER_AGENT, "pontoon").body(body)?)
}

/// Turns an error response into an error with the message in its body.
///
/// # Errors
/// When the status is not a success.
pub async fn error_for_status(response: Response<Incoming>) -> anyhow::Result<Response<Incoming>> {
    let status = response.status();
    if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response);
    }

    let (mut head, body) = response.into_parts();
    let bytes = client::read_body(body, ERROR_BYTES_MAX).await.unwrap_or_default();
    let mut error = ErrorResponse::new(status, &bytes);
    // Other texts are about other credentials, such as those of a registry.
    if let Some(EndedLogin(message)) = head.extensions.remove()
        && (error.reason == "Unauthorized" || error.message == "Unauthorized")
    {
        error.message = message;
    }
    Err(error.into())
}

/// Follows the progress of long work, which the daemon sends as JSON lines. Returns the last line,
/// which has the result.
///
/// # Errors
/// The daemon's error, or that the response is cut off.
pub async fn follow_progress(response: Response<Incoming>) -> anyhow::Result<Value> {
    let spinner = spinner("");
    follow_steps(response, |step| spinner.set_message(step)).await
}

/// Like [`follow_progress`], but the caller shows each step.
///
/// # Errors
/// The daemon's error, or that the response is cut off.
pub async fn follow_steps(
    response: Response<Incoming>,
    show: impl Fn(String),
) -> anyhow::Result<Value> {
    let (mut body, mut buffer, mut last_line) = (response.into_body(), Vec::new(), Value::Null);
    let mut error = None;
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("read the daemon's response")?.into_data() {
            buffer.extend_from_slice(&data);
        }
        while let Some(end) = buffer.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            last_line = serde_json::from_slice(&line).context("read the daemon's response")?;
            let line =
                ProgressLine::deserialize(&last_line).context("read the daemon's response")?;
            error = line.error;
            if let Some(progress) = line.progress {
                show(progress);
            }
        }
    }
    if let Some(error) = error {
        bail!("{error}");
    }
    Ok(last_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_version_outside_the_user_agent() {
        let request = request(Method::GET, "/api", full("")).unwrap();
        assert_eq!(request.headers()["x-pontoon-version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(request.headers()[header::USER_AGENT], "pontoon");
    }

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
