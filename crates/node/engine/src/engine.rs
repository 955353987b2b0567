//! [`Engine`]: the state that all parts of the engine share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::{Agent, AgentError, ContainerAccess};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::events::EventLog;
use tokio::sync::{RwLock, watch};

use crate::containers::ContainerTable;
use crate::events::StoppingContainers;
use crate::host::{ClusterView, EngineHost, OwnPodRequest};
use crate::networks::BridgeTable;

/// How long a request waits for an agent that is starting.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The containers of `docker run` and the bridge networks of one node. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    pub containers: Arc<ContainerTable>,
    pub bridges: Arc<BridgeTable>,
    /// The newest events.
    pub events: Arc<EventLog>,
    pub(crate) host: Arc<dyn EngineHost>,
    pub(crate) cluster: Arc<dyn ClusterView>,
    /// Whether the records of the containers follow a running agent.
    pub(crate) is_following: watch::Sender<bool>,
    /// Locked for writing from the events of a report until the records have changed accordingly.
    pub(crate) applying_report: Arc<RwLock<()>>,
    pub(crate) stopping: StoppingContainers,
    /// Whether the daemon has started the containers that it starts again.
    pub(crate) has_restarted: Arc<AtomicBool>,
}

impl Engine {
    /// Reads the containers and the networks in the node's data directory.
    pub fn open(host: Arc<dyn EngineHost>, cluster: Arc<dyn ClusterView>) -> Self {
        Self {
            containers: Arc::new(ContainerTable::open(host.data_dir())),
            bridges: Arc::new(BridgeTable::open(&host.data_dir())),
            events: Arc::default(),
            host,
            cluster,
            is_following: watch::Sender::new(false),
            applying_report: Arc::default(),
            stopping: StoppingContainers::default(),
            has_restarted: Arc::default(),
        }
    }

    /// See [`EngineHost::node_name`].
    #[must_use]
    pub fn node_name(&self) -> String {
        self.host.node_name()
    }

    /// See [`EngineHost::data_dir`].
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.host.data_dir()
    }

    /// Whether the node has containers or networks, for which an agent must run even without a
    /// cluster.
    #[must_use]
    pub fn needs_agent(&self) -> bool {
        !self.containers.all().is_empty() || !self.bridges.all().is_empty()
    }

    /// Access to the containers of all pods on the node. Without a cluster, this starts an agent.
    ///
    /// # Errors
    /// 503 while the node joins or leaves a cluster.
    pub async fn access(&self) -> DockerResult<ContainerAccess> {
        Ok(self.host.agent().await?.containers())
    }

    /// Like [`Self::access`], once the records of the containers agree with the agent.
    pub async fn settled_access(&self) -> DockerResult<ContainerAccess> {
        Ok(self.agent().await?.containers())
    }

    /// The agent, once the records of the containers agree with it.
    pub(crate) async fn agent(&self) -> DockerResult<Agent> {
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

    /// Has a manager create or change the mirror of a local pod, and returns the mirror.
    pub(crate) async fn write_mirror(&self, request: OwnPodRequest) -> DockerResult<Pod> {
        let mirror = self.host.ask_manager(request).await?;
        mirror.ok_or_else(|| DockerError::internal("the manager has not returned the pod"))
    }
}
