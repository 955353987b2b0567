//! The networks that exist on every Docker node, such as `bridge` and `host`. `docker_gwbridge`
//! represents the pod network.

use pontoon_model::swarm_id;
use sha2::{Digest, Sha256};

use crate::id::hex;

/// A built-in network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuiltinNetwork {
    pub name: &'static str,
    pub driver: &'static str,
}

/// The routing mesh: ports that are published on all nodes.
pub const INGRESS: BuiltinNetwork = BuiltinNetwork { name: "ingress", driver: "overlay" };
/// The network of containers that name none.
pub const BRIDGE: BuiltinNetwork = BuiltinNetwork { name: "bridge", driver: "bridge" };
pub const HOST: BuiltinNetwork = BuiltinNetwork { name: "host", driver: "host" };
pub const NONE: BuiltinNetwork = BuiltinNetwork { name: "none", driver: "null" };
/// The bridge over which tasks reach external addresses.
pub const GATEWAY: BuiltinNetwork = BuiltinNetwork { name: "docker_gwbridge", driver: "bridge" };

/// The networks of the scope `local`.
pub const LOCAL: [BuiltinNetwork; 4] = [BRIDGE, GATEWAY, HOST, NONE];
/// The networks that services can use.
const SWARM: [BuiltinNetwork; 3] = [INGRESS, BRIDGE, HOST];

impl BuiltinNetwork {
    /// The ID that services use, which is the same on all nodes.
    pub fn swarm_id(self) -> String {
        let digest = hex(&Sha256::digest(format!("network/{}", self.name)));
        swarm_id::from_uid(&digest[..32]).unwrap_or_default()
    }

    /// The id on a node.
    pub fn local_id(self, node: &str) -> String {
        hex(&Sha256::digest(format!("network/{}/{node}", self.name)))
    }

    /// Whether `target`, from the specification of a service, is the network's name or ID.
    pub fn is_swarm(self, target: &str) -> bool {
        SWARM.contains(&self) && (target == self.name || target == self.swarm_id())
    }

    /// Whether `target`, from a request to this node, is the network's name or ID.
    pub fn is_local(self, target: &str, node: &str) -> bool {
        target == self.name || target == self.local_id(node)
    }
}

/// Whether the name is reserved for a built-in network.
pub fn is_reserved(name: &str) -> bool {
    LOCAL.iter().chain(&SWARM).any(|network| network.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_tell_the_networks_and_their_nodes_apart() {
        let nodes = ["n1", "n2"].into_iter();
        let local = nodes.flat_map(|node| LOCAL.map(|network| network.local_id(node)));
        let ids: BTreeSet<String> = local.chain(SWARM.map(BuiltinNetwork::swarm_id)).collect();
        assert_eq!(ids.len(), 2 * LOCAL.len() + SWARM.len());
        assert!(HOST.is_swarm("host") && HOST.is_swarm(&HOST.swarm_id()));
        assert!(!HOST.is_swarm("bridge") && !NONE.is_swarm("none"));
        assert!(is_reserved("ingress") && is_reserved("none") && !is_reserved("web"));
    }
}
