//! Allocates the addresses of the pool. The statuses of the Services are the only record of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::{Node, Service};
use pontoon_cache::Cache;
use pontoon_model::load_balancer::{AllowedAddresses, condition, is_of_ingress, status_addresses};

use super::request::{Request, granted, is_deferred, requested};
use super::{Refusal, describe, sharing, wants_pool};

/// Services get one of this many addresses at the start of the pool, unless they ask for another.
const SEARCHED_MAX: usize = 65_536;
/// The most Services that share one address.
const SHARERS_MAX: usize = 100;

/// The pool, and who has its addresses.
pub(super) struct Pool<'c> {
    allowed: &'c AllowedAddresses,
    /// The names of the nodes by their own addresses.
    nodes: BTreeMap<Ipv4Addr, &'c str>,
    /// The addresses that other controllers have assigned. They are never shared.
    foreign: BTreeMap<Ipv4Addr, &'c Service>,
    /// The Services at each address, starting with the one that got it first.
    owners: BTreeMap<Ipv4Addr, Vec<&'c Service>>,
    /// Addresses that Services ask for, and that others do not get by chance.
    requested: BTreeSet<Ipv4Addr>,
    /// The rest of the search for free addresses.
    unvisited: Box<dyn Iterator<Item = Ipv4Addr> + 'c>,
}

impl<'c> Pool<'c> {
    /// The `served` Services keep what they have, and so do the `others`, whose addresses
    /// another controller has written.
    pub(super) fn new(
        allowed: &'c AllowedAddresses,
        cache: &'c Cache,
        served: &[&'c Service],
        others: &[&'c Service],
    ) -> Self {
        let mut nodes = BTreeMap::new();
        for node in cache.list::<Node>(None) {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
            let addresses = addresses.filter_map(|one| one.address.parse::<Ipv4Addr>().ok());
            nodes.extend(addresses.map(|address| (address, name)));
        }
        let foreign =
            others.iter().flat_map(|other| status_addresses(other).map(|ip| (ip, *other)));
        let wishes = served.iter().filter_map(|service| requested(service, allowed)?.address());
        let unvisited = allowed.pool.iter().cloned().flatten().take(SEARCHED_MAX);
        let mut pool = Self {
            allowed,
            nodes,
            foreign: foreign.collect(),
            owners: BTreeMap::new(),
            requested: wishes.collect(),
            unvisited: Box::new(unvisited),
        };
        // If Services can no longer share an address, it stays with the one that got it first.
        // Otherwise an older Service could join an address, and then push its owner out.
        let mut by_tenure: Vec<&'c Service> = served.to_vec();
        by_tenure.sort_by_key(|service| condition(service).map(|it| it.last_transition_time.0));
        for service in by_tenure.into_iter().filter(|service| wants_pool(service, allowed)) {
            let request = requested(service, allowed);
            let is_wanted = |ip: &Ipv4Addr| request.is_none_or(|it| it.address() == Some(*ip));
            let kept = granted(service).filter(is_wanted);
            if let Some(address) = kept.filter(|ip| pool.obstacle(service, *ip).is_none()) {
                pool.assign(service, address);
            }
        }
        pool
    }

    /// The address that the Service asks for, or else the one that it has, or else one that it can
    /// share, or else a free one.
    pub(super) fn address_of(&mut self, service: &'c Service) -> Result<Ipv4Addr, Refusal> {
        let address = match requested(service, self.allowed) {
            Some(request) => self.check_request(service, request)?,
            None => {
                let kept = granted(service).filter(|ip| self.obstacle(service, *ip).is_none());
                let kept = kept.or_else(|| self.shareable(service));
                kept.or_else(|| self.next_free(service)).ok_or_else(|| Refusal {
                    reason: "PoolExhausted",
                    message: "the pool has no free address; add some to the setting \
                              load-balancer-pool"
                        .to_owned(),
                })?
            }
        };
        self.assign(service, address);
        Ok(address)
    }

    /// The Service that got this address first.
    pub(super) fn first_owner(&self, address: Ipv4Addr) -> Option<&'c Service> {
        self.owners.get(&address)?.first().copied()
    }

    fn assign(&mut self, service: &'c Service, address: Ipv4Addr) {
        let owners = self.owners.entry(address).or_default();
        if owners.iter().all(|owner| owner.metadata.uid != service.metadata.uid) {
            owners.push(service);
        }
    }

    fn check_request(&self, service: &Service, request: Request<'_>) -> Result<Ipv4Addr, Refusal> {
        let why = match request.address() {
            None => "is not an IPv4 address".to_owned(),
            Some(address) => match self.obstacle(service, address) {
                None => return Ok(address),
                Some(why) => why,
            },
        };
        let message = format!("{request} {why}; choose another, or remove it");
        Err(Refusal { reason: "AddressUnavailable", message })
    }

    /// An address of other Services that this Service may share.
    fn shareable(&self, service: &Service) -> Option<Ipv4Addr> {
        sharing::key(service)?;
        self.owners.keys().copied().find(|address| self.obstacle(service, *address).is_none())
    }

    fn next_free(&mut self, service: &Service) -> Option<Ipv4Addr> {
        loop {
            let address = self.unvisited.next()?;
            // In most networks, these are not addresses of hosts.
            let is_edge = matches!(address.octets()[3], 0 | 255);
            let is_wanted = self.requested.contains(&address);
            if !is_edge && !is_wanted && self.obstacle(service, address).is_none() {
                return Some(address);
            }
        }
    }

    /// Why the Service cannot have this address.
    fn obstacle(&self, service: &Service, address: Ipv4Addr) -> Option<String> {
        if let Some(node) = self.nodes.get(&address) {
            return Some(format!("is an address of the node {node}"));
        }
        if !self.allowed.is_of_pool(address) {
            let why = "is not in the setting load-balancer-pool, or is one of pods or Services";
            return Some(why.to_owned());
        }
        if self.allowed.ingress == Some(address) && !is_of_ingress(service) {
            return Some("is the setting ingress-address".to_owned());
        }
        if let Some(owner) = self.foreign.get(&address) {
            return Some(format!("is in use by {}", describe(owner)));
        }

        let mut others: Vec<&Service> = self.owners.get(&address)?.clone();
        others.retain(|owner| owner.metadata.uid != service.metadata.uid);
        let first = *others.first()?;
        let may_share = sharing::key(service).is_some()
            && (granted(service) == Some(address) || !is_deferred(service));
        if !may_share {
            return Some(format!("is in use by {}", describe(first)));
        }
        if others.len() >= SHARERS_MAX {
            return Some(format!("is already shared by {SHARERS_MAX} Services"));
        }
        others.into_iter().find_map(|owner| {
            let why = sharing::conflict(service, owner)?;
            Some(format!("is in use by {}, {why}", describe(owner)))
        })
    }
}
