//! Stops a node's pods in order before the machine powers off, or the node leaves.

use std::time::{Duration, Instant};

use pontoon_agent::{Agent, RemovalScope};
use pontoon_cluster::rpc::RpcError;

use super::Lifecycle;
use crate::member::ClusterMember;

/// How long killed containers may take to disappear after their grace period.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// A shutdown that has not finished. Dropping this before the deadline cancels it.
struct UnfinishedShutdown<'m> {
    agent: &'m Agent,
    /// A client that disconnects later has waited in vain, as at the server's own shutdown, and
    /// goes on without the pods.
    deadline: Instant,
}

impl Drop for UnfinishedShutdown<'_> {
    fn drop(&mut self) {
        if Instant::now() < self.deadline {
            tracing::info!("starting this node's pods again: the shutdown was interrupted");
            self.agent.cancel_shutdown();
        }
    }
}

impl Lifecycle {
    /// Stops this node's pods because the machine shuts down. Returns how many there were. If the
    /// client disconnects before, the pods run again: nobody would power the machine off.
    ///
    /// # Errors
    /// When containers still run after their grace period, though they were killed.
    pub(crate) async fn stop_pods(&self) -> Result<usize, RpcError> {
        let grace = self.config.shutdown_grace_period;
        let deadline = Instant::now() + grace + KILL_TIMEOUT;
        let Some(agent) = self.running_agent().await else { return Ok(0) };
        let unfinished = UnfinishedShutdown { agent: &agent, deadline };
        let stopped = stop_pods(&agent, grace, RemovalScope::Everything).await;
        std::mem::forget(unfinished);
        stopped
    }

    /// Stops the pods that another node must not run at the same time.
    pub(super) async fn prepare_pods_for_leave(
        &self,
        member: &ClusterMember,
        grace: Duration,
    ) -> Result<(), RpcError> {
        let stopped = member.agent().prepare_leave(grace);
        match tokio::time::timeout(grace + KILL_TIMEOUT, stopped).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(RpcError::unavailable(
                "a CSI volume is still mounted here, and another node could get it: drain this \
                 node, and check the volume's driver",
            )),
            Err(_) => Err(still_running()),
        }
    }
}

/// Stops pods in order, and accepts no new ones. Returns how many there were.
pub(super) async fn stop_pods(
    agent: &Agent,
    grace: Duration,
    scope: RemovalScope,
) -> Result<usize, RpcError> {
    tracing::info!("stopping this node's pods");
    let stopped = tokio::time::timeout(grace + KILL_TIMEOUT, agent.shut_down(grace, scope));
    stopped.await.map_err(|_| still_running())
}

fn still_running() -> RpcError {
    RpcError::unavailable("containers were killed at the end of their grace period, but still run")
}
