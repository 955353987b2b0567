//! The requests that give full control of the cluster. Root on the socket and remote callers with
//! the role `cluster-admin` share these routes; [`crate::shared`] checks the role.
//!
//! Requests that act on this node itself, such as `init` and `leave`, are only in [`crate::routes`].

use std::sync::Arc;

use futures::FutureExt;
use http::{Method, Request, Response, request};
use pontoon_api_kube::ClientSerial;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_http::Body;
use pontoon_rbac::Identity;

use crate::daemon::Daemon;
use crate::routes::{PREFIX, parse_query, segments, when_enforced};
use crate::{audit, ca, certificates, cluster, encryption, store, tunnel_trial, users};

/// The first segments of the paths.
pub(crate) const SUBJECTS: &[&str] = &[
    "acl",
    "administrator",
    "audit",
    "authority",
    "certificates",
    "encryption",
    "join-token",
    "own-kubeconfig",
    "store",
    "tunnel-trial",
    "users",
];

/// The subjects whose changes decide who has access to the cluster.
const ACCESS_SUBJECTS: &[&str] = &["acl", "authority", "certificates", "users"];

/// Serves a user who has every permission.
pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    user: &Identity,
    parts: &request::Parts,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    if parts.method == Method::GET {
        return route(daemon, user, parts, body).boxed().await;
    }

    // Revoking the caller's own certificate closes the connection, which must not stop the change
    // halfway: their sessions and role bindings would stay.
    let (daemon, user, parts) = (Arc::clone(daemon), user.clone(), parts.clone());
    let change = async move { route(&daemon, &user, &parts, body).await };
    tokio::spawn(change.boxed()).await.map_err(|error| RpcError::internal(&error))?
}

async fn route(
    daemon: &Arc<dyn Daemon>,
    user: &Identity,
    parts: &request::Parts,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let query = &parse_query(parts.uri.query())?;
    let segments = segments(parts.uri.path().strip_prefix(PREFIX).unwrap_or_default());
    let segments = Vec::from_iter(segments.iter().map(String::as_str));
    let serial = parts.extensions.get::<ClientSerial>().map(|serial| serial.0.as_str());

    let response = match (&parts.method, &segments[..]) {
        (&Method::GET, ["administrator"]) => {
            daemon.member().await?.manager()?.with_quorum()?;
            json(&serde_json::json!({}))
        }
        (&Method::POST, ["audit"]) => audit::of_managers(daemon, read_json(body).await?).await?,
        (&Method::POST, ["join-token"]) => json(&cluster::join_token(daemon, body).await?),
        (&Method::POST, ["own-kubeconfig"]) => {
            let server = query.first("server").map(String::as_str);
            json(&cluster::own_kubeconfig(daemon, user, serial, server).await?)
        }
        (&Method::POST, ["tunnel-trial"]) => json(&tunnel_trial::run(daemon).await?),
        (&Method::GET, ["store", "snapshot"]) => {
            store::snapshot(daemon, query.first("verify").is_some()).await?
        }
        (&Method::GET, ["store", "verify"]) => json(&store::verify(daemon).await?),
        (&Method::GET, ["authority"]) => json(&ca::show(daemon).await?),
        (&Method::POST, ["authority", "rotate"]) => json(&ca::rotate(daemon, serial, body).await?),
        (&Method::POST, ["authority", "rotate", "check"]) => {
            return Ok(json(&ca::check(daemon, serial, body).await?));
        }
        (&Method::GET, ["certificates"]) => json(&certificates::list(daemon).await?),
        (&Method::POST, ["certificates", "revoke"]) => {
            json(&certificates::revoke(daemon, body).await?)
        }
        (&Method::POST, ["certificates", "revoke", "check"]) => {
            return Ok(json(&certificates::check(daemon, serial, body).await?));
        }
        (method, ["users", rest @ ..]) => users::serve(daemon, (method, rest, query), body).await?,
        (_, ["encryption", rest @ ..]) => encryption::serve(daemon, parts, rest, query).await?,
        (&Method::POST, ["acl"]) => {
            let request = Request::from_parts(parts.clone(), body);
            daemon.member().await?.pass_to_dialect_as(user, request).await?
        }
        (method, _) => {
            let path = parts.uri.path();
            return Err(RpcError::not_found(format!("{method} {path}: no such request")));
        }
    };

    let is_about_access = segments.first().is_some_and(|first| ACCESS_SUBJECTS.contains(first));
    match is_about_access && parts.method != Method::GET {
        true => when_enforced(daemon, response).await,
        false => Ok(response),
    }
}
