//! The Rust type of the kind `Network`.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::pontoon_object::{PontoonObject, PontoonSpec};

/// An additional network of pods, with a subnet of its own: an object of the kind `Network`.
pub type OverlayNetwork = PontoonObject<OverlayNetworkSpec>;

/// The specification of an [`OverlayNetwork`]. Nothing in it can change. The API server sets what
/// is absent, but `ip_range`, `mtu` and `node_name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OverlayNetworkSpec {
    /// [`DRIVER_OVERLAY`] or [`DRIVER_BRIDGE`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<String>,
    /// The range of the network: `10.0.1.0/24`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subnet: Option<String>,
    /// The address of the network's gateway, in the subnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// The part of the subnet from which pods and Services get their addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_range: Option<String>,
    /// Whether pods that have only such networks cannot reach the outside.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
    /// Whether pods without a controller can join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attachable: Option<bool>,
    /// Whether its packets go through the tunnel, whatever the cluster's setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
    /// The MTU of the pods' interfaces, if it is to be smaller than the nodes allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The VXLAN network identifier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vni: Option<u32>,
    /// The node of a network with [`DRIVER_BRIDGE`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
}

/// The driver of networks that connect pods of all nodes.
pub const DRIVER_OVERLAY: &str = "overlay";
/// The driver of networks that connect pods of one node.
pub const DRIVER_BRIDGE: &str = "bridge";

impl OverlayNetworkSpec {
    /// The subnet; `None` if it was not chosen yet.
    #[must_use]
    pub fn range(&self) -> Option<Ipv4Net> {
        self.subnet.as_deref()?.parse().ok()
    }

    /// The range from which pods and Services get their addresses.
    #[must_use]
    pub fn pool(&self) -> Option<Ipv4Net> {
        self.ip_range.as_deref().and_then(|range| range.parse().ok()).or_else(|| self.range())
    }

    /// The gateway; by default the first address of the subnet.
    #[must_use]
    pub fn gateway_address(&self) -> Option<Ipv4Addr> {
        let first = || self.range()?.hosts().next();
        self.gateway.as_deref().and_then(|gateway| gateway.parse().ok()).or_else(first)
    }
}

impl PontoonSpec for OverlayNetworkSpec {
    const KIND: &'static str = "Network";
    const PLURAL: &'static str = "networks";
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_network_is_encoded_with_its_kind_and_read_again() {
        let text = |text: &str| Some(text.to_owned());
        let spec = OverlayNetworkSpec {
            subnet: text("10.0.1.0/24"),
            ip_range: text("10.0.1.128/25"),
            ..OverlayNetworkSpec::default()
        };
        let network = OverlayNetwork { spec, ..OverlayNetwork::default() };
        let encoded = serde_json::to_value(&network).unwrap();
        let spec = json!({"subnet": "10.0.1.0/24", "ipRange": "10.0.1.128/25"});
        assert_eq!(
            encoded,
            json!({"apiVersion": "pontoon.io/v1", "kind": "Network", "metadata": {}, "spec": spec})
        );
        assert_eq!(serde_json::from_value::<OverlayNetwork>(encoded).unwrap(), network);
        assert_eq!(network.spec.gateway_address(), Some(Ipv4Addr::new(10, 0, 1, 1)));
        assert_eq!(network.spec.pool(), "10.0.1.128/25".parse().ok());
    }
}
