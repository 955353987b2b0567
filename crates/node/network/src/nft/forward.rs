//! The forward guard, a filter for packets that a node forwards, from and to pods.

use super::batch::{Hook, MapValues, NftBatch, SetSpec, TableFamily};
use super::checked_vni;
use super::direct::DirectBorder;
use super::element::ElementField;
use super::filter::{FilterTable, SetMembers};
use super::kernel::with_lock;
use super::rule::{KEY, PacketEnd, RuleVerdict, RuleWriter, SetRef};
use crate::bridges::GROUP;
use crate::{HostForwarding, Result};
use ipnet::{IpNet, Ipv4Net};
use pontoon_ip_family::metadata::METADATA;
use pontoon_ip_family::{IpFamily, Ipv6Prefix, Stack};
use std::net::Ipv6Addr;
use std::sync::Arc;

use parking_lot::Mutex;

pub(super) const HOOK: Hook = Hook {
    chain: "forward",
    kind: "filter",
    number: libc::NF_INET_FORWARD,
    priority: libc::NF_IP_PRI_FILTER,
};
/// After NAT, and after the hooks of other programs.
const LEAVING: Hook =
    Hook { chain: "postrouting", number: libc::NF_INET_POST_ROUTING, priority: 300, ..HOOK };
/// The prefix of pods on a node where only bridges have IPv6. No packet has it (RFC 6666).
const NO_PODS: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0);
/// Some clouds, such as Azure, have their DNS server at the same address.
const DNS_PORT: u16 = 53;
/// The chain for connections that neither arrive nor leave by a device of the cluster.
const OTHERS: &str = "others";
/// Set of the links on which forwarding was enabled before there was a node.
const HOST_LINKS: &str = "host-links";
/// Set of link . link, with pairs of the same link only: see `isolate_networks`.
const SAME_LINK: &str = "same-link";
/// How long a link stays in `SAME_LINK` after its last packet.
const SAME_LINK_SECONDS: u32 = 60;

/// The settings of a node for forwarded packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardingSettings {
    /// The address range of all pods.
    pub cluster_cidr: Ipv4Net,
    /// The address range of all services.
    pub service_cidr: Ipv4Net,
    /// The devices by which the cluster's packets arrive: the pods' bridge and the VXLAN device.
    pub devices: Vec<String>,
    /// The overlay's device, UDP port and VNI.
    pub vxlan_device: String,
    pub vxlan_port: u16,
    pub vni: u32,
    /// Networks without nodes, to which pods may send on the overlay's port.
    pub vxlan_to: Vec<Ipv4Net>,
    /// Other networks that may connect to pods and services.
    pub from: Vec<Ipv4Net>,
    /// Whether pods may connect to the cloud's metadata service.
    pub metadata: bool,
}

/// The table that drops packets that a node must not forward:
/// - packets from pods to the overlay's port outside the cluster: once masqueraded, they would have
///   the address of a node, which other nodes accept;
/// - connections of pods to the cloud's metadata service, which are rejected;
/// - connections from outside the cluster to pods and services, except by a port of this node;
/// - all other forwarded packets, unless the host forwarded them before there was a node.
///
/// The peers of a [`DirectBorder`] are inside the cluster.
/// The members of [`crate::bridges`] count as pods, but reach pods only by IPv4.
///
/// It is in the namespace in which this was created, whatever thread calls it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ForwardGuard {
    forwarding: Arc<ForwardingSettings>,
    ipv4: Arc<Mutex<ForwardingState>>,
    ipv6: Arc<Mutex<ForwardingState>>,
    /// For IPv6 without a prefix. A daemon that does not know the prefix yet must not replace the
    /// other table.
    ipv6_bridges: Arc<Mutex<ForwardingState>>,
}

#[derive(Debug)]
struct ForwardingState {
    table: FilterTable,
    /// What the host forwards; `None` while there is to be no table.
    host: Option<(Stack, HostForwarding)>,
    direct: Option<DirectBorder>,
    written: Option<RuleVariant>,
}

/// What the rules depend on, besides the settings.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RuleVariant {
    stack: Stack,
    is_router: bool,
    direct: Option<DirectBorder>,
}

impl ForwardingState {
    fn sync(&mut self, forwarding: &ForwardingSettings) -> Result<()> {
        let Some((stack, host)) = &self.host else { return Ok(()) };
        let mut members = self.direct.as_ref().map_or_else(SetMembers::new, DirectBorder::members);
        if let HostForwarding::Links(links) = host {
            let links = links.iter().map(|link| link.to_ne_bytes().to_vec());
            members.insert(HOST_LINKS, links.collect());
        }

        let variant = RuleVariant {
            stack: *stack,
            is_router: *host == HostForwarding::All,
            direct: self.direct.as_ref().map(DirectBorder::without_peers),
        };
        if self.written.replace(variant.clone()).as_ref() != Some(&variant) {
            self.table.force_replace();
        }
        self.table.sync(members, |batch| add_rules(batch, &variant, forwarding))
    }
}

impl ForwardGuard {
    /// Opens the calling thread's namespace. The table gets this name (1 to 52 letters, digits,
    /// `-`, `_`).
    pub fn new(table: &str, forwarding: ForwardingSettings) -> Result<Self> {
        let open = |family, name: &str| {
            let table = FilterTable::new(TableFamily::packets(family), name, HOOK.chain);
            let state = |table| ForwardingState { table, host: None, direct: None, written: None };
            table.map(|table| Arc::new(Mutex::new(state(table))))
        };
        Ok(Self {
            forwarding: Arc::new(forwarding),
            ipv4: open(IpFamily::V4, table)?,
            ipv6: open(IpFamily::V6, table)?,
            ipv6_bridges: open(IpFamily::V6, &format!("{table}-bridges"))?,
        })
    }

    /// Begins with this border for direct routes.
    #[must_use]
    pub fn with_direct(self, border: Option<DirectBorder>) -> Self {
        self.ipv4.lock().direct = border;
        self
    }

    /// Changes the border for direct routes, atomically. Only [`Self::ensure`] creates the table.
    pub async fn set_direct(&self, border: Option<DirectBorder>) -> Result<()> {
        let forwarding = Arc::clone(&self.forwarding);
        with_lock(&self.ipv4, "admit the peers of direct routes", move |state| {
            state.direct = border;
            state.sync(&forwarding)
        })
        .await
    }

    /// Creates or updates the table. A correct one is not touched. `host` is the result of
    /// [`crate::Network::host_forwarding`].
    pub async fn ensure(&self, host: HostForwarding) -> Result<()> {
        self.ensure_in(&self.ipv4, Stack::Ipv4, host).await
    }

    /// The same for IPv6, with the result of [`crate::Network::host_ipv6_forwarding`].
    pub async fn ensure_ipv6(
        &self,
        prefix: Option<Ipv6Prefix>,
        host: HostForwarding,
    ) -> Result<()> {
        let Some(prefix) = prefix else {
            return self.ensure_in(&self.ipv6_bridges, Stack::Ipv6(NO_PODS.into()), host).await;
        };
        self.ensure_in(&self.ipv6, Stack::Ipv6(prefix), host).await?;
        remove(&self.ipv6_bridges).await.map(drop)
    }

    async fn ensure_in(
        &self,
        state: &Arc<Mutex<ForwardingState>>,
        stack: Stack,
        host: HostForwarding,
    ) -> Result<()> {
        let forwarding = Arc::clone(&self.forwarding);
        with_lock(state, "restrict what is forwarded", move |state| {
            state.host = Some((stack, host));
            state.sync(&forwarding)
        })
        .await
    }

    /// Deletes the tables; false if there were none.
    pub async fn remove(&self) -> Result<bool> {
        let had_ipv6 = remove(&self.ipv6).await? | remove(&self.ipv6_bridges).await?;
        Ok(remove(&self.ipv4).await? || had_ipv6)
    }
}

async fn remove(state: &Arc<Mutex<ForwardingState>>) -> Result<bool> {
    with_lock(state, "stop restricting what is forwarded", |state| {
        (state.host, state.direct) = (None, None);
        state.table.remove()
    })
    .await
}

fn add_rules(batch: &mut NftBatch, variant: &RuleVariant, forwarding: &ForwardingSettings) {
    let ForwardingSettings { cluster_cidr, service_cidr, devices, from, .. } = forwarding;
    let RuleVariant { stack, is_router, .. } = *variant;
    batch.add_hook(HOOK);
    checked_vni::add_check(batch, &forwarding.vxlan_device, forwarding.vni);
    if let Some(border) = &variant.direct {
        border.add_marks(batch, HOOK.chain, *cluster_cidr);
        border.add_nat_exemptions(batch, *cluster_cidr);
    }
    // Most packets end here. Of TCP, the other rules judge only new connections.
    batch.add_rule(HOOK.chain, |rule| {
        rule.if_tcp().if_established().verdict(RuleVerdict::Accept);
    });
    if let Some(border) = &variant.direct {
        border.add_admission(batch, HOOK.chain);
    }

    let from_pods = |rule: &mut RuleWriter<'_>| {
        rule.if_in(PacketEnd::Source, stack.range(*cluster_cidr));
    };
    let from_bridges = |rule: &mut RuleWriter<'_>| {
        rule.if_group(PacketEnd::Source, GROUP);
    };
    let sources: [&dyn Fn(&mut RuleWriter<'_>); 2] = [&from_pods, &from_bridges];
    for source in sources {
        restrict_outgoing(batch, stack, forwarding, source);
    }
    for network in from.iter().filter(|_| stack == Stack::Ipv4) {
        batch.add_rule(HOOK.chain, |rule| {
            rule.if_in(PacketEnd::Source, *network).verdict(RuleVerdict::Accept);
        });
    }
    // A connection to a port of this node had the node's address as its original destination.
    for range in [cluster_cidr, service_cidr] {
        batch.add_rule(HOOK.chain, |rule| {
            devices.iter().for_each(|device| {
                rule.if_not_device(PacketEnd::Source, device);
            });
            if stack == Stack::Ipv4 {
                rule.if_not_group(PacketEnd::Source, GROUP);
            }
            rule.if_new()
                .if_original_destination_in(stack.range(*range))
                .verdict(RuleVerdict::Drop);
        });
    }
    if !is_router {
        isolate_networks(batch, devices);
    }
    if stack != Stack::Ipv4 {
        keep_in_overlay(batch, stack.range(*cluster_cidr), devices);
    }
}

/// Drops packets for pods that the default route takes while their own is missing. They would leave
/// unencrypted. For IPv4, the tunnel's guard does that.
fn keep_in_overlay(batch: &mut NftBatch, pods: IpNet, devices: &[String]) {
    batch.add_hook(LEAVING);
    batch.add_rule(LEAVING.chain, |rule| {
        rule.if_in(PacketEnd::Destination, pods).if_not_device(PacketEnd::Destination, "lo");
        for device in devices {
            rule.if_not_device(PacketEnd::Destination, device);
        }
        rule.verdict(RuleVerdict::Drop);
    });
}

/// Drops VXLAN packets and rejects connections to the metadata service. `source` matches the
/// senders.
fn restrict_outgoing(
    batch: &mut NftBatch,
    stack: Stack,
    forwarding: &ForwardingSettings,
    source: &dyn Fn(&mut RuleWriter<'_>),
) {
    let ForwardingSettings { cluster_cidr, vxlan_port, vxlan_to, metadata, .. } = forwarding;
    // The overlay listens only on IPv4. This rule must not look at the VNI: with `UDP_SEGMENT`, the
    // packet is split into datagrams with any VNIs after it has passed.
    if stack == Stack::Ipv4 {
        batch.add_rule(HOOK.chain, |rule| {
            source(rule);
            rule.if_udp_to(*vxlan_port).if_not_in(PacketEnd::Destination, *cluster_cidr);
            for network in vxlan_to {
                rule.if_not_in(PacketEnd::Destination, *network);
            }
            rule.verdict(RuleVerdict::Drop);
        });
    }
    for address in
        METADATA.into_iter().filter(|one| !metadata && IpFamily::of(*one) == stack.family())
    {
        batch.add_rule(HOOK.chain, |rule| {
            source(rule);
            // Azure's load balancers probe node ports from there, and pods have to respond.
            rule.if_in(PacketEnd::Destination, address)
                .if_not_to_port(DNS_PORT)
                .if_new_or_invalid()
                .reject();
        });
    }
}

/// Drops connections from one network of the host to another, which are forwarded only because the
/// node has enabled forwarding.
fn isolate_networks(batch: &mut NftBatch, devices: &[String]) {
    let sets: [(_, &[ElementField], _); 2] = [
        (HOST_LINKS, &[ElementField::Interface], None),
        (SAME_LINK, &[ElementField::Interface, ElementField::Interface], Some(SAME_LINK_SECONDS)),
    ];
    for (name, key, timeout) in sets {
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout });
    }
    batch.add_chain(OTHERS);
    batch.add_rule(HOOK.chain, |rule| {
        for device in devices {
            rule.if_not_device(PacketEnd::Source, device)
                .if_not_device(PacketEnd::Destination, device);
        }
        rule.if_not_group(PacketEnd::Source, GROUP).if_not_group(PacketEnd::Destination, GROUP);
        // A node port may lead to a pod with host networking on another node.
        rule.if_no_dnat().if_new_or_invalid().verdict(RuleVerdict::Jump(OTHERS));
    });
    batch.add_rule(OTHERS, |rule| {
        rule.input_device(KEY)
            .if_member(SetRef::Named(HOST_LINKS), KEY)
            .verdict(RuleVerdict::Accept);
    });
    // With `br_netfilter`, frames between the ports of a bridge traverse this chain, too, with the
    // bridge as input and output device. No expression compares two devices, but a set can: it only
    // ever gets pairs of the same device.
    batch.add_rule(OTHERS, |rule| {
        rule.if_from_bridge()
            .device_pair(PacketEnd::Source, KEY)
            .add_to_set(SAME_LINK, SAME_LINK_SECONDS);
    });
    batch.add_rule(OTHERS, |rule| {
        rule.device_pair(PacketEnd::Destination, KEY)
            .if_member(SetRef::Named(SAME_LINK), KEY)
            .verdict(RuleVerdict::Accept);
    });
    batch.add_rule(OTHERS, |rule| {
        rule.verdict(RuleVerdict::Drop);
    });
}
