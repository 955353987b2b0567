//! The interface of Consul's API to the cluster, which `node` implements: leader, members, nodes
//! and services.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Method;
use imbl::{OrdMap, OrdSet};
pub use pontoon_gossip::Coordinate;
use tokio::sync::watch;
use uuid::Uuid;

pub use crate::catalog::items::{Checks, InstancesById, services};
pub use crate::catalog::record::{
    Check, CheckProbe, CheckStatus, ConsulNode, NODE_CHECK, ServiceAddress, ServiceInstance,
    StatusSource, StringMap, Thresholds, Weights,
};

/// The version of Consul's API, which some clients check.
pub const VERSION: &str = "1.8.7";
/// The name of the service that consists of the managers. Consul has its servers under this name.
pub(crate) const SERVERS: &str = "consul";

/// The cluster's own nodes and services.
#[derive(Clone, Debug, Default)]
pub struct ClusterCatalog {
    /// The revision of the last change.
    pub index: u64,
    /// By name in lower case. The map is persistent (`imbl`), so that copies share unchanged parts.
    pub(crate) nodes: OrdMap<String, Arc<ClusterNode>>,
    /// The names of all Kubernetes Services in Consul, also of those without endpoints.
    pub(crate) service_names: OrdSet<String>,
}

impl ClusterCatalog {
    /// A catalog of these nodes, which was last changed at this revision.
    pub fn new(index: u64, nodes: impl IntoIterator<Item = ClusterNode>) -> ClusterCatalog {
        let key = |node: &ClusterNode| node.node.name.to_ascii_lowercase();
        let nodes = nodes.into_iter().map(|node| (key(&node), Arc::new(node))).collect();
        ClusterCatalog { index, nodes, service_names: OrdSet::new() }
    }

    /// Whether one of the cluster's own services has this name.
    pub(crate) fn has_service(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        name == SERVERS || self.service_names.contains(&name)
    }

    /// The nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &ClusterNode> {
        self.nodes.values().map(AsRef::as_ref)
    }

    /// Sets the node with this name, or removes it if `node` is none. Returns whether that changed
    /// anything.
    pub fn set(&mut self, name: &str, node: Option<ClusterNode>) -> bool {
        let name = name.to_ascii_lowercase();
        if self.nodes.get(&name).map(AsRef::as_ref) == node.as_ref() {
            return false;
        }
        match node {
            Some(node) => drop(self.nodes.insert(name, Arc::new(node))),
            None => drop(self.nodes.remove(&name)),
        }
        true
    }
}

/// A cluster node with the cluster's own services on it. The check [`NODE_CHECK`] says whether the
/// node is alive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterNode {
    pub node: ConsulNode,
    pub services: InstancesById,
    pub checks: Checks,
}

/// A manager or worker in `consul members`.
#[derive(Clone, Debug)]
pub struct ConsulMember {
    pub name: String,
    /// The node's UUID.
    pub id: String,
    /// The node's gossip address.
    pub address: SocketAddr,
    /// Whether the node is a manager.
    pub is_server: bool,
    /// The port on which a manager serves the other managers.
    pub server_port: u16,
    pub state: MemberState,
}

/// The state of a member in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    Alive,
    Left,
    Failed,
}

/// A request for the audit log, without the written data. Mostly a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedWrite {
    /// The accessor ID of the token; `None` if ACLs are disabled or the token was not found.
    pub accessor: Option<Uuid>,
    /// The user of the cluster, if the request came through the dashboard's port.
    pub user: Option<String>,
    /// The client's address, if known.
    pub address: Option<IpAddr>,
    /// The worker that forwarded the request; `None` if it was sent to a manager.
    pub worker: Option<String>,
    pub method: Method,
    /// The path, and the first key or node that a transaction changes.
    pub object: Bytes,
    /// The status of the response; `None` if the client hung up before it.
    pub status: Option<u16>,
    /// Whether the request only reads.
    pub is_read: bool,
    /// The path without a key, if the request writes only single keys or a session.
    pub key_route: Option<&'static str>,
}

/// What Consul's API needs of the cluster.
pub trait ClusterBackend: Send + Sync + 'static {
    /// The leader's address as `host:port`, if there is one.
    fn leader(&self) -> Option<String>;

    /// The managers' addresses as `host:port`.
    fn peers(&self) -> Vec<String>;

    fn members(&self) -> Vec<ConsulMember>;

    /// The servers among the members; those that have left may be missing. Unlike all members,
    /// they are needed after each change of the catalog.
    fn servers(&self) -> Vec<ConsulMember> {
        self.members().into_iter().filter(|member| member.is_server).collect()
    }

    /// The cluster's own nodes and services, at this revision of the store or later. They must be
    /// derived from the store, so that a client that has seen the revision has seen them. Fails
    /// with a message.
    fn catalog(&self, revision: u64) -> BoxFuture<'_, Result<Arc<ClusterCatalog>, String>>;

    /// Notifies of changes of the cluster's own nodes and services, with the revision of the last.
    fn catalog_changes(&self) -> watch::Receiver<u64>;

    /// The network coordinates of the nodes by name, if known.
    fn coordinates(&self) -> BoxFuture<'_, BTreeMap<String, Coordinate>> {
        Box::pin(async move { BTreeMap::new() })
    }

    /// Records a request in the node's audit log.
    fn audit(&self, write: &AuditedWrite);

    /// Whether the audit log has requests that only read, too.
    fn audits_reads(&self) -> bool {
        false
    }

    /// Applies this node's service definition files, if it has any. Fails with a message.
    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Ok(()) })
    }

    /// Makes this node leave the cluster. Fails with a message.
    fn leave(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Removes a failed node. Fails with a message.
    fn remove<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), String>>;
}
