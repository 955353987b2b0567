//! The names in networks. Each pod sees those of the networks that it has joined, so the answer to
//! a query depends on who asks.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_proto::rr::Name;
use imbl::OrdMap;
use ipnet::Ipv4Net;
use pontoon_dial::resolver::Upstream;
use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack};

use super::question::{Question, classify, lower_case};
use super::records::absolute_name;
use crate::services::ObjectKey;

/// What has a name. If a network has a name several times, the first kind in this order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameOwner {
    Service,
    ReadyPod,
    /// A pod that is not ready. As in Docker, it has its names from the beginning.
    UnreadyPod,
}

/// A name in lower case, the kind of its owner, and the owner's unique id.
type NameKey = (Box<str>, NameOwner, Box<str>);

/// The names in one network. Its maps are persistent, so copies are cheap.
#[derive(Clone, Debug, PartialEq)]
pub struct NetworkNames {
    /// The name of the network itself, for `NAME.NETWORK`.
    network: Box<str>,
    /// Its name in Docker, if that differs.
    docker_name: Option<Box<str>>,
    /// Its address range.
    subnet: Ipv4Net,
    /// Set if its members also have IPv6 addresses.
    ipv6: Option<Ipv6Prefix>,
    addresses: OrdMap<NameKey, Arc<[Ipv4Addr]>>,
    /// The names for PTR records, with their owners.
    names: OrdMap<Ipv4Addr, (Box<str>, Box<str>)>,
}

impl NetworkNames {
    /// No names in the network with this name, in lower case, and range.
    pub(crate) fn new(network: Box<str>, subnet: Ipv4Net) -> Self {
        let (addresses, names) = (OrdMap::new(), OrdMap::new());
        Self { network, docker_name: None, subnet, ipv6: None, addresses, names }
    }

    /// The names in a network without Services. Each member has an address and names, of which the
    /// first is that of the address.
    #[must_use]
    pub fn of_members<'m>(
        network: &str,
        subnet: Ipv4Net,
        members: impl Iterator<Item = (Ipv4Addr, &'m [String])>,
    ) -> Self {
        let mut all = Self::new(network.to_ascii_lowercase().into(), subnet);
        for (address, names) in members {
            let (owner, addresses) = (address.to_string(), Arc::from([address]));
            for name in names {
                all.insert(&name.to_ascii_lowercase(), NameOwner::ReadyPod, &owner, &addresses);
            }
            if let Some(name) = names.first() {
                all.insert_address(address, name, &owner);
            }
        }
        all
    }

    /// The same names, which also have the addresses behind this prefix.
    #[must_use]
    pub fn with_ipv6(self, ipv6: Option<Ipv6Prefix>) -> Self {
        Self { ipv6, ..self }
    }

    /// Sets the network's name in Docker, in lower case.
    pub(crate) fn set_docker_name(&mut self, name: Option<Box<str>>) {
        self.docker_name = name;
    }

    pub(crate) fn insert(
        &mut self,
        name: &str,
        kind: NameOwner,
        owner: &str,
        addresses: &Arc<[Ipv4Addr]>,
    ) {
        self.addresses.insert((name.into(), kind, owner.into()), Arc::clone(addresses));
    }

    pub(crate) fn remove(&mut self, name: &str, kind: NameOwner, owner: &str) {
        let key: NameKey = (name.into(), kind, owner.into());
        self.addresses.remove(&key);
    }

    /// Sets the name in the address's PTR record.
    pub(crate) fn insert_address(&mut self, address: Ipv4Addr, name: &str, owner: &str) {
        self.names.insert(address, (name.into(), owner.into()));
    }

    /// Removes the address's PTR record, unless it is already that of the next owner.
    pub(crate) fn remove_address(&mut self, address: Ipv4Addr, owner: &str) {
        if self.names.get(&address).is_some_and(|(_, current)| **current == *owner) {
            self.names.remove(&address);
        }
    }

    /// The addresses of `NAME` or `NAME.NETWORK`; `None` if the network has no such name.
    fn find(&self, name: &str) -> Option<Vec<IpAddr>> {
        self.addresses(name).or_else(|| {
            self.docker_name.iter().chain([&self.network]).find_map(|network| {
                self.addresses(name.strip_suffix(&**network)?.strip_suffix('.')?)
            })
        })
    }

    fn addresses(&self, name: &str) -> Option<Vec<IpAddr>> {
        let first: NameKey = (name.into(), NameOwner::Service, Box::default());
        let mut found = self.addresses.range(first..).take_while(|(key, _)| *key.0 == *name);
        let ((_, kind, _), addresses) = found.next()?;
        let mut all = addresses.to_vec();
        let same_kind = found.take_while(|(key, _)| key.1 == *kind);
        all.extend(same_kind.flat_map(|(_, addresses)| addresses.iter().copied()));
        all.sort_unstable();
        all.dedup();

        let stacks = IpFamily::BOTH.into_iter().filter_map(|family| Stack::of(family, self.ipv6));
        Some(stacks.flat_map(|stack| all.iter().map(move |one| stack.address(*one))).collect())
    }

    /// Finds the name of an address.
    fn reverse(&self, address: IpAddr) -> Option<NetworkLookup> {
        let IpAddr::V4(address) = self.ipv6.map_or(address, |prefix| prefix.origin(address)) else {
            return None;
        };
        let Some((name, _)) = self.names.get(&address) else {
            return self.subnet.contains(&address).then_some(NetworkLookup::NxDomain);
        };
        let network = self.docker_name.as_ref().unwrap_or(&self.network);
        absolute_name(&format!("{name}.{network}")).map(NetworkLookup::Name)
    }
}

/// The result of a lookup in the networks of a pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NetworkLookup {
    /// The name exists, with these addresses (perhaps none).
    Addresses(Vec<IpAddr>),
    /// The name of an address.
    Name(Name),
    /// An address of the network that no pod or Service has.
    NxDomain,
    /// The names of a network are not known yet, as just after a restart.
    Unknown,
}

/// A pod whose queries are answered in its own way.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DnsClient {
    /// Its namespace, whose names need no domain.
    pub namespace: String,
    /// The networks that it has joined. The first one that has a name answers.
    pub networks: Vec<ObjectKey>,
    /// Its own name servers for names that the node does not know. `None` means the node's.
    pub upstream: Option<Upstream>,
    /// Whether the server tries the cluster's search domains for it.
    pub searches: bool,
    /// Names that only this client has for others in its networks, in lower case: Docker's links.
    pub links: BTreeMap<String, String>,
    /// The stack whose services it finds first, since a shared network may have a name twice.
    pub stack: Option<String>,
}

/// The names in the networks of this node's pods, and which pod sees which of them. Copies are
/// cheap.
#[derive(Clone, Debug, Default)]
pub struct NetworkZones {
    networks: OrdMap<ObjectKey, NetworkNames>,
    /// By their addresses in the pod network.
    clients: OrdMap<Ipv4Addr, Arc<DnsClient>>,
}

impl NetworkZones {
    /// Replaces the names of a network, or removes them.
    pub fn set_network(&mut self, network: &ObjectKey, names: Option<NetworkNames>) {
        match names {
            Some(names) => drop(self.networks.insert(network.clone(), names)),
            None => drop(self.networks.remove(network)),
        }
    }

    /// Sets how the queries of the pod with this address are answered. `None` means: as for pods
    /// without additional networks.
    pub fn set_client(&mut self, address: Ipv4Addr, client: Option<DnsClient>) {
        match client {
            Some(client) => drop(self.clients.insert(address, Arc::new(client))),
            None => drop(self.clients.remove(&address)),
        }
    }

    /// The pod with this address, if its queries are answered in its own way.
    pub(super) fn client(&self, address: IpAddr) -> Option<Arc<DnsClient>> {
        let IpAddr::V4(address) = address else { return None };
        self.clients.get(&address).cloned()
    }

    /// Looks up a name in the client's networks. `domain` is the cluster's. Returns `None` if these
    /// do not have the name, so that the node's zone or an upstream server has to answer.
    pub(super) fn find(
        &self,
        client: &DnsClient,
        name: &Name,
        domain: &str,
    ) -> Option<NetworkLookup> {
        let text = lower_case(name)?;
        let mut networks = client.networks.iter().filter_map(|key| self.networks.get(key));
        let name = match classify(&text, domain) {
            Question::Reverse(address) => {
                return networks.find_map(|network| network.reverse(address));
            }
            // Resolvers append the first search domain, which is that of the pod's namespace.
            Question::InCluster(key) => {
                key.strip_suffix(client.namespace.as_str())?.strip_suffix('.')?
            }
            _ => text.as_str(),
        };
        let find = |name: &str| networks.clone().find_map(|network| network.find(name));
        let in_stack = || find(&format!("{}_{name}", client.stack.as_ref()?));
        let linked = client.links.get(name).and_then(|target| find(target));
        let found = linked.or_else(|| find(name).map(|any| in_stack().unwrap_or(any)));
        found.map(NetworkLookup::Addresses).or_else(|| {
            let is_missing = client.networks.iter().any(|key| !self.networks.contains_key(key));
            is_missing.then_some(NetworkLookup::Unknown)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(network: &str) -> ObjectKey {
        ("d".to_owned(), network.to_owned())
    }

    /// The names of the network `d/NAME` with the subnet `10.0.THIRD.0/24`, in which `db` is a
    /// Service with the address `10.0.THIRD.2`, and the pod `p` has the address `10.0.THIRD.3`.
    fn names(name: &str, third: u8) -> NetworkNames {
        let subnet = Ipv4Net::new(Ipv4Addr::new(10, 0, third, 0), 24).unwrap();
        let mut names = NetworkNames::new(name.into(), subnet);
        let address = |last| Ipv4Addr::new(10, 0, third, last);
        names.insert("db", NameOwner::Service, "d/db", &[address(2)].into());
        names.insert("p", NameOwner::ReadyPod, "u-1", &[address(3)].into());
        names.insert_address(address(3), "p", "u-1");
        names
    }

    fn zones() -> NetworkZones {
        let mut zones = NetworkZones::default();
        for (network, third) in [("front", 1), ("back", 2)] {
            zones.set_network(&key(network), Some(names(network, third)));
        }
        for (last, networks) in [(1, vec!["front"]), (2, vec!["back", "front"]), (3, vec![])] {
            let networks = networks.into_iter().map(key).collect();
            let client = DnsClient { namespace: "d".to_owned(), networks, ..DnsClient::default() };
            zones.set_client(Ipv4Addr::new(10, 244, 1, last), Some(client));
        }
        zones
    }

    /// What the pod with this last number in its address finds.
    fn find(zones: &NetworkZones, last: u8, name: &str) -> Option<NetworkLookup> {
        let client = zones.client([10, 244, 1, last].into())?;
        zones.find(&client, &Name::from_ascii(name).unwrap(), "cluster.local")
    }

    fn addresses(addresses: &[[u8; 4]]) -> Option<NetworkLookup> {
        let addresses = addresses.iter().copied().map(IpAddr::from).collect();
        Some(NetworkLookup::Addresses(addresses))
    }

    #[test]
    fn each_pod_sees_the_names_of_its_own_networks() {
        let zones = zones();
        for name in ["db.", "DB.", "db.d.svc.cluster.local.", "db.front."] {
            assert_eq!(find(&zones, 1, name), addresses(&[[10, 0, 1, 2]]), "{name}");
        }
        assert_eq!(find(&zones, 2, "db."), addresses(&[[10, 0, 2, 2]]), "the first network's");
        assert_eq!(find(&zones, 2, "db.front."), addresses(&[[10, 0, 1, 2]]));
        assert_eq!(find(&zones, 3, "db."), None, "a pod without networks");
        assert_eq!(find(&zones, 4, "db."), None, "an unknown client");
        for name in ["db.back.", "db.other.svc.cluster.local.", "other.", "."] {
            assert_eq!(find(&zones, 1, name), None, "{name}");
        }
    }

    #[test]
    fn a_link_only_hides_a_name_while_its_target_exists() {
        let name = Name::from_ascii("db.").unwrap();
        for (target, last) in [("p", 3), ("missing", 2)] {
            let links = [("db".to_owned(), target.to_owned())].into();
            let client = DnsClient { networks: vec![key("front")], links, ..DnsClient::default() };
            let found = zones().find(&client, &name, "cluster.local");
            assert_eq!(found, addresses(&[[10, 0, 1, last]]));
        }
    }

    #[test]
    fn a_name_is_not_looked_up_elsewhere_before_all_networks_are_known() {
        let mut zones = zones();
        zones.set_network(&key("back"), None);
        assert_eq!(find(&zones, 2, "db."), addresses(&[[10, 0, 1, 2]]));
        assert_eq!(find(&zones, 2, "other."), Some(NetworkLookup::Unknown));
        assert_eq!(find(&zones, 2, "db.other.svc.cluster.local."), None);
        assert_eq!(find(&zones, 1, "other."), None);
    }

    #[test]
    fn addresses_have_the_name_of_their_pod_and_network() {
        let zones = zones();
        let name = Name::from_ascii("p.front.").unwrap();
        assert_eq!(find(&zones, 1, "3.1.0.10.in-addr.arpa."), Some(NetworkLookup::Name(name)));
        assert_eq!(find(&zones, 1, "9.1.0.10.in-addr.arpa."), Some(NetworkLookup::NxDomain));
        assert_eq!(find(&zones, 1, "3.2.0.10.in-addr.arpa."), None, "another network");
    }

    #[test]
    fn services_come_before_pods_and_ready_pods_before_others() {
        let mut names = names("front", 1);
        let address = |last| -> Arc<[Ipv4Addr]> { Arc::from([Ipv4Addr::new(10, 0, 1, last)]) };
        names.insert("web", NameOwner::UnreadyPod, "u-1", &address(11));
        assert_eq!(names.find("web"), Some(vec![IpAddr::from([10, 0, 1, 11])]));
        for (last, owner) in [(13, "u-3"), (12, "u-2")] {
            names.insert("web", NameOwner::ReadyPod, owner, &address(last));
        }
        let ready = [12, 13].map(|last| IpAddr::from([10, 0, 1, last]));
        assert_eq!(names.find("web"), Some(ready.to_vec()));
        let none: Arc<[Ipv4Addr]> = Arc::default();
        names.insert("web", NameOwner::Service, "d/web", &none);
        assert_eq!(names.find("web"), Some(Vec::new()), "a headless Service without ready pods");
        names.remove("web", NameOwner::Service, "d/web");
        assert_eq!(names.find("web"), Some(ready.to_vec()));
    }
}
