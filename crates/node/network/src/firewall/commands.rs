//! The commands that add a [`FirewallRule`] and remove it, for each program that manages a
//! firewall. No command enables, reloads or resets a firewall.

use std::fmt;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::missing::{Allowance, FirewallRule};
use super::remedy::Tool;

/// The comment on each rule, where the firewall supports comments.
const COMMENT: &str = "pontoon";

/// A program and its arguments. It's displayed as a line for a shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirewallCommand {
    pub program: &'static str,
    pub arguments: Vec<String>,
}

impl FirewallCommand {
    /// A command whose arguments have no spaces.
    fn new(program: &'static str, arguments: &str) -> Self {
        Self { program, arguments: arguments.split_whitespace().map(str::to_owned).collect() }
    }
}

impl fmt::Display for FirewallCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.program, pontoon_text::shell::join(&self.arguments))
    }
}

impl Tool {
    /// The name that users know.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ufw => "ufw",
            Self::Firewalld => "firewalld",
            Self::Iptables => "iptables",
            Self::Legacy { .. } => "iptables-legacy",
            Self::Nftables => "nftables",
        }
    }
}

impl FirewallRule {
    /// The commands that add the rule. ufw and firewalld keep it after a reboot.
    #[must_use]
    pub fn add(&self) -> Vec<FirewallCommand> {
        let arguments = match self.tool {
            Tool::Firewalld => return self.firewalld("add"),
            Tool::Nftables => {
                let Self { family, table, chain, .. } = self;
                let script = format!(
                    "insert rule {family} {table} {chain} {} accept comment \"{COMMENT}\"",
                    self.nft_match()
                );
                return vec![FirewallCommand { program: "nft", arguments: vec![script] }];
            }
            Tool::Ufw => format!("{} comment {COMMENT}", self.ufw("")),
            Tool::Iptables | Tool::Legacy { .. } => self.iptables("-I"),
        };
        vec![FirewallCommand::new(self.tool.name(), &arguments)]
    }

    /// The commands that remove the rule. There are none for nftables, which needs the rule's
    /// handle: see [`Self::list_chain`].
    #[must_use]
    pub fn remove(&self) -> Vec<FirewallCommand> {
        let arguments = match self.tool {
            Tool::Firewalld => return self.firewalld("remove"),
            Tool::Nftables => return Vec::new(),
            Tool::Ufw => self.ufw("delete"),
            Tool::Iptables | Tool::Legacy { .. } => self.iptables("-D"),
        };
        vec![FirewallCommand::new(self.tool.name(), &arguments)]
    }

    /// For nftables, the command that lists the chain for [`Self::remove_listed`].
    #[must_use]
    pub fn list_chain(&self) -> Option<FirewallCommand> {
        let Self { family, table, chain, .. } = self;
        let arguments = format!("--handle list chain {family} {table} {chain}");
        (self.tool == Tool::Nftables).then(|| FirewallCommand::new("nft", &arguments))
    }

    /// The commands that remove all our rules from the listed chain.
    #[must_use]
    pub fn remove_listed(&self, listing: &str) -> Vec<FirewallCommand> {
        let Self { family, table, chain, .. } = self;
        let mark = format!("accept comment \"{COMMENT}\" # handle ");
        let handle = |line: &str| line.split_once(&mark)?.1.trim().parse::<u64>().ok();
        let delete = |handle| format!("delete rule {family} {table} {chain} handle {handle}");
        let handles = listing.lines().filter_map(handle);
        handles.map(|handle| FirewallCommand::new("nft", &delete(handle))).collect()
    }

    /// For iptables, the rule's line in the file that is restored at boot.
    #[must_use]
    pub fn saved_line(&self) -> Option<String> {
        matches!(self.tool, Tool::Iptables | Tool::Legacy { .. }).then(|| self.iptables("-A"))
    }

    /// `delete` is that word, or empty.
    fn ufw(&self, delete: &str) -> String {
        match &self.allowance {
            Allowance::Input { device } => format!("{delete} allow in on {device}"),
            Allowance::ForwardFrom { device } => format!("route {delete} allow in on {device}"),
            Allowance::ForwardTo { device } => format!("route {delete} allow out on {device}"),
            Allowance::Relay { device } => {
                format!("route {delete} allow in on {device} out on {device}")
            }
            Allowance::Public { port } => format!("{delete} allow {port}/tcp"),
            Allowance::Node { source, protocol, ports } => {
                let (source, ports) = (address(*source), port_list(ports, ':'));
                format!("{delete} allow from {source} to any port {ports} proto {protocol}")
            }
        }
    }

    fn iptables(&self, action: &str) -> String {
        let condition = match &self.allowance {
            Allowance::Input { device } | Allowance::ForwardFrom { device } => {
                format!("-i {device}")
            }
            Allowance::ForwardTo { device } => format!("-o {device}"),
            Allowance::Relay { device } => format!("-i {device} -o {device}"),
            Allowance::Public { port } => format!("-p tcp -m tcp --dport {port}"),
            Allowance::Node { source, protocol, ports } => {
                format!("-s {source} -p {protocol} -m multiport --dports {}", port_list(ports, ':'))
            }
        };
        format!("{action} {} {condition} -m comment --comment {COMMENT} -j ACCEPT", self.chain)
    }

    fn nft_match(&self) -> String {
        match &self.allowance {
            Allowance::Input { device } | Allowance::ForwardFrom { device } => {
                format!("iifname \"{device}\"")
            }
            Allowance::ForwardTo { device } => format!("oifname \"{device}\""),
            Allowance::Relay { device } => format!("iifname \"{device}\" oifname \"{device}\""),
            Allowance::Public { port } => format!("tcp dport {port}"),
            Allowance::Node { source, protocol, ports } => {
                let family = if self.allowance.is_ipv6() { "ip6" } else { "ip" };
                let (source, ports) = (address(*source), port_list(ports, '-'));
                format!("{family} saddr {source} {protocol} dport {{ {ports} }}")
            }
        }
    }

    /// Changes the running and the permanent configuration separately, because a reload would
    /// discard the administrator's temporary rules.
    fn firewalld(&self, verb: &str) -> Vec<FirewallCommand> {
        let zone = self.allowance.device().map(|_| "trusted").or(self.zone.as_deref());
        let mut options = Vec::from_iter(zone.map(|zone| format!("--zone={zone}")));
        match &self.allowance {
            Allowance::Public { port } => options.push(format!("--{verb}-port={port}/tcp")),
            Allowance::Node { source, protocol, ports } => {
                let family = if self.allowance.is_ipv6() { "ipv6" } else { "ipv4" };
                let source = address(*source);
                options.extend(ports.iter().map(|ports| {
                    let ports = port_range(ports, '-');
                    format!(
                        "--{verb}-rich-rule=rule family={family} source address={source} port \
                         port={ports} protocol={protocol} accept"
                    )
                }));
            }
            other => {
                options.extend(other.device().map(|device| format!("--{verb}-interface={device}")));
            }
        }
        let permanent = [vec!["--permanent".to_owned()], options.clone()].concat();
        let command = |arguments| FirewallCommand { program: "firewall-cmd", arguments };
        vec![command(permanent), command(options)]
    }
}

/// A single address is written without its prefix length.
fn address(source: IpNet) -> String {
    match source.prefix_len() == source.max_prefix_len() {
        true => source.addr().to_string(),
        false => source.to_string(),
    }
}

fn port_range(ports: &RangeInclusive<u16>, separator: char) -> String {
    match ports.start() == ports.end() {
        true => ports.start().to_string(),
        false => format!("{}{separator}{}", ports.start(), ports.end()),
    }
}

fn port_list(ports: &[RangeInclusive<u16>], separator: char) -> String {
    Vec::from_iter(ports.iter().map(|ports| port_range(ports, separator))).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TransportProtocol;

    fn rule(tool: Tool, allowance: Allowance) -> FirewallRule {
        let [family, table, chain] = ["ip", "filter", "INPUT"].map(str::to_owned);
        FirewallRule { tool, family, table, chain, zone: None, allowance }
    }

    fn node(source: &str) -> Allowance {
        let ports = vec![2377..=2377, 17_800..=17_899];
        Allowance::Node { source: source.parse().unwrap(), protocol: TransportProtocol::Tcp, ports }
    }

    fn lines(commands: &[FirewallCommand]) -> Vec<String> {
        commands.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn ufw_opens_cluster_ports_for_one_node() {
        let rule = rule(Tool::Ufw, node("192.0.2.7/32"));
        let allow = "allow from 192.0.2.7 to any port 2377,17800:17899 proto tcp";
        assert_eq!(lines(&rule.add()), [format!("ufw {allow} comment pontoon")]);
        assert_eq!(lines(&rule.remove()), [format!("ufw delete {allow}")]);
    }

    #[test]
    fn ufw_deletes_a_route_rule_with_the_verb_in_second_place() {
        let rule = rule(Tool::Ufw, Allowance::ForwardTo { device: "br0".to_owned() });
        assert_eq!(lines(&rule.remove()), ["ufw route delete allow out on br0"]);
    }

    #[test]
    fn firewalld_changes_both_configurations_of_the_zone() {
        let zone = Some("internal".to_owned());
        let site = FirewallRule { zone, ..rule(Tool::Firewalld, Allowance::Public { port: 443 }) };
        let expected = [
            "firewall-cmd --permanent --zone=internal --add-port=443/tcp",
            "firewall-cmd --zone=internal --add-port=443/tcp",
        ];
        assert_eq!(lines(&site.add()), expected);

        let commands = lines(&rule(Tool::Firewalld, node("2001:db8::/64")).remove());
        let quoted = "'--remove-rich-rule=rule family=ipv6 source address=2001:db8::/64 port \
                      port=17800-17899 protocol=tcp accept'";
        assert!(commands.iter().all(|line| line.ends_with(quoted)), "{commands:?}");
    }
}
