//! The paths between the pods of different nodes: what a node tells the others, so that they can
//! probe it, and what it reports about its own probes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Node;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::names::{ANNOTATION_PATH_OFFER, ANNOTATION_PATH_REPORT};

/// How many other addresses a node can offer.
pub const ADDRESSES_MAX: usize = 8;
/// How many bad paths a report names.
pub const REPORTED_PATHS_MAX: usize = 32;
/// The smallest MTU to which a node lowers a path. Every host of IPv4 accepts such packets.
pub const MTU_MIN: u32 = 576;
/// The longest JSON of an offer, and of a report.
pub const OFFER_BYTES_MAX: usize = 1 << 10;
pub const REPORT_BYTES_MAX: usize = 64 << 10;

/// What a node tells all others. Nodes before 0.5.0 make no offer, and nobody probes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathOffer {
    /// The address in the node's pod range that sends and answers probes.
    pub probe: Ipv4Addr,
    /// The host's addresses beside the advertised one. Private addresses come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
}

impl PathOffer {
    /// The node's offer, if it is valid.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        let offer: Self = annotation(node, ANNOTATION_PATH_OFFER, OFFER_BYTES_MAX)?;
        let range: ipnet::Ipv4Net = node.spec.as_ref()?.pod_cidr.as_deref()?.parse().ok()?;
        (range.contains(&offer.probe) && offer.addresses.len() <= ADDRESSES_MAX).then_some(offer)
    }
}

/// What a node tells the managers about its bad paths. A node without any makes no report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathReport {
    /// By the names of the other nodes.
    pub paths: BTreeMap<String, BadPath>,
    /// Whether the node's pods reach those of no other node.
    #[serde(default)]
    pub is_isolated: bool,
}

impl PathReport {
    /// The node's report, if it is valid.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        let report: Self = annotation(node, ANNOTATION_PATH_REPORT, REPORT_BYTES_MAX)?;
        (report.paths.len() <= REPORTED_PATHS_MAX).then_some(report)
    }
}

/// A path that has been bad for some seconds, to a node that is ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BadPath {
    pub fault: PathFault,
    /// Where this node sends its packets. Behind NAT, that may be unknown.
    pub address: Option<IpAddr>,
    /// The UDP port there: the tunnel's, or else that of VXLAN.
    pub port: u16,
    pub is_encrypted: bool,
    /// Whether packets of the other node arrive here; `None` if that is unknown.
    pub hears_peer: Option<bool>,
    /// What this host's own firewall does with the other node's packets.
    pub firewall: FirewallFinding,
    /// What is wrong with this host's routes to the other node, in a sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing: Option<String>,
}

/// What is wrong with a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathFault {
    /// No probe is answered.
    Cut,
    /// The tunnel answers, but the pods' packets inside it are lost, on one of the two hosts.
    CutInsideTunnel,
    /// Pods reach each other by a direct route. Sites, node ports and overlay networks need VXLAN,
    /// which is cut.
    OverlayCut,
    /// Small probes are answered, but none of [`MTU_MIN`] bytes.
    TooNarrow,
    /// The tunnel carries only encrypted networks, and answers no echo. That counts only if both
    /// ends say so, and one hears nothing: a peer may not have its tunnel yet, or drop echoes.
    TunnelCut,
    /// Neither node is behind NAT, and yet this third node has to relay their traffic.
    Relayed(String),
}

/// The result of evaluating a host's firewall for one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FirewallFinding {
    /// The rules cannot be read, or their verdict is not certain.
    #[default]
    Unknown,
    Admits,
    /// A sentence with the chain, and the command that opens it.
    Drops(String),
}

/// One path as a node has last measured it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathStatus {
    pub state: PathState,
    pub route: PathRoute,
    /// The node that forwards the packets in the tunnel.
    pub relay: Option<String>,
    /// Where the packets go.
    pub address: Option<IpAddr>,
    pub round_trip_ms: Option<f64>,
    /// The largest packet of a pod that the path has carried.
    pub mtu: Option<u32>,
    /// Whether that is less than the MTU of this node's pods.
    pub is_narrow: bool,
}

/// A node's paths, by the names of the other nodes.
pub type PathStatuses = BTreeMap<String, PathStatus>;

/// Whether a path works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathState {
    /// The other node makes no offer, or its turn has not come yet.
    Unmeasured,
    Up,
    Down,
}

/// How pods' packets get to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PathRoute {
    Direct,
    Vxlan,
    WireGuard,
}

fn annotation<T: DeserializeOwned>(node: &Node, name: &str, bytes_max: usize) -> Option<T> {
    let text = node.metadata.annotations.as_ref()?.get(name)?;
    (text.len() <= bytes_max).then(|| serde_json::from_str(text).ok())?
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::NodeSpec;

    use super::*;

    #[test]
    fn a_node_cannot_direct_probes_outside_of_its_range() {
        let offer = |probe: &str| {
            let spec = NodeSpec { pod_cidr: Some("10.244.1.0/24".into()), ..NodeSpec::default() };
            let mut node = Node { spec: Some(spec), ..Node::default() };
            let text = format!(r#"{{"probe":"{probe}"}}"#);
            node.metadata.annotations =
                Some(BTreeMap::from([(ANNOTATION_PATH_OFFER.to_owned(), text)]));
            PathOffer::of(&node)
        };
        assert!(offer("10.244.1.254").is_some());
        assert_eq!(offer("10.244.2.254"), None);
    }
}
