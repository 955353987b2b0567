//! A node's gossip tags: the newest protocol version that it supports, its boot ID, and ports that
//! differ from the defaults.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use pontoon_gossip::GossipMember;

use crate::node_addresses::NodeAddresses;
use crate::ports::Ports;

const PROTOCOL: &str = "protocol";
const BOOT: &str = "boot";
const MANAGER_PORT: &str = "manager-port";
const NODE_API_PORT: &str = "node-api-port";

/// The tags of a node with these ports, which supports this protocol version.
pub fn for_node(ports: Ports, protocol: u32, boot_id: String) -> BTreeMap<String, String> {
    let defaults = Ports::default();
    let mut tags =
        BTreeMap::from([(PROTOCOL.to_owned(), protocol.to_string()), (BOOT.to_owned(), boot_id)]);
    let port_tags = [
        (MANAGER_PORT, ports.manager, defaults.manager),
        (NODE_API_PORT, ports.node_api, defaults.node_api),
    ];
    for (tag, port, default) in port_tags {
        if port != default {
            tags.insert(tag.to_owned(), port.to_string());
        }
    }
    tags
}

/// The newest protocol version that a node supports, or 0 if it doesn't say.
pub fn protocol(member: &GossipMember) -> u32 {
    number(member, PROTOCOL).unwrap_or_default()
}

/// A node's boot ID.
pub fn boot_id(member: &GossipMember) -> Option<&str> {
    member.meta.tags.get(BOOT).map(String::as_str)
}

/// The address of a node's manager port.
pub fn manager_address(member: &GossipMember) -> SocketAddr {
    let port = number(member, MANAGER_PORT).unwrap_or(Ports::default().manager);
    SocketAddr::new(member.address.ip(), port)
}

/// The address of a node's own API.
pub(crate) fn node_api_address(member: &GossipMember) -> SocketAddr {
    let port = number(member, NODE_API_PORT).unwrap_or(Ports::default().node_api);
    SocketAddr::new(NodeAddresses::new(member.address.ip(), None).tunnel, port)
}

fn number<T: std::str::FromStr>(member: &GossipMember, tag: &str) -> Option<T> {
    member.meta.tags.get(tag)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use pontoon_gossip::{GossipStatus, MemberMeta};

    use super::*;

    fn member(tags: BTreeMap<String, String>) -> GossipMember {
        GossipMember {
            name: "a".to_owned(),
            address: "192.0.2.1:17946".parse().unwrap(),
            status: GossipStatus::Alive,
            meta: MemberMeta { tags, ..MemberMeta::default() }.into(),
            incarnation: 1,
            since_ms: 0,
        }
    }

    #[test]
    fn missing_tags_mean_the_defaults() {
        let without_tags = member(BTreeMap::new());
        assert_eq!(protocol(&without_tags), 0);
        assert_eq!(boot_id(&without_tags), None);
        assert_eq!(manager_address(&without_tags), "192.0.2.1:2377".parse().unwrap());
        assert_eq!(node_api_address(&without_tags), "192.0.2.1:10250".parse().unwrap());
        let ports = Ports { manager: 12_377, gossip: 17_946, node_api: 11_250 };
        let with_tags = member(for_node(ports, 7, "boot".to_owned()));
        assert_eq!(protocol(&with_tags), 7);
        assert_eq!(boot_id(&with_tags), Some("boot"));
        assert_eq!(manager_address(&with_tags), "192.0.2.1:12377".parse().unwrap());
        assert_eq!(node_api_address(&with_tags), "192.0.2.1:11250".parse().unwrap());
    }
}
