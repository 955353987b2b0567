//! Options of `service`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::Confirm;

/// Commands on services.
#[derive(Subcommand)]
pub enum ServiceCommand {
    /// List services, with their replicas, images and published ports
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon service ls")]
    Ls {
        /// List the services of all stacks and namespaces
        #[arg(long, short = 'A', conflicts_with = "stack")]
        all_namespaces: bool,
    },
    /// Remove services, with their ports and routes. Volumes are kept
    #[command(
        after_help = "Examples:\n  pontoon service rm worker --stack shop\n  pontoon service rm --project shop"
    )]
    Rm(ServiceRemoval),
}

/// Options of `service rm`.
#[derive(Args)]
pub struct ServiceRemoval {
    /// Services or Kubernetes Deployments to remove
    #[arg(required_unless_present = "project", value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Remove all services, networks, secrets and configs of a Compose project that was deployed
    /// without `pontoon deploy`, like `docker stack rm`. Only works on a manager
    #[arg(long, value_name = "NAME", conflicts_with_all = ["names", "namespace", "stack"], value_parser = NonEmptyStringValueParser::new())]
    pub project: Option<String>,
    #[command(flatten)]
    pub confirm: Confirm,
}
