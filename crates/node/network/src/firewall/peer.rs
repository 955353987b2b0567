//! Evaluates the host's firewall for the traffic with one other node, to explain a path that is
//! known to be bad. So a drop counts even if it looks intended.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::sync::Arc;

use pontoon_ip_family::IpFamily;

use super::evaluate::{PacketEvaluator, Ruleset};
use super::legacy::LegacyTable;
use super::packet::{DeviceIndexes, Packet};
use super::remedy::{self, ChainLocation, Tool, TrafficKind};
use super::table::{self, BaseChain, ForeignTable};
use super::{
    ACROSS_NODES, CLIENT_PORT, Firewall, HostFirewallInner, RequiredTraffic, device_indexes,
    jump_targets, packets,
};
use crate::{Network, Result, TransportProtocol, network};

/// What the host's firewall does with some packets. Of several rulings, the greatest counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ruling {
    /// No rule can drop them.
    Admits,
    Uncertain,
    /// A sentence with the chain, and the command that opens it.
    Drops(String),
}

/// The packets between a port of this host and one of another node.
#[derive(Debug, Clone)]
pub struct PortTraffic {
    pub protocol: TransportProtocol,
    /// If the host lacks this address, that of the route to the other node takes its place.
    pub local: SocketAddrV4,
    pub remote: SocketAddrV4,
    /// The device that they pass; by default that of the route.
    pub link: Option<String>,
    pub opener: Opener,
}

/// Whose packets open a connection, as a stateful firewall sees it. The other's are replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opener {
    /// Each end sends from other ports than it receives at, as with VXLAN.
    Both,
    Local,
    Remote,
}

/// The rulings on both directions of a [`PortTraffic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortRulings {
    pub inbound: Ruling,
    pub outbound: Ruling,
}

/// A simulated packet, and what to say if it is dropped.
struct Question<'a> {
    packet: Packet,
    what: String,
    command: &'a dyn Fn(Tool, ChainLocation<'_>) -> String,
}

impl Firewall {
    /// The ruling on forwarding packets between this node's pods and those of `needs.peer`.
    pub async fn judge_forwarding(&self, needs: RequiredTraffic) -> Result<Ruling> {
        let inner = Arc::clone(&self.0);
        network::blocking("check the host's firewall", move || {
            let indexes = inner.netns.run_inside(|| device_indexes(&needs))??;
            let mut ruling = Ruling::Admits;
            for (kind, what, packet) in packets(&needs, &indexes) {
                if kind == TrafficKind::Forward && what == ACROSS_NODES {
                    ruling = ruling.max(inner.judge(&Question {
                        packet,
                        what: what.to_owned(),
                        command: &|tool, chain| remedy::command(tool, kind, &needs, chain),
                    })?);
                }
            }
            Ok(ruling)
        })
        .await
    }

    /// The rulings on a port. `host` must belong to the same namespace.
    pub async fn judge_port(&self, host: &Network, traffic: PortTraffic) -> Result<PortRulings> {
        let (addresses, links) = (host.addresses().await?, host.links().await?);
        let inner = Arc::clone(&self.0);
        network::blocking("check the host's firewall", move || {
            let find = |wanted| addresses.iter().find(|own| own.address.addr() == wanted);
            let routed = inner.netns.run_inside(|| source_towards(traffic.remote))?.and_then(find);
            let name = traffic.link.as_ref().or(routed.map(|own| &own.link));
            let link = links.iter().find(|link| Some(&link.name) == name && !link.loopback);
            let Some((link, own)) = link.zip(find(*traffic.local.ip()).or(routed)) else {
                return Ok(PortRulings { inbound: Ruling::Uncertain, outbound: Ruling::Uncertain });
            };

            let PortTraffic { protocol, local, remote, opener, .. } = traffic;
            let local = SocketAddrV4::new(own.address.addr(), local.port());
            let packet = |source: SocketAddrV4, destination: SocketAddrV4, is_reply| Packet {
                family: IpFamily::V4,
                input: String::new(),
                output: None,
                indexes: DeviceIndexes::from([(link.name.clone(), link.index)]),
                source: *source.ip(),
                destination: *destination.ip(),
                protocol,
                source_port: if opener == Opener::Both { CLIENT_PORT } else { source.port() },
                destination_port: destination.port(),
                is_reply,
            };
            let received = packet(remote, local, opener == Opener::Local);
            let sent = packet(local, remote, opener == Opener::Remote);

            let inbound = inner.judge(&Question {
                packet: Packet { input: link.name.clone(), ..received },
                what: format!("packets from {} to {}/{protocol}", remote.ip(), local.port()),
                command: &|tool, chain| {
                    remedy::open_port(tool, *remote.ip(), (local.port(), protocol), chain)
                },
            })?;
            let outbound = inner.judge(&Question {
                packet: Packet { output: Some(link.name.clone()), ..sent },
                what: format!("its own packets to {} on {}/{protocol}", remote.ip(), remote.port()),
                command: &|tool, chain| {
                    remedy::open_outbound_port(tool, remote.port(), protocol, chain)
                },
            })?;
            Ok(PortRulings { inbound, outbound })
        })
        .await
    }
}

impl HostFirewallInner {
    /// Whether no rule can drop the packet.
    pub(super) fn admits(&self, packet: Packet) -> Result<bool> {
        let question = Question { packet, what: String::new(), command: &|_, _| String::new() };
        Ok(self.judge(&question)? == Ruling::Admits)
    }

    fn judge(&self, question: &Question<'_>) -> Result<Ruling> {
        let (hook, legacy_chain) = question.packet.hook();
        let mut ruling = Ruling::Admits;
        let mut socket = self.socket.lock();
        for chain in table::base_chains(&mut socket)? {
            let is_other_way = chain.is_after_routing() && chain.hook != hook;
            if is_other_way || chain.table.starts_with(&self.own_prefix) {
                continue;
            }

            let BaseChain { table, name, .. } = &chain;
            let mut rules = ForeignTable::new(&mut socket, chain.family, table);
            let location = ChainLocation { family: chain.family_name(), table, chain: name };
            let tool = Tool::of(location, &jump_targets(&mut rules, name)?);
            let found = question.ask(&mut rules, location, chain.drops_by_policy, tool)?;
            // At the other hooks, the real packet may have other devices or another state.
            let is_exact = chain.is_after_routing();
            ruling = ruling.max(if is_exact { found } else { found.min(Ruling::Uncertain) });
        }
        drop(socket);

        if let Some(mut rules) = self.netns.run_inside(LegacyTable::read)?? {
            let tool = Tool::Legacy { has_docker: rules.has("DOCKER-USER") };
            let location = ChainLocation { family: "ip", table: "filter", chain: legacy_chain };
            ruling = ruling.max(question.ask(&mut rules, location, false, tool)?);
        }
        Ok(ruling)
    }
}

impl Question<'_> {
    fn ask(
        &self,
        rules: &mut impl Ruleset,
        base: ChainLocation<'_>,
        drops_by_policy: bool,
        tool: Tool,
    ) -> Result<Ruling> {
        let outcomes =
            PacketEvaluator::new(rules, &self.packet, &[]).evaluate(base.chain, drops_by_policy)?;
        Ok(match outcomes.dropped_by {
            Some(chain) if !outcomes.passes => Ruling::Drops(format!(
                "the host's firewall drops {} (table {} {}, chain {chain}); to allow it, run: {}",
                self.what,
                base.family,
                base.table,
                (self.command)(tool, base)
            )),
            None if !outcomes.has_unknown_verdict => Ruling::Admits,
            _ => Ruling::Uncertain,
        })
    }
}

/// Connecting a UDP socket sends nothing, but chooses a route.
pub(super) fn source_towards(remote: SocketAddrV4) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(remote).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(source) => Some(source),
        IpAddr::V6(_) => None,
    }
}
