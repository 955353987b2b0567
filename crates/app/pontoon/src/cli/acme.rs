//! Options of `pontoon acme`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pontoon_acme::LETS_ENCRYPT;

use super::values;

/// The longest `--dns-wait` in seconds.
const DNS_WAIT_MAX: u32 = 1800;

/// Commands on the CA that certifies the hosts of Ingresses.
#[derive(Subcommand)]
pub(crate) enum AcmeCommand {
    /// Accept a CA's terms, and get certificates from it; replaces all earlier options
    #[command(
        after_help = "Examples:\n  pontoon acme enable                    says where Let's Encrypt's terms are\n  pontoon acme enable --accept-terms\n  pontoon acme enable --accept-terms --dns-server ns1.example.com --dns-key-file tsig.key\n  pontoon acme enable --accept-terms --cloudflare-token-file token.txt\n  pontoon acme enable --accept-terms --server https://ca.internal/acme/directory --ca-file root.pem --private-names"
    )]
    Enable(Box<AcmeOptions>),
    /// Stop ordering and renewing; certificates stay until they expire
    #[command(after_help = "Examples:\n  pontoon acme disable")]
    Disable,
    /// Show the CA, the account, and the orders that are in progress or have failed
    #[command(after_help = "Examples:\n  pontoon acme status")]
    Status,
    /// Try failed orders again now; the CA's rate limits count each attempt
    #[command(
        after_help = "Examples:\n  pontoon acme retry\n  pontoon acme retry blog.example.com"
    )]
    Retry {
        /// Only the orders with this host
        host: Option<String>,
    },
}

/// Options of `pontoon acme enable`.
#[derive(Args)]
pub(crate) struct AcmeOptions {
    /// Accept the CA's terms of service; without this, nothing changes
    #[arg(long)]
    pub accept_terms: bool,
    /// The address at which the CA can reach you
    #[arg(long, value_name = "ADDRESS")]
    pub email: Option<String>,
    /// The CA's ACME directory
    #[arg(long, value_name = "URL", default_value = LETS_ENCRYPT)]
    pub server: String,
    /// Verify the server with these certificates (PEM), and not with the managers' roots
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// The key id of an external account binding, if the CA requires one
    #[arg(long, value_name = "ID", requires = "eab_key_file")]
    pub eab_key_id: Option<String>,
    /// A file with the HMAC key of that binding, or - for standard input
    #[arg(long, value_name = "FILE", requires = "eab_key_id")]
    pub eab_key_file: Option<PathBuf>,
    /// The CA's certificate profile, such as shortlived
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// The CA certifies private names, too, such as those in .internal
    #[arg(long)]
    pub private_names: bool,
    /// How many new orders the CA allows in 3 hours [default: 300 at Let's Encrypt, else any]
    #[arg(long, value_name = "ORDERS", value_parser = values::number::<u32>)]
    pub order_limit: Option<u32>,
    /// The primary DNS server, which takes the records of DNS-01 by RFC 2136; for wildcards
    #[arg(long, value_name = "HOST[:PORT]", requires = "dns_key_file", group = "dns")]
    pub dns_server: Option<String>,
    /// A file with its TSIG key, from tsig-keygen or keymgr -t, or - for standard input
    #[arg(
        long,
        value_name = "FILE",
        requires = "dns_server",
        conflicts_with = "cloudflare_token_file"
    )]
    pub dns_key_file: Option<PathBuf>,
    /// A file with an API token of Cloudflare, for DNS-01 there, or - for standard input
    #[arg(long, value_name = "FILE", group = "dns")]
    pub cloudflare_token_file: Option<PathBuf>,
    /// Another URL of Cloudflare's API, such as a gateway's; --ca-file verifies it, too
    #[arg(
        long,
        value_name = "URL",
        requires = "cloudflare_token_file",
        conflicts_with = "dns_server"
    )]
    pub cloudflare_api: Option<String>,
    /// How long all DNS servers of the zone need to get a record
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = dns_wait, requires = "dns")]
    pub dns_wait: u32,
    /// Use DNS-01 for all names, so that the CA need not reach port 80
    #[arg(long, requires = "dns")]
    pub dns_all_names: bool,
}

fn dns_wait(text: &str) -> Result<u32, String> {
    let seconds = values::number(text)?;
    if seconds > DNS_WAIT_MAX {
        return Err(format!("expected at most {DNS_WAIT_MAX} seconds"));
    }
    Ok(seconds)
}
