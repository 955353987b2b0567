//! Options of `install`, `uninstall` and `upgrade`.

use std::path::PathBuf;

use clap::builder::Resettable;
use clap::{Arg, Args, Command, Id};
use pontoon_client::cli::Confirm;

use super::{DaemonOptions, FirewallMode, UpOptions};

/// Options of `install`.
#[derive(Args, Clone)]
#[command(mut_args(allow_alone))]
pub(crate) struct Install {
    #[command(flatten)]
    pub up: UpOptions,
    /// Clear a saved daemon option, such as `--reset listen-addr` (repeatable)
    #[arg(long, value_name = "OPTION", value_delimiter = ',', value_parser = daemon_option)]
    pub reset: Vec<String>,
    /// Where to install the binary, man page and shell completions [default: the existing
    /// installation's prefix, or /usr/local]
    #[arg(long, value_name = "DIR")]
    pub prefix: Option<PathBuf>,
    /// Only write the files, without enabling or starting the service
    #[arg(long, conflicts_with = "join")]
    pub no_start: bool,
    /// Only start the daemon. You can create or join a cluster later with `pontoon init`, `pontoon
    /// join` or `docker swarm`
    #[arg(long, conflicts_with_all = ["join", "cluster_cidr", "service_cidr"])]
    pub no_cluster: bool,
    /// What to do if the firewall blocks pods, builds, ports 80 and 443, or other nodes
    #[arg(long, value_enum, value_name = "MODE", default_value_t = FirewallMode::Ask, conflicts_with_all = ["no_start", "root"])]
    pub firewall: FirewallMode,
    /// Install under this directory instead of /, for example to build a package or disk image.
    /// Implies --no-start
    #[arg(long, value_name = "DIR", conflicts_with = "join")]
    pub root: Option<PathBuf>,
}

/// The options of `daemon`, without the global ones.
pub(crate) fn daemon_arguments() -> Vec<Arg> {
    DaemonOptions::augment_args(Command::default()).get_arguments().cloned().collect()
}

fn daemon_option(name: &str) -> Result<String, &'static str> {
    let is_known = daemon_arguments().iter().any(|argument| argument.get_long() == Some(name));
    is_known.then(|| name.to_owned()).ok_or("expected a daemon option, such as listen-addr")
}

/// The option that one of these needs may already be saved, so `install` checks the merged options.
fn allow_alone(argument: Arg) -> Arg {
    match argument.get_id().as_str() {
        "etcd_insecure" | "etcd_lease_reads" | "ui_cert" | "ui_key" => {
            argument.requires(Resettable::<Id>::Reset)
        }
        _ => argument,
    }
}

/// Options of `uninstall`.
#[derive(Args, Clone)]
pub(crate) struct Uninstall {
    /// Also delete this node's data, including state, images and pod volumes
    #[arg(long)]
    pub purge: bool,
    /// Continue even if the cluster doesn't respond or won't let this node leave
    #[arg(long)]
    pub force: bool,
    /// Undo `install --root DIR`. Only removes the files that were installed in DIR
    #[arg(long, value_name = "DIR", conflicts_with_all = ["purge", "force"])]
    pub root: Option<PathBuf>,
    #[command(flatten)]
    pub confirm: Confirm,
}

/// Options of `upgrade`.
#[derive(Args, Clone)]
pub(crate) struct Upgrade {
    /// New Pontoon binary. With --all, pass a binary for each architecture in the cluster
    #[arg(required_unless_present = "rollback", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Roll back to the version before the last `upgrade` or `install`
    #[arg(long, conflicts_with = "files")]
    pub rollback: bool,
    /// Upgrade all nodes one at a time, starting with the managers. Run this on a manager
    #[arg(long)]
    pub all: bool,
}
