//! Compares two service tables, and compiles only the services and ports that differ to changes of
//! the nftables table. No I/O.

use super::element::{Data, address_pair};
use super::part::{ChainBody, Element, Part};
use super::schema::{HAIRPIN, POOL};
use super::shared::Placements;
use super::table::{HostPortForward, ServicePortKey, ServiceTable, TransportProtocol};
use crate::conntrack::{Frontend, Frontends};
use imbl::ordmap::DiffItem;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The service or port that an element or frontend belongs to. If several owners add the same
/// element, the first owner in this order determines its data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    KeptPort(TransportProtocol, u16),
    Service(Arc<ServicePortKey>),
    HostPort(HostPortForward),
}

impl Owner {
    /// The smallest value.
    const FIRST: Self = Self::KeptPort(TransportProtocol::Tcp, 0);
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeptPort(protocol, port) => write!(f, "port {port}/{protocol} of the host"),
            Self::Service(key) => write!(f, "service {key}"),
            Self::HostPort(HostPortForward { port, protocol, target, .. }) => {
                write!(f, "host port {port}/{protocol} to {target}")
            }
        }
    }
}

/// The table's elements and the frontends, by owner, since several services and ports may add the
/// same element or frontend. Chains and sets of clients always have a single owner.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TableProgram {
    elements: BTreeMap<(Element, Owner), Data>,
    frontends: BTreeMap<(Frontend, Owner), Vec<SocketAddr>>,
    placements: Placements,
    /// Whether the table has the chain and the maps of shared services.
    is_sharing: bool,
}

/// The changes to make to the kernel's table.
#[derive(Debug, Default)]
pub(super) struct Difference {
    /// Whether the table gets its first shared service.
    pub(super) starts_sharing: bool,
    /// Sets of clients, which rules update: name and timeout in seconds.
    pub(super) added_clients: BTreeSet<(String, u32)>,
    pub(super) removed_clients: BTreeSet<(String, u32)>,
    pub(super) added_chains: BTreeMap<String, ChainBody>,
    pub(super) changed_chains: BTreeMap<String, ChainBody>,
    pub(super) removed_chains: BTreeSet<String>,
    /// By set. An element with new data is removed and added.
    pub(super) removed_elements: BTreeMap<&'static str, Vec<Vec<u8>>>,
    pub(super) added_elements: BTreeMap<&'static str, Vec<(Vec<u8>, Data)>>,
    /// Services and ports that cannot be served, and why.
    pub(super) not_served: Vec<String>,
    /// The frontends that may have changed, before and after the change.
    pub(super) frontends: [Frontends; 2],
}

/// What an owner adds to the table, before and after the change.
struct PartReplacement {
    owner: Owner,
    old: Part,
    new: Part,
}

impl TableProgram {
    /// Updates the program from the state `before` to `after`, which has the same address ranges;
    /// returns the difference. The cost depends on the size of the difference. An empty program is
    /// that of a table without services and ports.
    pub(super) fn update(&mut self, before: &ServiceTable, after: &ServiceTable) -> Difference {
        let replacements = replacements(before, after, &mut self.placements);
        let starts_sharing = !self.is_sharing && self.placements.has_shared();
        self.is_sharing |= starts_sharing;

        let mut difference = Difference { starts_sharing, ..Difference::default() };
        let parts = || replacements.iter().flat_map(|one| [&one.old, &one.new]);
        let elements = parts().flat_map(|part| part.elements.keys().cloned());
        let elements: BTreeSet<Element> = elements.collect();
        let frontends = parts().flat_map(|part| part.frontends.keys().copied());
        let frontends: BTreeSet<Frontend> = frontends.collect();
        let old_data: Vec<_> = elements.iter().map(|element| self.data(element).cloned()).collect();
        difference.frontends[0] = self.backends(&frontends);
        for replacement in replacements {
            self.replace(replacement, &mut difference);
        }
        difference.frontends[1] = self.backends(&frontends);
        for (element, old) in elements.into_iter().zip(old_data) {
            self.compare(element, old.as_ref(), &mut difference);
        }
        difference
    }

    /// Replaces what an owner adds to the table.
    fn replace(
        &mut self,
        PartReplacement { owner, old, new }: PartReplacement,
        difference: &mut Difference,
    ) {
        for element in old.elements.into_keys() {
            self.elements.remove(&(element, owner.clone()));
        }
        for frontend in old.frontends.into_keys() {
            self.frontends.remove(&(frontend, owner.clone()));
        }
        let owned = |element| (element, owner.clone());
        self.elements.extend(new.elements.into_iter().map(|(key, data)| (owned(key), data)));
        let owned = |frontend| (frontend, owner.clone());
        self.frontends.extend(new.frontends.into_iter().map(|(key, to)| (owned(key), to)));
        difference.added_clients.extend(new.clients.difference(&old.clients).cloned());
        difference.removed_clients.extend(old.clients.difference(&new.clients).cloned());
        let removed = old.chains.keys().filter(|name| !new.chains.contains_key(*name));
        difference.removed_chains.extend(removed.cloned());
        for (name, body) in new.chains {
            match old.chains.get(&name) {
                None => drop(difference.added_chains.insert(name, body)),
                Some(old) if *old != body => drop(difference.changed_chains.insert(name, body)),
                Some(_) => {}
            }
        }
        difference.not_served.extend(new.problem.map(|problem| format!("{owner}: {problem}")));
    }

    /// Adds an element to the difference if its data has changed. Reports all owners but the first,
    /// which has the element.
    fn compare(&self, element: Element, old: Option<&Data>, difference: &mut Difference) {
        let set = element.0;
        // Several services and ports may lead to the same pod, or have the same address.
        if set != HAIRPIN && set != POOL {
            let other_owners = owners(&self.elements, &element).skip(1);
            difference.not_served.extend(other_owners.map(|(owner, _)| {
                format!("{owner}: its address or port is already in use ({set})")
            }));
        }
        let new = self.data(&element).cloned();
        if old == new.as_ref() {
            return;
        }
        if old.is_some() {
            difference.removed_elements.entry(set).or_default().push(element.1.clone());
        }
        if let Some(data) = new {
            difference.added_elements.entry(set).or_default().push((element.1, data));
        }
    }

    /// The data of an element, which is that of its first owner.
    fn data(&self, element: &Element) -> Option<&Data> {
        owners(&self.elements, element).next().map(|(_, data)| data)
    }

    /// The existing frontends among `frontends`, each with the backends of all its owners.
    fn backends(&self, frontends: &BTreeSet<Frontend>) -> Frontends {
        let mut existing = Frontends::new();
        for frontend in frontends {
            for (_, backends) in owners(&self.frontends, frontend) {
                existing.entry(*frontend).or_default().extend(backends);
            }
        }
        existing
    }

    /// Whether a service or host port has this frontend.
    pub(super) fn has_frontend(&self, frontend: &Frontend) -> bool {
        owners(&self.frontends, frontend).next().is_some()
    }

    /// Whether any service or host port leads to this address: each such address has an element for
    /// the pod's connections to itself.
    pub(super) fn has_backend(&self, address: IpAddr) -> bool {
        self.data(&(HAIRPIN, address_pair(address, address))).is_some()
    }
}

/// The owners of a key in their order, with their values.
fn owners<'m, K: Ord + Clone, V>(
    map: &'m BTreeMap<(K, Owner), V>,
    key: &K,
) -> impl Iterator<Item = (&'m Owner, &'m V)> {
    let entries = map.range((key.clone(), Owner::FIRST)..);
    entries
        .take_while(move |((entry_key, _), _)| entry_key == key)
        .map(|((_, owner), value)| (owner, value))
}

/// The services and ports that differ between two tables.
fn replacements(
    before: &ServiceTable,
    after: &ServiceTable,
    placements: &mut Placements,
) -> Vec<PartReplacement> {
    let services = before.services.diff(&after.services).map(|item| {
        let (key, old, new) = match item {
            DiffItem::Add(key, new) => (key, None, Some(new)),
            DiffItem::Update { old: (_, old), new: (key, new) } => (key, Some(old), Some(new)),
            DiffItem::Remove(key, old) => (key, Some(old), None),
        };
        let old = old.map(|old| Part::of_service(key, old, placements.remove(key, old)));
        let new = new
            .map(|new| Part::of_service(key, new, placements.add(key, new, after.round_robin_max)));
        PartReplacement {
            owner: Owner::Service(Arc::new(key.clone())),
            old: old.unwrap_or_default(),
            new: new.unwrap_or_default(),
        }
    });
    let host_port = |port: &HostPortForward| {
        (Owner::HostPort(port.clone()), Part::of_host_port(port, after.cluster_cidr))
    };
    let kept_port = |&(protocol, port): &(TransportProtocol, u16)| {
        (Owner::KeptPort(protocol, port), Part::of_kept_port(protocol, port))
    };
    let removed = before.host_ports.difference(&after.host_ports).map(host_port);
    let removed = removed.chain(before.kept_ports.difference(&after.kept_ports).map(kept_port));
    let added = after.host_ports.difference(&before.host_ports).map(host_port);
    let added = added.chain(after.kept_ports.difference(&before.kept_ports).map(kept_port));
    let removed = removed.map(|(owner, old)| PartReplacement { owner, old, new: Part::default() });
    let added = added.map(|(owner, new)| PartReplacement { owner, old: Part::default(), new });
    services.chain(removed).chain(added).collect()
}

#[cfg(test)]
mod tests {
    use super::{ChainBody, Data, Difference, Element, TableProgram};
    use crate::nft::schema::{DESTINATIONS, HAIRPIN, NODE_PORTS};
    use crate::nft::table::tests::{key, service, table};
    use crate::nft::table::{HostPortForward, ServiceTable, TransportProtocol, VirtualService};
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};
    use std::net::{IpAddr, SocketAddr};
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn a_conflicting_address_belongs_to_the_first_service_and_the_other_is_reported() {
        let [first, second] =
            ["10.244.1.2:80", "10.244.1.3:80"].map(|backend| service("10.96.0.1:80", &[backend]));
        let both = table([("a", first), ("b", second.clone())]);
        let mut program = TableProgram::default();
        let difference = program.update(&table([]), &both);
        assert_eq!(difference.added_elements[DESTINATIONS].len(), 1);
        assert_eq!(difference.not_served.len(), 1);
        assert!(difference.not_served[0].contains("default/b/80"), "{difference:?}");
        // The second gets it once the first is deleted.
        let difference = program.update(&both, &table([("b", second)]));
        let goto = Data::Goto("service-default/b/80".to_owned());
        assert_eq!(difference.added_elements[DESTINATIONS][0].1, goto);
        assert_eq!(difference.removed_elements[DESTINATIONS].len(), 1);
        assert!(difference.not_served.is_empty());
    }

    #[test]
    fn an_address_is_a_backend_until_no_service_leads_to_it() {
        let service = |frontend| service(frontend, &["10.244.1.2:80"]);
        let (first, second) = (service("10.96.0.1:80"), service("10.96.0.2:80"));
        let tables = [table([("a", first), ("b", second.clone())]), table([("b", second)])];
        let (mut program, mut before) = (TableProgram::default(), table([]));
        for (after, is_backend) in tables.into_iter().chain([table([])]).zip([true, true, false]) {
            program.update(&before, &after);
            assert_eq!(program.has_backend([10, 244, 1, 2].into()), is_backend, "{after:?}");
            assert!(!program.has_backend([10, 96, 0, 2].into()));
            before = after;
        }
    }

    #[test]
    fn a_node_port_can_belong_to_one_service_for_each_protocol() {
        let mut tcp = service("10.96.0.1:53", &["10.244.1.2:53"]);
        tcp.node_port = Some(30_053);
        let mut udp = service("10.96.0.2:53", &["10.244.1.3:53"]);
        (udp.node_port, udp.protocol) = (tcp.node_port, TransportProtocol::Udp);
        let both = table([("tcp", tcp), ("udp", udp)]);
        let difference = TableProgram::default().update(&table([]), &both);
        assert!(difference.not_served.is_empty(), "{difference:?}");
        let chains = difference.added_elements[NODE_PORTS].iter().map(|(_, data)| data.clone());
        let expected = ["tcp", "udp"].map(|name| Data::Goto(format!("service-default/{name}/80")));
        assert_eq!(chains.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_new_service_changes_nothing_of_the_others() {
        let services = (0..1000_u16).map(|number| {
            let [high, low] = number.to_be_bytes();
            let ip = IpAddr::from([10, 96, high, low]);
            let service = VirtualService { ip, ..service("10.96.0.0:80", &["10.244.1.2:80"]) };
            (key(&format!("s{number}")), Arc::new(service))
        });
        let before = ServiceTable { services: services.collect(), ..table([]) };
        let mut program = TableProgram::default();
        program.update(&table([]), &before);
        let mut after = before.clone();
        let new = service("10.97.0.1:80", &["10.244.1.2:80", "10.244.1.3:80"]);
        after.services.insert(key("new"), Arc::new(new));
        let difference = program.update(&before, &after);
        let added: Vec<_> = difference.added_elements.into_iter().collect();
        let [(HAIRPIN, pods), (DESTINATIONS, frontends)] = &added[..] else { panic!("{added:?}") };
        assert_eq!((pods.len(), frontends.len(), difference.added_chains.len()), (1, 1, 1));
        assert!(difference.changed_chains.is_empty() && difference.removed_elements.is_empty());
    }

    /// A simulated kernel, to which differences are applied.
    #[derive(Debug, Default, PartialEq)]
    struct SimulatedKernel {
        elements: BTreeMap<Element, Data>,
        chains: BTreeMap<String, ChainBody>,
        clients: BTreeSet<(String, u32)>,
    }

    impl SimulatedKernel {
        /// Fails where the kernel would: on adding an existing object, and on removing a missing
        /// one.
        fn apply(&mut self, difference: Difference) {
            for one in difference.removed_clients {
                assert!(self.clients.remove(&one), "{one:?}");
            }
            for one in difference.added_clients {
                assert!(self.clients.insert(one));
            }
            for name in difference.removed_chains {
                assert!(self.chains.remove(&name).is_some(), "{name}");
            }
            for (name, body) in difference.changed_chains {
                assert!(self.chains.insert(name, body).is_some());
            }
            for (name, body) in difference.added_chains {
                assert!(self.chains.insert(name, body).is_none());
            }
            for (set, keys) in difference.removed_elements {
                let mut elements = keys.into_iter().map(|key| self.elements.remove(&(set, key)));
                assert!(elements.all(|removed| removed.is_some()), "{set}");
            }
            for (set, elements) in difference.added_elements {
                for (key, data) in elements {
                    assert_eq!(self.elements.insert((set, key), data), None, "{set}");
                }
            }
        }
    }

    fn any_service() -> impl Strategy<Value = VirtualService> {
        // Few addresses and ports, so that services conflict.
        let backend = (2..6_u8, 80..82_u16)
            .prop_map(|(pod, port)| SocketAddr::new([10, 244, 1, pod].into(), port));
        let backends = prop::collection::btree_set(backend, 0..4);
        let flags = (any::<bool>(), any::<bool>(), any::<bool>(), 0..3_usize, any::<bool>());
        let seconds = prop::option::of(60..62_u64);
        (0..3_u8, prop::option::of(30_000..30_002_u16), backends, flags, seconds).prop_map(
            |(ip, node_port, backends, flags, seconds)| {
                let (udp, external_local, internal_local, local, keep_client_address) = flags;
                // The last address has services for all ports.
                let port = if ip == 2 { 0 } else { 80 };
                let backend = |one: SocketAddr| match port {
                    0 => SocketAddr::new(one.ip(), 0),
                    _ => one,
                };
                let backends: BTreeSet<_> = backends.into_iter().map(backend).collect();
                let backends: Vec<_> = backends.into_iter().collect();
                VirtualService {
                    ip: [10, 96, 0, ip].into(),
                    protocol: if udp { TransportProtocol::Udp } else { TransportProtocol::Tcp },
                    port,
                    node_port: node_port.filter(|_| port != 0),
                    local_backends: backends.iter().copied().take(local).collect(),
                    backends,
                    external_local,
                    internal_local,
                    awaits_backend: seconds == Some(60),
                    keep_client_address,
                    affinity: seconds.map(Duration::from_secs),
                    exclusive_addresses: None,
                    external: crate::ExternalAccess {
                        on_node: port != 0 && local == 1,
                        pool_address: (port != 0 && local == 2).then(|| [192, 0, 2, ip].into()),
                        source_ranges: seconds.map(|_| Vec::new()),
                        ..crate::ExternalAccess::default()
                    },
                }
            },
        )
    }

    fn any_host_port() -> impl Strategy<Value = HostPortForward> {
        (0..3_u8, 2..4_u8).prop_map(|(address, pod)| HostPortForward {
            host_ip: (address > 0).then(|| IpAddr::from([172, 30, 0, address])),
            protocol: TransportProtocol::Tcp,
            port: 30_000,
            target: SocketAddr::new([10, 244, 1, pod].into(), 80),
        })
    }

    proptest! {
        #[test]
        fn incremental_changes_give_the_same_result_as_compiling_the_last_table(
            changes in prop::collection::vec((0..4_usize, prop::option::of(any_service())), 1..20),
            ports in prop::collection::vec(prop::collection::btree_set(any_host_port(), 0..3), 20),
        ) {
            let mut current = table([]);
            let (mut program, mut kernel) = (TableProgram::default(), SimulatedKernel::default());
            for ((name, service), host_ports) in changes.into_iter().zip(ports) {
                let before = current.clone();
                let key = key(["a", "b", "c", "d"][name]);
                match service {
                    Some(service) => drop(current.services.insert(key, Arc::new(service))),
                    None => drop(current.services.remove(&key)),
                }
                current.kept_ports = host_ports.iter().map(|port| (port.protocol, port.port)).collect();
                current.host_ports = host_ports;
                kernel.apply(program.update(&before, &current));
            }
            let (mut new_program, mut new_kernel) =
                (TableProgram::default(), SimulatedKernel::default());
            new_kernel.apply(new_program.update(&table([]), &current));
            prop_assert_eq!(kernel, new_kernel);
            prop_assert_eq!(program, new_program);
        }
    }
}
