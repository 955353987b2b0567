//! The table that applies the host's firewall where the kernel wouldn't. A connection to a published
//! port is forwarded, so it never passes the input rules. Those from containers pass them, but the
//! firewall is open for their devices. Both go through a [copy](InputRules) of these rules instead:
//!
//! ```text
//! prerouting, before NAT  → from-outside: accept unless a stranger connects to a published port
//!                         → the copy of a base chain, and its policy
//! input                   → from-containers: accept unless a container connects to a program
//!                         → the same copy
//! ```
//!
//! There is a pair of these base chains for each one of the host, since each must accept.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdSet;
use ipnet::IpNet;
use parking_lot::Mutex;
use pontoon_ip_family::{IpFamily, octets};

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{ElementField, destination, protocol_port};
use super::filter::{FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};
use super::table::{NodePort, TransportProtocol};
use crate::Result;
use crate::bridges::GROUP;
use crate::firewall::InputRules;

/// This chain always has rules.
pub(super) const FROM_OUTSIDE: &str = "from-outside";
const TO_PUBLISHED: &str = "to-published";
const FROM_CONTAINERS: &str = "from-containers";
const TO_HOST: &str = "to-host";
/// The addresses of all nodes.
const NODES: &str = "nodes";
/// protocol . port: see [`AdmissionRules::only_ports`].
const ONLY_PORTS: &str = "only-ports";

/// After conntrack and the host's marks. The later chains follow, and all come before NAT.
const PREROUTING: Hook =
    Hook { chain: "prerouting", kind: "filter", number: libc::NF_INET_PRE_ROUTING, priority: -140 };
/// After the host's own chains, and after Services without backends have refused.
const INPUT: Hook =
    Hook { chain: "input", kind: "filter", number: libc::NF_INET_LOCAL_IN, priority: 200 };
const PRIORITY_STEPS: usize = 30;

const PORT: &[ElementField] = &[ElementField::Protocol, ElementField::Port];
const ADDRESS_PORT: &[ElementField] =
    &[ElementField::Address, ElementField::Protocol, ElementField::Port];

/// Ports that become known together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortGroup {
    /// The published ports of Services and pods.
    Services,
    /// Those of the members of bridges.
    Containers,
    /// The daemon's ports, which containers may use. The same goes for the next two.
    Daemon,
    Proxy,
    /// The ports that pods in the host's network declare.
    HostPods,
}

impl PortGroup {
    const PUBLISHED: [Self; 2] = [Self::Services, Self::Containers];
    const OF_HOST: [Self; 3] = [Self::Daemon, Self::Proxy, Self::HostPods];

    /// The sets for its ports at all addresses, and for those at one.
    fn sets(self) -> [&'static str; 2] {
        match self {
            Self::Services => ["service-ports", "service-ports-at"],
            Self::Containers => ["container-ports", "container-ports-at"],
            Self::Daemon => ["daemon-ports", "daemon-ports-at"],
            Self::Proxy => ["proxy-ports", "proxy-ports-at"],
            Self::HostPods => ["host-pod-ports", "host-pod-ports-at"],
        }
    }
}

/// A port that is open whatever the firewall says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenPort {
    pub protocol: TransportProtocol,
    pub port: u16,
    /// `None` for all clients.
    pub source: Option<IpNet>,
}

/// What the rules of the table depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdmissionRules {
    pub firewall: Arc<InputRules>,
    /// If the copy is out of date: the published ports to which it still applies. Others are closed.
    pub only_ports: Option<BTreeSet<(TransportProtocol, u16)>>,
    /// The devices by which pods' packets arrive. Members of bridges count as pods.
    pub pod_devices: Vec<String>,
    /// The device by which other nodes' encrypted packets arrive.
    pub tunnel: String,
    pub open_published: Vec<OpenPort>,
    /// The ports of the host that containers may use.
    pub open_on_host: Vec<OpenPort>,
}

/// The elements of the table's sets. What is missing here stays as an earlier daemon has left it.
#[derive(Debug, Clone, Default)]
pub struct AdmissionSets {
    pub ports: BTreeMap<PortGroup, BTreeSet<NodePort>>,
    /// The addresses of the nodes, which may use all published ports.
    pub nodes: Option<OrdSet<IpAddr>>,
}

/// The table for one IP version, in the namespace in which this was created. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AdmissionGuard(Arc<Mutex<AdmissionTable>>);

#[derive(Debug)]
struct AdmissionTable {
    family: IpFamily,
    table: FilterTable,
    written: Option<Arc<AdmissionRules>>,
    /// The last known elements of each set.
    members: SetMembers,
}

impl AdmissionGuard {
    /// Opens the calling thread's namespace. The table gets this name (1 to 60 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str, family: IpFamily) -> Result<Self> {
        let table = FilterTable::new(TableFamily::packets(family), table, FROM_OUTSIDE)?;
        let table = AdmissionTable { family, table, written: None, members: SetMembers::new() };
        Ok(Self(Arc::new(Mutex::new(table))))
    }

    /// Writes the table atomically, or deletes it if the firewall drops nothing. A correct table is
    /// not touched, and neither is any after an error.
    pub async fn set(&self, rules: Arc<AdmissionRules>, sets: AdmissionSets) -> Result<()> {
        with_lock(&self.0, "apply the host's firewall", move |table| table.set(&rules, &sets)).await
    }

    /// Deletes the tables with this name from the calling thread's namespace. Blocking.
    pub fn remove_tables(table: &str) -> Result<()> {
        let remove = |family| Self::new(table, family)?.0.lock().remove().map(drop);
        IpFamily::BOTH.into_iter().try_for_each(remove)
    }

    /// Deletes the table; false if there was none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.0, "stop applying the host's firewall", AdmissionTable::remove).await
    }
}

impl AdmissionTable {
    fn set(&mut self, rules: &Arc<AdmissionRules>, sets: &AdmissionSets) -> Result<()> {
        let family = self.family;
        if rules.firewall.of(family).entries.is_empty() {
            return self.remove().map(drop);
        }
        self.members.extend(members(family, rules, sets));
        for (set, _) in all_sets() {
            if !self.members.contains_key(set) {
                let keys = self.table.keys(set)?;
                self.members.insert(set, keys);
            }
        }
        if self.written.replace(rules.clone()).as_ref() != Some(rules) {
            self.table.force_replace();
        }
        self.table.sync(self.members.clone(), |batch| add_rules(batch, family, rules))
    }

    fn remove(&mut self) -> Result<bool> {
        self.members.clear();
        self.table.remove()
    }
}

fn all_sets() -> impl Iterator<Item = (&'static str, &'static [ElementField])> {
    let groups = PortGroup::PUBLISHED.into_iter().chain(PortGroup::OF_HOST);
    let of_groups = groups.flat_map(|group| group.sets().into_iter().zip([PORT, ADDRESS_PORT]));
    of_groups.chain([(NODES, &[ElementField::Address][..]), (ONLY_PORTS, PORT)])
}

fn members(family: IpFamily, rules: &AdmissionRules, sets: &AdmissionSets) -> SetMembers {
    let is_in_family = |address: &IpAddr| IpFamily::of(*address) == family;
    let mut members = SetMembers::new();
    for (group, ports) in &sets.ports {
        let at_all = ports.iter().filter(|one| one.address.is_none());
        let at_one = ports.iter().filter_map(|one| {
            Some(destination(one.address.filter(is_in_family)?, one.protocol, one.port))
        });
        let [all, one] = group.sets();
        members.insert(all, at_all.map(|one| protocol_port(one.protocol, one.port)).collect());
        members.insert(one, at_one.collect());
    }
    if let Some(nodes) = &sets.nodes {
        members.insert(NODES, nodes.iter().copied().filter(is_in_family).map(octets).collect());
    }
    let only_ports = rules.only_ports.iter().flatten();
    members.insert(ONLY_PORTS, only_ports.map(|one| protocol_port(one.0, one.1)).collect());
    members
}

fn add_rules(batch: &mut NftBatch, family: IpFamily, rules: &AdmissionRules) {
    let firewall = rules.firewall.of(family);
    for (name, key) in all_sets() {
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: None });
    }
    for chain in [FROM_OUTSIDE, TO_PUBLISHED, FROM_CONTAINERS, TO_HOST] {
        batch.add_chain(chain);
    }
    batch.add_copy(firewall);
    select_strangers(batch, family, rules);
    select_containers(batch, family, rules);

    for (index, entry) in firewall.entries.iter().enumerate() {
        for (hook, selection) in [(PREROUTING, FROM_OUTSIDE), (INPUT, FROM_CONTAINERS)] {
            let chain = format!("{}-{}", hook.chain, entry.name);
            let priority = hook.priority + index.min(PRIORITY_STEPS) as i32;
            batch.add_named_hook(&chain, Hook { priority, ..hook });
            batch.add_rule(&chain, |rule| {
                rule.if_established_or_related().verdict(RuleVerdict::Accept);
            });
            let policy = entry.drops_by_policy.then_some(RuleVerdict::Drop);
            let jumps = [RuleVerdict::Jump(selection), RuleVerdict::Jump(&entry.name)];
            for verdict in jumps.into_iter().chain(policy) {
                batch.add_rule(&chain, |rule| {
                    rule.verdict(verdict);
                });
            }
        }
    }
}

/// Only connections from outside of the cluster to published ports return from [`FROM_OUTSIDE`].
fn select_strangers(batch: &mut NftBatch, family: IpFamily, rules: &AdmissionRules) {
    let to_published = RuleVerdict::Goto(TO_PUBLISHED);
    for [all, one] in PortGroup::PUBLISHED.map(PortGroup::sets) {
        batch.add_rule(FROM_OUTSIDE, |rule| {
            rule.protocol_port(KEY).if_member(SetRef::Named(all), KEY);
            rule.if_local_address(PacketEnd::Destination).verdict(to_published);
        });
        batch.add_rule(FROM_OUTSIDE, |rule| {
            rule.destination(KEY).if_member(SetRef::Named(one), KEY).verdict(to_published);
        });
    }
    batch.add_rule(FROM_OUTSIDE, |rule| {
        rule.verdict(RuleVerdict::Accept);
    });

    let devices = rules.pod_devices.iter().map(String::as_str);
    for device in devices.chain([rules.tunnel.as_str(), "lo"]) {
        batch.add_rule(TO_PUBLISHED, |rule| {
            rule.if_device(PacketEnd::Source, device).verdict(RuleVerdict::Accept);
        });
    }
    batch.add_rule(TO_PUBLISHED, |rule| {
        rule.if_group(PacketEnd::Source, GROUP).verdict(RuleVerdict::Accept);
    });
    batch.add_rule(TO_PUBLISHED, |rule| {
        rule.address(PacketEnd::Source, KEY).if_member(SetRef::Named(NODES), KEY);
        rule.verdict(RuleVerdict::Accept);
    });
    accept_ports(batch, family, TO_PUBLISHED, &rules.open_published);
    if rules.only_ports.is_some() {
        batch.add_rule(TO_PUBLISHED, |rule| {
            rule.protocol_port(KEY).if_not_member(SetRef::Named(ONLY_PORTS), KEY);
            rule.verdict(RuleVerdict::Drop);
        });
    }
}

/// Only connections from containers to the host's programs return from [`FROM_CONTAINERS`].
fn select_containers(batch: &mut NftBatch, family: IpFamily, rules: &AdmissionRules) {
    let to_host = RuleVerdict::Goto(TO_HOST);
    for device in &rules.pod_devices {
        batch.add_rule(FROM_CONTAINERS, |rule| {
            rule.if_device(PacketEnd::Source, device).verdict(to_host);
        });
    }
    batch.add_rule(FROM_CONTAINERS, |rule| {
        rule.if_group(PacketEnd::Source, GROUP).verdict(to_host);
    });
    if family == IpFamily::V4 {
        batch.add_rule(FROM_CONTAINERS, |rule| {
            rule.if_device(PacketEnd::Source, &rules.tunnel).if_stamped().verdict(to_host);
        });
    }
    batch.add_rule(FROM_CONTAINERS, |rule| {
        rule.verdict(RuleVerdict::Accept);
    });

    batch.add_rule(TO_HOST, |rule| {
        rule.if_icmp().verdict(RuleVerdict::Accept);
    });
    for [all, one] in PortGroup::OF_HOST.map(PortGroup::sets) {
        batch.add_rule(TO_HOST, |rule| {
            rule.protocol_port(KEY).if_member(SetRef::Named(all), KEY).verdict(RuleVerdict::Accept);
        });
        batch.add_rule(TO_HOST, |rule| {
            rule.destination(KEY).if_member(SetRef::Named(one), KEY).verdict(RuleVerdict::Accept);
        });
    }
    accept_ports(batch, family, TO_HOST, &rules.open_on_host);
}

fn accept_ports(batch: &mut NftBatch, family: IpFamily, chain: &str, ports: &[OpenPort]) {
    let applies = |open: &&OpenPort| open.source.is_none_or(|it| IpFamily::of(it.addr()) == family);
    for open in ports.iter().filter(applies) {
        batch.add_rule(chain, |rule| {
            rule.if_to_port(open.protocol, open.port);
            if let Some(source) = open.source {
                rule.if_in(PacketEnd::Source, source);
            }
            rule.verdict(RuleVerdict::Accept);
        });
    }
}
