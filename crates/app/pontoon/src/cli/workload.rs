//! Options of `run` and `service`.

use clap::{Args, Subcommand};
use pontoon_client::cli::NamespaceOptions;

use super::values::{host_name, label, ports, published_ports, replicas, seconds};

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
    /// App name
    pub name: String,
    /// Image to run
    #[arg(long, default_value = DEMO_IMAGE)]
    pub image: String,
    /// Number of replicas
    #[arg(long, default_value_t = 1, value_parser = replicas, allow_negative_numbers = true)]
    pub replicas: u32,
    /// Service port and optional container port, as PORT[:CONTAINER-PORT]
    #[arg(long, value_name = "PORT[:PORT]", value_parser = ports)]
    pub port: Option<PortMapping>,
    /// Publish this port on every node, as PORT[:CONTAINER-PORT][/udp] (repeatable)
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
    /// Serve the port at https://NAME on every node (repeatable)
    #[arg(
        long,
        value_name = "NAME",
        value_parser = host_name,
        requires = "port",
        conflicts_with = "publish"
    )]
    pub host: Vec<String>,
    /// Environment variable, NAME=VALUE (repeatable)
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
    /// Wait until the app and its site are working, and show the reason if they fail. This is the
    /// default on a terminal
    #[arg(long)]
    pub wait: bool,
    /// Return as soon as a container has started. This is the default without a terminal
    #[arg(long, conflicts_with_all = ["wait", "wait_timeout"])]
    pub no_wait: bool,
    /// Wait up to this long for the app to start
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
    /// Remove a stack's service or a standalone app, including the Ingress created for the app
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
