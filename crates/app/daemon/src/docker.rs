//! Gives Docker's Engine API its socket, and its access to the node. It is also served without a
//! cluster, so the daemon starts it, and not a member.

mod error;
mod host;
mod images;
mod swarm;

use std::sync::Arc;

use futures::FutureExt;
use pontoon_api_docker::{DockerServer, serve_client};
use pontoon_engine::containers::kill_build_steps;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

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

/// Returns a token that is cancelled after `requested`, once the commands of builds are killed. That
/// takes the agent of the lifecycle, which is sent when it has started.
pub(crate) fn after_builds(
    requested: CancellationToken,
    tasks: &TaskTracker,
) -> (oneshot::Sender<Arc<Lifecycle>>, CancellationToken) {
    let ((sender, mut started), stop) =
        (oneshot::channel::<Arc<Lifecycle>>(), CancellationToken::new());
    let guard = stop.clone().drop_guard();

    let killing = async move {
        let _guard = guard;
        requested.cancelled().await;
        let Ok(lifecycle) = started.try_recv() else { return };

        // There is none while the membership changes.
        if let Some(agent) = lifecycle.running_agent().now_or_never().flatten() {
            kill_build_steps(&agent).await;
        }
    };
    tasks.spawn(killing.boxed());
    (sender, stop)
}

/// Gives the API to each member that starts. While there is none, the node's containers get an
/// agent of their own.
async fn follow_agents(server: DockerServer, lifecycle: Arc<Lifecycle>) {
    loop {
        // Waits until a change of the membership is complete.
        if let Some(member) = lifecycle.member().await {
            member.serve_deployments(
                &server,
                lifecycle.clone(),
                crate::admin::daemon(lifecycle.clone()),
            );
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
