//! The chains and sets of the policies' table, and the transaction from one state to the next.
//!
//! Each packet is judged by its connection, once for each direction (→ is a jump):
//!
//! ```text
//! forward, input   accept unless the client is in egress-pods; → check-egress; drop
//! check-egress     accept what is in allowed-egress-N; egress-chains → egress-POD
//! egress-POD       the pod itself → allow-egress; → rules-N; count and drop
//! rules-N          each rule → allow-egress. Pods with the same rules share the chain
//! allow-egress     add client . server . protocol . port to allowed-egress-N, and accept
//! ```
//!
//! The chain `forward-ingress` does the same for servers. The sets `allowed-…` make the cost of a
//! packet independent of the number of rules. A transaction that may forbid something replaces them
//! by empty ones, so that established connections are judged again.

use super::{PolicyDirection, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable};
use crate::listeners::PROXY_UID;
use crate::nft::batch::{Hook, MapValues, NftBatch, SetSpec};
use crate::nft::element::{Data, ElementField, target};
use crate::nft::rule::ConnectionField::{self, Client, Port, Protocol, Server};
use crate::nft::rule::{KEY, RuleVerdict, RuleWriter, SetRef};
use crate::nft::{forward, guard};
use imbl::OrdSet;
use imbl::ordset::DiffItem;
use pontoon_ip_family::{IpFamily, Stack, octets};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

/// After the tables that reject packets, so that their clients get the error.
const PRIORITY: i32 = libc::NF_IP_PRI_FILTER + 1;
const HOOKS: [(PolicyDirection, Hook); 3] = [
    (PolicyDirection::Egress, Hook { priority: PRIORITY, ..forward::HOOK }),
    (PolicyDirection::Egress, Hook { priority: PRIORITY, ..guard::HOOK }),
    (
        PolicyDirection::Ingress,
        Hook { chain: "forward-ingress", priority: PRIORITY + 1, ..forward::HOOK },
    ),
];
/// Of all that the node itself sends to pods, only the proxy's packets are judged: whoever writes
/// an Ingress chooses where they go.
const OUTPUT: Hook =
    Hook { chain: "output", kind: "filter", number: libc::NF_INET_LOCAL_OUT, priority: PRIORITY };
const FROM_PROXY: &str = "proxy-ingress";
/// How long a verdict is remembered. A set has room for 65,535; more are judged for each packet.
const ALLOWED_SECONDS: u32 = 60;
const ALLOWED_KEY: [ConnectionField; 4] = [Client, Server, Protocol, Port];
const ADDRESS: &[ElementField] = &[ElementField::Address];

/// The name of a set, and whether its elements have ports.
type SetKey = (Arc<str>, bool);
type ChainKey = (PolicyDirection, Arc<[PolicyRule]>);

/// What the table in the kernel has. Chains and sets have numbers that are never used again.
#[derive(Debug)]
pub(super) struct PolicyProgram {
    stack: Stack,
    /// The number of each pod's chain of rules.
    pods: BTreeMap<(PolicyDirection, Ipv4Addr), u64>,
    chains: BTreeMap<ChainKey, u64>,
    sets: BTreeMap<SetKey, (u64, OrdSet<SocketAddrV4>)>,
    /// The number of the sets of allowed connections.
    allowed: u64,
    last_number: u64,
}

impl PolicyProgram {
    /// Adds the static part to an empty table.
    pub(super) fn new(stack: Stack, batch: &mut NftBatch) -> Self {
        for direction in PolicyDirection::BOTH {
            let chains = direction.chains();
            let sets =
                [(direction.pods(), MapValues::None), (chains.as_str(), MapValues::Verdicts)];
            for (name, values) in sets {
                batch.add_set(SetSpec { name, key: ADDRESS, values, timeout: None });
            }
            batch.add_chain(&direction.named("check"));
            batch.add_chain(&direction.named("allow"));
        }
        HOOKS.iter().for_each(|(_, hook)| batch.add_hook(*hook));
        batch.add_hook(OUTPUT);
        batch.add_chain(FROM_PROXY);
        batch.add_rule(OUTPUT.chain, |rule| {
            rule.if_sent_by(PROXY_UID).verdict(RuleVerdict::Jump(FROM_PROXY));
        });
        let chains = HOOKS.map(|(direction, hook)| (direction, hook.chain));
        for (direction, chain) in chains.into_iter().chain([(PolicyDirection::Ingress, FROM_PROXY)])
        {
            let pods = SetRef::Named(direction.pods());
            batch.add_rule(chain, |rule| {
                rule.connection(&[direction.pod()])
                    .if_not_member(pods, KEY)
                    .verdict(RuleVerdict::Accept);
            });
            batch.add_rule(chain, |rule| {
                rule.verdict(RuleVerdict::Jump(&direction.named("check")));
            });
            // Packets without a connection: invalid ones, and those that the host does not track.
            batch.add_rule(chain, |rule| {
                rule.address(direction.end(), KEY).if_member(pods, KEY).verdict(RuleVerdict::Drop);
            });
        }
        let (pods, chains, sets) = Default::default();
        let program = Self { stack, pods, chains, sets, allowed: 0, last_number: 0 };
        program.add_allowed_sets(batch);
        program
    }

    /// Adds the difference to the transaction.
    pub(super) fn update(&mut self, desired: &PolicyTable, batch: &mut NftBatch) {
        let old_chains = std::mem::take(&mut self.chains);
        let mut old_sets = std::mem::take(&mut self.sets);
        let (mut pods, mut may_forbid) = (BTreeMap::new(), false);
        for (&(direction, address), rules) in &desired.pods {
            let key = (direction, rules.clone());
            if let Some(number) = self.chains.get(&key) {
                pods.insert((direction, address), *number);
                continue;
            }
            for set in rules.iter().flat_map(sets_of) {
                if !self.sets.contains_key(&set) {
                    let members = desired.sets.get(&set.0).cloned().unwrap_or_default();
                    let old = old_sets.remove(&set);
                    may_forbid |= self.update_set(set, old, members, batch);
                }
            }
            let number = match old_chains.get(&key) {
                Some(number) => *number,
                None => self.add_rules(direction, rules, batch),
            };
            self.chains.insert(key, number);
            pods.insert((direction, address), number);
        }
        may_forbid |= self.update_pods(pods, batch);
        for (_, number) in old_chains.iter().filter(|(key, _)| !self.chains.contains_key(*key)) {
            batch.flush_chain(&rules_chain(*number));
            batch.delete_chain(&rules_chain(*number));
        }
        old_sets.values().for_each(|(number, _)| batch.delete_set(&peers_set(*number)));
        if may_forbid {
            for direction in PolicyDirection::BOTH {
                batch.flush_chain(&direction.named("check"));
                batch.flush_chain(&direction.named("allow"));
                batch.delete_set(&self.allowed_set(direction));
            }
            self.allowed = self.next_number();
            self.add_allowed_sets(batch);
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn allowed_set(&self, direction: PolicyDirection) -> String {
        format!("{}-{}", direction.named("allowed"), self.allowed)
    }

    /// Adds the sets of allowed connections, and the rules that use them.
    fn add_allowed_sets(&self, batch: &mut NftBatch) {
        use ElementField::Address;
        let key = &[Address, Address, ElementField::Protocol, ElementField::Port];
        for direction in PolicyDirection::BOTH {
            let (name, timeout) = (&self.allowed_set(direction), Some(ALLOWED_SECONDS));
            batch.add_set(SetSpec { name, key, values: MapValues::None, timeout });
            let (check, allow) = (direction.named("check"), direction.named("allow"));
            batch.add_rule(&check, |rule| {
                rule.connection(&ALLOWED_KEY)
                    .if_member(SetRef::Named(name), KEY)
                    .verdict(RuleVerdict::Accept);
            });
            batch.add_rule(&check, |rule| {
                rule.connection(&[direction.pod()]).vmap(SetRef::Named(&direction.chains()), KEY);
            });
            batch.add_rule(&allow, |rule| {
                rule.connection(&ALLOWED_KEY).add_to_set(name, ALLOWED_SECONDS);
            });
            // A rule of its own, because the one before ends if the set is full.
            batch.add_rule(&allow, |rule| {
                rule.verdict(RuleVerdict::Accept);
            });
        }
    }

    /// Creates a set or changes its elements. Returns whether it has lost any.
    fn update_set(
        &mut self,
        set: SetKey,
        old: Option<(u64, OrdSet<SocketAddrV4>)>,
        members: OrdSet<SocketAddrV4>,
        batch: &mut NftBatch,
    ) -> bool {
        let has_ports = set.1;
        let (number, old) = old.unwrap_or_else(|| {
            let number = self.next_number();
            let key =
                if has_ports { &[ElementField::Address, ElementField::Port] } else { ADDRESS };
            let name = &peers_set(number);
            batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: None });
            (number, OrdSet::new())
        });
        let element = |member: &SocketAddrV4| {
            let address = self.stack.address(*member.ip());
            if has_ports {
                target(SocketAddr::new(address, member.port()))
            } else {
                octets(address)
            }
        };
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        if !old.ptr_eq(&members) {
            for difference in old.diff(&members) {
                match difference {
                    DiffItem::Add(member) => added.push((element(member), Data::Member)),
                    DiffItem::Remove(member) => removed.push(element(member)),
                }
            }
            batch.delete_elements(&peers_set(number), &removed);
            batch.add_elements(&peers_set(number), &added);
        }
        self.sets.insert(set, (number, members));
        !removed.is_empty()
    }

    /// Adds a chain of rules, whose sets exist. Returns its number.
    fn add_rules(
        &mut self,
        direction: PolicyDirection,
        rules: &[PolicyRule],
        batch: &mut NftBatch,
    ) -> u64 {
        let number = self.next_number();
        let (chain, allow) = (rules_chain(number), direction.named("allow"));
        batch.add_chain(&chain);
        let is_of_family = |rule: &&PolicyRule| match rule.peers {
            PolicyPeers::Range(first, _) => IpFamily::of(first) == self.stack.family(),
            PolicyPeers::Any | PolicyPeers::Set(_) => true,
        };
        for one in rules.iter().filter(is_of_family) {
            batch.add_rule(&chain, |rule| {
                self.write_conditions(direction, one, rule);
                rule.verdict(RuleVerdict::Goto(&allow));
            });
        }
        number
    }

    fn write_conditions(
        &self,
        direction: PolicyDirection,
        PolicyRule { peers, ports }: &PolicyRule,
        rule: &mut RuleWriter<'_>,
    ) {
        let set = |name: &Arc<str>, has_ports| peers_set(self.sets[&(name.clone(), has_ports)].0);
        match ports {
            PolicyPorts::Any => {}
            PolicyPorts::Range(protocol, first, last) => {
                rule.if_connection_has(Protocol, &[*protocol], &[*protocol]);
                rule.if_connection_has(Port, &first.to_be_bytes(), &last.to_be_bytes());
            }
            PolicyPorts::Set(protocol, name) => {
                rule.if_connection_has(Protocol, &[*protocol], &[*protocol]);
                rule.connection(&[Server, Port]).if_member(SetRef::Named(&set(name, true)), KEY);
            }
        }
        let peer = if direction.pod() == Client { Server } else { Client };
        match peers {
            PolicyPeers::Any => {}
            PolicyPeers::Set(name) => {
                rule.connection(&[peer]).if_member(SetRef::Named(&set(name, false)), KEY);
            }
            PolicyPeers::Range(first, last) => {
                rule.if_connection_has(peer, &octets(*first), &octets(*last));
            }
        }
    }

    /// Gives each pod its chain of rules. Returns whether any had another one before.
    fn update_pods(
        &mut self,
        pods: BTreeMap<(PolicyDirection, Ipv4Addr), u64>,
        batch: &mut NftBatch,
    ) -> bool {
        let old = std::mem::replace(&mut self.pods, pods);
        for &(direction, address) in old.keys().filter(|pod| !self.pods.contains_key(*pod)) {
            let (chain, key) = (direction.chain_of(address), [octets(self.stack.address(address))]);
            batch.delete_elements(direction.pods(), &key);
            batch.delete_elements(&direction.chains(), &key);
            batch.flush_chain(&chain);
            batch.delete_chain(&chain);
        }
        for (pod, number) in self.pods.iter().filter(|(pod, new)| old.get(*pod) != Some(*new)) {
            let (direction, address) = *pod;
            let (chain, key) = (direction.chain_of(address), octets(self.stack.address(address)));
            if old.contains_key(pod) {
                batch.flush_chain(&chain);
            } else {
                batch.add_chain(&chain);
                batch.add_elements(direction.pods(), &[(key.clone(), Data::Member)]);
                let element = (key.clone(), Data::Goto(chain.clone()));
                batch.add_elements(&direction.chains(), &[element]);
            }
            batch.add_rule(&chain, |rule| {
                rule.if_connection_has(Client, &key, &key)
                    .if_connection_has(Server, &key, &key)
                    .verdict(RuleVerdict::Goto(&direction.named("allow")));
            });
            batch.add_rule(&chain, |rule| {
                rule.verdict(RuleVerdict::Jump(&rules_chain(*number)));
            });
            batch.add_rule(&chain, |rule| {
                rule.count().verdict(RuleVerdict::Drop);
            });
        }
        old.iter().any(|(pod, number)| self.pods.get(pod) != Some(number))
    }
}

impl PolicyDirection {
    fn word(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    fn named(self, prefix: &str) -> String {
        format!("{prefix}-{}", self.word())
    }

    /// The name of the map from a pod to its chain.
    fn chains(self) -> String {
        format!("{}-chains", self.word())
    }

    fn chain_of(self, pod: Ipv4Addr) -> String {
        format!("{}-{pod}", self.word())
    }

    /// The end of a connection that is the filtered pod.
    fn pod(self) -> ConnectionField {
        match self {
            Self::Ingress => Server,
            Self::Egress => Client,
        }
    }
}

fn rules_chain(number: u64) -> String {
    format!("rules-{number}")
}

fn peers_set(number: u64) -> String {
    format!("peers-{number}")
}

fn sets_of(rule: &PolicyRule) -> impl Iterator<Item = SetKey> {
    let peers = match &rule.peers {
        PolicyPeers::Set(name) => Some((name.clone(), false)),
        PolicyPeers::Any | PolicyPeers::Range(..) => None,
    };
    let ports = match &rule.ports {
        PolicyPorts::Set(_, name) => Some((name.clone(), true)),
        PolicyPorts::Any | PolicyPorts::Range(..) => None,
    };
    peers.into_iter().chain(ports)
}
