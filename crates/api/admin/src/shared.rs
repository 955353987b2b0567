//! The requests that the users of the Kubernetes API and of the page may send, too. Each names the
//! permission that it needs, and root on the socket has all of them.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, request};
use jiff::Timestamp;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::{Body, UrlQuery};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PODS};
use pontoon_rbac::Identity;
use pontoon_volumes::restore_choice::Moment;
use serde_json::Value;

use crate::backups::NowRequest;
use crate::caller::Caller;
use crate::daemon::Daemon;
use crate::routes::{PREFIX, parse_query, segments, when_enforced};
use crate::{backups, channels, cluster, history, logs, users, volumes};

/// The first segments of the paths that only this module serves.
pub(crate) const OWN: [&str; 5] = ["changes", "channels", "logs", "problems", "silences"];
/// The options of a restore that concern only the volume's namespace.
const RESTORE_OPTIONS: [&str; 5] = ["as", "backup", "copy", "only", "skipDamaged"];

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
            return logs::serve(caller, parts.uri.query().unwrap_or_default());
        }
        (&Method::GET, ["problems"]) => history::problems(caller, query).await?,
        (&Method::GET, ["changes"]) => history::changes(caller, query).await?,
        (&Method::GET, ["silences"]) => channels::silences(caller).await?,
        (&Method::PUT, ["silences"]) => channels::silence(caller, read_json(body).await?).await?,
        (method, ["channels", rest @ ..]) => {
            channels::serve(caller, &member.membership.node, (method, rest, query), body).await?
        }
        (&Method::POST, ["join-token"]) => {
            caller.require_everything()?;
            cluster::join_token(daemon, body).await?
        }
        (method, ["users", rest @ ..]) => {
            caller.require_everything()?;
            let response = users::serve(daemon, method, rest, body).await?;
            return if method == Method::GET {
                Ok(response)
            } else {
                when_enforced(daemon, response).await
            };
        }
        _ => return route_data(daemon, caller, (parts, &segments, query), body).await,
    };
    Ok(json(&value))
}

/// Handles the requests for backups, and refuses unknown ones.
async fn route_data(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    (parts, segments, query): (&request::Parts, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    // Whoever can mount a claim in a pod can read and replace its data anyway.
    let require_data = |namespace: &str, name: &str| {
        // `NAMESPACE/NAME` names a volume of any namespace.
        if name.contains('/') || namespace.is_empty() {
            caller.require_everything()?;
        }
        caller.require("update", PERSISTENT_VOLUME_CLAIMS, namespace)?;
        caller.require("create", PODS, namespace)
    };
    match (&parts.method, segments) {
        (&Method::POST, ["backups", "now"]) => {
            let request: NowRequest = read_json(body).await?;
            if request.volumes.is_empty() {
                caller.require_everything()?;
            }
            request.volumes.iter().try_for_each(|name| require_data(&request.namespace, name))?;
            let tenant =
                caller.require_everything().is_err().then(|| caller.take_turn("backups", 1));
            backups::back_up(caller.manager, request, tenant.transpose()?)
        }
        (&Method::GET, ["backups", "snapshots"]) if let Some(name) = query.first("volume") => {
            let namespace = query.first("namespace").map_or(NAMESPACE_DEFAULT, String::as_str);
            require_data(namespace, name)?;
            let snapshots = own_snapshots(caller, namespace, name).await?;
            Ok(json(&serde_json::json!({ "snapshots": snapshots })))
        }
        (method, ["backups", rest @ ..]) => {
            caller.require_everything()?;
            backups::serve(daemon, method, rest, query, body).await
        }
        (&Method::POST, ["volumes", namespace, name, "restore" | "check-copy"]) => {
            require_data(namespace, name)?;
            if query.pairs().iter().any(|(name, _)| !RESTORE_OPTIONS.contains(&name.as_str())) {
                caller.require_everything()?;
            }
            if let Some(new_name) = query.first("as") {
                require_data(namespace, new_name)?;
                caller.require("create", PERSISTENT_VOLUME_CLAIMS, namespace)?;
            }
            require_own_source(caller, namespace, name, query).await?;
            volumes::serve(daemon, parts, &segments[1..], query, None).await
        }
        (method, _) => {
            Err(RpcError::not_found(format!("{method} {}: no such request", parts.uri.path())))
        }
    }
}

/// The backups of a volume, without those of an earlier namespace of the same name.
async fn own_snapshots(
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
) -> Result<Vec<Value>, RpcError> {
    let mut list = caller.manager.with_quorum()?.backups.list(namespace, Some(name)).await?;
    let mut all = list["snapshots"].as_array_mut().map(std::mem::take).unwrap_or_default();

    let begin = caller.past_begins(namespace);
    let time = |snapshot: &Value| snapshot["time"].as_str()?.parse::<Timestamp>().ok();
    all.retain(|snapshot| time(snapshot).is_some_and(|time| time >= begin));
    Ok(all)
}

/// Refuses to restore the data of an earlier namespace of the same name.
async fn require_own_source(
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
    query: &UrlQuery,
) -> Result<(), RpcError> {
    let begin = caller.past_begins(namespace);
    let is_own = match query.first("backup") {
        _ if begin == Timestamp::MIN => true,
        Some(wanted) => {
            let own = own_snapshots(caller, namespace, name).await?;
            let mut ids = own.iter().filter_map(|snapshot| snapshot["id"].as_str());
            let moment = wanted.parse().map_err(RpcError::bad_request)?;
            match moment {
                Moment::Newest => ids.next().is_some(),
                Moment::Snapshot(start) => ids.any(|id| id.starts_with(&start)),
                Moment::Until(_) => return caller.require_everything(),
            }
        }
        None => {
            let volumes = &caller.manager.with_quorum()?.volumes;
            let claim = volumes.resolve(namespace, name).await?;
            let copy = query.first("copy").map(String::as_str);
            let only = query.first("only").is_some_and(|value| value == "true");
            volumes.choose_copy(&claim, copy, only).await?.1.created >= begin
        }
    };
    let missing = || RpcError::not_found(format!("{name:.253} has no such backup or copy"));
    is_own.then_some(()).ok_or_else(missing)
}
