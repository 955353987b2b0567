//! Checks whether the host's firewall drops pods' packets. An `accept` in our tables cannot
//! override a `drop` in another program's base chain, so the rules of those chains are evaluated
//! for the packets that pods need.

mod commands;
mod copy;
mod direct;
mod evaluate;
pub(crate) mod expression;
mod extension;
mod input_rules;
mod legacy;
mod missing;
mod opening_rules;
mod packet;
mod peer;
mod ports;
mod remedy;
mod table;

use crate::bridges::HostBridge;
use crate::netlink::{NetlinkFamily, NetlinkSocket};
use crate::rtnl::link;
use crate::{Netns, Result, TransportProtocol, network};
pub use commands::FirewallCommand;
use evaluate::{PacketEvaluator, Ruleset};
use expression::{Expression, FirewallVerdict};
pub(crate) use input_rules::FamilyRules;
pub use input_rules::InputRules;
use legacy::LegacyTable;
pub use missing::{Allowance, Certainty, FirewallRule, MissingRule, NodeDevices};
pub use opening_rules::OpenedDevices;
use packet::{DeviceIndexes, Packet};
pub use peer::{Opener, PortRulings, PortTraffic, Ruling};
use pontoon_ip_family::IpFamily;
pub use ports::{Connection, Prediction};
pub use remedy::Tool;
use remedy::{ChainLocation, TrafficKind};
use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;
use table::ForeignTable;
pub(crate) use table::element_keys;

/// An internet address, as the destination of simulated packets. Nothing is sent to it.
const INTERNET_HOST: Ipv4Addr = Ipv4Addr::new(1, 1, 1, 1);
/// The port of simulated clients.
const CLIENT_PORT: u16 = 40_000;
const INTERNET: &str = "traffic from pods to the internet";
const ACROSS_NODES: &str = "traffic between pods on different nodes";
const DNS: &str = "DNS queries of pods";

/// The traffic that the pods of a node need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredTraffic {
    /// The name of the pods' bridge.
    pub bridge: String,
    /// The bridge's address, which is the pods' DNS server.
    pub gateway: Ipv4Addr,
    /// The name of the VXLAN device.
    pub overlay: String,
    /// Its UDP port.
    pub overlay_port: u16,
    /// The tunnel's device. It is not checked, but the commands admit it, for echoes and relays.
    pub tunnel: Option<String>,
    /// This node's address.
    pub node: Ipv4Addr,
    /// The device that has this node's address, if it is known.
    pub underlay: Option<String>,
    /// The device of the default route, if there is one.
    pub uplink: Option<String>,
    /// The addresses of another node and of a pod there, if there is one.
    pub peer: Option<(Ipv4Addr, Ipv4Addr)>,
}

/// A chain of another program that drops pods' packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedTraffic {
    /// The table's family and name, such as `ip filter`.
    pub table: String,
    /// The chain that drops.
    pub chain: String,
    /// The kinds of traffic that it drops.
    pub what: Vec<&'static str>,
    /// The command that allows the traffic.
    pub command: String,
}

impl BlockedTraffic {
    /// What is dropped and where, without the command.
    #[must_use]
    pub fn cause(&self) -> String {
        let Self { table, chain, what, .. } = self;
        format!("the host's firewall drops {} (table {table}, chain {chain})", what.join(", "))
    }
}

impl fmt::Display for BlockedTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; to allow it, run: {}", self.cause(), self.command)
    }
}

/// The firewalls of the network namespace in which this was created, whatever thread calls it.
/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Firewall(Arc<HostFirewallInner>);

#[derive(Debug)]
struct HostFirewallInner {
    /// The prefix of our own tables' names.
    own_prefix: String,
    netns: Netns,
    socket: Mutex<NetlinkSocket>,
}

impl Firewall {
    /// Opens the calling thread's namespace. Tables whose names begin with `own_prefix` are
    /// skipped.
    pub fn new(own_prefix: &str) -> Result<Self> {
        let own_prefix = own_prefix.to_owned();
        let (netns, socket) =
            (Netns::current()?, Mutex::new(NetlinkSocket::open(NetlinkFamily::Netfilter)?));
        Ok(Self(Arc::new(HostFirewallInner { own_prefix, netns, socket })))
    }

    /// Whether this table (family and name, such as `ip filter`) has filter chains.
    pub async fn has(&self, table: &str) -> Result<bool> {
        let (inner, table) = (Arc::clone(&self.0), table.to_owned());
        network::blocking("look for a firewall's table", move || {
            let mut socket = inner.socket.lock();
            let chains = table::filter_chains(&mut socket)?;
            Ok(chains
                .iter()
                .any(|chain| format!("{} {}", chain.family_name(), chain.table) == table))
        })
        .await
    }

    /// Finds the chains that are certain to drop traffic that pods need. A rule that matches the
    /// pods' devices and drops is assumed to be intended, and not reported.
    pub async fn check(&self, needs: RequiredTraffic) -> Result<Vec<BlockedTraffic>> {
        let inner = Arc::clone(&self.0);
        network::blocking("check the host's firewall", move || inner.check(&needs)).await
    }

    /// The same for the members of one of the [`crate::bridges`], which only need forwarding.
    /// `uplink` is the device of the default route.
    pub async fn check_bridge(
        &self,
        bridge: &HostBridge,
        uplink: Option<String>,
    ) -> Result<Vec<BlockedTraffic>> {
        let needs = RequiredTraffic {
            bridge: bridge.name.clone(),
            gateway: bridge.address.addr(),
            overlay: bridge.name.clone(),
            overlay_port: 0,
            tunnel: None,
            node: bridge.address.addr(),
            underlay: None,
            uplink: uplink.filter(|_| !bridge.internal),
            peer: None,
        };
        let mut blocked = self.check(needs).await?;
        blocked.retain(|chain| chain.what != [DNS]);
        Ok(blocked)
    }
}

impl HostFirewallInner {
    fn check(&self, needs: &RequiredTraffic) -> Result<Vec<BlockedTraffic>> {
        let mut blocked = Vec::new();
        let indexes = self.netns.run_inside(|| device_indexes(needs))??;
        let traffic = SimulatedTraffic { needs, indexes };
        let mut socket = self.socket.lock();
        for chain in table::filter_chains(&mut socket)? {
            if chain.table.starts_with(&self.own_prefix) {
                continue;
            }
            let mut rules = ForeignTable::new(&mut socket, chain.family, &chain.table);
            let location = ChainLocation {
                family: chain.family_name(),
                table: &chain.table,
                chain: &chain.name,
            };
            let tool = Tool::of(location, &jump_targets(&mut rules, &chain.name)?);
            let (hook, drops_by_policy) = (chain.hook, chain.drops_by_policy);
            blocked.extend(check_chain(
                &mut rules,
                &traffic,
                location,
                hook,
                drops_by_policy,
                tool,
            )?);
        }
        drop(socket);
        if let Some(mut rules) = self.netns.run_inside(LegacyTable::read)?? {
            let tool = Tool::Legacy { has_docker: rules.has("DOCKER-USER") };
            // In iptables-legacy the policy is the chain's last rule.
            let drops_by_policy = false;
            for (chain, hook) in
                [("INPUT", libc::NF_INET_LOCAL_IN), ("FORWARD", libc::NF_INET_FORWARD)]
            {
                let location = ChainLocation { family: "ip", table: "filter", chain };
                blocked.extend(check_chain(
                    &mut rules,
                    &traffic,
                    location,
                    hook,
                    drops_by_policy,
                    tool,
                )?);
            }
        }
        Ok(blocked)
    }
}

/// What the simulated packets are made of.
struct SimulatedTraffic<'a> {
    needs: &'a RequiredTraffic,
    indexes: DeviceIndexes,
}

/// The indexes of the devices that the simulated packets pass, in the calling thread's namespace.
fn device_indexes(needs: &RequiredTraffic) -> Result<DeviceIndexes> {
    let mut socket = NetlinkSocket::open(NetlinkFamily::Route)?;
    let mut indexes = DeviceIndexes::new();
    let own = [&needs.bridge, &needs.overlay];
    for name in own.into_iter().chain(&needs.underlay).chain(&needs.uplink) {
        if let Some(details) = link::find(&mut socket, name)? {
            indexes.insert(name.clone(), details.link.index);
        }
    }
    Ok(indexes)
}

/// The chains to which this one jumps.
fn jump_targets(rules: &mut impl Ruleset, chain: &str) -> Result<Vec<String>> {
    let rules = rules.rules(chain)?;
    let to = |expression: &Expression| match expression {
        Expression::Verdict(FirewallVerdict::Jump(to)) => Some(to.clone()),
        _ => None,
    };
    Ok(rules.iter().flatten().filter_map(to).collect())
}

/// Evaluates a base chain for every simulated packet that passes its hook.
fn check_chain(
    rules: &mut impl Ruleset,
    traffic: &SimulatedTraffic<'_>,
    location: ChainLocation<'_>,
    hook: i32,
    drops_by_policy: bool,
    tool: Tool,
) -> Result<Vec<BlockedTraffic>> {
    let SimulatedTraffic { needs, indexes } = traffic;
    let own_devices = [needs.bridge.as_str(), needs.overlay.as_str()];
    let mut blocked: BTreeMap<TrafficKind, BlockedTraffic> = BTreeMap::new();
    let mut isolates_pods = false;
    for (kind, what, packet) in packets(needs, indexes) {
        let (packets_hook, _) = packet.hook();
        if packets_hook != hook {
            continue;
        }
        let outcomes = PacketEvaluator::new(rules, &packet, &own_devices)
            .evaluate(location.chain, drops_by_policy)?;
        if outcomes.passes {
            continue;
        }
        let Some(chain) = outcomes.dropped_by else { continue };
        // A firewall that allows traffic between pods (the packets before these) but not to the
        // internet is assumed to be intended.
        isolates_pods |= what == INTERNET && blocked.is_empty() && !packet.is_reply;
        if isolates_pods && what == INTERNET {
            continue;
        }
        let entry = blocked.entry(kind).or_insert_with(|| BlockedTraffic {
            table: format!("{} {}", location.family, location.table),
            chain,
            what: Vec::new(),
            command: remedy::command(tool, kind, needs, location),
        });
        if !entry.what.contains(&what) {
            entry.what.push(what);
        }
    }
    Ok(blocked.into_values().collect())
}

/// Simulated packets for each kind of traffic that pods need, with its description. Those between
/// pods of this node come first.
fn packets(
    needs: &RequiredTraffic,
    indexes: &DeviceIndexes,
) -> Vec<(TrafficKind, &'static str, Packet)> {
    let [a, b, c, d] = needs.gateway.octets();
    // The pods' addresses follow the gateway's.
    let pod = |number: u8| Ipv4Addr::new(a, b, c, d.wrapping_add(number));
    let packet =
        |input: &str, output: Option<&str>, source, destination, destination_port| Packet {
            family: IpFamily::V4,
            input: input.to_owned(),
            output: output.map(str::to_owned),
            indexes: indexes.clone(),
            source,
            destination,
            protocol: TransportProtocol::Tcp,
            source_port: CLIENT_PORT,
            destination_port,
            is_reply: false,
        };
    let bridge = needs.bridge.as_str();
    let between_pods = "traffic between pods";
    let mut simulated = vec![(
        TrafficKind::Forward,
        between_pods,
        packet(bridge, Some(bridge), pod(1), pod(2), 8080),
    )];
    let dns_query = packet(bridge, None, pod(1), needs.gateway, 53);
    let dns_query = Packet { protocol: TransportProtocol::Udp, ..dns_query };
    simulated.push((TrafficKind::Input, DNS, dns_query));
    if let Some(uplink) = needs.uplink.as_deref() {
        let request = packet(bridge, Some(uplink), pod(1), INTERNET_HOST, 443);
        let response = Packet {
            source_port: 443,
            is_reply: true,
            ..packet(uplink, Some(bridge), INTERNET_HOST, pod(1), CLIENT_PORT)
        };
        simulated.push((TrafficKind::Forward, INTERNET, request));
        simulated.push((TrafficKind::Forward, INTERNET, response));
    }
    if let Some((peer, peer_pod)) = needs.peer {
        let overlay = needs.overlay.as_str();
        let what = ACROSS_NODES;
        simulated.push((
            TrafficKind::Forward,
            what,
            packet(bridge, Some(overlay), pod(1), peer_pod, 8080),
        ));
        simulated.push((
            TrafficKind::Forward,
            what,
            packet(overlay, Some(bridge), peer_pod, pod(1), 8080),
        ));
        if let Some(underlay) = needs.underlay.as_deref() {
            let outer = packet(underlay, None, peer, needs.node, needs.overlay_port);
            simulated.push((
                TrafficKind::Overlay,
                what,
                Packet { protocol: TransportProtocol::Udp, ..outer },
            ));
        }
    }
    simulated
}
