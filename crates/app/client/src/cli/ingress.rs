//! Options of `ingress`.

use clap::{Args, Subcommand};

use super::values::number;

/// Commands on the hosts that Ingresses serve.
#[derive(Subcommand)]
pub enum IngressCommand {
    /// List domains with their backends, HTTPS certificates and problems
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon ingress ls")]
    Ls,
    /// Show the HTTP access log of all nodes, including requests that matched no site
    #[command(
        after_help = "Examples:\n  pontoon ingress logs --follow\n  pontoon ingress logs blog.example.com -o json\n\nOn a worker, this shows only that node's log."
    )]
    Logs(IngressLogs),
}

/// Options of `ingress logs`.
#[derive(Args)]
pub struct IngressLogs {
    /// Only show requests for this domain
    pub host: Option<String>,
    /// Keep printing new requests
    #[arg(long, short)]
    pub follow: bool,
    /// Number of recent requests to show, up to 1000
    #[arg(long, value_name = "LINES", default_value_t = 100, value_parser = tail, allow_negative_numbers = true)]
    pub tail: u16,
}

fn tail(text: &str) -> Result<u16, String> {
    let count = number(text).ok().filter(|count| *count <= 1_000);
    count.ok_or_else(|| format!("{text:?} is not a whole number from 0 to 1000"))
}
