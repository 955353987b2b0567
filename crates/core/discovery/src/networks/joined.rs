//! The content of one network: its members, Services and names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::objects::{NetworkMember, ServiceAttachment, lower_case, members};
use crate::dns::{NameOwner, NetworkNames};
use crate::services::{ObjectKey, ObjectMap, PortProtocol, ServiceEndpoints, is_ready, slice_port};

/// The content of a network that pods of this node have joined.
#[derive(Debug)]
pub struct JoinedNetwork {
    /// By the uid of the pod and the name of the EndpointSlice: while a pod moves from one slice to
    /// another, both may have it.
    members: BTreeMap<(String, String), Arc<NetworkMember>>,
    services: ObjectMap<NetworkService>,
    names: NetworkNames,
}

/// An EndpointSlice that a network has got or lost.
pub(super) struct SliceChange {
    name: String,
    slice: Arc<EndpointSlice>,
    is_added: bool,
}

impl SliceChange {
    pub(super) fn added(name: &str, slice: &Arc<EndpointSlice>) -> Self {
        Self { name: name.to_owned(), slice: slice.clone(), is_added: true }
    }

    pub(super) fn removed(name: &str, slice: &Arc<EndpointSlice>) -> Self {
        Self { name: name.to_owned(), slice: slice.clone(), is_added: false }
    }
}

impl JoinedNetwork {
    /// A network without members.
    pub(super) fn new((_, name): &ObjectKey, subnet: Ipv4Net) -> Self {
        let names = NetworkNames::new(lower_case(name), subnet);
        Self { members: BTreeMap::new(), services: ObjectMap::new(), names }
    }

    /// The addresses of all members, each with its node.
    pub fn members(&self) -> impl Iterator<Item = (Ipv4Addr, &str)> {
        let members = self.members.values();
        members.filter_map(|member| Some((member.address, member.node.as_deref()?)))
    }

    /// The Services in this network.
    pub fn services(&self) -> &ObjectMap<NetworkService> {
        &self.services
    }

    /// The names in this network.
    pub fn names(&self) -> &NetworkNames {
        &self.names
    }

    /// The member that is the pod with this uid.
    fn member(&self, uid: &str) -> Option<&Arc<NetworkMember>> {
        let first = (uid.to_owned(), String::new());
        let ((found, _), member) = self.members.range(first..).next()?;
        (found == uid).then_some(member)
    }

    /// Applies the changes in order. Returns the uids of the pods that have changed.
    pub(super) fn update_members(&mut self, changes: &[SliceChange]) -> BTreeSet<String> {
        let mut changed: BTreeMap<String, Option<Arc<NetworkMember>>> = BTreeMap::new();
        for SliceChange { name, slice, is_added } in changes {
            for (uid, member) in members(slice) {
                let old = self.member(&uid).cloned();
                changed.entry(uid.clone()).or_insert(old);
                let key = (uid, name.clone());
                if *is_added {
                    self.members.insert(key, Arc::new(member));
                } else {
                    self.members.remove(&key);
                }
            }
        }
        let any_member = self.members.values().next();
        self.names.set_docker_name(any_member.and_then(|member| member.network_name.clone()));
        changed.retain(|uid, old| self.member(uid) != old.as_ref());
        // All old names first: a new pod may have the name and the address of an old one.
        for (uid, old) in &changed {
            if let Some(old) = old {
                self.remove_names(uid, old);
            }
        }
        for uid in changed.keys() {
            if let Some(new) = self.member(uid).cloned() {
                self.add_names(uid, &new);
            }
        }
        changed.into_keys().collect()
    }

    fn add_names(&mut self, uid: &str, member: &NetworkMember) {
        let addresses: Arc<[Ipv4Addr]> = [member.address].into();
        for name in &member.names {
            self.names.insert(name, owner_kind(member), uid, &addresses);
        }
        if let Some(name) = member.names.first() {
            self.names.insert_address(member.address, name, uid);
        }
    }

    fn remove_names(&mut self, uid: &str, member: &NetworkMember) {
        for name in &member.names {
            self.names.remove(name, owner_kind(member), uid);
        }
        self.names.remove_address(member.address, uid);
    }

    /// The Services with endpoints for any of these pods.
    pub(super) fn services_of(&self, pods: &BTreeSet<String>) -> Vec<ObjectKey> {
        let has_any = |service: &NetworkService| pods.iter().any(|uid| service.pods.contains(uid));
        let services = self.services.iter().filter(|(_, service)| has_any(service));
        services.map(|(key, _)| key.clone()).collect()
    }

    /// Replaces a Service, or removes it. Returns whether that was a change.
    pub(super) fn set_service(
        &mut self,
        key: &ObjectKey,
        new: Option<Arc<NetworkService>>,
    ) -> bool {
        let old = self.services.get(key).cloned();
        if old == new {
            return false;
        }
        let owner = format!("{}/{}", key.0, key.1);
        if let Some(old) = old {
            for (name, _) in old.names() {
                self.names.remove(&name, NameOwner::Service, &owner);
            }
            if let Some(address) = old.address {
                self.names.remove_address(address, &owner);
            }
        }
        match new {
            Some(new) => {
                for (name, addresses) in new.names() {
                    self.names.insert(&name, NameOwner::Service, &owner, addresses);
                }
                if let (Some(address), Some(name)) = (new.address, new.names.first()) {
                    self.names.insert_address(address, name, &owner);
                }
                self.services.insert(key.clone(), new);
            }
            None => drop(self.services.remove(key)),
        }
        true
    }
}

/// The kind of the pod as the owner of its names.
fn owner_kind(member: &NetworkMember) -> NameOwner {
    if member.is_ready { NameOwner::ReadyPod } else { NameOwner::UnreadyPod }
}

/// A Service in a network. Its backends have their addresses there.
#[derive(Debug, PartialEq, Eq)]
pub struct NetworkService {
    /// Its virtual IP; `None` if it is headless.
    pub address: Option<Ipv4Addr>,
    /// The ports of the virtual IP.
    pub ports: Vec<NetworkServicePort>,
    /// `internalTrafficPolicy: Local`: only backends on the client's node are used.
    pub internal_local: bool,
    /// Whether its last ready pod is being replaced.
    pub awaits_successor: bool,
    /// How long a client keeps its backend, with `sessionAffinity: ClientIP`.
    pub affinity: Option<Duration>,
    /// [`ServiceEndpoints::exclusive_addresses`] in this network.
    pub exclusive_addresses: Option<BTreeSet<IpAddr>>,
    /// In lower case. The first one is that of the Service itself.
    names: Vec<Box<str>>,
    /// The addresses to which the names resolve: the virtual IP, or the ready pods.
    addresses: Arc<[Ipv4Addr]>,
    /// The addresses of the ready pods, to which `tasks.NAME` resolves.
    tasks: Arc<[Ipv4Addr]>,
    /// The uids of all its pods, which need not be in this network.
    pods: BTreeSet<String>,
}

/// A port of a Service's virtual IP.
#[derive(Debug, PartialEq, Eq)]
pub struct NetworkServicePort {
    /// Its name, or its number if it has none.
    pub name: String,
    pub protocol: PortProtocol,
    /// 0 means all ports and protocols without an entry of their own. As in Docker, Services need
    /// not declare the ports that they serve in a network. Its backends have the port 0, too: they
    /// get connections at the port that the client used.
    pub number: u16,
    pub backends: Vec<SocketAddrV4>,
    /// Those on this node.
    pub local_backends: Vec<SocketAddrV4>,
}

impl NetworkService {
    /// All names with their addresses.
    fn names(&self) -> impl Iterator<Item = (String, &Arc<[Ipv4Addr]>)> {
        self.names.iter().flat_map(|name| {
            [(name.to_string(), &self.addresses), (format!("tasks.{name}"), &self.tasks)]
        })
    }
}

/// A ready pod of a Service in a network.
struct ReadyMember<'a> {
    address: Ipv4Addr,
    is_local: bool,
    is_reachable: bool,
    /// The EndpointSlice that has its ports.
    slice: &'a EndpointSlice,
}

/// Translates a Service and its endpoints to a network, to which it has this attachment.
pub(super) fn network_service(
    network: &JoinedNetwork,
    attachment: &ServiceAttachment,
    endpoints: &ServiceEndpoints<'_>,
    node_name: &str,
) -> NetworkService {
    let (mut pods, mut ready) = (BTreeSet::new(), Vec::new());
    for slice in &endpoints.slices {
        for endpoint in slice.endpoints.iter().flatten() {
            let pod = endpoint.target_ref.as_ref().and_then(|target| target.uid.as_ref());
            let Some(uid) = pod else { continue };
            pods.insert(uid.clone());
            if let Some(member) = network.member(uid).filter(|_| is_ready(endpoint)) {
                let is_local = member.node.as_deref() == Some(node_name);
                let cut = endpoints.unreachable_node(endpoint);
                let is_reachable =
                    cut.is_none_or(|cut| attachment.is_encrypted && !cut.is_encrypted);
                ready.push(ReadyMember { address: member.address, is_local, is_reachable, slice });
            }
        }
    }
    let tasks: BTreeSet<Ipv4Addr> = ready.iter().map(|member| member.address).collect();
    let tasks: Arc<[Ipv4Addr]> = tasks.into_iter().collect();
    let listed = pods.iter().filter_map(|uid| Some(IpAddr::V4(network.member(uid)?.address)));
    let exclusive_addresses = endpoints.is_exclusive().then(|| listed.collect());
    let mut names = attachment.names.clone();
    names.extend(endpoints.container_names().iter().map(|name| lower_case(name)));
    NetworkService {
        address: attachment.address,
        ports: if attachment.address.is_some() { ports(endpoints, &ready) } else { Vec::new() },
        internal_local: endpoints.is_internal_local(),
        awaits_successor: endpoints.awaits_successor(),
        affinity: endpoints.affinity(),
        exclusive_addresses,
        names,
        addresses: attachment.address.map_or_else(|| tasks.clone(), |address| Arc::from([address])),
        tasks,
        pods,
    }
}

/// The declared ports of a virtual IP, and the one that means all others.
fn ports(endpoints: &ServiceEndpoints<'_>, ready: &[ReadyMember<'_>]) -> Vec<NetworkServicePort> {
    let spec = endpoints.service.spec.as_ref();
    let declared = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
    let declared = declared.filter_map(|port| {
        let number = u16::try_from(port.port).ok().filter(|&number| number != 0)?;
        let name = port.name.clone().filter(|name| !name.is_empty());
        let protocol = PortProtocol::parse(port.protocol.as_deref())?;
        let target = |slice: &EndpointSlice| slice_port(slice, port.name.as_deref(), protocol);
        Some(service_port(name, protocol, number, ready, target))
    });
    let others = service_port(None, PortProtocol::Tcp, 0, ready, |_| Some(0));
    declared.chain([others]).collect()
}

/// A port with the backends among the ready pods. `target` finds their port in an EndpointSlice.
fn service_port(
    name: Option<String>,
    protocol: PortProtocol,
    number: u16,
    ready: &[ReadyMember<'_>],
    target: impl Fn(&EndpointSlice) -> Option<u16>,
) -> NetworkServicePort {
    let backends = |is_included: fn(&ReadyMember<'_>) -> bool| -> Vec<SocketAddrV4> {
        let included = ready.iter().filter(|member| is_included(member));
        let backends: BTreeSet<_> = included
            .filter_map(|member| Some(SocketAddrV4::new(member.address, target(member.slice)?)))
            .collect();
        backends.into_iter().collect()
    };
    let reachable = backends(|member| member.is_reachable);
    NetworkServicePort {
        name: name.unwrap_or_else(|| number.to_string()),
        protocol,
        number,
        backends: if reachable.is_empty() { backends(|_| true) } else { reachable },
        local_backends: backends(|member| member.is_local),
    }
}
