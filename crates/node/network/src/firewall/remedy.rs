//! The commands that allow pods' traffic, for each program that manages a firewall.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::RequiredTraffic;
use super::missing::{Allowance, FirewallRule};
use crate::TransportProtocol;

/// The program that manages a filter chain, as far as its table and rules tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Tool {
    Ufw,
    Firewalld,
    /// `iptables`, or a program that uses it.
    Iptables,
    /// `iptables-legacy`, with or without Docker's chain for user-defined rules.
    Legacy {
        has_docker: bool,
    },
    Nftables,
}

impl Tool {
    /// Detects the program by the names of the base chain, its table, and the chains to which it
    /// jumps.
    pub(super) fn of(base: ChainLocation<'_>, jump_targets: &[String]) -> Self {
        let has_ufw_chains = jump_targets.iter().any(|chain| chain.starts_with("ufw-"));
        match (base.family, base.table) {
            ("ip", "filter") if has_ufw_chains => Self::Ufw,
            ("ip" | "ip6", "filter") if matches!(base.chain, "INPUT" | "FORWARD" | "OUTPUT") => {
                Self::Iptables
            }
            (_, "firewalld") => Self::Firewalld,
            _ => Self::Nftables,
        }
    }
}

/// A base chain, as `nft` names it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChainLocation<'a> {
    /// `ip` or `inet`.
    pub(super) family: &'a str,
    pub(super) table: &'a str,
    pub(super) chain: &'a str,
}

/// A kind of traffic that pods need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TrafficKind {
    /// Forwarded packets from or to pods.
    Forward,
    /// Packets from pods to this host.
    Input,
    /// VXLAN packets from other nodes.
    Overlay,
}

/// The command that allows this kind of traffic in a base chain. Root has to run it.
pub(super) fn command(
    tool: Tool,
    kind: TrafficKind,
    needs: &RequiredTraffic,
    base: ChainLocation<'_>,
) -> String {
    let (bridge, overlay, chain) = (&needs.bridge, &needs.overlay, base.chain);
    let tunnel = needs.tunnel.iter();
    match (tool, kind) {
        (_, TrafficKind::Overlay) => {
            let peer = needs.peer.map_or(needs.node, |(peer, _)| peer);
            open_port(tool, peer, (needs.overlay_port, TransportProtocol::Udp), base)
        }
        (Tool::Ufw, TrafficKind::Forward) => {
            let pods = [bridge, overlay].map(|device| {
                format!("ufw route allow in on {device} && ufw route allow out on {device}")
            });
            let relay =
                tunnel.map(|device| format!("ufw route allow in on {device} out on {device}"));
            one_line(pods.into_iter().chain(relay))
        }
        (Tool::Ufw, TrafficKind::Input) => {
            one_line(inputs(needs).map(|device| format!("ufw allow in on {device}")))
        }
        (Tool::Firewalld, _) => {
            let devices = [bridge, overlay].into_iter().chain(tunnel);
            let options = Vec::from_iter(devices.map(|device| format!("--add-interface={device}")));
            let options = options.join(" ");
            format!("firewall-cmd --permanent --zone=trusted {options} && firewall-cmd --reload")
        }
        (Tool::Iptables, kind) => iptables("iptables", chain, kind, needs),
        (Tool::Legacy { has_docker: true }, TrafficKind::Forward) => {
            iptables("iptables-legacy", "DOCKER-USER", kind, needs)
        }
        (Tool::Legacy { .. }, kind) => iptables("iptables-legacy", chain, kind, needs),
        (Tool::Nftables, TrafficKind::Forward) => {
            let devices = format!("{{ \"{bridge}\", \"{overlay}\" }}");
            let pods = ["iifname", "oifname"].map(|end| format!("{end} {devices}"));
            let relay = tunnel.map(|device| format!("iifname \"{device}\" oifname \"{device}\""));
            nft(base, &Vec::from_iter(pods.into_iter().chain(relay)))
        }
        (Tool::Nftables, TrafficKind::Input) => {
            nft(base, &Vec::from_iter(inputs(needs).map(|device| format!("iifname \"{device}\""))))
        }
    }
}

/// The command that admits one node's packets to a port of this host.
pub(super) fn open_port(
    tool: Tool,
    node: Ipv4Addr,
    (port, protocol): (u16, TransportProtocol),
    base: ChainLocation<'_>,
) -> String {
    let source = IpAddr::V4(node).into();
    let rule = FirewallRule {
        tool,
        family: base.family.to_owned(),
        table: base.table.to_owned(),
        chain: base.chain.to_owned(),
        zone: None,
        allowance: Allowance::Node {
            source,
            protocol,
            ports: Vec::from_iter(std::iter::once(port..=port)),
        },
    };
    one_line(rule.add().iter().map(ToString::to_string))
}

/// The command that opens a port for everyone. A packet to it has `entered` these chains.
pub(super) fn open_to_all(
    tool: Tool,
    (port, protocol): (u16, TransportProtocol),
    base: ChainLocation<'_>,
    entered: &[String],
) -> String {
    if entered.iter().any(|chain| ["ufw-user-input", "ufw6-user-input"].contains(&chain.as_str())) {
        return format!("ufw allow {port}/{protocol}");
    }
    let ChainLocation { family, table, chain } = base;
    match tool {
        Tool::Firewalld => {
            let zones = entered.iter().filter_map(|chain| {
                let zone = chain.strip_prefix("filter_IN_")?.strip_suffix("_allow")?;
                (!zone.starts_with("policy_")).then_some(zone)
            });
            // Several zones are entered if some are only for selected addresses.
            let zone = match Vec::from_iter(zones)[..] {
                [zone] => format!(" --zone={zone}"),
                _ => String::new(),
            };
            let command = format!("firewall-cmd{zone} --add-port={port}/{protocol}");
            format!("{command} && {command} --permanent")
        }
        Tool::Ufw | Tool::Iptables | Tool::Legacy { .. } => {
            let suffix = if matches!(tool, Tool::Legacy { .. }) { "-legacy" } else { "" };
            format!("{family}tables{suffix} -I {chain} -p {protocol} --dport {port} -j ACCEPT")
        }
        Tool::Nftables => {
            format!("nft insert rule {family} {table} {chain} {protocol} dport {port} accept")
        }
    }
}

/// The command that lets this host send packets to a port.
pub(super) fn open_outbound_port(
    tool: Tool,
    port: u16,
    protocol: TransportProtocol,
    base: ChainLocation<'_>,
) -> String {
    match tool {
        Tool::Ufw => format!("ufw allow out {port}/{protocol}"),
        Tool::Firewalld => format!(
            "firewall-cmd --permanent --policy=YOUR_POLICY --add-port={port}/{protocol} && firewall-cmd --reload"
        ),
        Tool::Iptables | Tool::Legacy { .. } => {
            format!("{} -I {} -p {protocol} --dport {port} -j ACCEPT", tool.name(), base.chain)
        }
        Tool::Nftables => nft(base, &[format!("{protocol} dport {port}")]),
    }
}

fn nft(ChainLocation { family, table, chain }: ChainLocation<'_>, matches: &[String]) -> String {
    let insert = |rule| format!("insert rule {family} {table} {chain} {rule} accept");
    format!("nft '{}'", matches.iter().map(insert).collect::<Vec<_>>().join("; "))
}

/// For the packets of pods.
fn iptables(program: &str, chain: &str, kind: TrafficKind, needs: &RequiredTraffic) -> String {
    let accept = |devices: String| format!("{program} -I {chain} {devices} -j ACCEPT");
    if kind == TrafficKind::Input {
        return one_line(inputs(needs).map(|device| accept(format!("-i {device}"))));
    }

    let pods = [&needs.bridge, &needs.overlay]
        .map(|device| one_line(["-i", "-o"].map(|end| accept(format!("{end} {device}")))));
    let relay = needs.tunnel.iter().map(|device| accept(format!("-i {device} -o {device}")));
    one_line(pods.into_iter().chain(relay))
}

/// The devices whose packets the host itself must accept.
fn inputs(needs: &RequiredTraffic) -> impl Iterator<Item = &String> {
    [&needs.bridge].into_iter().chain(&needs.tunnel)
}

fn one_line(commands: impl IntoIterator<Item = String>) -> String {
    let mut commands = Vec::from_iter(commands);
    commands.dedup();
    commands.join(" && ")
}
