//! The clap definitions of all commands, each with an example.

#[cfg(test)]
mod advice;
mod audit;
mod build;
mod compose;
mod consul;
mod daemon;
mod dashboard;
mod etcd;
mod firewall;
mod forwarding;
#[cfg(test)]
mod grammar;
mod install;
#[cfg(test)]
mod lists;
mod local;
mod machine;
#[cfg(test)]
mod reference;
mod values;

use std::ffi::OsString;
use std::path::PathBuf;

pub(crate) use audit::{AuditKeys, AuditLevelName, AuditLogOptions};
use clap::{Args, Parser, Subcommand};
pub(crate) use compose::{Compose, ComposeCommand, ComposeFiles, ImportSource};
pub(crate) use consul::{ConsulApiOptions, KvCommand, KvOptions, LockOptions};
pub(crate) use daemon::{
    DaemonOptions, DoctorOptions, InitOptions, JoinOptions, LeaveOptions, LogFormat, Registries,
    UpOptions,
};
pub(crate) use etcd::EtcdPort;
pub(crate) use firewall::{FirewallCommand, FirewallMode, FirewallNodes};
pub(crate) use install::{Install, Uninstall, Upgrade, daemon_arguments};
pub(crate) use local::{Demo, Hello, HelloCommand, MachineCommand, MachineNames};
pub(crate) use machine::{
    MachineCopy, MachineDriver, MachineEnvironment, MachineRemoval, NewMachine, ShellName,
};
use pontoon_client::cli::{ClientCommand, help};
pub(crate) use pontoon_client::cli::{DATA_DIR, Global, OutputFormat, RUN_DIR, environment};

/// Deploy and run containerized apps on your own Linux servers.
#[derive(Parser)]
#[command(
    name = "pontoon",
    version,
    propagate_version = true,
    max_term_width = 100,
    after_help = "Examples:\n  pontoon demo                 runs a demo with three local nodes\n  pontoon up                   creates a cluster on this server and prints the join command\n  pontoon deploy               runs the Compose file or Dockerfile in this directory\n  pontoon deploy --image nginx --name blog --port 80 --host blog.example.com\n  pontoon logs blog"
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: CliCommand,
}

/// The parser of `pontoon hello` only.
#[derive(Parser)]
struct HelloCli {
    #[command(flatten)]
    global: Global,
    #[command(flatten)]
    hello: Hello,
}

impl Cli {
    /// Parses the arguments of this process. `pontoon hello`, the built-in image's program, is
    /// started often, and building the parser of all commands would take most of its time. So it
    /// has its own parser, with the full one as the fallback.
    pub(crate) fn read() -> Self {
        let mut arguments: Vec<OsString> = std::env::args_os().collect();
        let saved = std::env::var(environment::OPTIONS).unwrap_or_default();
        crate::command::drop_removed_flags(&mut arguments, &saved);
        Self::parse_hello(&arguments)
            .unwrap_or_else(|| help::parse(&arguments).unwrap_or_else(|error| error.exit()))
    }

    /// Parses the arguments as `pontoon hello`, or returns `None` for the full parser.
    fn parse_hello(arguments: &[OsString]) -> Option<Self> {
        let arguments = arguments
            .get(1..)
            .filter(|arguments| arguments.first().is_some_and(|word| word == "hello"))?;
        let HelloCli { global, hello } = HelloCli::try_parse_from(arguments).ok()?;
        Some(Self { global, command: CliCommand::Hello(hello) })
    }
}

/// The commands.
#[derive(Subcommand)]
pub(crate) enum CliCommand {
    #[command(flatten)]
    Client(ClientCommand),
    /// Run this node's daemon in the foreground, as systemd does
    #[command(after_help = "Examples:\n  pontoon daemon --node-name a")]
    Daemon(DaemonOptions),
    /// Create a cluster with this node as its first manager
    #[command(
        after_help = "Examples:\n  pontoon init --advertise-addr 192.0.2.1\n  pontoon init --force-new-cluster --yes     if the other managers are permanently lost"
    )]
    Init(InitOptions),
    /// Join this node to a cluster
    #[command(
        after_help = "Examples:\n  pontoon join --token PNTN-1-… 192.0.2.1:2377\n  pontoon join --force --token PNTN-1-… 192.0.2.1:2377     a former manager, after a restore"
    )]
    Join(JoinOptions),
    /// Leave the cluster and clean up this machine
    #[command(after_help = "Examples:\n  pontoon node drain a && pontoon leave        (on a)")]
    Leave(LeaveOptions),
    /// Run the daemon, and create or join a cluster
    #[command(
        after_help = "Examples:\n  pontoon up\n  pontoon up --join PNTN-1-…@192.0.2.1:2377\n  pontoon up --manager-port 12377 --gossip-port 17946     runs alongside Docker Swarm"
    )]
    Up(UpOptions),
    /// Check server requirements and node connectivity, and run a test pod
    #[command(
        after_help = "Examples:\n  pontoon doctor\n  pontoon doctor --join PNTN-1-…@192.0.2.1:2377     also tests cluster connectivity"
    )]
    Doctor(DoctorOptions),
    /// Add or remove the firewall rules that this server needs
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon firewall rules\n  pontoon firewall allow"
    )]
    Firewall(FirewallCommand),
    /// Install Pontoon as a system service and start or join a cluster
    #[command(
        after_help = "Examples:\n  pontoon install                                        creates a cluster\n  pontoon install --join PNTN-1-…@192.0.2.1:2377         joins a cluster\n  pontoon install --label disk=ssd                       saves this option for the daemon\n  pontoon install --reset label                          clears it again\n\nRun this command again to update the installation. Daemon options that you leave out keep their values."
    )]
    Install(Install),
    /// Leave the cluster and uninstall Pontoon
    #[command(
        after_help = "Examples:\n  pontoon uninstall\n  pontoon uninstall --purge      also removes state and images\n\nThis removes what `pontoon install` created. Your data is kept unless you pass --purge."
    )]
    Uninstall(Uninstall),
    /// Upgrade Pontoon on this server while your apps keep running
    #[command(
        after_help = "Examples:\n  pontoon upgrade ./pontoon           this server\n  pontoon upgrade ./pontoon --all     all nodes, one at a time\n  pontoon upgrade --rollback          back to the previous version\n\nA failed upgrade is rolled back automatically."
    )]
    Upgrade(Upgrade),
    /// Gracefully stop this node's pods before a shutdown
    #[command(
        after_help = "Examples:\n  pontoon stop-pods && poweroff\n\nIf you used `pontoon install`, this command runs automatically at shutdown. The pods start again when the daemon starts."
    )]
    StopPods,
    /// Set up client certificates for etcdctl (on a manager)
    #[command(
        after_help = "Examples:\n  eval \"$(pontoon etcd-env)\" && etcdctl get --prefix /registry/pods/\n\nThis writes client certificates for the etcd API, and prints the environment variables for etcdctl."
    )]
    EtcdEnv(EtcdEnv),
    /// Read and write Consul's key/value store
    #[command(
        after_help = "Examples:\n  pontoon kv put app/color blue && pontoon kv get app/color"
    )]
    Kv(KvOptions),
    /// Run a command while holding a Consul lock
    #[command(
        after_help = "Examples:\n  pontoon lock jobs/nightly ./backup.sh --all\n\nThe command is stopped if the lock is lost."
    )]
    Lock(LockOptions),
    /// Convert a Compose file to Kubernetes manifests
    #[command(after_help = "Examples:\n  pontoon compose convert | kubectl apply -f -")]
    Compose(Compose),
    /// Import services from another cluster, such as Docker Swarm
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon import swarm --docker-host unix:///var/run/docker.sock --stack shop --dry-run"
    )]
    Import(ImportSource),
    /// Manage local test nodes and remote servers over SSH
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon machine create a b c\n  pontoon machine ssh a -- pontoon init\n  pontoon machine rm --all\n\nLocal test nodes run in Linux namespaces on this computer."
    )]
    Machine(MachineCommand),
    /// Run a failover demo that kills one of three local nodes
    #[command(
        after_help = "Examples:\n  pontoon demo\n  pontoon demo --once        exits afterwards, with code 0 on success"
    )]
    Demo(Demo),
    /// Print a shell completion script
    #[command(after_help = "Examples:\n  pontoon completion bash > /etc/bash_completion.d/pontoon")]
    Completion {
        /// Shell to generate the script for
        shell: pontoon_client::completion::Shell,
    },
    /// Print third-party licenses and copyright notices
    #[command(after_help = "Examples:\n  pontoon licenses | less")]
    Licenses,
    /// Connect standard input and output to a TCP port. The client runs this over SSH
    #[command(hide = true, after_help = "Examples:\n  pontoon dial-stdio 127.0.0.1:6443")]
    DialStdio {
        /// Address to connect to
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Run the demo app from the built-in pontoon.local/hello image
    #[command(
        hide = true,
        subcommand_required = false,
        after_help = "Examples:\n  pontoon hello                                    serves HTTP on port 8080\n  pontoon hello get http://hello/ --times 6        sends requests and prints the responses"
    )]
    Hello(Hello),
}

/// Options of `etcd-env`.
#[derive(Args, Clone)]
pub(crate) struct EtcdEnv {
    /// Where to write ca.pem, cert.pem and key.pem [default: etcd-client in the data directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;
    use pontoon_client::program::{ClientProgram, SERVER_COMMANDS};

    use super::*;

    #[test]
    fn the_client_runs_each_command_or_refers_it_to_a_server() {
        let (server, client) = (Cli::command(), ClientProgram::command());
        let [of_server, of_client] = [&server, &client].map(|parser| {
            BTreeSet::from_iter(parser.get_subcommands().map(clap::Command::get_name))
        });

        assert!(of_client.is_subset(&of_server));
        let about = |name| server.find_subcommand(name).unwrap().get_about().unwrap().to_string();
        let missing = of_server.difference(&of_client).map(|name| (*name, about(*name)));
        let listed = SERVER_COMMANDS.iter().map(|(name, about)| (*name, (*about).to_owned()));
        assert_eq!(Vec::from_iter(missing), Vec::from_iter(listed));
        client.debug_assert();
    }

    #[test]
    fn help_lists_the_everyday_commands_and_the_rest_on_request() {
        let parser = Cli::command();
        let visible = parser.get_subcommands().filter(|command| !command.is_hide_set());
        let all = Vec::from_iter(visible.map(clap::Command::get_name));
        let listed = |line: &str| {
            let arguments = Vec::from_iter(line.split(' ').map(OsString::from));
            let text = help::parse::<Cli>(&arguments).err().unwrap().to_string();
            Vec::from_iter(
                all.iter().copied().filter(|name| text.contains(&format!("\n  {name} "))),
            )
        };

        assert_eq!(listed("pontoon help --all"), all);
        let everyday = listed("pontoon --help");
        assert!(everyday.contains(&"deploy") && everyday.len() == 20, "{everyday:?}");
    }

    #[test]
    fn hello_has_its_own_parser() {
        let parse = |arguments: &[&str]| {
            let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
            // The port, and whether there is a subcommand.
            Cli::parse_hello(&arguments).map(|cli| match cli.command {
                CliCommand::Hello(hello) => (hello.port, hello.command.is_some()),
                _ => panic!("another command"),
            })
        };
        assert_eq!(parse(&["pontoon", "hello", "--port", "9"]), Some((9, false)));
        assert_eq!(
            parse(&["pontoon", "hello", "get", "http://a/"])
                .map(|(_, has_subcommand)| has_subcommand),
            Some(true)
        );
        for full_parser in [&["pontoon"][..], &["pontoon", "ps"], &["pontoon", "hello", "--help"]] {
            assert_eq!(parse(full_parser), None, "{full_parser:?}");
        }
    }
}
