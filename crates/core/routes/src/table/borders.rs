//! Where a backend that is a DNS name may lead. Its tenant chooses the name, and anyone can make a
//! name resolve to any address, so only the address counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::ProxySettings;

/// The addresses of the cluster, and whose they are.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Borders {
    /// The addresses of the nodes. Their ports lead to the pods of all tenants.
    pub nodes: BTreeSet<IpAddr>,
    /// The addresses at which clients outside of the cluster reach Services.
    pub published: BTreeSet<IpAddr>,
    /// The tenants that have such a backend, or such a server for forward auth.
    pub tenants: BTreeMap<String, Tenant>,
}

/// What a tenant has in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tenant {
    /// Those of its Services and their pods. Only those in the ranges of these count.
    pub addresses: BTreeSet<IpAddr>,
    /// Its ports at addresses that others may have, too.
    pub sockets: BTreeSet<SocketAddr>,
    /// Its ports on all nodes.
    pub node_ports: BTreeSet<u16>,
}

impl ProxySettings {
    /// The IPv4 form of an address that has one: a mapped one, or that of a pod or Service.
    #[must_use]
    pub fn canonical(&self, address: IpAddr) -> IpAddr {
        self.ipv6_prefix.map_or(address, |prefix| prefix.origin(address)).to_canonical()
    }

    /// Whether an address is the tenant's own, or outside of the cluster. `is_local` tells whether
    /// this node has it, which may have more addresses than the cluster knows.
    #[must_use]
    pub fn may_publish(&self, tenant: &str, address: SocketAddr, is_local: bool) -> bool {
        let (borders, ip, port) = (&self.borders, self.canonical(address.ip()), address.port());
        let own = borders.tenants.get(tenant);
        if own.is_some_and(|own| own.sockets.contains(&(ip, port).into())) {
            return true;
        }

        if [self.pod_range, self.service_range].iter().flatten().any(|range| range.contains(&ip)) {
            own.is_some_and(|own| own.addresses.contains(&ip))
        } else if borders.nodes.contains(&ip) {
            own.is_some_and(|own| own.node_ports.contains(&port))
        } else {
            !is_local && !borders.published.contains(&ip)
        }
    }
}
