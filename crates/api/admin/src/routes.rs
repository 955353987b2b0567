//! Finds the handler of a request.

use std::sync::Arc;

use http::{Method, Request, Response, request};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_admin_types::cluster::membership::{LeaveParameters, StoppedPods};
use pontoon_admin_types::databases::DATABASES_PATH;
use pontoon_audit::{AuditedClient, RequestAudit};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_http::{Body, UrlQuery, percent};
use pontoon_rbac::Identity;
use pontoon_stack_types::requests::PROJECTS_PATH;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::{
    administration, backups, cluster, counts, images, nodes, paths, periodic_jobs, restore, shared,
    status, traffic, upgrade, volumes,
};

/// The path prefix of Pontoon's own requests.
pub(crate) const PREFIX: &str = "/pontoon/v1/";

/// Handles a request, and writes it to the audit log.
pub async fn handle(daemon: Arc<dyn Daemon>, request: Request<Incoming>) -> Response<Body> {
    let mut audit = RequestAudit::begin(&request, AuditedClient::root);
    let response = handle_audited(daemon, request, &mut audit).await;
    audit.finish(response)
}

async fn handle_audited(
    daemon: Arc<dyn Daemon>,
    request: Request<Incoming>,
    audit: &mut RequestAudit,
) -> Response<Body> {
    let path = request.uri().path();
    let is_mounted = [PROJECTS_PATH, DATABASES_PATH].iter().any(|prefix| path.starts_with(prefix));
    let response = match path.strip_prefix(PREFIX).filter(|_| !is_mounted) {
        Some(path) => {
            let path = path.to_owned();
            let (parts, body) = request.into_parts();
            match route(&daemon, &path, &parts, body).await {
                Ok(response) if changes_access(&parts.method, &path) => {
                    when_enforced(&daemon, response).await
                }
                response => response,
            }
        }
        // The Kubernetes API, and the APIs beside it.
        None => match daemon.member().await.and_then(|member| member.manager) {
            Ok(manager) => Ok(manager.kube.handle(Identity::admin(), audit.attach(request)).await),
            Err(error) => Err(error),
        },
    };
    response.unwrap_or_else(RpcError::into_response)
}

/// Whether a request changes who has access to the dashboard. `path` is the part after [`PREFIX`].
fn changes_access(method: &Method, path: &str) -> bool {
    let subject = path.split('/').next().unwrap_or_default();
    let subjects = ["page-host", "page-sessions"];
    method != Method::GET && subjects.contains(&subject)
}

/// Holds back the response to such a request until the managers enforce the change. Adds a warning
/// if some do not confirm that.
pub(crate) async fn when_enforced(
    daemon: &Arc<dyn Daemon>,
    response: Response<Body>,
) -> Result<Response<Body>, RpcError> {
    if !response.status().is_success() {
        return Ok(response);
    }
    let Some(warning) = daemon.wait_until_access_is_enforced().await else { return Ok(response) };
    let mut result: serde_json::Map<String, Value> = read_json(response.into_body()).await?;
    let warning = match result.get("warning").and_then(Value::as_str) {
        Some(earlier) => format!("{earlier}; {warning}"),
        None => warning,
    };
    result.insert("warning".to_owned(), warning.into());
    Ok(json(&result))
}

pub(crate) fn parse_query(query: Option<&str>) -> Result<UrlQuery, RpcError> {
    UrlQuery::parse(query.unwrap_or_default())
        .ok_or_else(|| RpcError::bad_request("the query is not valid"))
}

fn boxed(body: Incoming) -> Body {
    body.map_err(std::io::Error::other).boxed_unsync()
}

/// The decoded segments of a path; none if one cannot be decoded.
pub(crate) fn segments(path: &str) -> Vec<String> {
    let segments: Option<Vec<String>> = path.split('/').map(percent::decode).collect();
    segments.unwrap_or_default()
}

/// Handles one of Pontoon's own requests. `path` is the part after [`PREFIX`].
async fn route(
    daemon: &Arc<dyn Daemon>,
    path: &str,
    parts: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, RpcError> {
    let (query, segments) = (&parse_query(parts.uri.query())?, segments(path));
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&parts.method, segments.as_slice()) {
        (_, [first, ..]) if shared::OWN.contains(first) => {
            shared::route(daemon, &Identity::admin(), parts, boxed(body)).await
        }
        (_, [first, ..]) if administration::SUBJECTS.contains(first) => {
            administration::serve(daemon, &Identity::admin(), parts, boxed(body)).await
        }
        (&Method::GET, ["status"]) => status::show(daemon).await.map(|v| json(&v)),
        (&Method::GET, ["debug", "counts"]) => counts::show(daemon).await.map(|v| json(&v)),
        (&Method::POST, ["debug", "jobs", name, verb]) => periodic_jobs::serve(name, verb).await,
        (&Method::POST, ["init"]) => cluster::init(daemon, body).await.map(|v| json(&v)),
        (&Method::POST, ["join"]) => cluster::join(daemon, body).await.map(|v| json(&v)),
        (&Method::POST, ["leave"]) => cluster::leave(daemon, body).await.map(|v| json(&v)),
        (&Method::POST, ["leave", "check"]) => {
            let LeaveParameters { force } = read_json(body).await?;
            daemon.check_leave(force).await.map(|()| json(&Value::Null))
        }
        (&Method::POST, ["force-new-cluster", "check"]) => {
            daemon.check_new_cluster().await.map(|()| json(&Value::Null))
        }
        (&Method::POST, ["stop-pods"]) => {
            daemon.stop_pods().await.map(|pods| json(&StoppedPods { pods }))
        }
        (&Method::GET, ["members"]) => cluster::members(daemon).await.map(|v| json(&v)),
        (&Method::GET, ["kubeconfig"]) => {
            let server = query.first("server").map(String::as_str);
            cluster::kubeconfig(daemon, server).await.map(|v| json(&v))
        }
        (&Method::GET, ["nodes", name, "ready"]) => {
            nodes::readiness_of(daemon, name).await.map(|v| json(&v))
        }
        (method @ (&Method::GET | &Method::POST), ["nodes", name, "upgrade"]) => {
            upgrade::forward(&daemon.member().await?, name, method.clone(), body).await
        }
        (&Method::POST, ["self-test"]) => {
            daemon.member().await?.running.self_test().await.map(|v| json(&v))
        }
        (&Method::GET, ["paths"]) => Ok(json(&paths::survey(&daemon.member().await?).await)),
        (&Method::GET, ["access-log"]) => {
            traffic::whole_log_for_root(daemon, query).await.map(|v| json(&v))
        }
        (_, ["nodes", _, "drain" | "activate" | "operations"])
        | (&Method::GET, ["nodes", _, "removal" | "demotion"] | ["resume-deletions"]) => {
            shared::route(daemon, &Identity::admin(), parts, boxed(body)).await
        }
        (&Method::GET, ["nodes"]) => nodes::list(daemon).await.map(|v| json(&v)),
        (&Method::POST, ["nodes", name, "role"]) => {
            nodes::change_role(daemon, name, boxed(body)).await.map(|v| json(&v))
        }
        (&Method::DELETE, ["nodes", name]) => {
            let force = query.first("force").is_some_and(|force| force == "true");
            nodes::remove_node(&daemon.member().await?, &Identity::admin().user, name, force)
                .await
                .map(|v| json(&v))
        }
        (&Method::POST, ["force-new-cluster"]) => cluster::force(daemon).await.map(|v| json(&v)),
        _ if daemon.is_dialect_path(parts.uri.path()) => {
            let request = Request::from_parts(parts.clone(), body);
            daemon.member().await?.pass_to_dialect(request).await
        }
        _ => route_images(daemon, &segments, query, parts, body).await,
    }
}

/// Handles the requests for images, the firewall, backups and volumes, and refuses unknown ones.
async fn route_images(
    daemon: &Arc<dyn Daemon>,
    segments: &[&str],
    query: &UrlQuery,
    parts: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, RpcError> {
    match (&parts.method, segments) {
        (method, ["images", rest @ ..]) => {
            images::serve(daemon, (method, rest, query), boxed(body)).await
        }
        (method, ["backups", rest @ ..]) => {
            backups::serve(daemon, method, rest, query, boxed(body)).await
        }
        (&Method::POST, ["resume-deletions"]) => {
            nodes::resume_deletions(daemon).await.map(|v| json(&v))
        }
        (&Method::POST, ["nodes", name, "recover"]) => nodes::recover(daemon, name, query).await,
        (&Method::GET, ["disks"]) => {
            let volumes = daemon.member().await?.manager()?.volumes.clone();
            let node = query.first("node").map(String::as_str);
            pontoon_volumes::measure_disks(&volumes, node).await.map(|v| json(&v))
        }
        (&Method::GET, ["firewall"]) => daemon.firewall(None).await.map(|v| json(&v)),
        (&Method::POST, ["firewall"]) => {
            daemon.firewall(Some(read_json(body).await?)).await.map(|v| json(&v))
        }
        (&Method::POST, ["restore"]) => restore::serve(daemon, body).await,
        (_, ["volumes", rest @ ..]) => {
            volumes::serve(daemon, &Identity::admin().user, parts, rest, query, boxed(body)).await
        }
        (method, _) => Err(RpcError::not_found(format!(
            "{method} {}: this daemon ({}) does not know this request; check that `pontoon \
             --version` matches the daemon's version",
            parts.uri.path(),
            env!("CARGO_PKG_VERSION")
        ))),
    }
}
