//! What the engine needs of its node and of the node's cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use pontoon_agent::Agent;
use pontoon_agent_network::Bridge;
use pontoon_docker_types::error::HostFuture;
use serde::{Deserialize, Serialize};

use crate::networks::KnownNetwork;

/// The node on which the engine runs.
pub trait EngineHost: Send + Sync + 'static {
    /// The node's name.
    fn node_name(&self) -> String;

    /// The directory with the node's state. Named volumes are below it.
    fn data_dir(&self) -> PathBuf;

    /// The agent, which runs this node's pods. Without a cluster, the first call starts one.
    ///
    /// # Errors
    /// 503 while the node joins or leaves a cluster.
    fn agent(&self) -> HostFuture<'_, Agent>;

    /// Whether containers publish their ports on IPv6, too.
    fn has_ipv6_ports(&self) -> bool;

    /// See [`pontoon_agent::Bridges::used_subnets`].
    fn used_subnets(&self) -> HostFuture<'_, BTreeMap<Ipv4Net, Option<String>>>;

    /// See [`pontoon_agent::Bridges::set`].
    fn set_bridges(&self, bridges: Vec<Bridge>) -> HostFuture<'_, BTreeMap<String, String>>;

    /// Sends a request about a pod of this node to a manager, which may be this node. Returns the
    /// pod, if it still exists.
    fn ask_manager(&self, request: OwnPodRequest) -> HostFuture<'_, Option<Pod>>;
}

/// What the engine reads of the cluster.
pub trait ClusterView: Send + Sync + 'static {
    /// Returns immediately, even while the membership is being changed.
    fn membership(&self) -> Membership;

    /// The networks that need the cluster, as this node sees them; none outside of a cluster.
    fn networks<'a>(&'a self, node: &'a str) -> HostFuture<'a, Vec<KnownNetwork>>;
}

/// The node's place in its cluster.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    pub state: MemberState,
    /// The node's Swarm id; empty until it is known.
    pub node_id: String,
    /// The address that the node advertises.
    pub address: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The node is in no cluster.
    #[default]
    Alone,
    /// The node joins a cluster, leaves it, or cannot rejoin it. Its pods may run nevertheless.
    Unsettled,
    Running,
}

/// A node's request about itself or its own pods.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OwnPodRequest {
    Create(#[serde(with = "pontoon_codec::pointer")] Box<Pod>),
    Annotate {
        pod: PodIdentity,
        annotations: Vec<(String, Option<String>)>,
    },
    Resize {
        pod: PodIdentity,
        resources: Box<ResourceRequirements>,
    },
    Delete {
        pod: PodIdentity,
        grace_seconds: Option<u32>,
    },
    /// Sets the availability to `pause` or `drain`.
    LimitAvailability(String),
}

/// Identifies a pod, which must be on the requesting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodIdentity {
    pub namespace: String,
    pub name: String,
    /// Empty for any pod of this name.
    pub uid: String,
}
