//! [`DockerServer`]: what all parts of the API share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http::Response;
use pontoon_agent::AgentError;
use pontoon_docker_swarm::{ClusterAccess, SwarmMembership, SwarmState};
use pontoon_docker_types::call::{Body, DockerCall};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::events::EventLog;
use tokio::sync::watch;

use crate::agent::SharedAgent;
use crate::containers::ContainerTable;
use crate::exec::ExecSessions;
use crate::host::DockerHost;
use crate::networks::bridge_table::BridgeTable;
use crate::system::StoppingContainers;

/// How long a request waits for an agent that is starting.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);
/// See [`DockerServer::cluster_now`].
const CLUSTER_TIMEOUT: Duration = Duration::from_millis(200);

/// The Engine API of one node. Cheap to clone.
#[derive(Clone)]
pub struct DockerServer {
    pub(crate) host: Arc<dyn DockerHost>,
    /// The containers of `docker run`.
    pub(crate) containers: Arc<ContainerTable>,
    pub(crate) bridges: Arc<BridgeTable>,
    /// Whether the records of the containers follow a running agent.
    pub(crate) is_following: watch::Sender<bool>,
    /// The commands that run in containers.
    pub(crate) execs: Arc<ExecSessions>,
    /// The newest events.
    pub(crate) events: Arc<EventLog>,
    pub(crate) stopping: StoppingContainers,
    /// Whether the daemon has started the containers that it starts again.
    pub(crate) has_restarted: Arc<AtomicBool>,
}

impl DockerServer {
    /// The API of this node.
    pub fn new(host: Arc<dyn DockerHost>) -> Self {
        let containers = Arc::new(ContainerTable::open(host.data_dir()));
        Self {
            bridges: Arc::new(BridgeTable::open(&host.data_dir())),
            is_following: watch::Sender::new(false),
            host,
            containers,
            execs: Arc::default(),
            events: Arc::default(),
            stopping: StoppingContainers::default(),
            has_restarted: Arc::default(),
        }
    }

    /// Whether the node has containers or networks, for which an agent must run even without a
    /// cluster.
    #[must_use]
    pub fn needs_agent(&self) -> bool {
        !self.containers.all().is_empty() || !self.bridges.all().is_empty()
    }

    /// The agent, once the records of the containers agree with it.
    pub(crate) async fn agent(&self) -> DockerResult<SharedAgent> {
        let mut is_following = self.is_following.subscribe();
        // Without a cluster, this starts one.
        self.host.agent().await?;
        let followed =
            tokio::time::timeout(AGENT_TIMEOUT, is_following.wait_for(|is| *is)).await.is_ok();
        if !followed {
            return Err(DockerError::unavailable(AgentError::NotRunning));
        }
        self.host.agent().await
    }

    /// The cluster's objects, if this is a manager that has them. Requests about the node's own
    /// containers do not wait for a quorum.
    pub(crate) async fn cluster_now(&self) -> Option<ClusterAccess> {
        tokio::time::timeout(CLUSTER_TIMEOUT, self.host.cluster()).await.ok()?.ok()
    }

    /// Fails while no leader can be elected: a change of the cluster would only time out.
    pub(crate) fn require_quorum(&self) -> DockerResult<()> {
        let SwarmMembership { state, error, .. } = self.host.swarm_membership();
        if state == SwarmState::Active && !error.is_empty() {
            return Err(DockerError::unavailable(error));
        }
        Ok(())
    }

    /// Sends a request about a container or task of another node to that node. It is forwarded only
    /// once: if the node that receives it does not have the container, no node has it.
    pub(crate) async fn forward(
        &self,
        node: &str,
        call: &mut DockerCall,
    ) -> DockerResult<Response<Body>> {
        if call.is_forwarded {
            return Err(DockerError::not_found(format!(
                "the container is not on node {} any more",
                self.host.node_name()
            )));
        }
        self.host.forward(node, call.take_request()?).await
    }
}
