//! Options of `machine create`, `env`, `scp` and `rm`. Those of docker-machine have its names, too.

use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum};

use super::Registries;
use super::values::{cpus, megabytes, number, ssh_host};

/// Options of `machine create`.
#[derive(Args)]
pub(crate) struct NewMachine {
    /// Names of the machines; each becomes its node's name
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// Driver of the machines [default: local; with --ssh-host ssh]
    #[arg(long, short, value_enum, value_name = "DRIVER")]
    pub driver: Option<MachineDriver>,
    /// CPUs that each local machine can use, with everything in it [default: all]
    #[arg(long, value_name = "CPUS", value_parser = cpus)]
    pub cpus: Option<u32>,
    /// Memory that each local machine can use, with everything in it [default: all]
    #[arg(long, value_name = "MB", value_parser = megabytes)]
    pub memory: Option<u32>,
    /// Size of a disk for each local machine's data [default: the computer's disk]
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
    /// Server to install a node on: its address, or a host of your ssh configuration
    #[arg(long, alias = "generic-ip-address", value_name = "HOST", value_parser = ssh_host, conflicts_with_all = ["cpus", "memory", "disk"])]
    pub ssh_host: Option<String>,
    /// User there: root, or one who can use sudo without a password [default: ssh's]
    #[arg(
        long,
        alias = "generic-ssh-user",
        value_name = "USER",
        requires = "ssh_host",
        value_parser = ssh_host
    )]
    pub ssh_user: Option<String>,
    /// Port of its ssh server [default: ssh's]
    #[arg(long, alias = "generic-ssh-port", value_name = "PORT", requires = "ssh_host", value_parser = number::<u16>)]
    pub ssh_port: Option<u16>,
    /// Pontoon for the server's architecture; repeat it to offer several [default: this binary]
    #[arg(long, value_name = "FILE", requires = "ssh_host")]
    pub binary: Vec<PathBuf>,
    /// File with the private key [default: ssh's]
    #[arg(long, alias = "generic-ssh-key", value_name = "FILE", requires = "ssh_host")]
    pub ssh_key: Option<PathBuf>,
}

/// What a machine is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MachineDriver {
    /// Namespaces on this computer
    Local,
    /// A server that is reached by ssh
    #[value(alias = "generic")]
    Ssh,
}

/// Options of `machine env`.
#[derive(Args)]
#[command(group = ArgGroup::new("environment").args(["name", "unset"]).required(true))]
pub(crate) struct MachineEnvironment {
    /// The machine
    pub name: Option<String>,
    /// Unset the variables instead
    #[arg(long, short)]
    pub unset: bool,
    /// The shell that reads them [default: that of $SHELL]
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
    /// File to copy; NAME:PATH is one on a machine
    #[arg(value_name = "[NAME:]SOURCE")]
    pub source: String,
    /// Where to copy it
    #[arg(value_name = "[NAME:]TARGET")]
    pub target: String,
    /// Copy directories with their content
    #[arg(long, short)]
    pub recursive: bool,
    /// Print no progress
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
    /// Remove a server even if it does not answer, or its cluster does not let it leave
    #[arg(long, short)]
    pub force: bool,
    /// Also uninstall Pontoon from a server, with its data
    #[arg(long)]
    pub purge: bool,
}
