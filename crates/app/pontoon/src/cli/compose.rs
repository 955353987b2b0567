//! Options of `compose` and `import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::values::{named_file, unix_socket};

/// Options of `compose`.
#[derive(Args)]
pub(crate) struct Compose {
    #[command(flatten)]
    pub files: ComposeFiles,
    #[command(subcommand)]
    pub command: ComposeCommand,
}

/// The project of `compose`. As in Docker, these options precede the command.
#[derive(Args)]
pub(crate) struct ComposeFiles {
    /// Compose file, or - for standard input. Later files override earlier files (repeatable)
    /// [default: compose.yaml in this directory or a parent]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Project name [default: the name in the Compose file, or its directory name]
    #[arg(long, short, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Enable a Compose profile, or * for all profiles (repeatable)
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// File with environment variables (repeatable) [default: .env next to the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
}

/// Commands on Compose projects.
#[derive(Subcommand)]
pub(crate) enum ComposeCommand {
    /// Convert the Compose file to Kubernetes manifests. No cluster is needed
    #[command(
        after_help = "Examples:\n  pontoon compose convert > shop.yaml\n  pontoon compose convert | kubectl apply -f -"
    )]
    Convert,
}

/// Where services are taken from.
#[derive(Subcommand)]
pub(crate) enum ImportSource {
    /// Copy services from Docker Swarm. The Swarm and this cluster's existing objects are not
    /// changed
    #[command(
        after_help = "Examples:\n  pontoon import swarm --docker-host unix:///var/run/docker.sock --dry-run\n  pontoon import swarm --docker-host unix:///var/run/docker.sock --stack shop --secret shop_password=password.txt"
    )]
    Swarm {
        /// Docker socket of a Swarm manager
        #[arg(long, value_name = "unix://PATH", value_parser = unix_socket)]
        docker_host: PathBuf,
        /// Only import this stack
        #[arg(long, value_name = "NAME")]
        stack: Option<String>,
        /// Read a secret's value from a file, as NAME=FILE (repeatable)
        #[arg(long, value_name = "NAME=FILE", value_parser = named_file)]
        secret: Vec<(String, PathBuf)>,
        /// Print what would be created
        #[arg(long)]
        dry_run: bool,
    },
}
