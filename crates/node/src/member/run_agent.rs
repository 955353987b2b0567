//! Runs the node's agent, and restarts it when it fails.

use std::sync::Arc;
use std::time::Duration;

use pontoon_agent::Assignments;
use pontoon_cluster::rpc::error_chain;
use tokio::sync::watch;

use super::ClusterMember;

/// Delay before a failed agent is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Runs the agent with these assignments until the member stops, and restarts it when it fails.
pub(super) async fn run(member: ClusterMember, assignments: watch::Receiver<Arc<Assignments>>) {
    let stop = member.inner.stop.clone();
    while !stop.is_cancelled() {
        let result = member.inner.agent.run(assignments.clone(), stop.child_token()).await;
        if let Err(error) = result {
            tracing::error!(error = error_chain(&error), "the agent failed");
        }
        tokio::select! {
            () = tokio::time::sleep(RESTART_DELAY) => {}
            () = stop.cancelled() => {}
        }
    }
}
