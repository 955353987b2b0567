//! Finds the rules that the host's firewall lacks for a node: for pods, builds, sites and other
//! nodes. [`super::commands`] turns them into commands.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_ip_family::IpFamily;
use serde::{Deserialize, Serialize};

use super::evaluate::{PacketEvaluator, Ruleset};
use super::legacy::LegacyTable;
use super::packet::{ANY_ADDRESS, DeviceIndexes, Packet, UNUSED_PORT};
use super::peer::source_towards;
use super::remedy::{ChainLocation, Tool};
use super::table::{self, ForeignTable};
use super::{CLIENT_PORT, Firewall, HostFirewallInner, INTERNET_HOST};
use crate::{HostAddress, Network, Result, TransportProtocol, network};

/// The addresses that simulated packets use where the real ones aren't known yet.
const BUILD_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 18, 0, 2);
const HOST_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// Docker's chain for the rules of other programs.
const DOCKER_CHAIN: &str = "DOCKER-USER";

/// The network devices of a node. They need not exist yet.
#[derive(Debug, Clone)]
pub struct NodeDevices {
    /// The pods' bridge, and its address.
    pub bridge: String,
    pub gateway: Ipv4Addr,
    pub overlay: String,
    pub tunnel: String,
    /// The bridge of builds and of `docker run`.
    pub builds: String,
}

/// Traffic that one firewall rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum Allowance {
    /// From one of the node's devices to the host itself.
    Input {
        device: String,
    },
    ForwardFrom {
        device: String,
    },
    ForwardTo {
        device: String,
    },
    /// Forwarded packets that arrive and leave by the same device.
    Relay {
        device: String,
    },
    /// From anywhere to a TCP port of the host.
    Public {
        port: u16,
    },
    /// From other nodes to ports of the host.
    Node {
        source: IpNet,
        protocol: TransportProtocol,
        ports: Vec<RangeInclusive<u16>>,
    },
}

/// A rule for one base chain of the host's firewall.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallRule {
    pub tool: Tool,
    pub family: String,
    pub table: String,
    pub chain: String,
    /// With firewalld, the zone of a rule for ports. `None` is the default zone.
    pub zone: Option<String>,
    pub allowance: Allowance,
}

/// How sure it is that the firewall drops some traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    /// Only a rule that can't be evaluated, such as a blocklist, would drop it.
    Possible,
    /// It's dropped unless a rule that can't be evaluated accepts it.
    Probable,
    Certain,
}

/// A rule without which the firewall drops traffic, or may do so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingRule {
    pub rule: FirewallRule,
    pub certainty: Certainty,
    /// The chain that drops the traffic.
    pub dropped_by: String,
    /// The device by which the traffic arrives.
    pub arrives_by: String,
    /// Whether a running node adds the rule by itself, as with Docker and firewalld.
    pub is_automatic: bool,
}

impl NodeDevices {
    /// The traffic of pods and builds.
    #[must_use]
    pub fn allowances(&self) -> Vec<Allowance> {
        let inputs = [&self.bridge, &self.tunnel];
        let mut all = Vec::from(inputs.map(|device| Allowance::Input { device: device.clone() }));
        for device in [&self.bridge, &self.overlay, &self.builds] {
            all.push(Allowance::ForwardFrom { device: device.clone() });
            all.push(Allowance::ForwardTo { device: device.clone() });
        }
        all.push(Allowance::Relay { device: self.tunnel.clone() });
        all
    }

    /// What the traffic is for, as in "the firewall drops …".
    #[must_use]
    pub fn describe(&self, allowance: &Allowance) -> String {
        match allowance {
            Allowance::Public { port } => format!("visitors to port {port}"),
            Allowance::Node { source, .. } if source.prefix_len() == source.max_prefix_len() => {
                format!("traffic from the node at {}", source.addr())
            }
            Allowance::Node { source, .. } => format!("traffic from the nodes in {source}"),
            Allowance::Input { device } if *device == self.bridge => super::DNS.to_owned(),
            Allowance::Input { .. } | Allowance::Relay { .. } => {
                "encrypted traffic between nodes".to_owned()
            }
            Allowance::ForwardFrom { device } | Allowance::ForwardTo { device } => {
                let owner = if *device == self.builds { "builds" } else { "pods" };
                format!("traffic of {owner}")
            }
        }
    }

    fn names(&self) -> [&str; 4] {
        [&self.bridge, &self.overlay, &self.tunnel, &self.builds].map(String::as_str)
    }
}

impl Allowance {
    /// The node's own device that the rule is about; `None` for a rule about ports.
    #[must_use]
    pub fn device(&self) -> Option<&str> {
        match self {
            Self::Input { device }
            | Self::ForwardFrom { device }
            | Self::ForwardTo { device }
            | Self::Relay { device } => Some(device),
            Self::Public { .. } | Self::Node { .. } => None,
        }
    }

    pub(super) fn is_ipv6(&self) -> bool {
        matches!(self, Self::Node { source: IpNet::V6(_), .. })
    }
}

impl Firewall {
    /// The rules that the firewall lacks for this traffic. `host` must belong to the same
    /// namespace. A drop rule that names one of the `devices` counts as intended, and so does a
    /// public port that is open to selected addresses.
    pub async fn missing_rules(
        &self,
        host: &Network,
        devices: NodeDevices,
        wanted: Vec<Allowance>,
    ) -> Result<Vec<MissingRule>> {
        let links = host.links().await?;
        let simulation = Simulation {
            devices,
            indexes: links.into_iter().map(|link| (link.name, link.index)).collect(),
            addresses: host.addresses().await?,
            uplink: host.default_address().await?,
        };
        let inner = Arc::clone(&self.0);
        network::blocking("check the host's firewall", move || {
            let with_packets = |allowance: Allowance| {
                let packets = simulation.packets(&allowance);
                (allowance, packets)
            };
            let wanted =
                inner.netns.run_inside(|| Vec::from_iter(wanted.into_iter().map(with_packets)))?;
            inner.missing_rules(&simulation.devices, &wanted)
        })
        .await
    }
}

/// Makes the simulated packets.
struct Simulation {
    devices: NodeDevices,
    indexes: DeviceIndexes,
    addresses: Vec<HostAddress>,
    uplink: Option<HostAddress>,
}

/// One end of a simulated packet: its device and its address.
type End<'a> = (&'a str, Ipv4Addr);

impl Simulation {
    /// Packets that the rule allows. Call it in the host's network namespace.
    fn packets(&self, allowance: &Allowance) -> Vec<Packet> {
        let NodeDevices { bridge, gateway, overlay, builds, .. } = &self.devices;
        let pod_address = Ipv4Addr::from_bits(gateway.to_bits().saturating_add(1));
        let address_on = |device| if device == builds { BUILD_ADDRESS } else { pod_address };
        let pod = (bridge.as_str(), pod_address);
        let (uplink, host_address) = end_of(self.uplink.as_ref());
        let internet = (uplink, INTERNET_HOST);

        match allowance {
            Allowance::Input { device } => {
                vec![self.input((device, pod_address), *gateway, TransportProtocol::Udp, 53)]
            }
            Allowance::ForwardFrom { device } if device == overlay => {
                vec![self.forward((device, pod_address), pod)]
            }
            Allowance::ForwardFrom { device } => {
                let own = (device.as_str(), address_on(device));
                let mut packets = vec![self.forward(own, internet)];
                packets.extend((device == bridge).then(|| self.forward(own, own)));
                packets
            }
            Allowance::ForwardTo { device } if device == overlay => {
                vec![self.forward(pod, (device, pod_address))]
            }
            Allowance::ForwardTo { device } => {
                let to_published_port = self.forward(internet, (device, address_on(device)));
                vec![Packet { is_reply: true, ..to_published_port.clone() }, to_published_port]
            }
            Allowance::Relay { device } => {
                vec![self.forward((device, pod_address), (device, pod_address))]
            }
            Allowance::Public { port } => {
                vec![self.input(internet, host_address, TransportProtocol::Tcp, *port)]
            }
            Allowance::Node { source, protocol, ports } => {
                // Only IPv4 is evaluated. A firewall that is closed for it is closed for IPv6, too.
                let source = match source.addr() {
                    IpAddr::V4(address) if !address.is_unspecified() => address,
                    _ => INTERNET_HOST,
                };
                let routed = source_towards(SocketAddrV4::new(source, UNUSED_PORT));
                let own = self.addresses.iter().find(|own| Some(own.address.addr()) == routed);
                let (link, address) = end_of(own.or(self.uplink.as_ref()));
                let packet = |ports: &RangeInclusive<u16>| {
                    self.input((link, source), address, *protocol, *ports.start())
                };
                ports.iter().map(packet).collect()
            }
        }
    }

    fn input(&self, from: End<'_>, to: Ipv4Addr, protocol: TransportProtocol, port: u16) -> Packet {
        Packet { output: None, protocol, destination_port: port, ..self.forward(from, ("", to)) }
    }

    fn forward(&self, (input, source): End<'_>, (output, destination): End<'_>) -> Packet {
        Packet {
            family: IpFamily::V4,
            input: input.to_owned(),
            output: Some(output.to_owned()),
            indexes: self.indexes.clone(),
            source,
            destination,
            protocol: TransportProtocol::Tcp,
            source_port: CLIENT_PORT,
            destination_port: 443,
            is_reply: false,
        }
    }
}

/// A host without IPv4 has no such address, so its packets get a typical one.
fn end_of(address: Option<&HostAddress>) -> End<'_> {
    address.map_or(("eth0", HOST_ADDRESS), |own| (own.link.as_str(), own.address.addr()))
}

impl HostFirewallInner {
    fn missing_rules(
        &self,
        devices: &NodeDevices,
        wanted: &[(Allowance, Vec<Packet>)],
    ) -> Result<Vec<MissingRule>> {
        let mut missing = Vec::new();
        let mut socket = self.socket.lock();
        for chain in table::filter_chains(&mut socket)? {
            if chain.table.starts_with(&self.own_prefix) {
                continue;
            }
            let mut rules = ForeignTable::new(&mut socket, chain.family, &chain.table);
            let family = chain.family_name();
            let location = ChainLocation { family, table: &chain.table, chain: &chain.name };
            let check = ChainCheck {
                location,
                hook: chain.hook,
                drops_by_policy: chain.drops_by_policy,
                // Whether the chain belongs to ufw depends on the packet.
                tool: Tool::of(location, &[]),
                devices,
            };
            missing.extend(check.missing_rules(&mut rules, wanted)?);
        }
        drop(socket);

        if let Some(mut rules) = self.netns.run_inside(LegacyTable::read)?? {
            let tool = Tool::Legacy { has_docker: rules.has(DOCKER_CHAIN) };
            for (chain, hook) in
                [("INPUT", libc::NF_INET_LOCAL_IN), ("FORWARD", libc::NF_INET_FORWARD)]
            {
                let location = ChainLocation { family: "ip", table: "filter", chain };
                // In iptables-legacy the policy is the chain's last rule.
                let check = ChainCheck { location, hook, drops_by_policy: false, tool, devices };
                missing.extend(check.missing_rules(&mut rules, wanted)?);
            }
        }
        Ok(missing)
    }
}

/// Evaluates packets in one base chain.
struct ChainCheck<'a> {
    location: ChainLocation<'a>,
    hook: i32,
    drops_by_policy: bool,
    tool: Tool,
    devices: &'a NodeDevices,
}

/// How a base chain drops a packet.
struct PacketDrop {
    certainty: Certainty,
    chain: String,
    /// Whether the packet first passes the rules that `ufw` manages, and those of Docker's chain.
    passes_ufw: bool,
    passes_docker: bool,
}

impl ChainCheck<'_> {
    fn missing_rules(
        &self,
        rules: &mut impl Ruleset,
        wanted: &[(Allowance, Vec<Packet>)],
    ) -> Result<Vec<MissingRule>> {
        let mut missing = Vec::new();
        for (allowance, packets) in wanted {
            // firewalld decides by the zone of the input device, and accepts published ports.
            let is_implied = self.tool == Tool::Firewalld
                && matches!(allowance, Allowance::ForwardTo { .. } | Allowance::Relay { .. });
            let mut drops = Vec::new();
            for packet in packets.iter().filter(|one| one.hook().0 == self.hook && !is_implied) {
                let Some(found) = self.evaluate(rules, packet)? else { continue };
                let is_public = matches!(allowance, Allowance::Public { .. });
                if !is_public || !self.is_open_to_some(rules, packet)? {
                    drops.push((found, packet));
                }
            }
            let worst = drops.into_iter().max_by_key(|(found, _)| found.certainty);
            missing.extend(worst.and_then(|(found, packet)| self.rule(allowance, found, packet)));
        }
        Ok(missing)
    }

    /// `None` if no rule can drop the packet.
    fn evaluate(&self, rules: &mut impl Ruleset, packet: &Packet) -> Result<Option<PacketDrop>> {
        let (base, devices) = (self.location.chain, self.devices.names());
        let mut evaluator = PacketEvaluator::new(rules, packet, &devices);
        let outcomes = evaluator.evaluate(base, self.drops_by_policy)?;
        if outcomes.dropped_by.is_none() && !outcomes.has_unknown_verdict {
            return Ok(None);
        }
        let passes_ufw = ["ufw-user-input", "ufw-user-forward"].map(|to| evaluator.has_entered(to));
        let passes_docker = evaluator.has_entered(DOCKER_CHAIN);

        let mut evaluator = PacketEvaluator::new(rules, packet, &devices).without_unknown_rules();
        let certainty = if !outcomes.passes {
            Certainty::Certain
        } else if !evaluator.evaluate(base, self.drops_by_policy)?.passes {
            Certainty::Probable
        } else {
            Certainty::Possible
        };
        let chain = outcomes.dropped_by.unwrap_or_else(|| base.to_owned());
        Ok(Some(PacketDrop {
            certainty,
            chain,
            passes_ufw: passes_ufw.contains(&true),
            passes_docker,
        }))
    }

    /// Whether the packet's port is open to selected addresses, such as those of a CDN. An address
    /// that may use any port doesn't count.
    fn is_open_to_some(&self, rules: &mut impl Ruleset, packet: &Packet) -> Result<bool> {
        let mut may_pass = |source, destination_port| {
            let packet = Packet { source, destination_port, ..packet.clone() };
            let found = self.evaluate(rules, &packet)?;
            Result::<bool>::Ok(found.is_none_or(|found| found.certainty != Certainty::Certain))
        };
        let port = packet.destination_port;
        Ok(!may_pass(packet.source, port)?
            && may_pass(ANY_ADDRESS, port)?
            && !may_pass(ANY_ADDRESS, UNUSED_PORT)?)
    }

    /// `None` for an IPv6 rule, if the chain only filters IPv4.
    fn rule(
        &self,
        allowance: &Allowance,
        found: PacketDrop,
        packet: &Packet,
    ) -> Option<MissingRule> {
        let ChainLocation { family, table, chain } = self.location;
        let is_automatic = match self.tool {
            Tool::Firewalld => allowance.device().is_some(),
            Tool::Iptables => found.passes_docker,
            _ => false,
        };
        let tool = if found.passes_ufw { Tool::Ufw } else { self.tool };
        if allowance.is_ipv6() && family == "ip" && tool != Tool::Ufw {
            return None;
        }
        // Docker puts its own rules first in FORWARD whenever it starts.
        let chain = if found.passes_docker && tool != Tool::Ufw { DOCKER_CHAIN } else { chain };
        let rule = FirewallRule {
            tool,
            family: family.to_owned(),
            table: table.to_owned(),
            chain: chain.to_owned(),
            zone: None,
            allowance: allowance.clone(),
        };
        Some(MissingRule {
            rule,
            certainty: found.certainty,
            dropped_by: found.chain,
            arrives_by: packet.input.clone(),
            is_automatic,
        })
    }
}
