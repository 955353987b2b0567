//! The interface through which the API reaches the cluster's objects, and reads and changes the
//! node's membership.

use std::net::SocketAddr;

use pontoon_docker_types::error::{DockerError, HostFuture};
use pontoon_docker_types::id;
pub use pontoon_services::ClusterAccess;

/// The node's cluster, and its membership, which `docker swarm` shows and changes.
pub trait SwarmHost: Send + Sync + 'static {
    /// The cluster's objects, on a manager.
    ///
    /// # Errors
    /// 503 with Docker's text for a node that is a worker, or not in a cluster.
    fn cluster(&self) -> HostFuture<'_, ClusterAccess>;

    /// The node's membership. Returns immediately, even while the membership is being changed.
    fn swarm_membership(&self) -> SwarmMembership;

    /// Creates a cluster.
    fn init_swarm(&self, init: SwarmInit) -> HostFuture<'_, ()>;

    /// Joins a cluster.
    fn join_swarm(&self, join: SwarmJoin) -> HostFuture<'_, ()>;

    /// Leaves the cluster.
    fn leave_swarm(&self, force: bool) -> HostFuture<'_, ()>;

    /// Sets the availability of this node: `active`, `pause` or `drain`.
    fn set_availability<'a>(&'a self, availability: &'a str) -> HostFuture<'a, ()>;

    /// The tokens with which nodes join, on a manager.
    fn join_tokens(&self) -> HostFuture<'_, JoinTokens>;

    /// Replaces the token of managers or that of workers.
    fn rotate_token(&self, is_manager: bool) -> HostFuture<'_, ()>;

    /// Makes a node a manager or a worker.
    fn change_role<'a>(&'a self, node: &'a str, is_manager: bool) -> HostFuture<'a, ()>;

    /// Removes a node from the cluster.
    fn remove_node<'a>(&'a self, node: &'a str, force: bool) -> HostFuture<'a, ()>;
}

/// The state of a node's membership, as in Docker's API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SwarmState {
    /// The node is not in a cluster.
    #[default]
    Inactive,
    /// The node joins a cluster, leaves it, or starts in one.
    Pending,
    Active,
    /// The node belongs to a cluster, but its membership could not be started.
    Error,
}

/// A node's membership of a cluster.
#[derive(Clone, Debug, Default)]
pub struct SwarmMembership {
    pub state: SwarmState,
    pub is_manager: bool,
    /// What is wrong, in the state [`SwarmState::Error`].
    pub error: String,
    /// The node's problems, one sentence each.
    pub warnings: Vec<String>,
    /// The name of the node in the cluster.
    pub node: String,
    /// The uid of its Node object; empty until that is known.
    pub uid: String,
    /// The address that it advertises.
    pub address: Option<SocketAddr>,
    /// The UDP port of the overlay.
    pub data_path_port: u16,
    pub managers: Vec<SwarmManager>,
    pub trust: SwarmTrust,
}

/// A manager of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwarmManager {
    pub name: String,
    /// The uid of its Node object; empty until that is known.
    pub uid: String,
    pub address: SocketAddr,
    pub is_leader: bool,
    pub is_reachable: bool,
}

/// The cluster's certificate authority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwarmTrust {
    /// Its certificate.
    pub root_pem: String,
    /// The name and the public key in that certificate (DER).
    pub subject: Vec<u8>,
    pub public_key: Vec<u8>,
}

impl SwarmMembership {
    /// The node's Swarm id; empty until it is known.
    #[must_use]
    pub fn node_id(&self) -> String {
        id::from_uid(&self.uid).unwrap_or_default()
    }

    /// Why this node does not handle requests about the cluster. Programs detect workers by this
    /// status, and scripts by the beginning of the message.
    #[must_use]
    pub fn not_a_manager(&self) -> DockerError {
        let reason = match self.state {
            SwarmState::Active if self.is_manager => {
                "It is starting, and has not read the cluster's state yet. Try again in a moment."
            }
            SwarmState::Active => {
                "Worker nodes can't be used to view or modify cluster state. Please run this \
                 command on a manager node or promote the current node to a manager."
            }
            SwarmState::Inactive => {
                "Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again."
            }
            SwarmState::Pending => "It joins or leaves a cluster. Try again in a moment.",
            SwarmState::Error => "It cannot take part in its cluster; `docker info` says why.",
        };
        DockerError::unavailable(format!("This node is not a swarm manager. {reason}"))
    }
}

/// The options of `docker swarm init`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwarmInit {
    /// An address or a network device, each with or without a port.
    pub listen: Option<String>,
    pub advertise: Option<String>,
    /// The UDP port of the overlay.
    pub data_path_port: Option<u32>,
}

/// The options of `docker swarm join`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SwarmJoin {
    /// The addresses of managers. One reachable manager is enough.
    pub managers: Vec<String>,
    pub token: String,
    /// As in [`SwarmInit`].
    pub listen: Option<String>,
    pub advertise: Option<String>,
}

/// The tokens with which nodes join.
#[derive(Clone)]
pub struct JoinTokens {
    pub worker: String,
    pub manager: String,
}
