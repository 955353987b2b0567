//! The node's HTTP API for pods and their logs, commands and ports, like that of kubelet. The
//! caller authenticates and authorizes the client.

mod app_files;
mod command;
mod copy;
mod listeners;
mod metrics;
mod port_forward;
mod query;

use std::time::Duration;

use futures::TryStreamExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_http::{Body, ByteStream, full, percent};
use pontoon_logs::{LogQuery, SEARCH_PATH};
use serde_json::json;
use tracing::debug;

use crate::access::AccessError;
use crate::agent::Agent;
use query::NodeApiQuery;

/// How long a client has to upgrade its connection.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(60);

/// Handles one request of a manager, see [`pontoon_http::NodeProxy`]. Some need a connection that
/// supports upgrades. Errors are Kubernetes `Status` objects.
pub async fn handle<B>(agent: &Agent, request: Request<B>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let parts: Option<Vec<String>> = path.split('/').skip(1).map(percent::decode).collect();
    // A path with invalid percent-encoding is not found.
    let parts = parts.unwrap_or_default();
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    if request.method() != Method::GET {
        return refuse(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", "only GET is served");
    }
    let Some(query) = NodeApiQuery::parse(request.uri().query().unwrap_or_default()) else {
        return refuse(StatusCode::BAD_REQUEST, "BadRequest", "the query string is invalid");
    };
    match parts.as_slice() {
        ["healthz"] => {
            metrics::HEALTH_CHECKS.record("ping", "healthz", true);
            text(StatusCode::OK, "ok")
        }
        ["pods"] => pods(agent),
        ["listeners"] => listeners::list(agent).await,
        ["app-files", uid] => app_files::list(agent, uid).await,
        ["metrics"] => metrics::kubelet(agent).await,
        ["metrics", "cadvisor"] => metrics::cadvisor(agent).await,
        ["metrics", "probes"] => metrics::probes(agent),
        ["metrics", "slis"] => metrics::health(),
        ["metrics", "resource"] => metrics::resource(agent).await,
        ["stats", "summary"] => metrics::summary(agent, &query).await,
        ["usage", "hosts", host] => metrics::host(agent, host),
        ["usage", "idle", namespace, services] => metrics::idle(agent, namespace, services).await,
        ["usage", "awaited"] => metrics::awaited(agent).await,
        ["usage", "pods"] => metrics::pods(agent).await,
        ["usage", "history", subject @ ..] => metrics::history(agent, subject).await,
        ["usage", "disk"] => disk(agent),
        _ if path == SEARCH_PATH => search_logs(agent, request.uri().query().unwrap_or_default()),
        ["logs", namespace, pod, container] => logs(agent, [namespace, pod, container], &query),
        ["exec", namespace, pod, container] => {
            command::exec(agent, [namespace, pod, container], &query, request)
        }
        ["attach", namespace, pod, container] => {
            command::attach(agent, [namespace, pod, container], &query, request).await
        }
        ["portforward", namespace, pod] => {
            port_forward::handle(agent, [namespace, pod], &query, request)
        }
        _ => refuse(StatusCode::NOT_FOUND, "NotFound", &format!("path {path} not found")),
    }
}

/// Streams a container's log.
fn logs(
    agent: &Agent,
    [namespace, pod, container]: [&str; 3],
    query: &NodeApiQuery,
) -> Response<Body> {
    let options = match query.log_options(jiff::Timestamp::now()) {
        Ok(options) => options,
        Err(problem) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &problem),
    };
    match agent.logs(namespace, pod, container, options) {
        Ok(stream) => {
            let body = StreamBody::new(stream.map_ok(Frame::data));
            respond(StatusCode::OK, "text/plain; charset=utf-8", body.boxed_unsync())
        }
        Err(error) => refuse_access(&error),
    }
}

/// Streams the lines that a search finds in all logs of this node.
fn search_logs(agent: &Agent, query: &str) -> Response<Body> {
    let query = match LogQuery::parse(query) {
        Ok(query) => query,
        Err(problem) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &problem),
    };
    let (archive, agent) = (agent.log_archive().clone(), agent.clone());
    match pontoon_logs::search(archive, move || agent.present_logs(), query) {
        Some(lines) => {
            let body = StreamBody::new(lines.map_ok(Frame::data));
            respond(StatusCode::OK, "text/plain; charset=utf-8", body.boxed_unsync())
        }
        None => refuse(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests", "too many searches"),
    }
}

/// The size of the disk with the data directory, and how much of it is not available.
fn disk(agent: &Agent) -> Response<Body> {
    let facts = agent.facts();
    let used = facts.disk_bytes.saturating_sub(facts.disk_available_bytes);
    let disk = json!({"capacity": facts.disk_bytes, "used": used});
    respond(StatusCode::OK, "application/json", full(disk.to_string()))
}

/// The pods of this node with their current status.
fn pods(agent: &Agent) -> Response<Body> {
    let items = agent.pods();
    let list = json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items});
    respond(StatusCode::OK, "application/json", full(list.to_string()))
}

/// The response that accepts an upgrade.
fn switching_protocols(response: Response<()>) -> Response<Body> {
    response.map(|()| full(String::new()))
}

/// The client's connection after the response was sent; `None` if it was closed before.
async fn upgraded(upgrade: OnUpgrade) -> Option<Box<dyn ByteStream>> {
    match tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
        Ok(Ok(upgraded)) => Some(Box::new(TokioIo::new(upgraded))),
        Ok(Err(error)) => {
            debug!(%error, "cannot upgrade a connection");
            None
        }
        Err(_) => {
            debug!("the upgrade of a connection timed out");
            None
        }
    }
}

/// The response to a request for a pod that failed.
fn refuse_access(error: &AccessError) -> Response<Body> {
    let (status, reason) = match error {
        AccessError::NoPod { .. } => (StatusCode::NOT_FOUND, "NotFound"),
        AccessError::NoContainer { .. }
        | AccessError::NotStarted { .. }
        | AccessError::NoPrevious { .. }
        | AccessError::NotRunning { .. }
        | AccessError::PodNotRunning(_) => (StatusCode::BAD_REQUEST, "BadRequest"),
        AccessError::Runtime(_) | AccessError::Fault(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "InternalError")
        }
    };
    refuse(status, reason, &error.to_string())
}

/// An error as a Kubernetes `Status`.
fn refuse(status: StatusCode, reason: &str, message: &str) -> Response<Body> {
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": status.as_u16(),
    });
    respond(status, "application/json", full(body.to_string()))
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    respond(status, "text/plain; charset=utf-8", full(text.to_owned()))
}

fn respond(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
