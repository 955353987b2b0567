//! The agent of a node whose member does not run: outside of a cluster, or while it cannot rejoin
//! its own. It runs the containers of `docker run`, and is started only for them. A member's agent
//! adopts them, as after a restart of the daemon.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use parking_lot::MutexGuard;
use pontoon_agent::Agent;
use pontoon_api_docker::DockerServer;
use pontoon_cluster::rpc::RpcError;
use pontoon_engine::containers;
use pontoon_supervisor::essential;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Lifecycle;
use crate::member::{create_standalone_agent, run_agent};

pub(crate) struct Standalone {
    agent: Agent,
    /// Whether Docker's API follows it.
    is_served: AtomicBool,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Lifecycle {
    fn lock_standalone(&self) -> MutexGuard<'_, Option<Arc<Standalone>>> {
        self.standalone.lock()
    }

    /// The agent that runs now, if there is one.
    pub(crate) async fn running_agent(&self) -> Option<Agent> {
        // A join holds the lock of the member while it waits for a manager.
        let standalone = || self.lock_standalone().as_ref().map(|own| own.agent.clone());
        if let Some(agent) = standalone() {
            return Some(agent);
        }
        self.member().await.map(|member| member.agent().clone()).or_else(standalone)
    }

    /// The agent of the member, or else the standalone one, which is started if necessary.
    ///
    /// # Errors
    /// When it cannot be created, or the daemon stops.
    pub(crate) async fn agent(&self) -> Result<Agent, RpcError> {
        if let Some(agent) = self.running_agent().await {
            return Ok(agent);
        }
        // While this is held, no member starts.
        let slot = self.member.read().await;
        if let Some(member) = slot.as_ref() {
            return Ok(member.agent().clone());
        }
        let mut standalone = self.lock_standalone();
        if let Some(own) = standalone.as_ref() {
            return Ok(own.agent.clone());
        }
        if self.stop.is_cancelled() {
            return Err(RpcError::unavailable("the daemon is stopping"));
        }
        let membership = self.failed_membership().map(|failed| failed.membership);
        let agent = create_standalone_agent(&self.config, membership.as_ref(), &self.images)?;
        let (stop, tasks) = (self.stop.child_token(), TaskTracker::new());
        let (running, stopped) = (agent.clone(), stop.clone());
        let run = async move {
            // Nothing is ever assigned, nor known not to be.
            let (_sender, assignments) = watch::channel(Arc::default());
            run_agent::run(running, assignments, stopped).await;
        };
        tasks.spawn(essential(run));
        let is_served = AtomicBool::new(false);
        *standalone = Some(Arc::new(Standalone { agent: agent.clone(), is_served, stop, tasks }));
        self.agent_changed.notify_one();
        Ok(agent)
    }

    /// Has Docker's API follow the standalone agent, if there is one and it does not yet.
    pub(crate) fn serve_standalone(&self, server: &DockerServer) {
        let standalone = self.lock_standalone();
        if let Some(own) =
            standalone.as_ref().filter(|own| !own.is_served.swap(true, Ordering::Relaxed))
        {
            let following = essential(containers::follow(server.engine(), own.agent.clone()));
            own.tasks
                .spawn(own.stop.clone().run_until_cancelled_owned(following).map(drop).boxed());
        }
    }

    /// Stops the standalone agent; its containers keep running. The caller holds the lock of the
    /// member for writing. Afterwards, Docker's API gets the next agent.
    pub(super) async fn stop_standalone(&self) {
        self.agent_changed.notify_one();
        let Some(own) = self.lock_standalone().take() else { return };
        own.stop.cancel();
        own.tasks.close();
        own.tasks.wait().await;
    }
}
