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
    /// Compose file, or - for standard input; repeatable: later ones change earlier ones [default:
    /// compose.yaml in this directory or above]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Name of the project [default: that in the file, or of its directory]
    #[arg(long, short, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Also run the services of a profile; repeatable, and * is all
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// File with variables; repeatable [default: .env beside the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
}

/// Commands on Compose projects.
#[derive(Subcommand)]
pub(crate) enum ComposeCommand {
    /// Create or update the services, and wait until they run
    #[command(
        after_help = "Examples:\n  pontoon compose up\n  pontoon compose up --build\n  pontoon compose -f compose.yaml -f production.yaml -p shop up --detach\n\nIt names each field that the cluster cannot honour."
    )]
    Up {
        /// Build the images of all services with `build`, and not only the missing ones
        #[arg(long)]
        build: bool,
        /// Return when everything is created
        #[arg(long, short)]
        detach: bool,
        /// Remove the project's services that the files do not have
        #[arg(long)]
        remove_orphans: bool,
        /// How long to wait until everything runs
        #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = seconds)]
        wait_timeout: u32,
    },
    /// Remove the services with their networks, secrets and configs; volumes stay
    #[command(after_help = "Examples:\n  pontoon compose down\n  pontoon compose -p shop down")]
    Down,
    /// List the tasks
    #[command(after_help = "Examples:\n  pontoon compose ps")]
    Ps {
        /// Also those that newer ones have replaced
        #[arg(long, short)]
        all: bool,
    },
    /// Print what the services write
    #[command(after_help = "Examples:\n  pontoon compose logs -f web")]
    Logs {
        /// Services [default: all]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Keep printing new lines
        #[arg(long, short)]
        follow: bool,
        /// Number of last lines of each task
        #[arg(long, short = 'n', value_name = "LINES", value_parser = number::<u64>)]
        tail: Option<u64>,
        /// Print the time of each line
        #[arg(long, short)]
        timestamps: bool,
    },
    /// Print the Kubernetes objects, without a cluster
    #[command(
        after_help = "Examples:\n  pontoon compose convert > shop.yaml\n  pontoon compose convert | kubectl apply -f -"
    )]
    Convert,
}

/// Where services are taken from.
#[derive(Subcommand)]
pub(crate) enum ImportSource {
    /// Create here what runs in a Docker Swarm, which is only read; what exists already stays
    #[command(
        after_help = "Examples:\n  pontoon import swarm --docker-host unix:///var/run/docker.sock --dry-run\n  pontoon import swarm --docker-host unix:///var/run/docker.sock --stack shop --secret shop_password=password.txt"
    )]
    Swarm {
        /// Socket of a manager of the Swarm
        #[arg(long, value_name = "unix://PATH", value_parser = unix_socket)]
        docker_host: PathBuf,
        /// Only this stack
        #[arg(long, value_name = "NAME")]
        stack: Option<String>,
        /// Content of a secret, NAME=FILE; repeatable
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
