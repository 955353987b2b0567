//! Options of `pontoon domain`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pontoon_model::ingress_label::port_number;
use pontoon_stack_types::DomainTarget;

use super::values::host_name;
use super::{Confirm, PlanOptions};

#[derive(Subcommand)]
pub enum DomainCommand {
    /// List domains and their certificates
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon domain ls\n  pontoon domain ls -A\n\nOutside a project, this lists all the domains in the namespace."
    )]
    Ls {
        /// List the domains of all stacks and Ingresses, in all namespaces
        #[arg(long, short = 'A')]
        all_namespaces: bool,
    },
    /// Use your own certificate for a domain, replace it, or go back to an automatic certificate
    #[command(
        after_help = "Examples:\n  pontoon domain cert www.example.com --cert fullchain.pem --key privkey.pem\n  pontoon domain cert www.example.com --automatic\n\nPontoon doesn't renew your own certificate. Run this command again before it expires."
    )]
    Cert(CertificateOptions),
    /// Add a custom domain, with HTTPS
    #[command(
        after_help = "Examples:\n  pontoon domain add www.example.com\n  pontoon domain add api.example.com api:8000"
    )]
    Add {
        /// Domain name
        #[arg(value_parser = host_name)]
        host: String,
        /// Service and container port to send requests to [default: the stack's web service]
        #[arg(value_name = "SERVICE:PORT", value_parser = domain_target)]
        target: Option<DomainTarget>,
        /// Don't request the domain from this computer after adding it
        #[arg(long)]
        no_site_check: bool,
        #[command(flatten)]
        plan: PlanOptions,
    },
    /// Remove a custom domain
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  pontoon domain rm www.example.com"
    )]
    Rm {
        /// Domain name
        #[arg(value_parser = host_name)]
        host: String,
        #[command(flatten)]
        plan: PlanOptions,
    },
}

#[derive(Args)]
pub struct CertificateOptions {
    /// Domain name
    #[arg(value_parser = host_name)]
    pub host: String,
    /// PEM file with your certificate, followed by any intermediate certificates
    #[arg(long, value_name = "FILE", required_unless_present = "automatic")]
    pub cert: Option<PathBuf>,
    /// PEM file with the private key, without a passphrase
    #[arg(long, value_name = "FILE", required_unless_present = "automatic")]
    pub key: Option<PathBuf>,
    /// Delete your own certificate, and let Pontoon get one
    #[arg(long, conflicts_with_all = ["cert", "key"])]
    pub automatic: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}

fn domain_target(text: &str) -> Result<DomainTarget, String> {
    let parts = text.rsplit_once(':').filter(|(service, _)| !service.is_empty());
    let target = parts.and_then(|(service, port)| {
        Some(DomainTarget { service: service.to_owned(), port: port_number(port)? })
    });
    target.ok_or_else(|| format!("{text:?} is not SERVICE:PORT, such as web:8000"))
}
