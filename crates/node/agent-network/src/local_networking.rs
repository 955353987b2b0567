//! The bridge networks of a container of `docker run`, which an annotation of its pod holds. Pure.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, Ipv6Net};
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::is_docker_container;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_model::docker::annotation;
use serde::{Deserialize, Serialize};

/// The annotation with a local pod's [`LocalNetworking`]. Mirrors do not have it.
const ANNOTATION_NETWORKING: &str = "pontoon.io/local-networking";

/// A bridge network of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bridge {
    /// The name of the device.
    pub device: String,
    /// The gateway's address, with the prefix of the subnet.
    pub address: Ipv4Net,
    /// The IPv6 subnet, if it has one; /96 or larger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<Ipv6Net>,
    /// `None` follows the host's link.
    pub mtu: Option<u32>,
    /// Whether its members reach nothing outside of it.
    pub internal: bool,
    pub masquerade: bool,
    /// Whether its members reach each other.
    pub connects_members: bool,
}

impl Bridge {
    pub(crate) fn ipv6_prefix(&self) -> Option<Ipv6Prefix> {
        self.ipv6.map(|subnet| subnet.network().into())
    }

    /// The IPv6 address of the member or gateway at this address, with the subnet's prefix length.
    #[must_use]
    pub fn ipv6_of(&self, address: Ipv4Addr) -> Option<Ipv6Net> {
        Some(Ipv6Net::new_assert(self.ipv6_prefix()?.address(address), self.ipv6?.prefix_len()))
    }

    #[must_use]
    pub fn ipv6_gateway(&self) -> Option<Ipv6Net> {
        self.ipv6_of(self.address.addr())
    }
}

/// A local pod's place in a bridge network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BridgeEndpoint {
    /// The ID and the name of the network.
    pub network: String,
    pub network_name: String,
    pub bridge: Bridge,
    pub address: Ipv4Addr,
    pub mac: [u8; 6],
    /// Further addresses, in `169.254.0.0/16`.
    pub link_local: Vec<Ipv4Addr>,
    /// The name of the pod's interface. If it is empty, the node chooses one.
    pub interface: String,
    /// The names by which other members find the pod. The first is that of its address.
    pub names: Vec<String>,
    /// The endpoint with the highest priority has the default route and the published ports.
    pub priority: i64,
}

/// How a local pod is connected, apart from the pod network and the cluster's networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LocalNetworking {
    pub bridges: Vec<BridgeEndpoint>,
    /// Further names that this pod has for members of its networks.
    pub links: BTreeMap<String, String>,
    /// The uid of the pod whose network namespace this pod shares.
    pub shares: Option<String>,
}

impl LocalNetworking {
    /// `None` for a pod that is not local, or has nothing but the pod network, the host's or none.
    #[must_use]
    pub fn of(pod: &Pod) -> Option<Self> {
        let annotations = pod.metadata.annotations.as_ref().filter(|_| is_docker_container(pod));
        annotation(annotations, ANNOTATION_NETWORKING)
    }

    /// Writes this into a local pod.
    pub fn write(&self, pod: &mut Pod) {
        let text = serde_json::to_string(self).expect("plain data becomes JSON");
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_NETWORKING.to_owned(), text);
    }
}

/// The endpoint with the default route and the published ports: of those that lead outside, the
/// first with the highest priority.
pub fn gateway_endpoint(bridges: &[BridgeEndpoint]) -> Option<&BridgeEndpoint> {
    let external = bridges.iter().filter(|endpoint| !endpoint.bridge.internal);
    external.min_by_key(|endpoint| std::cmp::Reverse(endpoint.priority))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// The address `172.NUMBER.0.2` in the network `net-NUMBER`.
    pub(crate) fn endpoint(number: u8) -> BridgeEndpoint {
        let bridge = json!({"device": format!("br-{number}"), "internal": false,
            "address": format!("172.{number}.0.1/16"), "masquerade": true, "connectsMembers": true});
        serde_json::from_value(json!({"network": format!("net-{number}"), "networkName": "net",
            "bridge": bridge, "address": format!("172.{number}.0.2"), "mac": [2, 0, 0, 0, 0, number],
            "linkLocal": [], "interface": "", "names": ["web"], "priority": 0}))
        .unwrap()
    }

    #[test]
    fn the_gateway_is_that_of_the_first_network_with_the_highest_priority() {
        let mut bridges = [18, 19, 20, 21].map(endpoint);
        let gateway = |bridges: &[_]| gateway_endpoint(bridges).map(|one| one.network.clone());
        bridges[0].bridge.internal = true;
        assert_eq!(gateway(&bridges).as_deref(), Some("net-19"));
        bridges[3].priority = 1;
        assert_eq!(gateway(&bridges).as_deref(), Some("net-21"));
        assert_eq!(gateway(&bridges[..1]), None);
    }
}
