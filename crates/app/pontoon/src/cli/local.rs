//! Options of `machine`, `demo` and `hello`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::machine::{MachineCopy, MachineEnvironment, MachineRemoval, NewMachine};
use super::values::number;

/// Commands on machines.
#[derive(Subcommand)]
pub(crate) enum MachineCommand {
    /// Create local machines in Linux namespaces, or set up a server over SSH
    #[command(
        after_help = "Examples:\n  pontoon machine create a b c\n  pontoon machine create --cpus 2 --memory 2048 --disk 20000 swarm-node-1\n  pontoon machine create --ssh-host 192.0.2.7 --ssh-user admin d\n\nNew machines aren't in a cluster yet, so run `pontoon init` or `docker swarm init` next. Each local machine is a `pontoon daemon` with separate Linux namespaces and a separate data directory. Remote servers are set up with `pontoon install`."
    )]
    Create(NewMachine),
    /// List the machines
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon machine ls\n  pontoon machine ls -o wide      with their sizes and directories"
    )]
    Ls {
        /// Print only the names
        #[arg(long, short)]
        quiet: bool,
    },
    /// Print shell commands that point `docker` and `kubectl` at a machine
    #[command(
        after_help = "Examples:\n  eval $(pontoon machine env a) && docker info\n  eval $(pontoon machine env --unset)\n  pontoon machine env a | source      in fish"
    )]
    Env(MachineEnvironment),
    /// Run a command or open a shell on a machine. Local machines use the current directory
    #[command(
        after_help = "Examples:\n  pontoon machine ssh a -- pontoon status\n  pontoon machine ssh a -- \
             docker swarm join --token SWMTKN-1-… 10.213.0.2:2377\n  pontoon machine ssh a 'df -h \
             | grep data'\n\nIf you quote the whole command, it runs in `sh`, so you can use \
             pipes. Any `docker` commands connect to that machine's Docker API."
    )]
    Ssh {
        /// Machine name
        name: String,
        /// Command to run [default: a shell]
        #[arg(trailing_var_arg = true)]
        command: Vec<String>,
    },
    /// Copy files from or to a machine, with `scp`
    #[command(
        after_help = "Examples:\n  pontoon machine scp compose.yaml a:/root/\n  pontoon machine scp -r a:/var/log logs"
    )]
    Scp(MachineCopy),
    /// Print the addresses of machines
    #[command(
        after_help = "Examples:\n  docker swarm init --advertise-addr $(pontoon machine ip a)"
    )]
    Ip(MachineNames),
    /// Show a machine in detail
    #[command(after_help = "Examples:\n  pontoon machine inspect a")]
    Inspect {
        /// Machine name
        name: String,
    },
    /// Shut down machines. On a remote server, this only stops the node
    #[command(after_help = "Examples:\n  pontoon machine stop a")]
    Stop(MachineNames),
    /// Start machines that are stopped
    #[command(after_help = "Examples:\n  pontoon machine start a")]
    Start(MachineNames),
    /// Kill local machines at once, like a power failure
    #[command(after_help = "Examples:\n  pontoon machine kill a")]
    Kill(MachineNames),
    /// Disconnect local machines from the network, while they keep running
    #[command(hide = true, after_help = "Examples:\n  pontoon machine disconnect a")]
    Disconnect(MachineNames),
    /// Reconnect local machines to the network
    #[command(hide = true, after_help = "Examples:\n  pontoon machine connect a")]
    Connect(MachineNames),
    /// Delete local machines and their data, or remove a remote server from its cluster
    #[command(
        after_help = "Examples:\n  pontoon machine rm a b c\n  pontoon machine rm --all\n  pontoon machine rm --purge d      also uninstalls Pontoon from the server"
    )]
    Rm(MachineRemoval),
}

/// The names of machines.
#[derive(Args)]
pub(crate) struct MachineNames {
    /// Names of the machines
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
}

/// Options of `demo`.
#[derive(Args)]
pub(crate) struct Demo {
    /// Exit and clean up afterwards instead of keeping the cluster
    #[arg(long)]
    pub once: bool,
}

/// Options of `hello`.
#[derive(Args)]
pub(crate) struct Hello {
    #[command(subcommand)]
    pub command: Option<HelloCommand>,
    /// Port to listen on
    #[arg(long, default_value_t = 8080, env = "PORT", hide_env_values = true, value_parser = number::<u16>)]
    pub port: u16,
}

/// Subcommands of `hello`.
#[derive(Subcommand)]
pub(crate) enum HelloCommand {
    /// Send HTTP requests to a URL and print the responses
    #[command(after_help = "Examples:\n  pontoon hello get http://hello/ --times 6")]
    Get {
        /// URL, http://HOST[:PORT]/PATH
        url: String,
        /// Number of requests, each on a new connection
        #[arg(long, short = 'n', default_value_t = 1, value_parser = number::<u32>)]
        times: u32,
        /// Timeout of one request
        #[arg(long, default_value_t = 3000, value_name = "MS", value_parser = number::<u64>)]
        timeout_ms: u64,
        /// Also write the last response to this file
        #[arg(long)]
        file: Option<PathBuf>,
    },
    /// Call the Kubernetes API from inside a pod, using the pod's service account
    #[command(
        after_help = "Examples:\n  pontoon hello api /version\n  pontoon hello api /api/v1/namespaces/default/pods"
    )]
    Api {
        /// Request path, including any query string
        path: String,
        /// Timeout of the request
        #[arg(long, default_value_t = 10_000, value_name = "MS", value_parser = number::<u64>)]
        timeout_ms: u64,
    },
    /// Run a small demo database that stores JSON lists and serves them over HTTP
    #[command(
        after_help = "Examples:\n  pontoon hello store /data\n\n`POST /LIST` appends the value in the \
             body, `GET /LIST` returns all values, and `DELETE /LIST` removes and returns the \
             first value. Each time the store starts, it adds its pod name to the `starts` list."
    )]
    Store {
        /// Data directory. Only one store can use it at a time
        dir: PathBuf,
        /// Lock file that stops a second store from starting, even with a different data directory.
        /// If FILE is locked, the store appends its pod name to FILE.refused and exits
        #[arg(long, value_name = "FILE")]
        witness: Option<PathBuf>,
    },
    /// Run a demo worker that moves every value from the store's `tasks` list to the `done` list
    #[command(after_help = "Examples:\n  pontoon hello work http://queue")]
    Work {
        /// URL of the store, http://HOST[:PORT]
        url: String,
    },
    /// Look up a hostname the way a pod would, and print its IP addresses
    #[command(after_help = "Examples:\n  pontoon hello resolve hello.default")]
    Resolve {
        /// The name
        name: String,
    },
}
