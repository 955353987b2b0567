//! Docker's Engine API, for unpatched `docker` clients from 20.10 on: the router, and the engine of
//! a node's own containers, images, volumes and networks. A container is a container of a pod on
//! this node. The only state of its own are the containers of `docker run` and the node's bridge
//! networks. Requests about Swarm's objects go on to `pontoon-docker-swarm`.

mod agent;
mod containers;
pub mod dialect;
mod distribution;
mod exec;
pub mod forward;
mod host;
mod images;
mod networks;
mod refused;
mod router;
mod server;
mod socket;
mod symlink;
mod system;
#[cfg(test)]
mod tests;
mod volumes;

pub use agent::{NodeAgent, SharedAgent};
pub use containers::log_attributes;
pub use host::{
    DockerHost, ImageArchive, ImageHost, NewImages, OwnNetworkRequest, PodHost, PodIdentity,
};
pub use server::DockerServer;
pub use socket::serve_client;
pub use symlink::DockerSymlink;
