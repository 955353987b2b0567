//! NetworkPolicies, from the objects to the rules of a pod.
//!
//! A manager keeps the addresses of each distinct group of peers ([`PolicyIndex`]). It sends a node
//! all policies, and the sets that the node's pods need ([`PolicyFeed`]). The node compiles them
//! into flat rules for each pod ([`Policies::compile`]). [`explain`] judges one connection from the
//! objects alone, and tests compare the two.

mod compile;
pub mod explain;
mod feed;
mod index;
mod overlay;
mod parse;
mod pods;
mod proxy;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::core::v1::Pod;

pub use compile::{PodRules, RULES_MAX, Surroundings, gateway_set};
pub use feed::{PolicyChange, PolicyFeed};
pub use index::{PodSource, PolicyIndex};
pub use overlay::OverlayExceptions;
pub use proxy::ProxyBackends;

use crate::services::{ObjectMap, PortProtocol};
use parse::Policy;

/// The labels of a pod or namespace.
pub type Labels = BTreeMap<String, String>;
/// The name of a set. Managers and nodes derive the same one from a policy.
pub type SetName = Arc<str>;
/// The members of a set. Their port is 0, except in the sets of [`Ports::Set`].
pub type Members = OrdSet<SocketAddrV4>;

/// Policies with the sets that they name: all of them on a manager, and on a node those that it
/// needs. A missing set is empty. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Policies {
    all: ObjectMap<Policy>,
    sets: OrdMap<SetName, Members>,
}

/// Allows connections with some peers to some ports of the server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub peers: Peers,
    pub ports: Ports,
}

/// The clients of an ingress rule, or the servers of an egress rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peers {
    Any,
    Set(SetName),
    /// The first and the last address.
    Range(IpAddr, IpAddr),
}

/// Ports of a connection's server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    /// Also protocols without ports.
    Any,
    /// The first and the last port.
    Range(PortProtocol, u16, u16),
    /// A named port, whose number depends on the server: the set has addresses with ports.
    Set(PortProtocol, SetName),
}

impl Policies {
    /// Whether a policy may refuse connections to pods of this namespace.
    pub fn guards(&self, namespace: &str) -> bool {
        let from_first = self.all.range((namespace.to_owned(), String::new())..);
        let mut own = from_first.take_while(|((own, _), _)| own == namespace);
        own.any(|(_, policy)| policy.ingress.is_some())
    }

    /// Whether the set of policies is empty.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether both are known to have the same policies, whatever the sets have.
    pub fn has_same_policies(&self, other: &Self) -> bool {
        self.all.ptr_eq(&other.all)
    }

    /// The sets by name.
    pub fn sets(&self) -> &OrdMap<SetName, Members> {
        &self.sets
    }

    /// Whether a rule may have this pod among its peers. The labels of its namespace are unknown.
    pub fn may_name(&self, pod: &Pod) -> bool {
        let mut groups = self.all.values().flat_map(|policy| policy.groups.values());
        groups.any(|group| group.may_have(pod))
    }

    fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Policy>> {
        in_namespace(&self.all, namespace)
    }
}

/// The objects of one namespace.
fn in_namespace<'a, K>(
    objects: &'a ObjectMap<K>,
    namespace: &'a str,
) -> impl Iterator<Item = &'a Arc<K>> {
    let from_first = objects.range((namespace.to_owned(), String::new())..);
    from_first.take_while(move |((own, _), _)| own == namespace).map(|(_, object)| object)
}

#[cfg(test)]
mod tests;
