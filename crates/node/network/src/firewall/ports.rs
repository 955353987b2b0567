//! Predicts what the input rules do with new connections to a port. That is only for advice and for
//! finding exceptions: the kernel decides about real packets, with a [copy](super::copy).

use std::net::Ipv4Addr;
use std::sync::Arc;

use pontoon_ip_family::IpFamily;

use super::evaluate::{PacketEvaluator, Ruleset};
use super::legacy::LegacyTable;
use super::opening_rules::{OpenedDevices, OwnersRules};
use super::packet::{ANY_ADDRESS, DeviceIndexes, Packet, UNUSED_PORT};
use super::remedy::{self, ChainLocation, Tool};
use super::table::{self, ForeignTable};
use super::{CLIENT_PORT, Firewall, HostFirewallInner};
use crate::{Network, Result, TransportProtocol, network};

/// A new connection to the host.
#[derive(Debug, Clone)]
pub struct Connection {
    pub family: IpFamily,
    /// The device by which it arrives.
    pub device: String,
    /// `None` for any client. With IPv6, both addresses count as unknown.
    pub source: Option<Ipv4Addr>,
    pub destination: Ipv4Addr,
    pub protocol: TransportProtocol,
    pub port: u16,
}

/// What the firewall does with a [`Connection`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Prediction {
    /// Whether any rule might drop it.
    pub may_drop: bool,
    /// Whether it's dropped for certain.
    pub must_drop: bool,
    /// The commands that open the port, unless it's already open to all or to selected clients.
    pub commands: Vec<String>,
}

impl Firewall {
    /// A prediction for each connection, as if there were no rules that only open one of the
    /// `devices`. `host` must belong to the same namespace.
    pub async fn predict(
        &self,
        host: &Network,
        devices: OpenedDevices,
        connections: Vec<Connection>,
    ) -> Result<Vec<Prediction>> {
        let links = host.links().await?;
        let indexes: DeviceIndexes = links.into_iter().map(|it| (it.name, it.index)).collect();
        let inner = Arc::clone(&self.0);
        network::blocking("check the host's firewall", move || {
            let packet = |connection: Connection| Packet {
                family: connection.family,
                input: connection.device,
                output: None,
                indexes: indexes.clone(),
                source: connection.source.unwrap_or(ANY_ADDRESS),
                destination: connection.destination,
                protocol: connection.protocol,
                source_port: CLIENT_PORT,
                destination_port: connection.port,
                is_reply: false,
            };
            let cases = connections.into_iter().map(|one| (packet(one), Prediction::default()));
            let mut cases = Vec::from_iter(cases);
            for family in IpFamily::BOTH {
                inner.predict(family, &devices, &mut cases)?;
            }
            Ok(cases.into_iter().map(|(_, prediction)| prediction).collect())
        })
        .await
    }
}

impl HostFirewallInner {
    fn predict(
        &self,
        family: IpFamily,
        devices: &OpenedDevices,
        cases: &mut [(Packet, Prediction)],
    ) -> Result<()> {
        let mut socket = self.socket.lock();
        for chain in table::input_chains(&mut socket, family, &self.own_prefix)? {
            let table = chain.table.as_str();
            let rules = ForeignTable::new(&mut socket, chain.family, table);
            let location = ChainLocation { family: chain.family_name(), table, chain: &chain.name };
            let tool = Tool::of(location, &[]);
            let input =
                InputChain { family, location, drops_by_policy: chain.drops_by_policy, tool };
            input.predict(&mut OwnersRules { rules, table, devices }, cases)?;
        }
        drop(socket);

        if let Some(rules) = self.netns.run_inside(|| LegacyTable::read_family(family))?? {
            let name = if family == IpFamily::V4 { "ip" } else { "ip6" };
            let location = ChainLocation { family: name, table: "filter", chain: "INPUT" };
            let tool = Tool::Legacy { has_docker: false };
            // In iptables-legacy the policy is the chain's last rule.
            let input = InputChain { family, location, drops_by_policy: false, tool };
            input.predict(&mut OwnersRules { rules, table: location.table, devices }, cases)?;
        }
        Ok(())
    }
}

/// A base chain, for the packets of one IP version.
struct InputChain<'a> {
    family: IpFamily,
    location: ChainLocation<'a>,
    drops_by_policy: bool,
    tool: Tool,
}

impl InputChain<'_> {
    fn predict(&self, rules: &mut impl Ruleset, cases: &mut [(Packet, Prediction)]) -> Result<()> {
        let base = self.location.chain;
        for (packet, prediction) in cases.iter_mut().filter(|case| case.0.family == self.family) {
            let mut evaluator = PacketEvaluator::new(rules, packet, &[]);
            let outcomes = evaluator.evaluate(base, self.drops_by_policy)?;
            let entered = Vec::from_iter(evaluator.entered().map(str::to_owned));
            prediction.may_drop |= outcomes.dropped_by.is_some() || outcomes.has_unknown_verdict;
            prediction.must_drop |= !outcomes.passes;
            if !outcomes.passes || self.is_open_only_like_any_port(rules, packet)? {
                let port = (packet.destination_port, packet.protocol);
                let command = remedy::open_to_all(self.tool, port, self.location, &entered);
                prediction.commands.push(command);
            }
        }
        Ok(())
    }

    /// Whether the port is probably closed, and only clients that may use any port can get in.
    fn is_open_only_like_any_port(
        &self,
        rules: &mut impl Ruleset,
        packet: &Packet,
    ) -> Result<bool> {
        let base = self.location.chain;
        let mut likely = PacketEvaluator::new(rules, packet, &[]).without_unknown_rules();
        if likely.evaluate(base, self.drops_by_policy)?.passes {
            return Ok(false);
        }
        let unused = Packet { destination_port: UNUSED_PORT, ..packet.clone() };
        Ok(PacketEvaluator::new(rules, &unused, &[]).evaluate(base, self.drops_by_policy)?.passes)
    }
}
