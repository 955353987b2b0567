//! Options of `service`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use pontoon_client::cli::NamespaceOptions;

/// Commands on services.
#[derive(Subcommand)]
pub(crate) enum ServiceCommand {
    /// List the services
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon service ls")]
    Ls(NamespaceOptions),
    /// Remove services, with their ports and routes. Volumes are kept
    #[command(
        after_help = "Examples:\n  pontoon service rm shop_worker hello\n  pontoon service rm --project shop"
    )]
    Rm(ServiceRemoval),
}

/// Options of `service rm`.
#[derive(Args)]
pub(crate) struct ServiceRemoval {
    /// Names of services, or of Kubernetes Deployments
    #[arg(required_unless_present = "project", value_name = "NAME")]
    pub names: Vec<String>,
    /// Remove all services, networks, secrets and configs of a Compose project that was deployed
    /// without `pontoon deploy`, like `docker stack rm`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["names", "namespace"], value_parser = NonEmptyStringValueParser::new())]
    pub project: Option<String>,
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
}
