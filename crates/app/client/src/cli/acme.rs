//! Options of `pontoon acme`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::{Confirm, values};

/// The longest `--dns-wait` in seconds.
const DNS_WAIT_MAX: u32 = 1800;

/// Commands on the CA that certifies the hosts of Ingresses.
#[derive(Subcommand)]
pub enum AcmeCommand {
    /// Turn on automatic HTTPS certificates. Options that you leave out keep their values
    #[command(
        after_help = "Examples:\n  pontoon acme enable                    links to the Let's Encrypt terms\n  pontoon acme enable --accept-terms\n  pontoon acme enable --accept-terms --dns-server ns1.example.com --dns-key-file tsig.key\n  pontoon acme enable --accept-terms --cloudflare-token-file token.txt\n  pontoon acme enable --accept-terms --server https://ca.internal/acme/directory --ca-file root.pem --private-names"
    )]
    Enable(Box<AcmeOptions>),
    /// Stop requesting and renewing certificates. Existing certificates are kept until they expire
    #[command(after_help = "Examples:\n  pontoon acme disable")]
    Disable(Confirm),
    /// Show the CA, the account, and pending or failed certificate requests
    #[command(after_help = "Examples:\n  pontoon acme status")]
    Status,
    /// Retry failed certificate requests now. Each attempt counts toward the CA's rate limits
    #[command(
        after_help = "Examples:\n  pontoon acme retry\n  pontoon acme retry blog.example.com"
    )]
    Retry {
        /// Only retry requests for this domain
        host: Option<String>,
    },
}

/// Options of `pontoon acme enable`.
#[derive(Args)]
pub struct AcmeOptions {
    /// Accept the CA's terms of service. Nothing is changed without this option
    #[arg(long)]
    pub accept_terms: bool,
    /// Contact email address for the CA
    #[arg(long, value_name = "ADDRESS")]
    pub email: Option<String>,
    /// The CA's ACME directory. A new CA keeps only your email and DNS options [default: Let's
    /// Encrypt]
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// PEM file with the CA certificates to trust when connecting to the ACME server. By default,
    /// managers use their system's root certificates
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Key ID for external account binding (EAB), if the CA requires it
    #[arg(long, value_name = "ID", requires = "eab_key_file")]
    pub eab_key_id: Option<String>,
    /// File with the EAB HMAC key, or - for standard input
    #[arg(long, value_name = "FILE", requires = "eab_key_id")]
    pub eab_key_file: Option<PathBuf>,
    /// The CA's certificate profile, such as shortlived
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// Also request certificates for private domains such as .internal, if the CA supports them
    #[arg(long)]
    pub private_names: bool,
    /// Number of new certificate orders the CA allows in 3 hours [default: 300 for Let's Encrypt,
    /// otherwise unlimited]
    #[arg(long, value_name = "ORDERS", value_parser = values::number::<u32>)]
    pub order_limit: Option<u32>,
    /// Your domain's primary DNS server, which must accept dynamic updates (RFC 2136). Use this to
    /// get wildcard certificates with DNS-01 challenges
    #[arg(long, value_name = "HOST[:PORT]", group = "dns")]
    pub dns_server: Option<String>,
    /// File with the TSIG key that authorizes DNS updates, or - for standard input. You can create
    /// a key with `tsig-keygen` or `keymgr -t`
    #[arg(long, value_name = "FILE", conflicts_with = "cloudflare_token_file")]
    pub dns_key_file: Option<PathBuf>,
    /// File with a Cloudflare API token for DNS-01 challenges, or - for standard input
    #[arg(long, value_name = "FILE", group = "dns")]
    pub cloudflare_token_file: Option<PathBuf>,
    /// Custom Cloudflare API URL, such as a gateway. --ca-file also applies to this URL
    #[arg(
        long,
        value_name = "URL",
        requires = "cloudflare_token_file",
        conflicts_with_all = ["dns_server", "dns_key_file"]
    )]
    pub cloudflare_api: Option<String>,
    /// How long to wait for a record to reach all of the zone's DNS servers [default: 30]
    #[arg(long, value_name = "SECONDS", value_parser = dns_wait)]
    pub dns_wait: Option<u32>,
    /// Use DNS-01 for all domains, so the CA doesn't need to reach port 80
    #[arg(long)]
    pub dns_all_names: bool,
    /// Clear a saved option (repeatable)
    #[arg(long, value_name = "OPTION", value_delimiter = ',')]
    pub reset: Vec<KeptAcmeOption>,
}

/// What `acme enable` takes from the saved configuration, unless it is given.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeptAcmeOption {
    Email,
    Server,
    CaFile,
    #[value(alias = "eab-key-file")]
    EabKeyId,
    Profile,
    PrivateNames,
    OrderLimit,
    #[value(alias = "dns-key-file")]
    DnsServer,
    CloudflareTokenFile,
    CloudflareApi,
    DnsWait,
    DnsAllNames,
}

fn dns_wait(text: &str) -> Result<u32, String> {
    let seconds = values::number(text)?;
    if seconds > DNS_WAIT_MAX {
        return Err(format!("expected at most {DNS_WAIT_MAX} seconds"));
    }
    Ok(seconds)
}
