//! The interface between the API and the node that serves it.

use std::collections::BTreeMap;

use http::{Request, Response};
use pontoon_builder::{BuildLimits, ImageHost};
use pontoon_docker_swarm::SwarmHost;
use pontoon_docker_types::error::HostFuture;
use pontoon_http::Body;
use pontoon_volumes::needs::NodeDeletion;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The node that serves the API. Its agent is reached only through the engine.
pub trait DockerHost: SwarmHost + ImageHost {
    /// The cgroup above those of all pods. Its limits are the machine's.
    fn cgroup_parent(&self) -> String;

    /// What builds may use of this node.
    fn build_limits(&self) -> BuildLimits;

    /// Asks a manager for the networks of this worker, which may create and delete only its own.
    /// Returns the objects.
    fn request_networks(&self, request: OwnNetworkRequest) -> HostFuture<'_, Vec<Value>>;

    /// Asks a manager which of this node's volumes the cluster needs. Returns the reasons by name.
    fn needed_volumes(&self, request: NodeDeletion) -> HostFuture<'_, BTreeMap<String, String>>;

    /// Sends a request to the Docker API of another node. If the response is a 101, the connection
    /// of the client, which is in the request's extensions, is connected with that node.
    ///
    /// # Errors
    /// If this node is not a manager, or the other one is unknown or unreachable.
    fn forward<'a>(
        &'a self,
        node: &'a str,
        request: Request<Body>,
    ) -> HostFuture<'a, Response<Body>>;
}

/// The request of a worker to a manager for a network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OwnNetworkRequest {
    /// All `Network`s that the worker's containers can join.
    List,
    /// Creates a network that exists only on this worker. Only workers with protocol 10 send this.
    Create(Value),
    /// Deletes a network of this worker, unless another one with its name has replaced it.
    Delete { name: String, uid: String },
}
