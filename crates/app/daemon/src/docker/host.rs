//! The interfaces through which Docker's API and its engine use this node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::{Agent, AgentError};
use pontoon_agent_network::Bridge;
use pontoon_api_docker::{DockerHost, OwnNetworkRequest, dialect, forward};
use pontoon_builder::BuildLimits;
use pontoon_cluster::rpc::RpcReason;
use pontoon_config::BuildOptions;
use pontoon_docker_swarm::{SwarmMembership, SwarmState};
use pontoon_docker_types::error::{DockerError, ErrorReason, HostFuture};
use pontoon_engine::{EngineHost, OwnPodRequest};
use pontoon_http::Body;
use pontoon_volumes::needs::NodeDeletion;
use serde_json::Value;

use super::error::docker_error;
use crate::lifecycle::Lifecycle;
use crate::member::ClusterMember;

/// How long a request waits for a change of the membership, such as a join.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
const ADOPTION_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// This node, for Docker's API.
pub(crate) struct DockerNode {
    pub lifecycle: Arc<Lifecycle>,
}

impl DockerNode {
    /// The running member.
    ///
    /// # Errors
    /// 503 if the node is not in a cluster, or that takes too long to find out.
    pub(super) async fn member(&self) -> Result<ClusterMember, DockerError> {
        let member = tokio::time::timeout(MEMBERSHIP_TIMEOUT, self.lifecycle.member()).await;
        let member = member.map_err(|_| DockerError::unavailable(AgentError::NotRunning))?;
        member.ok_or_else(|| match self.lifecycle.failed_membership() {
            Some(failed) => DockerError::unavailable(format!(
                "this node cannot rejoin its cluster: {}",
                failed.problem
            )),
            None => DockerError::unavailable(
                "This node is not part of a swarm. `docker swarm init` creates one of this node alone.",
            ),
        })
    }

    /// The node's membership of its cluster. Does not wait for a change in progress.
    pub(super) fn membership(&self) -> SwarmMembership {
        let failed = || match self.lifecycle.failed_membership() {
            Some(failed) => SwarmMembership {
                state: SwarmState::Error,
                error: failed.problem,
                node: failed.membership.node,
                ..SwarmMembership::default()
            },
            None => SwarmMembership::default(),
        };
        match self.lifecycle.try_member() {
            Ok(Some(member)) => member.swarm_membership(),
            Ok(None) => failed(),
            Err(_) => SwarmMembership { state: SwarmState::Pending, ..failed() },
        }
    }
}

impl EngineHost for DockerNode {
    fn node_name(&self) -> String {
        let failed = || self.lifecycle.failed_membership().map(|failed| failed.membership);
        let member = self.lifecycle.try_member().ok().flatten();
        let membership = member.map(|member| member.membership()).or_else(failed);
        let configured = || self.lifecycle.config.node_name.clone();
        membership.map_or_else(configured, |membership| membership.node)
    }

    fn data_dir(&self) -> PathBuf {
        self.lifecycle.config.data_dir.clone()
    }

    fn agent(&self) -> HostFuture<'_, Agent> {
        Box::pin(async move {
            let agent = tokio::time::timeout(MEMBERSHIP_TIMEOUT, self.lifecycle.agent()).await;
            let agent = agent.map_err(|_| DockerError::unavailable(AgentError::NotRunning))?;
            agent.map_err(docker_error)
        })
    }

    fn has_ipv6_ports(&self) -> bool {
        self.lifecycle.config.ipv6_ports && pontoon_agent::has_ipv6()
    }

    fn used_subnets(&self) -> HostFuture<'_, BTreeMap<Ipv4Net, Option<String>>> {
        Box::pin(async move {
            self.agent().await?.bridges().used_subnets().await.map_err(DockerError::internal)
        })
    }

    fn set_bridges(&self, bridges: Vec<Bridge>) -> HostFuture<'_, BTreeMap<String, String>> {
        Box::pin(async move {
            // An agent that has just started adopts its pods first.
            let adopted = async {
                loop {
                    let agent = self.agent().await?;
                    if agent.has_adopted() {
                        return agent.bridges().set(bridges).await.map_err(DockerError::internal);
                    }
                    tokio::time::sleep(ADOPTION_CHECK_INTERVAL).await;
                }
            };
            let set = tokio::time::timeout(MEMBERSHIP_TIMEOUT, adopted).await;
            set.map_err(|_| DockerError::unavailable(AgentError::NotRunning))?
        })
    }

    fn ask_manager(&self, request: OwnPodRequest) -> HostFuture<'_, Option<Pod>> {
        Box::pin(async move {
            let member = self.member().await?;
            dialect::request(member.context(), request).await.map_err(docker_error)
        })
    }
}

impl DockerHost for DockerNode {
    fn cgroup_parent(&self) -> String {
        self.lifecycle.config.cgroup_parent.clone()
    }

    fn build_limits(&self) -> BuildLimits {
        let config = &self.lifecycle.config;
        let BuildOptions { memory_bytes, disk_bytes, cache_bytes, timeout } = config.build;
        let secrets_dir = config.run_dir.join("build-secrets");
        BuildLimits { memory_bytes, disk_bytes, cache_bytes, timeout, secrets_dir }
    }

    fn forward<'a>(
        &'a self,
        node: &'a str,
        request: Request<Body>,
    ) -> HostFuture<'a, Response<Body>> {
        Box::pin(async move {
            let member = self.member().await?;
            let context = member.context();
            let manager = context.manager.as_ref();
            let manager = manager.ok_or_else(|| member.swarm_membership().not_a_manager())?;
            forward::send(&manager.dialer, node, request).await
        })
    }

    fn needed_volumes(&self, request: NodeDeletion) -> HostFuture<'_, BTreeMap<String, String>> {
        Box::pin(async move {
            let member = self.member().await?;
            dialect::needed_volumes(member.context(), &request).await.map_err(docker_error)
        })
    }

    fn request_networks(&self, request: OwnNetworkRequest) -> HostFuture<'_, Vec<Value>> {
        Box::pin(async move {
            let member = self.member().await?;
            if !member.swarm_membership().managers.iter().any(|manager| manager.is_reachable) {
                return Err(DockerError::unavailable("no manager answers"));
            }
            let networks = dialect::request_networks(member.context(), &request).await;
            networks.map_err(|error| {
                let status = StatusCode::from_u16(error.status);
                let converted =
                    DockerError::new(status.unwrap_or(StatusCode::BAD_GATEWAY), error.message);
                match error.reason {
                    Some(RpcReason::NetworkHasContainer) => {
                        converted.because(ErrorReason::NetworkHasContainer)
                    }
                    _ => converted,
                }
            })
        })
    }
}
