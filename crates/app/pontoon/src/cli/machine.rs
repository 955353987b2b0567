//! Options of `machine create`, `env`, `scp` and `rm`. Those of docker-machine have its names, too.

use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum};
use pontoon_client::cli::Confirm;

use super::Registries;
use super::values::{cpus, megabytes, number, ssh_host};

/// Options of `machine create`.
#[derive(Args)]
pub(crate) struct NewMachine {
    /// Machine names, which are also used as node names
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// Machine driver [default: local, or ssh with --ssh-host]
    #[arg(long, short, value_enum, value_name = "DRIVER")]
    pub driver: Option<MachineDriver>,
    /// Total CPU limit for each local machine [default: all]
    #[arg(long, value_name = "CPUS", value_parser = cpus)]
    pub cpus: Option<u32>,
    /// Total memory limit for each local machine [default: all]
    #[arg(long, value_name = "MB", value_parser = megabytes)]
    pub memory: Option<u32>,
    /// Data disk size for each local machine [default: use this computer's disk]
    #[arg(long, value_name = "MB", value_parser = megabytes)]
    pub disk: Option<u32>,
    #[command(flatten)]
    pub ssh: SshOptions,
    #[command(flatten)]
    pub registries: Registries,
}

/// How to reach a server.
#[derive(Args)]
pub(crate) struct SshOptions {
    /// Server to install a node on, as an address or a host from your SSH config
    #[arg(long, alias = "generic-ip-address", value_name = "HOST", value_parser = ssh_host, conflicts_with_all = ["cpus", "memory", "disk"])]
    pub ssh_host: Option<String>,
    /// SSH user, who must be root or have passwordless sudo [default: from your SSH config]
    #[arg(
        long,
        alias = "generic-ssh-user",
        value_name = "USER",
        requires = "ssh_host",
        value_parser = ssh_host
    )]
    pub ssh_user: Option<String>,
    /// SSH port [default: from your SSH config]
    #[arg(long, alias = "generic-ssh-port", value_name = "PORT", requires = "ssh_host", value_parser = number::<u16>)]
    pub ssh_port: Option<u16>,
    /// Pontoon binary for the server's architecture (repeatable) [default: this binary]
    #[arg(long, value_name = "FILE", requires = "ssh_host")]
    pub binary: Vec<PathBuf>,
    /// SSH private key file [default: from your SSH config]
    #[arg(long, alias = "generic-ssh-key", value_name = "FILE", requires = "ssh_host")]
    pub ssh_key: Option<PathBuf>,
}

/// What a machine is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MachineDriver {
    /// Namespaces on this computer
    Local,
    /// A remote server, over SSH
    #[value(alias = "generic")]
    Ssh,
}

/// Options of `machine env`.
#[derive(Args)]
#[command(group = ArgGroup::new("environment").args(["name", "unset"]).required(true))]
pub(crate) struct MachineEnvironment {
    /// Machine name
    pub name: Option<String>,
    /// Unset the variables instead
    #[arg(long, short)]
    pub unset: bool,
    /// Shell to print commands for [default: $SHELL]
    #[arg(long, value_enum, value_name = "SHELL")]
    pub shell: Option<ShellName>,
}

/// A shell on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ShellName {
    #[value(alias = "sh")]
    Bash,
    Zsh,
    Fish,
}

/// Options of `machine scp`.
#[derive(Args)]
pub(crate) struct MachineCopy {
    /// File to copy. Use NAME:PATH for a file on a machine
    #[arg(value_name = "[NAME:]SOURCE")]
    pub source: String,
    /// Where to copy it
    #[arg(value_name = "[NAME:]TARGET")]
    pub target: String,
    /// Copy directories recursively
    #[arg(long, short)]
    pub recursive: bool,
    /// Don't show progress
    #[arg(long, short)]
    pub quiet: bool,
}

/// Options of `machine rm`.
#[derive(Args)]
#[command(group = ArgGroup::new("removed").args(["names", "all"]).required(true))]
pub(crate) struct MachineRemoval {
    /// Names of the machines
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Remove all local machines in this data directory
    #[arg(long)]
    pub all: bool,
    /// Remove a server even if it doesn't respond or the cluster won't let it leave
    #[arg(long, short)]
    pub force: bool,
    /// Also uninstall Pontoon from the server and delete its data
    #[arg(long)]
    pub purge: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}
