//! The choice of a cluster, and the options of `login` and `context`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Confirm;

/// The most characters of a name, as for a domain.
const NAME_MAX: usize = 253;

/// Which cluster a command is for.
#[derive(Args, Clone, Default)]
#[command(next_help_heading = "Cluster")]
pub struct ClusterChoice {
    /// Kubeconfig file for a remote cluster. By default, Pontoon connects to this node's daemon. If
    /// there is none, it uses $KUBECONFIG, your `pontoon login` credentials, or ~/.kube/config
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Cluster to connect to. Use a context name from `pontoon login` or your kubeconfig [default:
    /// x-context in your Compose file, or the current context]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// The directory or Compose file whose `x-context` counts; by default the current directory.
    #[arg(skip)]
    pub project: Option<PathBuf>,
}

// A subcommand, and the cluster that it's for. clap would show a doc comment as the help.
#[derive(Args)]
pub struct ClusterCommand<C: Subcommand> {
    #[command(subcommand)]
    pub command: C,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `login`.
#[derive(Args)]
pub struct LoginOptions {
    /// SSH destination of a manager, or an invitation link. Use - to read the link from standard
    /// input
    #[arg(value_name = "[USER@]HOST|LINK")]
    pub target: String,
    /// Name of the context [default: the host]
    #[arg(long, value_parser = plain_name)]
    pub name: Option<String>,
    /// SSH port [default: from ~/.ssh/config]
    #[arg(long, short, help_heading = "With SSH")]
    pub port: Option<u16>,
    /// SSH private key file [default: from ~/.ssh/config]
    #[arg(long, short, value_name = "FILE", help_heading = "With SSH")]
    pub identity: Option<PathBuf>,
    /// Your username in the cluster [default: YOU@THIS-COMPUTER]
    #[arg(long, value_name = "NAME", value_parser = plain_name, help_heading = "With SSH")]
    pub user: Option<String>,
    /// ClusterRole to give the user [default: cluster-admin for a new user created without --user,
    /// otherwise no role is added]
    #[arg(long, value_parser = plain_name, help_heading = "With SSH")]
    pub role: Option<String>,
    /// The context's namespace. With SSH, it also limits --role to this namespace
    #[arg(long, short, value_parser = plain_name)]
    pub namespace: Option<String>,
}

/// Commands on the clusters that this computer is logged in to.
#[derive(Subcommand)]
pub enum ContextCommand {
    /// List the contexts
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon context ls")]
    Ls,
    /// Switch to another context
    #[command(after_help = "Examples:\n  pontoon context use staging")]
    Use {
        /// Context name
        name: String,
    },
    /// Remove a context and its credentials from this computer
    #[command(after_help = "Examples:\n  pontoon context rm staging")]
    Rm {
        /// Context name
        name: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// A name that needs no quotes in any shell.
fn plain_name(text: &str) -> Result<String, String> {
    let is_plain = text.len() <= NAME_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._@+:".contains(&byte));
    is_plain.then(|| text.to_owned()).ok_or_else(|| {
        format!("use up to {NAME_MAX} letters, digits and -._@+:, and begin with a letter or digit")
    })
}
