//! Docker's Engine API, for unpatched `docker` clients from 20.10 on: it routes and checks
//! requests, and renders the answers. The containers of `docker run` and the node's bridge networks
//! belong to `pontoon-engine`. Requests about Swarm's objects go on to `pontoon-docker-swarm`.

mod build;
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
mod swarm_view;
mod symlink;
mod system;
#[cfg(test)]
mod tests;
mod volumes;

pub use host::{DockerHost, OwnNetworkRequest};
pub use server::DockerServer;
pub use socket::serve_client;
pub use symlink::DockerSymlink;
