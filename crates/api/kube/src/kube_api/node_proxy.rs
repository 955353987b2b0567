//! The Kubernetes API server's connections to nodes.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use pontoon_cluster::identity::node_dns_name;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::tags;
use pontoon_cluster::tls::{ALPN_HTTP1, Tls, allow_stalled_reader};
use pontoon_gossip::GossipMember;
use pontoon_http::{BoxedStream, NodeProxy};
use tokio::sync::watch;

/// The API server's connections to nodes and pods.
pub struct NodeApiProxy {
    pub tls: Tls,
    pub node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    /// The nodes that gossip knows.
    pub members: watch::Receiver<Arc<Vec<GossipMember>>>,
    /// The address range of all pods.
    pub cluster_cidr: Ipv4Net,
}

impl NodeProxy for NodeApiProxy {
    fn connect<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            let address = {
                let records = self.node_records.borrow();
                records.iter().find(|record| record.name == node).map(NodeRecord::node_api_address)
            };
            let address = address.ok_or_else(|| {
                io::Error::new(io::ErrorKind::NotFound, format!("node {node} not found"))
            })?;
            let stream = self.tls.connect(address, &node_dns_name(node), ALPN_HTTP1).await?;
            // A program in a pod may take its input later.
            allow_stalled_reader(stream.get_ref().0);
            Ok(Box::new(stream) as BoxedStream)
        })
    }

    fn protocol(&self, node: &str) -> Option<u32> {
        self.members.borrow().iter().find(|m| m.name == node).map(tags::protocol)
    }

    fn is_pod_address(&self, node: &str, in_host_network: bool, address: IpAddr) -> bool {
        match address {
            // Such a pod has the address of its node.
            _ if in_host_network => {
                self.node_records.borrow().iter().any(|r| r.name == node && r.address == address)
            }
            IpAddr::V4(address) => self.cluster_cidr.contains(&address),
            // Pods have only IPv4 addresses.
            IpAddr::V6(_) => false,
        }
    }
}
