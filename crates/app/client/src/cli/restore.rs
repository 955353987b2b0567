//! Options of `pontoon backup restore` and `pontoon backup rehearsal`.

use std::net::IpAddr;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Subcommand};
use pontoon_model::rehearsal::{ALL_OUTLETS, Outlet};
use pontoon_model::validate::name::dns_label;

use super::backup::TargetAccess;
use super::{BackupTime, Confirm, values};

#[derive(Args)]
pub struct BackupRestore {
    /// Backup target, as passed to `pontoon backup setup`
    pub target: String,
    /// Restore to this date or time, or to the cluster snapshot with this ID. Databases with
    /// point-in-time recovery are restored to exactly that time
    #[arg(long, value_name = "TIME", default_value = "latest")]
    pub time: BackupTime,
    /// Cluster to restore, if the target has more than one. Leave this out to list them
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// Print the join command, and wait until N nodes are ready before restoring volumes
    #[arg(long, value_name = "N", default_value = "1", value_parser = values::number::<u16>)]
    pub wait_for_nodes: u16,
    /// Continue without the data that has no backup. Its apps start with empty volumes
    #[arg(long)]
    pub allow_empty: bool,
    /// Also restore NFS and CSI volumes, onto local disks. Use this if you lost the external
    /// storage
    #[arg(long)]
    pub all_local: bool,
    /// Run a disaster recovery drill while the original cluster is still up. The drill takes no
    /// backups, doesn't touch the original's storage, and sends no alerts
    #[arg(long)]
    pub rehearsal: bool,
    /// Features to allow as soon as the disaster recovery drill starts, separated by commas
    #[arg(long, value_name = "NAME", requires = "rehearsal", value_delimiter = ',', value_parser = outlet())]
    pub allow: Vec<String>,
    /// Restore even if this server is already in a cluster. The existing cluster state is moved
    /// aside. Volumes and images are kept
    #[arg(long)]
    pub replace: bool,
    /// Address that other nodes use to reach this node [default: chosen by the daemon]
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// Name for this node, if the daemon isn't running [default: the hostname]
    #[arg(long, value_name = "NAME", value_parser = node_name)]
    pub node_name: Option<String>,
    #[command(flatten)]
    pub confirm: Confirm,
    #[command(flatten)]
    pub access: TargetAccess,
}

/// Commands on a cluster that was restored with `--rehearsal`.
#[derive(Subcommand)]
pub enum RehearsalCommand {
    /// Show what the drill is allowed to do
    #[command(after_help = "Examples:\n  pontoon backup rehearsal status")]
    Status,
    /// Let the drill access external systems, using the original cluster's Secrets
    #[command(
        after_help = "Examples:\n  pontoon backup rehearsal allow cronjobs git\n  pontoon backup rehearsal allow all\n\nThis cannot be undone. Allowing `storage` puts the original cluster's data at risk: the drill can write to its network shares, and CSI drivers can detach or delete its disks. The change takes effect within seconds, and waiting pods start within a minute."
    )]
    Allow {
        /// What to allow
        #[arg(value_name = "NAME", required = true, value_delimiter = ',', value_parser = outlet())]
        outlets: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// End the drill and lift its restrictions, so this cluster can replace the original cluster
    #[command(
        after_help = "Examples:\n  pontoon backup rehearsal promote\n\nStop the original cluster first."
    )]
    Promote {
        #[command(flatten)]
        confirm: Confirm,
    },
}

fn node_name(text: &str) -> Result<String, String> {
    match dns_label(text).first() {
        Some(why) => Err(format!("{text:?} is not a valid node name: {why}")),
        None => Ok(text.to_owned()),
    }
}

fn outlet() -> PossibleValuesParser {
    let names = Outlet::ALL.map(Outlet::as_str).into_iter().chain([ALL_OUTLETS]);
    PossibleValuesParser::new(names.map(PossibleValue::new))
}
