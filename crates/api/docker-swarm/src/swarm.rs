//! `/swarm`: the cluster itself, and this node's membership of it.

mod settings;
mod view;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{Method, Response, StatusCode};
use k8s_openapi::api::core::v1::Node;
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_http::Body;
use pontoon_model::names::TAINT_NOT_READY;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::host::{ClusterAccess, SwarmInit, SwarmJoin, SwarmState};
use crate::nodes::{Availability, node_state};
use crate::server::SwarmServer;
pub use view::info;
pub(crate) use view::tls_info;

/// How long `init` and `join` wait. Joining goes on in the background then.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `docker swarm init` then waits until the node is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a join in the background waits for the node's ID.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(300);
/// How often they check whether the node has its id.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn route(server: &SwarmServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["swarm"]) => Some(inspect(server).await),
        (&Method::POST, ["swarm", "init"]) => Some(init(server, call).await),
        (&Method::POST, ["swarm", "join"]) => Some(join(server, call).await),
        (&Method::POST, ["swarm", "leave"]) => Some(leave(server, call.flag("force")).await),
        (&Method::POST, ["swarm", "update"]) => Some(settings::update(server, call).await),
        (&Method::GET, ["swarm", "unlockkey"]) => Some(unlock_key(server).await),
        (&Method::POST, ["swarm", "unlock"]) => Some(unlock(server)),
        _ => None,
    }
}

async fn inspect(server: &SwarmServer) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let tokens = server.host.join_tokens().await?;
    let mut cluster = view::cluster(&access, &server.host.swarm_membership())?;
    cluster["JoinTokens"] = json!({"Worker": tokens.worker, "Manager": tokens.manager});
    respond::json(&cluster)
}

/// The options of `init` and `join`, with those that are not supported.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct MembershipBody {
    listen_addr: Option<String>,
    advertise_addr: Option<String>,
    data_path_addr: Option<String>,
    data_path_port: Option<u32>,
    default_addr_pool: Option<Vec<String>>,
    subnet_size: Option<u32>,
    force_new_cluster: bool,
    auto_lock_managers: bool,
    availability: Option<String>,
    spec: Value,
    remote_addrs: Option<Vec<String>>,
    join_token: Option<String>,
}

impl MembershipBody {
    /// Refuses unsupported options. The error says what to use instead.
    fn check(&self) -> DockerResult<()> {
        let data_path = self.data_path_addr.as_deref().unwrap_or_default();
        let advertised = self.advertise_addr.as_deref().unwrap_or_default();
        let has_pool = self.default_addr_pool.as_ref().is_some_and(|pool| !pool.is_empty());
        let refusal = if !data_path.is_empty() && data_path != advertised {
            "--data-path-addr: all traffic uses the advertised address; set that with --advertise-addr"
        } else if has_pool || self.subnet_size.is_some_and(|size| ![0, 24].contains(&size)) {
            "--default-addr-pool: networks get a /24 of 10.0.0.0/8; `docker network create --subnet` \
             chooses another range"
        } else if self.force_new_cluster {
            "--force-new-cluster: run `pontoon init --force-new-cluster --yes`; docs/guides/recovery.md says when"
        } else if self.auto_lock_managers {
            settings::AUTOLOCK
        } else {
            return Ok(());
        };
        Err(DockerError::unsupported(refusal))
    }

    fn availability(&self) -> DockerResult<Availability> {
        let text = self.availability.as_deref().unwrap_or_default();
        let parsed =
            if text.is_empty() { Some(Availability::Active) } else { Availability::parse(text) };
        parsed.ok_or_else(|| DockerError::bad_request(format!("invalid Availability: {text:?}")))
    }
}

/// Treats an empty string as `None`.
fn filled(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

fn check_not_in_swarm(server: &SwarmServer) -> DockerResult<()> {
    if server.host.swarm_membership().state == SwarmState::Inactive {
        return Ok(());
    }
    Err(DockerError::unavailable(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.",
    ))
}

async fn init(server: &SwarmServer, call: &mut DockerCall) -> DockerResult<Response<Body>> {
    let body: MembershipBody = call.json().await?;
    // Before the check of the membership: `--force-new-cluster` is used on a node that is in a
    // cluster.
    body.check()?;
    check_not_in_swarm(server)?;
    let availability = body.availability()?;
    let settings = settings::parse(&body.spec)?;
    server
        .host
        .init_swarm(SwarmInit {
            listen: filled(body.listen_addr),
            advertise: filled(body.advertise_addr),
            data_path_port: body.data_path_port.filter(|port| *port != 0),
        })
        .await?;
    let joined = tokio::time::timeout(MEMBERSHIP_TIMEOUT, wait_for_node_id(server)).await;
    let node_id = joined.map_err(|_| {
        DockerError::unavailable("the cluster exists, but this node is not ready yet: `pontoon status` shows what it waits for")
    })?;
    let access = server.host.cluster().await?;
    settings::write(&access, &settings, None).await?;
    server.host.set_availability(availability.as_str()).await?;
    // The swarm exists even if something keeps the node from running tasks.
    tokio::time::timeout(READY_TIMEOUT, wait_until_ready(server, &access)).await.ok();
    respond::json(&node_id)
}

/// Waits until this manager lists its node as ready, and has removed the taint that it is not.
async fn wait_until_ready(server: &SwarmServer, access: &ClusterAccess) {
    let name = server.host.swarm_membership().node;
    let is_starting = |node: &Arc<Node>| {
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        node_state(node) != "ready" || taints.any(|taint| taint.key == TAINT_NOT_READY)
    };
    while access.view.read().get::<Node>(None, &name).is_some_and(is_starting) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until the node has its Node object, whose id clients ask for next.
async fn wait_for_node_id(server: &SwarmServer) -> String {
    loop {
        let id = server.host.swarm_membership().node_id();
        if !id.is_empty() {
            return id;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn join(server: &SwarmServer, call: &mut DockerCall) -> DockerResult<Response<Body>> {
    let body: MembershipBody = call.json().await?;
    check_not_in_swarm(server)?;
    body.check()?;
    let availability = body.availability()?;
    let managers = body.remote_addrs.unwrap_or_default();
    if managers.is_empty() {
        return Err(DockerError::bad_request("at least 1 RemoteAddr is required to join"));
    }
    let options = SwarmJoin {
        managers,
        token: body.join_token.unwrap_or_default(),
        listen: filled(body.listen_addr),
        advertise: filled(body.advertise_addr),
    };
    let server = server.clone();
    // In a task, so that the join continues after the client has disconnected.
    let joining = async move {
        let joined = async {
            server.host.join_swarm(options).await?;
            let waited = tokio::time::timeout(BACKGROUND_TIMEOUT, wait_for_node_id(&server)).await;
            waited.map_err(|_| {
                DockerError::unavailable("the managers do not know this node yet: `pontoon status` shows what it waits for")
            })?;
            server.host.set_availability(availability.as_str()).await
        };
        // The client may have disconnected.
        joined.await.inspect_err(
            |error| tracing::warn!(%error, "cannot join a cluster for a Docker client"),
        )
    };
    let joining = tokio::spawn(joining.boxed());
    match tokio::time::timeout(MEMBERSHIP_TIMEOUT, joining).await {
        Ok(joined) => {
            joined.map_err(DockerError::internal)??;
            Ok(respond::empty(StatusCode::OK))
        }
        Err(_) => Err(DockerError::unavailable(
            "Timeout was reached before node joined. The attempt to join the swarm will continue in \
             the background. Use the \"docker info\" command to see the current swarm status of your \
             node.",
        )),
    }
}

/// Leaves the cluster. As in Docker, a manager only leaves with `force`.
async fn leave(server: &SwarmServer, force: bool) -> DockerResult<Response<Body>> {
    let membership = server.host.swarm_membership();
    if membership.state == SwarmState::Inactive {
        return Err(DockerError::unavailable("This node is not part of a swarm"));
    }
    if membership.is_manager && !force {
        let consequence = match membership.managers.len() {
            0 | 1 => "Removing the last manager erases all current state of the swarm.",
            _ => "Without a majority of its managers, the swarm cannot be changed.",
        };
        return Err(DockerError::unavailable(format!(
            "You are attempting to leave the swarm on a node that is participating as a manager. \
             {consequence} Use `--force` to ignore this message."
        )));
    }
    server.host.leave_swarm(force).await?;
    Ok(respond::empty(StatusCode::OK))
}

/// The key of autolock, which is always off.
async fn unlock_key(server: &SwarmServer) -> DockerResult<Response<Body>> {
    server.host.cluster().await?;
    respond::json(&json!({"UnlockKey": ""}))
}

fn unlock(server: &SwarmServer) -> DockerResult<Response<Body>> {
    if server.host.swarm_membership().state == SwarmState::Inactive {
        return Err(DockerError::unavailable("This node is not part of a swarm"));
    }
    Err(DockerError::conflict("swarm is not locked"))
}
