//! The pod guard: filters connections over the pod network from and to restricted pods.

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::element::{ElementField, destination};
use super::filter::{AddressKeys, FilterTable, SetMembers};
use super::kernel::{is_without_ipv6, with_lock};
use super::rule::ConnectionField::{Client, Port, Protocol, Server};
use super::rule::{KEY, PacketEnd, RuleVerdict, SetRef};
use super::table::TransportProtocol;
use super::{forward, guard, ports};
use crate::Result;
use crate::bridges::GROUP;
use imbl::OrdSet;
use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack, octets};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;

const INPUT: Hook = Hook { priority: libc::NF_IP_PRI_FILTER, ..guard::HOOK };
const DNS_PORT: u16 = 53;
/// The sets of [`PodGuardRules`].
const ISOLATED: &str = "isolated";
const INTERNAL: &str = "internal";
const NODES: &str = "nodes";
/// address . protocol . port of the DNS server.
const DNS: &str = "dns";
/// client . server . protocol . port of each [`PodLink`].
const LINKS: &str = "links";
/// The chain for connections from pods to isolated ones.
const TO_ISOLATED: &str = "to-isolated";

/// One pod's permission to connect to a TCP port of another, such as a standby's to its primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodLink {
    pub client: Ipv4Addr,
    pub server: Ipv4Addr,
    pub port: u16,
}

/// The restrictions of the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodGuardRules {
    /// These pods accept no connections from other pods. Nodes and clients outside of the cluster
    /// reach them, and so do pods by a node's address and a published port.
    pub isolated: BTreeSet<Ipv4Addr>,
    /// These pods can connect to the node's DNS server, and to nothing else.
    pub internal: BTreeSet<Ipv4Addr>,
    /// The exceptions to both. `None` keeps those that the kernel has.
    pub links: Option<BTreeSet<PodLink>>,
    /// The addresses from which nodes connect: for each node that on the underlay, and those of its
    /// VXLAN device and of its pods' bridge.
    pub nodes: OrdSet<Ipv4Addr>,
    /// The address range of all pods.
    pub cluster: Ipv4Net,
    /// That of Services.
    pub services: Ipv4Net,
    /// The DNS server of this node's pods, which is their gateway.
    pub dns: Ipv4Addr,
    /// With dual stack, all of this also holds for the derived addresses.
    pub ipv6: Option<Ipv6Prefix>,
}

/// The tables that refuse connections from and to restricted pods of this node. One filters packets
/// that the node forwards. The other one filters frames on the bridge, which a pod could send
/// directly to another pod. The tables are in the namespace in which this was created, whatever
/// thread calls it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PodGuard(Arc<Mutex<[PodGuardTables; 2]>>);

/// Those of one family.
#[derive(Debug)]
struct PodGuardTables {
    family: IpFamily,
    packets: FilterTable,
    frames: FilterTable,
    nodes: AddressKeys,
    /// The ranges in the present rules; `None` before the first call.
    ranges: Option<[IpNet; 2]>,
}

impl PodGuard {
    /// Opens the calling thread's namespace. The tables get this name (1 to 55 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str) -> Result<Self> {
        let [ipv4, ipv6] = IpFamily::BOTH.map(|family| PodGuardTables::new(family, table));
        Ok(Self(Arc::new(Mutex::new([ipv4?, ipv6?]))))
    }

    /// Sets the rules. Correct tables are not touched. Established connections continue. Without
    /// nftables' family `bridge` in the kernel, frames are not filtered.
    pub async fn set(&self, rules: PodGuardRules) -> Result<()> {
        with_lock(&self.0, "guard pods", move |both| {
            both.iter_mut().try_for_each(|tables| tables.sync(&rules))
        })
        .await
    }

    /// Deletes the tables; false if there were none.
    pub async fn remove(&self) -> Result<bool> {
        with_lock(&self.0, "stop guarding pods", |both| {
            let mut tables = both.iter_mut().flat_map(|one| [&mut one.packets, &mut one.frames]);
            tables.try_fold(false, |has_removed, table| Ok(table.remove()? || has_removed))
        })
        .await
    }
}

impl PodGuardTables {
    fn new(family: IpFamily, table: &str) -> Result<Self> {
        let packets = FilterTable::new(TableFamily::packets(family), table, forward::HOOK.chain)?;
        let frames = FilterTable::for_frames(family, table, ports::HOOK.chain)?;
        Ok(Self { family, packets, frames, nodes: AddressKeys::default(), ranges: None })
    }

    fn sync(&mut self, rules: &PodGuardRules) -> Result<()> {
        let Some(stack) = Stack::of(self.family, rules.ipv6) else { return Ok(()) };
        let ranges @ [cluster, services] =
            [rules.cluster, rules.services].map(|range| stack.range(range));
        if self.ranges.replace(ranges) != Some(ranges) {
            self.packets.force_replace();
            self.nodes = AddressKeys::default();
        }

        let keys = |addresses: &BTreeSet<Ipv4Addr>| {
            addresses.iter().map(|address| octets(stack.address(*address))).collect()
        };
        let dns = [TransportProtocol::Tcp, TransportProtocol::Udp]
            .map(|one| destination(stack.address(rules.dns), one, DNS_PORT));
        let pods = [(ISOLATED, keys(&rules.isolated)), (INTERNAL, keys(&rules.internal))];
        let pods = SetMembers::from(pods);
        let mut members = pods.clone();
        members.insert(NODES, self.nodes.update(stack, &rules.nodes));
        members.insert(DNS, dns.into_iter().collect());
        let links = match &rules.links {
            Some(links) => links.iter().map(|link| link_key(stack, link)).collect(),
            None if stack == Stack::Ipv4 => self.packets.keys(LINKS)?,
            None => OrdSet::new(),
        };
        members.insert(LINKS, links);

        let synced = self.packets.sync(members, |batch| add_packet_rules(batch, cluster, services));
        if is_without_ipv6(stack, &synced) {
            return Ok(());
        }
        synced?;

        match self.frames.sync(pods, add_frame_rules) {
            Err(error) if error.is_unsupported() => {
                tracing::debug!(%error, "frames between pods are not filtered");
                Ok(())
            }
            result => result,
        }
    }
}

fn link_key(stack: Stack, link: &PodLink) -> Vec<u8> {
    let server = destination(stack.address(link.server), TransportProtocol::Tcp, link.port);
    [octets(stack.address(link.client)), server].concat()
}

/// Adds the first rule of the chain for forwarded packets.
fn add_links(batch: &mut NftBatch) {
    use ElementField::Address;
    let key = &[Address, Address, ElementField::Protocol, ElementField::Port];
    batch.add_set(SetSpec { name: LINKS, key, values: MapValues::None, timeout: None });
    batch.add_rule(forward::HOOK.chain, |rule| {
        rule.if_new()
            .connection(&[Client, Server, Protocol, Port])
            .if_member(SetRef::Named(LINKS), KEY)
            .verdict(RuleVerdict::Accept);
    });
}

fn add_sets(batch: &mut NftBatch, names: &[&str]) {
    for &name in names {
        let key = &[ElementField::Address];
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: None });
    }
}

fn add_packet_rules(batch: &mut NftBatch, cluster: IpNet, services: IpNet) {
    add_sets(batch, &[ISOLATED, INTERNAL, NODES]);
    let key = &[ElementField::Address, ElementField::Protocol, ElementField::Port];
    batch.add_set(SetSpec { name: DNS, key, values: MapValues::None, timeout: None });
    batch.add_chain(TO_ISOLATED);
    let nodes = SetRef::Named(NODES);
    batch.add_rule(TO_ISOLATED, |rule| {
        rule.address(PacketEnd::Source, KEY).if_member(nodes, KEY).verdict(RuleVerdict::Accept);
    });
    // Accept connections by a published port.
    batch.add_rule(TO_ISOLATED, |rule| {
        rule.original_destination(KEY).if_member(nodes, KEY).verdict(RuleVerdict::Accept);
    });
    // The pod will see an address of this node.
    batch.add_rule(TO_ISOLATED, |rule| {
        rule.if_to_be_masqueraded().verdict(RuleVerdict::Accept);
    });
    batch.add_rule(TO_ISOLATED, |rule| {
        rule.reject();
    });
    batch.add_hook(forward::HOOK);
    add_links(batch);
    batch.add_rule(forward::HOOK.chain, |rule| {
        rule.if_new_or_invalid()
            .if_in(PacketEnd::Source, cluster)
            .address(PacketEnd::Destination, KEY)
            .if_member(SetRef::Named(ISOLATED), KEY)
            .verdict(RuleVerdict::Jump(TO_ISOLATED));
    });
    // On other nodes, members of bridges have an address of the pod range.
    for range in [cluster, services] {
        batch.add_rule(forward::HOOK.chain, |rule| {
            rule.if_new_or_invalid()
                .if_group(PacketEnd::Source, GROUP)
                .if_original_destination_in(range)
                .address(PacketEnd::Destination, KEY)
                .if_member(SetRef::Named(ISOLATED), KEY)
                .reject();
        });
    }
    let internal = SetRef::Named(INTERNAL);
    batch.add_rule(forward::HOOK.chain, |rule| {
        rule.if_new_or_invalid().address(PacketEnd::Source, KEY).if_member(internal, KEY).reject();
    });
    batch.add_hook(INPUT);
    // DNAT may have led the query to another port, on which the DNS server listens.
    batch.add_rule(INPUT.chain, |rule| {
        rule.if_new()
            .original_destination_port(KEY)
            .if_member(SetRef::Named(DNS), KEY)
            .verdict(RuleVerdict::Accept);
    });
    batch.add_rule(INPUT.chain, |rule| {
        rule.if_new_or_invalid()
            .address(PacketEnd::Source, KEY)
            .if_member(internal, KEY)
            .destination(KEY)
            .if_not_member(SetRef::Named(DNS), KEY)
            .reject();
    });
}

/// A pod has no route to others on its bridge except through the node. But with raw sockets it can
/// send them frames.
fn add_frame_rules(batch: &mut NftBatch) {
    add_sets(batch, &[ISOLATED, INTERNAL]);
    batch.add_hook(ports::HOOK);
    for (end, set) in [(PacketEnd::Destination, ISOLATED), (PacketEnd::Source, INTERNAL)] {
        batch.add_rule(ports::HOOK.chain, |rule| {
            rule.if_ip()
                .if_not_to_bridge()
                .address(end, KEY)
                .if_member(SetRef::Named(set), KEY)
                .verdict(RuleVerdict::Drop);
        });
    }
}
