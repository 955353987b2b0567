//! The Kubernetes API server's connections to nodes.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::records::NodeRecord;
use pontoon_http::{BoxedStream, NodeProxy};
use tokio::sync::watch;

/// The API server's connections to nodes and pods.
pub struct NodeApiProxy {
    pub dialer: NodeDialer,
    pub node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    /// The address range of all pods.
    pub cluster_cidr: Ipv4Net,
}

impl NodeProxy for NodeApiProxy {
    fn connect<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(self.dialer.connect(node))
    }

    fn is_pod_address(&self, node: &str, in_host_network: bool, address: IpAddr) -> bool {
        match address {
            // Such a pod has the address of its node.
            _ if in_host_network => self
                .node_records
                .borrow()
                .iter()
                .any(|r| r.name == node && r.addresses().underlay == address),
            IpAddr::V4(address) => self.cluster_cidr.contains(&address),
            // Every pod has an IPv4 address, too.
            IpAddr::V6(_) => false,
        }
    }
}
