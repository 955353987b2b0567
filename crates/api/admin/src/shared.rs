//! The requests that the users of the Kubernetes API and of the dashboard may send, too. Each names
//! the permission that it needs, and root on the socket has all of them.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, request};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::{Body, UrlQuery};
use pontoon_model::resource::{NODES, PODS};
use pontoon_rbac::Identity;

use crate::caller::Caller;
use crate::daemon::Daemon;
use crate::routes::{PREFIX, parse_query, segments, when_enforced};
use crate::{
    administration, channels, cluster, firewall, history, images, ingress, logs, nodes, pods,
    policies, shared_data, silences, status, traffic,
};

/// The first segments of the paths that only this module serves.
pub(crate) const OWN: [&str; 14] = [
    "changes",
    "channels",
    "closed-ports",
    "ingress",
    "logs",
    "namespaces",
    "operations",
    "pods",
    "policies",
    "problems",
    "requests",
    "silences",
    "site-addresses",
    "traffic",
];

/// Serves the requests beside this Kubernetes API, until the future is dropped.
pub fn share(daemon: Arc<dyn Daemon>, kube: &dyn KubernetesApi) -> BoxFuture<'static, ()> {
    let api = Arc::new(SharedApi(daemon));
    kube.mount(PREFIX, Arc::downgrade(&api) as _);
    Box::pin(async move {
        let _mounted = api;
        std::future::pending().await
    })
}

struct SharedApi(Arc<dyn Daemon>);

impl MountedApi for SharedApi {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let response = match user.is_anonymous() {
                true => Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized")),
                false => route(&self.0, &user, &parts, body).await,
            };
            response.unwrap_or_else(RpcError::into_response)
        })
    }
}

pub(crate) async fn route(
    daemon: &Arc<dyn Daemon>,
    user: &Identity,
    parts: &request::Parts,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let query = &parse_query(parts.uri.query())?;
    let segments = segments(parts.uri.path().strip_prefix(PREFIX).unwrap_or_default());
    let segments = Vec::from_iter(segments.iter().map(String::as_str));
    let member = daemon.member().await?;
    let caller = Caller { user, manager: member.manager()? };

    let value = match (&parts.method, &segments[..]) {
        (&Method::GET, ["logs"]) => {
            return logs::serve(caller, parts.uri.query().unwrap_or_default()).await;
        }
        (&Method::GET, ["traffic" | "requests", ..]) => {
            return traffic::serve(caller, &segments, query).await;
        }
        (&Method::GET, ["status"]) => return Ok(json(&status::show_to(daemon, caller).await?)),
        (&Method::GET, ["namespaces"]) => {
            serde_json::json!({ "namespaces": caller.namespaces(PODS) })
        }
        (&Method::GET, ["pods", namespace, name, "reason"]) => {
            pods::reason(caller, namespace, name).await?
        }
        (&Method::GET, ["problems"]) => history::problems(caller, query).await?,
        (&Method::GET, ["changes"]) => history::changes(caller, query).await?,
        (&Method::GET, ["operations"]) => {
            caller.require_everything()?;
            return Ok(json(
                &pontoon_operations::list(&caller.manager.with_quorum()?.store).await?,
            ));
        }
        (&Method::GET, ["silences"]) => silences::list(caller).await?,
        (&Method::PUT, ["silences"]) => silences::set(caller, read_json(body).await?).await?,
        (method, ["channels", rest @ ..]) => {
            channels::serve(caller, &member.membership.node, (method, rest, query), body).await?
        }
        (_, [first, ..]) if administration::SUBJECTS.contains(first) => {
            caller.require_everything()?;
            return administration::serve(daemon, user, parts, body).await;
        }
        (&Method::GET, ["members"]) => {
            caller.require("list", NODES, "")?;
            cluster::members(daemon).await?
        }
        (_, ["nodes" | "disks" | "resume-deletions", ..]) => {
            return serve_nodes(daemon, caller, (&parts.method, &segments, query), body).await;
        }
        (_, ["page-links" | "page-sessions" | "page-host"]) => {
            return serve_dashboard(daemon, caller, Request::from_parts(parts.clone(), body)).await;
        }
        (_, ["access-log" | "images" | "ingress" | "policies", ..]) => {
            return serve_sites_and_images(daemon, caller, (&parts.method, &segments, query), body)
                .await;
        }
        (&Method::GET, ["site-addresses"]) => return Ok(json(&ingress::addresses(caller, query)?)),
        (&Method::GET, ["closed-ports"]) => {
            return Ok(json(&firewall::closed_ports(caller, query).await?));
        }
        (method, ["backups", rest @ ..]) => {
            return shared_data::serve_backups(daemon, caller, (method, rest, query), body).await;
        }
        (_, ["volumes", rest @ ..]) => {
            return shared_data::serve_volumes(daemon, caller, (parts, rest, query), body).await;
        }
        (method, _) => {
            let path = parts.uri.path();
            return Err(RpcError::not_found(format!("{method} {path}: no such request")));
        }
    };
    Ok(json(&value))
}

/// The requests of `pontoon ingress`, `domain`, `policy` and `image`.
async fn serve_sites_and_images(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    match (method, path) {
        (&Method::GET, ["access-log"]) => Ok(json(&traffic::whole_log(caller, query).await?)),
        (_, ["ingress", rest @ ..]) => {
            ingress::serve(&daemon.member().await?, caller, (method, rest, query), body).await
        }
        (_, ["policies", rest @ ..]) => policies::serve(caller, (method, rest, query)).await,
        (_, ["images", rest @ ..]) => {
            caller.require_everything()?;
            images::serve(daemon, (method, rest, query), body).await
        }
        _ => Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    }
}

/// The requests of `pontoon node`. A manager holds the keys of the cluster, so only administrators
/// may change who is a member, and in which role.
async fn serve_nodes(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    match (method, path) {
        (_, ["nodes", name, action @ ("drain" | "activate" | "operations")]) => {
            return Box::pin(nodes::maintenance::serve(caller, method, name, action)).await;
        }
        (&Method::GET, ["nodes" | "disks"]) => caller.require("list", NODES, "")?,
        _ => caller.require_everything()?,
    }
    match (method, path) {
        (&Method::GET, ["nodes"]) => Ok(json(&nodes::list(daemon).await?)),
        (&Method::GET, ["disks"]) => {
            let node = query.first("node").map(String::as_str);
            let _turn = caller.take_turn("disk measurements", 1)?;
            Ok(json(&pontoon_volumes::measure_disks(&caller.manager.volumes, node).await?))
        }
        (&Method::GET, ["nodes", name, "removal"]) => {
            Ok(json(&nodes::check_removal(&daemon.member().await?, name, query).await?))
        }
        (&Method::GET, ["nodes", name, "demotion"]) => {
            Ok(json(&nodes::check_demotion(&daemon.member().await?, name).await?))
        }
        (&Method::GET, ["resume-deletions"]) => Ok(json(&nodes::check_deletions())),
        (&Method::POST, ["nodes", name, "role"]) => {
            Ok(json(&nodes::change_role(daemon, name, body).await?))
        }
        (&Method::POST, ["nodes", name, "recover"]) => nodes::recover(daemon, name, query).await,
        (&Method::DELETE, ["nodes", name]) => {
            let force = query.first("force").is_some_and(|force| force == "true");
            Ok(json(
                &nodes::remove_node(&daemon.member().await?, &caller.user.user, name, force)
                    .await?,
            ))
        }
        (&Method::POST, ["resume-deletions"]) => Ok(json(&nodes::resume_deletions(daemon).await?)),
        _ => Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    }
}

/// The requests of `pontoon ui`. Even a link for the caller needs every permission: it can be
/// exchanged for a new login, so users could otherwise extend their own access forever.
async fn serve_dashboard(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    request: Request<Body>,
) -> Result<Response<Body>, RpcError> {
    if !caller.is_administrator() {
        let user = &caller.user.user;
        return Err(RpcError::forbidden(format!(
            "{user} lacks the role cluster-admin. To get a sign-in link, ask an administrator to \
             run `pontoon ui --user {user}`"
        )));
    }

    let is_new_link = request.method() == Method::POST;
    let response = daemon.member().await?.pass_to_dialect_as(caller.user, request).await?;
    if is_new_link { Ok(response) } else { when_enforced(daemon, response).await }
}
