//! `pontoon firewall`: adds the rules that a node needs to the host's firewall, removes them, and
//! manages the exceptions to it.

mod apply;
mod exceptions;
mod saved;
mod subnets;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, bail};
use ipnet::IpNet;
use pontoon_admin_types::cluster::firewall::ExceptionChange;
use pontoon_admin_types::cluster::membership::MemberList;
use pontoon_admin_types::cluster::status::Status;
use pontoon_client::cli::{Confirm, Question};
use pontoon_config::{ClusterPorts, DaemonConfig, Ports};
use pontoon_join::doctor::firewall::FirewallNeeds;
use pontoon_model::tunnel;
use pontoon_network::{Allowance, Certainty, FirewallRule, FirewallTool};
use serde_json::json;

use super::install::{installed_config, installed_directories};
use super::upgrade::get_with_timeout;
use crate::cli::{FirewallCommand, FirewallNodes, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output;
pub(super) use apply::remove_added;

const NOTHING_MISSING: &str = "The firewall needs no more rules.";

/// Runs a subcommand.
///
/// # Errors
/// Without root, or when the firewall cannot be read or changed.
pub(super) async fn run(global: &Global, command: FirewallCommand) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("only root can read the firewall: run this command with sudo");
    }
    let global = installed_directories(global);
    let client = &DaemonClient::new(&global.run_dir);
    let plan = async |FirewallNodes { nodes, confirm }| {
        if !confirm.yes
            && let Some(risk) = subnets::describe_risk(&nodes)
        {
            bail!("{risk}, or pass --yes if you control the whole subnet");
        }
        let mut needs = needs(installed_config().as_ref(), client).await;
        needs.nodes.extend(nodes);
        Plan::new(needs, &global.data_dir).await
    };
    match command {
        FirewallCommand::Rules(nodes)
        | FirewallCommand::Allow(
            nodes @ FirewallNodes { confirm: Confirm { dry_run: true, .. }, .. },
        ) => {
            let commands = plan(nodes).await?.commands();
            if matches!(global.output, OutputFormat::Table | OutputFormat::Wide) {
                if commands.is_empty() {
                    output::note(NOTHING_MISSING);
                }
                return Ok(commands.iter().try_for_each(|command| output::print_line(command))?);
            }
            output::print_result(
                global.output,
                &json!({ "commands": commands }),
                &commands.join("\n"),
            )
        }
        FirewallCommand::Allow(nodes) => {
            let plan = plan(nodes).await?;
            let message = plan.apply(&global.data_dir).await?;
            output::print_result(global.output, &json!({ "commands": plan.commands() }), &message)
        }
        FirewallCommand::Remove(confirm) => remove(client, &global, confirm).await,
        FirewallCommand::Ports => exceptions::list(client, global.output).await,
        FirewallCommand::Open { ports, from } => {
            let change = ExceptionChange::Open { scope: ports.scope(), ports: ports.ports, from };
            exceptions::change(client, global.output, &change).await
        }
        FirewallCommand::Close(ports) => {
            let change = ExceptionChange::Close { scope: ports.scope(), ports: ports.ports };
            exceptions::change(client, global.output, &change).await
        }
    }
}

async fn remove(client: &DaemonClient, global: &Global, confirm: Confirm) -> anyhow::Result<()> {
    let rules = apply::added_rules(&global.data_dir)?.len();
    let effect = format!("This removes {}.", count(rules));
    // `firewall allow` brings the rules back, but not the requests that were lost.
    let question = match rules > 0 && read_status(client).await.cluster.is_some() {
        true => Question::permanent(format!(
            "{effect} This node is running, so its firewall then blocks visitors to your sites, \
             other nodes and pod traffic until you run `pontoon firewall allow`."
        )),
        false => Question::undoable(effect),
    };
    if (rules > 0 || confirm.dry_run) && confirm.ask(global.output, &question)?.is_dry_run() {
        return Ok(());
    }

    let removed = remove_added(&global.data_dir)?;
    let message = format!("Removed {}.", count(removed));
    output::print_result(global.output, &json!({ "removed": removed }), &message)
}

/// Says how to let a new server through this server's firewall, if it would block one.
pub(super) async fn note_if_new_nodes_are_blocked(client: &DaemonClient) {
    if needs(None, client).await.blocks_new_nodes().await {
        output::note("");
        output::note(
            "This server has a firewall. Unless it already allows the new server's address, \
             first run this on each existing node: pontoon firewall allow --node ADDRESS",
        );
    }
}

/// The daemon's status, which is empty if the daemon isn't running.
async fn read_status(client: &DaemonClient) -> Status {
    get_with_timeout(client, "/pontoon/v1/status").await.unwrap_or_default()
}

/// What this node needs: by its daemon's status if it's in a cluster, or else by its options.
pub(super) async fn needs(config: Option<&DaemonConfig>, client: &DaemonClient) -> FirewallNeeds {
    let mut needs = FirewallNeeds::default();
    if let Some(config) = config {
        needs.ports = config.ports;
        needs.cluster_ports = config.cluster_ports();
        needs.tunnel_port = config.tunnel_port;
    }
    let status = read_status(client).await;
    let Some(ports) = &status.ports else { return needs };
    needs.ports = Ports { manager: ports.manager, gossip: ports.gossip, node_api: ports.node_api };
    needs.cluster_ports = ClusterPorts { kube: ports.kube, vxlan: ports.vxlan };
    needs.tunnel_port = status.tunnel.get().map_or(needs.tunnel_port, |tunnel| tunnel.port);
    needs.cluster_cidr = status.cluster_cidr.as_ref().and_then(|range| range.parse().ok());

    let members = client.get_as::<MemberList>("/pontoon/v1/members").await.ok();
    let members = members.into_iter().flat_map(|list| list.known.members);
    let others = members.filter(|member| Some(&member.name) != status.node.as_ref());
    // The address of a removed node may belong to a stranger by now.
    let others = others.filter(|member| member.status != "left");
    let of_members = others.filter_map(|member| member.address.parse::<SocketAddr>().ok());
    let links = status.tunnel.get().into_iter().flat_map(|tunnel| tunnel.links.values());
    let managers = status.managers.iter().flatten().filter_map(|manager| manager.address);
    let addresses = of_members.chain(links.filter_map(|link| link.endpoint)).map(|at| at.ip());
    // The rule for the tunnel's device covers the addresses inside it.
    let is_in_tunnel = |address| matches!(address, IpAddr::V4(v4) if tunnel::RANGE.contains(&v4));
    let is_needed = |address: &IpAddr| Some(*address) != status.address && !is_in_tunnel(*address);
    needs.nodes.extend(addresses.chain(managers).filter(is_needed).map(IpNet::from));
    needs
}

/// The rules to add.
pub(super) struct Plan {
    needs: FirewallNeeds,
    rules: Vec<FirewallRule>,
    /// Whether something stays blocked without them. A node adds some rules by itself.
    pub is_required: bool,
}

impl Plan {
    /// Reads the firewall.
    ///
    /// # Errors
    /// When that fails.
    pub(super) async fn new(needs: FirewallNeeds, data_dir: &Path) -> anyhow::Result<Self> {
        let missing = needs.missing_rules().await.context("read the firewall's rules")?;
        let added = apply::added_rules(data_dir)?;
        let mut zones = apply::Zones::default();
        let mut plan = Self { needs, rules: Vec::new(), is_required: false };
        for missing in missing {
            let mut rule = missing.rule;
            let is_dropped = missing.certainty >= Certainty::Probable;
            // The self-test recommends this command when the DNS queries of pods get lost. Other
            // traffic that probably passes must stay subject to the administrator's blocklists.
            if !is_dropped && !matches!(rule.allowance, Allowance::Input { .. }) {
                continue;
            }
            match rule.tool {
                FirewallTool::Firewalld if rule.allowance.device().is_none() => {
                    rule.zone = zones.of(&missing.arrives_by);
                }
                // The node's own change of firewalld isn't permanent, and needs D-Bus.
                FirewallTool::Firewalld => {}
                _ if missing.is_automatic => continue,
                _ => {}
            }
            let is_repeated = plan.rules.iter().any(|other| other.add() == rule.add());
            let is_added = !can_be_checked(&rule) && added.contains(&rule);
            if !is_repeated && !is_added {
                plan.is_required |= is_dropped && !missing.is_automatic;
                plan.rules.push(rule);
            }
        }
        Ok(plan)
    }

    /// The commands, as lines for a shell.
    pub(super) fn commands(&self) -> Vec<String> {
        self.rules.iter().flat_map(FirewallRule::add).map(|command| command.to_string()).collect()
    }

    /// The programs that manage the firewall.
    pub(super) fn tools(&self) -> String {
        let mut names = Vec::from_iter(self.rules.iter().map(|rule| rule.tool.name()));
        names.sort_unstable();
        names.dedup();
        names.join(", ")
    }

    /// Adds the rules, and reads the firewall again. Returns a message for the user.
    ///
    /// # Errors
    /// When a command fails, or traffic stays blocked.
    pub(super) async fn apply(&self, data_dir: &Path) -> anyhow::Result<String> {
        if self.rules.is_empty() {
            return Ok(NOTHING_MISSING.to_owned());
        }
        let spinner = output::spinner("adding firewall rules …");
        let persistence = apply::add(&self.rules, data_dir)?;
        drop(spinner);

        let mut missing = self.needs.missing_rules().await.context("read the firewall's rules")?;
        missing.retain(|one| {
            one.certainty >= Certainty::Probable && !one.is_automatic && can_be_checked(&one.rule)
        });
        if let Some(blocked) = self.needs.describe(&missing) {
            bail!(
                "the rules were added, but the firewall still drops {blocked}. Look for an earlier \
                 rule that denies this traffic, and remove it"
            );
        }
        Ok(format!("Added {}.{persistence}", count(self.rules.len())))
    }
}

/// Only the firewall's IPv4 rules are read, so a rule for IPv6 always seems to be missing.
fn can_be_checked(rule: &FirewallRule) -> bool {
    !matches!(rule.allowance, Allowance::Node { source: IpNet::V6(_), .. })
}

pub(super) fn count(rules: usize) -> String {
    format!("{rules} firewall rule{}", if rules == 1 { "" } else { "s" })
}
