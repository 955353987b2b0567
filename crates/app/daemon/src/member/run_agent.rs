//! Runs the node's agent, and restarts it when it fails.

use std::sync::Arc;
use std::time::Duration;

use pontoon_agent::Agent;
use pontoon_agent_state::Assignments;
use pontoon_cluster::rpc::error_chain;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Delay before a failed agent is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Runs the agent with these assignments until `stop`, and restarts it when it fails.
pub(crate) async fn run(
    agent: Agent,
    assignments: watch::Receiver<Arc<Assignments>>,
    stop: CancellationToken,
) {
    while !stop.is_cancelled() {
        let result = agent.run(assignments.clone(), stop.child_token()).await;
        if let Err(error) = result {
            tracing::error!(error = error_chain(&error), "the agent failed");
        }
        tokio::select! {
            () = tokio::time::sleep(RESTART_DELAY) => {}
            () = stop.cancelled() => {}
        }
    }
}
