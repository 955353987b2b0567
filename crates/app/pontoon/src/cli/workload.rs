//! Options of `run`, `service`, `ps`, `logs` and `exec`.

use clap::{Args, Subcommand};
use jiff::Timestamp;

use super::ClusterChoice;
use super::values::{host_name, label, number, past, ports, published_ports, replicas, seconds};

/// The image of the demo application, which every node has.
pub(crate) const DEMO_IMAGE: &str = "pontoon.local/hello";

/// A port of a service, and that of its containers.
#[derive(Clone, Debug)]
pub(crate) struct PortMapping {
    pub port: u16,
    pub container_port: u16,
    /// `TCP` or `UDP`.
    pub protocol: &'static str,
}

/// Options of `run`.
#[derive(Args)]
pub(crate) struct RunOptions {
    /// The application's name
    pub name: String,
    /// The image
    #[arg(long, default_value = DEMO_IMAGE)]
    pub image: String,
    /// Number of pods
    #[arg(long, default_value_t = 1, value_parser = replicas, allow_negative_numbers = true)]
    pub replicas: u32,
    /// Port of the service, and the container's if it differs, PORT[:CONTAINER-PORT]
    #[arg(long, value_name = "PORT[:PORT]", value_parser = ports)]
    pub port: Option<PortMapping>,
    /// Port to open on every node, any that is free, and the container's if it differs,
    /// PORT[:CONTAINER-PORT][/udp]; repeatable
    #[arg(
        long,
        short = 'p',
        value_name = "PORT[:PORT]",
        value_parser = published_ports,
        conflicts_with_all = ["port", "node_port"]
    )]
    pub publish: Vec<PortMapping>,
    /// Also expose the port on every node (NodePort)
    #[arg(long, requires = "port")]
    pub node_port: bool,
    /// Serve the port at https://NAME on every node; repeatable
    #[arg(
        long,
        value_name = "NAME",
        value_parser = host_name,
        requires = "port",
        conflicts_with = "publish"
    )]
    pub host: Vec<String>,
    /// Environment variable, NAME=VALUE; repeatable
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = label)]
    pub env: Vec<(String, String)>,
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    #[command(flatten)]
    pub waiting: WaitOptions,
    /// The program's arguments
    #[arg(last = true)]
    pub args: Vec<String>,
}

/// Whether and how long `run` waits until the application works.
#[derive(Args, Default)]
pub(crate) struct WaitOptions {
    /// Wait until the application and its site work, and fail with the cause if they do not; the
    /// default on a terminal
    #[arg(long)]
    pub wait: bool,
    /// Return as soon as a container has started; the default elsewhere
    #[arg(long, conflicts_with_all = ["wait", "wait_timeout"])]
    pub no_wait: bool,
    /// Wait, and give an application that starts slowly this long
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub wait_timeout: Option<u32>,
}

impl WaitOptions {
    pub(crate) fn waits(&self, is_on_terminal: bool) -> bool {
        !self.no_wait && (self.wait || self.wait_timeout.is_some() || is_on_terminal)
    }
}

/// Commands on services.
#[derive(Subcommand)]
pub(crate) enum ServiceCommand {
    /// List the services
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon service ls")]
    Ls(NamespaceOptions),
    /// Remove services of stacks, or the Deployment, Service and own Ingress of other applications
    #[command(after_help = "Examples:\n  pontoon service rm shop_worker hello")]
    Rm {
        /// Names of the services or applications
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Namespace
        #[arg(long, short, default_value = "default")]
        namespace: String,
    },
}

/// The namespaces to list.
#[derive(Args)]
pub(crate) struct NamespaceOptions {
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    /// All namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
}

/// Options of `ps`.
#[derive(Args)]
pub(crate) struct Ps {
    /// Only the pods of this stack, service or application
    #[arg(conflicts_with = "all_namespaces")]
    pub name: Option<String>,
    #[command(flatten)]
    pub scope: NamespaceOptions,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `logs`.
#[derive(Args)]
#[command(group = clap::ArgGroup::new("search").multiple(true).conflicts_with_all(["follow", "previous"]))]
pub(crate) struct Logs {
    /// A pod, or an application, service or stack for all its pods; also as KIND/NAME. A search
    /// also takes NAMESPACE/NAME
    #[arg(value_name = "NAME")]
    pub pod: String,
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    /// Container, when the pod has several
    #[arg(long, short)]
    pub container: Option<String>,
    /// Keep printing new lines
    #[arg(long, short)]
    pub follow: bool,
    /// Number of last lines to print
    #[arg(long, value_name = "LINES", value_parser = number::<u64>, allow_negative_numbers = true)]
    pub tail: Option<u64>,
    /// The log of the container before its last restart
    #[arg(long, short)]
    pub previous: bool,
    /// Search all nodes, also for the lines of deleted pods, from this time on: such as 2d, or
    /// 2026-01-31T12:00Z
    #[arg(long, value_name = "TIME", group = "search", value_parser = past)]
    pub since: Option<Timestamp>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", group = "search", value_parser = past)]
    pub until: Option<Timestamp>,
    /// Search for the lines that have this text
    #[arg(long, value_name = "TEXT", group = "search", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Let the letters A to Z of that text match in either case
    #[arg(long, short, requires = "grep")]
    pub ignore_case: bool,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `exec`.
#[derive(Args)]
pub(crate) struct Exec {
    /// A pod, or a service or application for one of its running pods; also a stack that has one
    /// service
    #[arg(value_name = "NAME")]
    pub pod: String,
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    /// Container, when the pod has several
    #[arg(long, short)]
    pub container: Option<String>,
    /// Forward standard input
    #[arg(long, short = 'i')]
    pub stdin: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    pub tty: bool,
    /// The command
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}
