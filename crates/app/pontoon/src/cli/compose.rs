//! Options of `compose` and `import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::values::{named_file, number, seconds, unix_socket};

/// Options of `compose`.
#[derive(Args)]
pub(crate) struct Compose {
    #[command(flatten)]
    pub files: ComposeFiles,
    #[command(subcommand)]
    pub command: ComposeCommand,
}

/// The project of `compose`. As in Docker, these options precede the command: `-f` after `logs` is
/// `--follow`.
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
    /// Create or update the services, and wait until they run
    #[command(
        after_help = "Examples:\n  pontoon compose up\n  pontoon compose up --build\n  pontoon compose -f compose.yaml -f production.yaml -p shop up --detach\n\nThe command lists any fields that the cluster doesn't support."
    )]
    Up {
        /// Rebuild the image of every service that has a `build` section, even if the image already
        /// exists
        #[arg(long)]
        build: bool,
        /// Return when everything is created
        #[arg(long, short)]
        detach: bool,
        /// Remove the project's services that are no longer in the Compose files
        #[arg(long)]
        remove_orphans: bool,
        /// How long to wait for all services to start
        #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
        wait_timeout: u32,
    },
    /// Remove the services and their networks, secrets and configs. Volumes are kept
    #[command(after_help = "Examples:\n  pontoon compose down\n  pontoon compose -p shop down")]
    Down,
    /// List the replicas
    #[command(after_help = "Examples:\n  pontoon compose ps")]
    Ps {
        /// Include replicas that have been replaced
        #[arg(long, short)]
        all: bool,
    },
    /// Show service logs
    #[command(after_help = "Examples:\n  pontoon compose logs -f web")]
    Logs {
        /// Services [default: all]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Keep printing new lines
        #[arg(long, short)]
        follow: bool,
        /// Number of recent lines to show per replica
        #[arg(long, short = 'n', value_name = "LINES", value_parser = number::<u64>)]
        tail: Option<u64>,
        /// Show timestamps
        #[arg(long, short)]
        timestamps: bool,
    },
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, CliCommand};

    #[test]
    fn files_precede_the_command_and_f_follows_logs() {
        let words = ["pontoon", "compose", "-f", "a.yaml", "-p", "p", "logs", "-f", "web"];
        let CliCommand::Compose(Compose { files, command }) =
            Cli::try_parse_from(words).unwrap().command
        else {
            panic!("not compose")
        };
        assert_eq!(files.file, [PathBuf::from("a.yaml")]);
        assert_eq!(files.project_name.as_deref(), Some("p"));
        let ComposeCommand::Logs { services, follow, .. } = command else { panic!("not logs") };
        assert_eq!((services, follow), (vec!["web".to_owned()], true));
    }
}
