//! The node API (port 10250 by default): logs, exec, readiness, volumes and Docker's API for
//! managers, and image blobs, copies of volumes and the boot ID for other nodes. These need a
//! node's certificate. Service accounts and users can get its metrics, and anybody its time.

use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_admin::{RunningMember, audit, upgrade};
use pontoon_admin_types::cluster::firewall;
use pontoon_api_docker::forward;
use pontoon_assignments::reboots;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::listen::{self, AnonymousLimits};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1, allow_stalled_reader};
use pontoon_cluster::{clock, readiness};
use pontoon_data_wire::backup::containers;
use pontoon_distribution::Images;
use pontoon_distribution::deployed::COPY_PATH;
use pontoon_http::Body;
use pontoon_join::trial::member as join_trial;
use pontoon_local_backups::LocalBackups;
use pontoon_local_volumes::LocalVolumes;
use pontoon_manager::path_survey;
use pontoon_model::node_paths::NodePaths;
use pontoon_model::tunnel::trial;
use tokio::net::TcpListener;

use super::scrapers::{Scrapers, Subresource};
use super::{ClusterMember, closed_ports};

/// What the node API serves beside the agent.
struct Served {
    images: Images,
    volumes: Arc<LocalVolumes>,
    backups: Arc<LocalBackups>,
    scrapers: Scrapers,
}

/// Serves until the member stops.
pub(super) async fn run(member: ClusterMember, images: Images, listener: TcpListener) {
    let (tls, stop) = (member.inner.tls.clone(), member.inner.stop.clone());
    let volumes = member.start_volumes(&images);
    let backups = member.local_backups(&volumes);
    let kube = member.inner.manager.as_ref().map(|manager| manager.kube.clone());
    let scrapers = Scrapers::new(member.inner.context.clone(), kube);
    let served = Arc::new(Served { images, volumes, backups, scrapers });
    let protocols = &[ALPN_HTTP1, ALPN_H2];
    listen::serve_tls_and_tokens(listener, tls, protocols, stop, move |stream, peer, limits| {
        // Managers read logs and output no faster than their clients.
        allow_stalled_reader(stream.get_ref().0);
        let (member, served) = (member.clone(), served.clone());
        let peer = Arc::new(peer);
        listen::serve_http(stream, move |request| {
            handle(member.clone(), served.clone(), peer.clone(), limits.clone(), request)
        })
    })
    .await;
}

async fn serve_join_trial(body: Incoming) -> Response<Body> {
    let observation = async { join_trial::exchange(read_json(body).await?).await };
    observation.await.map_or_else(RpcError::into_response, |observation| json(&observation))
}

async fn serve_firewall(member: &ClusterMember) -> Response<Body> {
    let report = crate::firewall::serve(member.agent(), None).await;
    report.map_or_else(RpcError::into_response, |report| json(&report))
}

async fn restore_containers(
    member: &ClusterMember,
    served: &Served,
    body: Incoming,
) -> Response<Body> {
    member.restore_containers(&served.volumes, body).await.unwrap_or_else(RpcError::into_response)
}

async fn store_image_copy(images: &Images, body: Incoming) -> Response<Body> {
    let stored = async { images.store_copy(&read_json(body).await?).await };
    stored.await.map_or_else(RpcError::into_response, |()| json(&()))
}

async fn handle(
    member: ClusterMember,
    served: Arc<Served>,
    peer: Arc<Option<CertifiedPeer>>,
    limits: AnonymousLimits,
    request: Request<Incoming>,
) -> Response<Body> {
    if request.uri().path() == clock::PATH {
        return clock::serve();
    }

    let forbidden = |message: &str| RpcError::forbidden(message).into_response();
    // An administrator's certificate has no role.
    let node = peer.as_ref().as_ref().and_then(|peer| Some((peer, peer.role?)));
    let Some((peer, role)) = node else {
        let Some(subresource) = Subresource::of(request.method(), request.uri().path()) else {
            return forbidden("this requires a certificate of a manager of the cluster");
        };
        let user = peer.as_ref().as_ref();
        if let Err(error) = served.scrapers.authorize(user, request.headers(), subresource).await {
            return error.into_response();
        }
        limits.lift();
        return pontoon_agent::api::handle(&member.inner.agent, request).await;
    };
    let path = request.uri().path().to_owned();
    // For all nodes. Gossip has the boot ID, too, but there any node can spread a false one.
    if path == reboots::PATH {
        return json(&pontoon_agent::boot_id());
    }
    if path.starts_with("/images/") {
        return match member.is_known_node(peer) {
            true => served.images.serve(&request).await,
            false => forbidden("this node does not know that node"),
        };
    }
    let volumes_path = path.strip_prefix(pontoon_data_wire::PREFIX);
    // For nodes with a ticket from a manager.
    if let Some(tree) = volumes_path.and_then(|path| path.strip_prefix("tree/")) {
        return match member.is_known_node(peer) {
            true => served.volumes.serve_tree(&peer.name, tree, request).await,
            false => forbidden("this node does not know that node"),
        };
    }
    // The rest is for managers.
    if role == NodeRole::Worker {
        return forbidden("only managers may ask a node for logs and exec");
    }
    if !member.is_known_manager(peer) {
        return forbidden("this node does not know that manager");
    }
    if let Some(path) = volumes_path {
        return served.volumes.handle(path, request).await;
    }
    if let Some(path) = path.strip_prefix(pontoon_data_wire::backup::requests::PREFIX) {
        return served.backups.handle(path, request).await;
    }
    if path.starts_with(pontoon_traffic::PREFIX) {
        return member.inner.agent.route_stats().serve(&path, request.into_body()).await;
    }
    if path.starts_with(forward::PREFIX) {
        return member.handle_forwarded_docker(request).await;
    }
    if let Some(response) = member.inner.manager.as_ref().and_then(|own| own.usage.serve(&path)) {
        return response;
    }
    match path.as_str() {
        containers::PATH => restore_containers(&member, &served, request.into_body()).await,
        COPY_PATH => store_image_copy(&served.images, request.into_body()).await,
        trial::PATH => super::tunnel::serve_trial(member.agent(), request.into_body()).await,
        path_survey::NODE_PATH => json(&NodePaths::new(member.paths(), member.path_report())),
        join_trial::PATH => serve_join_trial(request.into_body()).await,
        closed_ports::PATH => closed_ports::serve(request.into_body()).await,
        firewall::NODE_PATH => serve_firewall(&member).await,
        audit::PATH => audit::serve(&member.inner.config, request.into_body()).await,
        readiness::PATH => json(&member.readiness()),
        upgrade::PATH => upgrade::serve(&member.inner.config.data_dir, request).await,
        _ => pontoon_agent::api::handle(&member.inner.agent, request).await,
    }
}
