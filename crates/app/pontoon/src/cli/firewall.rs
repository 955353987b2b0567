//! Options of `firewall`.

use std::net::IpAddr;

use clap::{Args, Subcommand, ValueEnum};
use ipnet::IpNet;

/// Subcommands of `firewall`.
#[derive(Subcommand)]
pub(crate) enum FirewallCommand {
    /// Print the commands for the rules that this server's firewall is missing
    #[command(after_help = "Examples:\n  pontoon firewall rules")]
    Rules(FirewallNodes),
    /// Add the missing rules to this server's firewall
    #[command(
        after_help = "Examples:\n  pontoon firewall allow\n  pontoon firewall allow --node 192.0.2.2     run this on every node before 192.0.2.2 joins\n\nThe rules allow pods and builds, open ports 80 and 443 to everyone, and open the cluster ports only to other nodes. This command never enables or resets a firewall."
    )]
    Allow {
        #[command(flatten)]
        nodes: FirewallNodes,
        /// Confirm that you want to open the cluster ports to a large public subnet
        #[arg(long, short)]
        yes: bool,
    },
    /// Remove the rules that Pontoon added
    #[command(after_help = "Examples:\n  pontoon firewall remove --yes")]
    Remove {
        /// Confirm that you want to cut this node off from visitors and other nodes
        #[arg(long, short)]
        yes: bool,
    },
}

/// Options of `firewall rules` and `firewall allow`.
#[derive(Args, Clone)]
pub(crate) struct FirewallNodes {
    /// Also open the cluster ports to this IP address or subnet, for a server that will join
    #[arg(long = "node", value_name = "ADDRESS", value_parser = address_or_subnet)]
    pub nodes: Vec<IpNet>,
}

/// What `install` does about missing firewall rules.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FirewallMode {
    /// Print the rules, and on a terminal offer to add them
    Ask,
    /// Add the rules without asking
    Allow,
    /// Don't check the firewall
    Skip,
}

fn address_or_subnet(text: &str) -> Result<IpNet, &'static str> {
    let address = text.parse::<IpAddr>().ok().map(IpNet::from);
    address
        .or_else(|| text.parse().ok())
        .ok_or("expected an IP address or a subnet, such as 192.0.2.2 or 10.0.0.0/24")
}
