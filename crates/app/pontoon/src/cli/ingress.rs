//! Options of `ingress`.

use clap::{Args, Subcommand};

use super::values::number;

/// Commands on the hosts that Ingresses serve.
#[derive(Subcommand)]
pub(crate) enum IngressCommand {
    /// List domains with their backends, HTTPS certificates and problems (on a manager)
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon ingress ls")]
    Ls,
    /// Show this node's HTTP access log
    #[command(
        after_help = "Examples:\n  pontoon ingress logs --follow\n  pontoon ingress logs blog.example.com -o json"
    )]
    Logs(IngressLogs),
}

/// Options of `ingress logs`.
#[derive(Args)]
pub(crate) struct IngressLogs {
    /// Only show requests for this domain
    pub host: Option<String>,
    /// Keep printing new requests
    #[arg(long, short)]
    pub follow: bool,
    /// Number of recent requests to show
    #[arg(long, value_name = "LINES", default_value_t = 100, value_parser = number::<usize>, allow_negative_numbers = true)]
    pub tail: usize,
}
