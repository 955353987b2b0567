//! Options of `firewall`.

use std::net::IpAddr;

use clap::{Args, Subcommand, ValueEnum};
use ipnet::IpNet;
use pontoon_admin_types::cluster::firewall::{Port, Scope};
use pontoon_client::cli::Confirm;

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
    Allow(FirewallNodes),
    /// Remove the rules that Pontoon added
    #[command(after_help = "Examples:\n  pontoon firewall remove --yes")]
    Remove(Confirm),
    /// List the published ports that the firewall closes, and the exceptions to it
    #[command(after_help = "Examples:\n  pontoon firewall ports")]
    Ports,
    /// Open ports on this node whatever its firewall says, or confirm their exceptions
    #[command(
        after_help = "Examples:\n  pontoon firewall open 5432 --from 192.0.2.7     a published port, for one client\n  pontoon firewall open --containers 5432         a database on the host, for your apps\n\nAn ordinary firewall rule, such as `ufw allow 5432`, also opens a published port."
    )]
    Open {
        #[command(flatten)]
        ports: FirewallPorts,
        /// Admit only this IP address or subnet
        #[arg(long, value_name = "ADDRESS", value_parser = address_or_subnet, conflicts_with = "containers")]
        from: Option<IpNet>,
    },
    /// Remove the exceptions for ports, so that the firewall decides
    #[command(after_help = "Examples:\n  pontoon firewall close 5432")]
    Close(FirewallPorts),
}

/// Arguments of `firewall open` and `firewall close`.
#[derive(Args)]
pub(crate) struct FirewallPorts {
    /// Published ports, such as 5432 or 53/udp
    #[arg(value_name = "PORT", required = true)]
    pub ports: Vec<Port>,
    /// The ports belong to programs on the host, and the clients are containers
    #[arg(long)]
    containers: bool,
}

impl FirewallPorts {
    pub(crate) fn scope(&self) -> Scope {
        if self.containers { Scope::Host } else { Scope::Published }
    }
}

/// Options of `firewall rules` and `firewall allow`.
#[derive(Args, Clone)]
pub(crate) struct FirewallNodes {
    /// Also open the cluster ports to this IP address or subnet, for a server that will join
    #[arg(long = "node", value_name = "ADDRESS", value_parser = address_or_subnet)]
    pub nodes: Vec<IpNet>,
    #[command(flatten)]
    pub confirm: Confirm,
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
