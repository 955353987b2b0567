//! The owners of hosts, as nodes find them among Ingresses, listeners and routes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pontoon_cache::Cache;
use pontoon_routes::claim::Claim;
use pontoon_routes::gateway::Point;
use pontoon_routes::table::ANY_HOST;

use crate::gateway_routes::Refusal;
use crate::ingress::owner_of;

/// Looks for the owner of each host once.
pub(super) struct Owners<'c> {
    cache: &'c Cache,
    found: BTreeMap<(String, Option<IpAddr>), Option<Claim>>,
}

impl<'c> Owners<'c> {
    pub(super) fn new(cache: &'c Cache) -> Self {
        Self { cache, found: BTreeMap::new() }
    }

    /// Why an object of this namespace cannot have the host of a point.
    pub(super) fn conflict(&mut self, namespace: &str, point: &Point) -> Option<Refusal> {
        let (host, address) = (&point.host, point.address);
        let find = || (host != ANY_HOST).then(|| owner_of(self.cache, host, address))?;
        let owner = self.found.entry((host.clone(), address)).or_insert_with(find).as_ref()?;
        let is_admitted = point.is_admitted(namespace, Some(owner));
        (!is_admitted).then(|| Refusal::new("HostnameConflict", owner.refusal(host)))
    }
}
