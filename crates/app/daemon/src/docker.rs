//! Gives Docker's Engine API its socket, and its access to the node. It is also served without a
//! cluster, so the daemon starts it, and not a member.

mod error;
mod host;
mod images;
mod swarm;

use std::sync::Arc;

use pontoon_api_docker::{DockerServer, serve_client};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use crate::lifecycle::Lifecycle;
use crate::unix_socket;
use host::DockerNode;

/// Serves the socket until `stop` is cancelled, with or without a cluster.
pub(crate) async fn serve(
    lifecycle: Arc<Lifecycle>,
    listener: UnixListener,
    stop: CancellationToken,
) {
    let server = DockerServer::new(Arc::new(DockerNode { lifecycle: lifecycle.clone() }));
    let following = follow_agents(server.clone(), lifecycle);
    let serving =
        unix_socket::serve(listener, stop, move |stream| serve_client(server.clone(), stream));
    tokio::select! {
        () = serving => {}
        () = following => {}
    }
}

/// Gives the API to each member that starts. While there is none, the node's containers get an
/// agent of their own.
async fn follow_agents(server: DockerServer, lifecycle: Arc<Lifecycle>) {
    loop {
        // Waits until a change of the membership is complete.
        if let Some(member) = lifecycle.member().await {
            member.serve_docker(server.clone());
        } else {
            if server.engine().needs_agent()
                && let Err(error) = lifecycle.agent().await
            {
                tracing::error!(error = error.message, "cannot run this node's containers");
            }
            lifecycle.serve_standalone(&server);
        }
        lifecycle.agent_changed.notified().await;
    }
}
