//! [`SwarmServer`]: what the handlers of Swarm's objects get of their node.

use std::sync::Arc;

use http::{Request, Response};
use pontoon_docker_types::error::HostFuture;
use pontoon_http::Body;

use crate::host::SwarmHost;

/// Swarm's part of a node's API. Cheap to clone.
#[derive(Clone)]
pub struct SwarmServer {
    pub host: Arc<dyn SwarmHost>,
    pub engines: Arc<dyn Engines>,
}

/// All that services and tasks need of the engines that have the nodes' containers.
pub trait Engines: Send + Sync + 'static {
    /// The name of this node's bridge network with this name or ID, unless it is the default one.
    fn bridge_name(&self, target: &str) -> Option<String>;

    /// Sends a request to the engine of a node, which may be this one.
    ///
    /// # Errors
    /// If another node is unknown or unreachable.
    fn send<'a>(&'a self, node: &'a str, request: Request<Body>) -> HostFuture<'a, Response<Body>>;
}
