//! Options of `policy`.

use clap::{Args, Subcommand};

use super::NamespaceChoice;

/// Commands on NetworkPolicies.
#[derive(Subcommand)]
pub enum PolicyCommand {
    /// Show whether a connection is allowed, and which policy applies
    #[command(
        after_help = "Examples:\n  pontoon policy explain web-0 shop/db-0 --port 5432\n  pontoon policy explain web-0 dns --port 53/udp\n  pontoon policy explain 192.0.2.7 web-0 --port 8080"
    )]
    Explain(PolicyQuestion),
    /// Apply a namespace's policies to overlay networks, if an upgrade left them unfiltered
    #[command(after_help = "Examples:\n  pontoon policy enforce shop")]
    Enforce {
        /// Namespace whose policies allow all the traffic that its apps need
        namespace: String,
    },
}

/// Options of `policy explain`.
#[derive(Args)]
pub struct PolicyQuestion {
    /// Source of the connection. Use an IPv4 address, or the [NAMESPACE/]NAME of a pod, service or
    /// app
    pub client: String,
    /// Destination of the connection: a pod, service, app or IPv4 address. Use `dns` for the
    /// cluster's DNS server
    pub server: String,
    /// Destination port. Use the port that the pod listens on, not the Service port
    #[arg(long, short, value_name = "PORT[/tcp|/udp|/sctp]", value_parser = port)]
    pub port: (u16, &'static str),
    #[command(flatten)]
    pub namespace: NamespaceChoice,
}

fn port(text: &str) -> Result<(u16, &'static str), &'static str> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let number = number.parse().ok().filter(|number| *number != 0);
    let known = ["tcp", "udp", "sctp"].into_iter().find(|name| name.eq_ignore_ascii_case(protocol));
    number.zip(known).ok_or(
        "expected a port number from 1 to 65535 with an optional protocol, such as 5432 or \
         53/udp",
    )
}
