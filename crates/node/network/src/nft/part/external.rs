//! The part of a service for clients outside of the cluster: its node port, its load balancer and
//! its external addresses.

use super::{ChainBody, Part, SessionAffinity};
use crate::conntrack::Frontend;
use crate::nft::element::{Data, destination, protocol_port};
use crate::nft::schema::{
    DESTINATIONS, DROPPED, DROPPED_PORTS, NODE_PORTS, POOL, POOL_PORTS, REFUSED, REFUSED_PORTS,
};
use crate::nft::table::{ServicePortKey, VirtualService};
use pontoon_ip_family::octets;

impl Part {
    /// `chain_of_all` is the chain for all backends, if there are any.
    pub(super) fn add_external(
        &mut self,
        key: &ServicePortKey,
        service: &VirtualService,
        chain_of_all: &str,
    ) {
        let (access, protocol, port) = (&service.external, service.protocol, service.port);
        if let Some(address) = access.pool_address {
            let open_port = destination(address, protocol, port);
            self.add(POOL, octets(address), Data::Member);
            self.add(POOL_PORTS, open_port.clone(), Data::Member);
            if access.to_host
                && let Some(chain) = self.admission_chain(key, service, None)
            {
                self.add(DESTINATIONS, open_port, Data::Goto(chain));
            }
        }
        let at = |address, port| Frontend { address, protocol, port };
        let node_port = service.node_port.map(|port| at(None, port));
        let addresses = access.addresses.iter().map(|address| at(Some(*address), port));
        let for_all: Vec<Frontend> = node_port.into_iter().chain(addresses).collect();
        let pool_address = access.pool_address.filter(|_| !access.to_host);
        let balancer = pool_address.map(|address| at(Some(address), port));
        let balancer = balancer.or_else(|| access.on_node.then(|| at(None, port)));
        let foreign = access.foreign_addresses.iter().map(|address| at(Some(*address), port));
        let balanced: Vec<Frontend> = balancer.into_iter().chain(foreign).collect();
        if for_all.is_empty() && balanced.is_empty() {
            return;
        }
        let chain = self.external_chain(key, service, chain_of_all);
        for frontend in for_all {
            self.add_frontend(frontend, service, chain.clone());
        }
        // If it has the number of the node port, it replaces that.
        for frontend in balanced {
            let admission = |next| self.admission_chain(key, service, Some(next));
            let chain = chain.clone().and_then(admission);
            self.add_frontend(frontend, service, chain);
        }
    }

    /// Leads a frontend to a chain, or refuses its connections without one.
    fn add_frontend(&mut self, at: Frontend, service: &VirtualService, chain: Option<String>) {
        let (key, [served, refused, dropped]) = match at.address {
            Some(ip) => (destination(ip, at.protocol, at.port), [DESTINATIONS, REFUSED, DROPPED]),
            None => {
                (protocol_port(at.protocol, at.port), [NODE_PORTS, REFUSED_PORTS, DROPPED_PORTS])
            }
        };
        let Some(chain) = chain else { return self.add(refused, key, Data::Member) };
        if service.external_local && service.backends_on_node().is_empty() {
            self.add(dropped, key.clone(), Data::Member);
        }
        self.add(served, key, Data::Goto(chain));
        self.frontends.insert(at, service.backends.clone());
    }

    /// The chain for external clients: `chain_of_all`, or a separate one if
    /// `externalTrafficPolicy` is `Local`. `None` if connections are refused.
    fn external_chain(
        &mut self,
        key: &ServicePortKey,
        service: &VirtualService,
        chain_of_all: &str,
    ) -> Option<String> {
        if service.backends.is_empty() {
            return service.awaits_backend.then(|| chain_of_all.to_owned());
        }
        if !service.external_local {
            return Some(chain_of_all.to_owned());
        }
        let chain = format!("external-{key}");
        let body = ChainBody::External {
            chain_of_all: chain_of_all.to_owned(),
            local_backends: service.backends_on_node(),
            affinity: SessionAffinity::of(key, service),
        };
        self.chains.insert(chain.clone(), body);
        Some(chain)
    }

    /// The first chain of a load balancer: `next`, or one before it for the source ranges.
    fn admission_chain(
        &mut self,
        key: &ServicePortKey,
        service: &VirtualService,
        next: Option<String>,
    ) -> Option<String> {
        let Some(sources) = service.external.source_ranges.clone() else { return next };
        let chain = format!("balancer-{key}");
        self.chains.insert(chain.clone(), ChainBody::Admit { sources, next });
        Some(chain)
    }
}
