//! Options of `pontoon backup restore` and `pontoon backup rehearsal`.

use std::net::IpAddr;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Subcommand};
use pontoon_model::backup_moment::Moment;
use pontoon_model::rehearsal::{ALL_OUTLETS, Outlet};
use pontoon_model::validate::name::dns_label;

use super::backup::TargetAccess;
use super::values;

#[derive(Args)]
pub struct BackupRestore {
    /// The target, as given to `pontoon backup setup`
    pub target: String,
    /// Go back to this day or time in UTC, or to the cluster's snapshot with this ID
    #[arg(long, value_name = "TIME", default_value = "latest")]
    pub time: Moment,
    /// The cluster, if the target has backups of several; the command lists them then
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// Print the command with which servers join, and restore the volumes once N nodes are ready
    #[arg(long, value_name = "N", default_value = "1", value_parser = values::number::<u16>)]
    pub wait_for_nodes: u16,
    /// Let what has no backup start empty
    #[arg(long)]
    pub allow_empty: bool,
    /// Restore the volumes of NFS and CSI to the nodes' disks, too, because their storage is lost
    #[arg(long)]
    pub all_local: bool,
    /// The original still runs: take no backups, keep away from its storage, and keep silent
    #[arg(long)]
    pub rehearsal: bool,
    /// What the rehearsal may do from its start, with commas between the names
    #[arg(long, value_name = "NAME", requires = "rehearsal", value_delimiter = ',', value_parser = outlet())]
    pub allow: Vec<String>,
    /// Set the state of this server's cluster aside; its volumes and images stay
    #[arg(long)]
    pub replace: bool,
    /// The address at which other nodes reach this one [default: the daemon's choice]
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// This node's name, while no daemon runs [default: the host name]
    #[arg(long, value_name = "NAME", value_parser = node_name)]
    pub node_name: Option<String>,
    #[command(flatten)]
    pub access: TargetAccess,
}

/// Commands on a cluster that was restored with `--rehearsal`.
#[derive(Subcommand)]
pub enum RehearsalCommand {
    /// Show what the rehearsal may do
    #[command(after_help = "Examples:\n  pontoon backup rehearsal status")]
    Status,
    /// Let the rehearsal act on the world, with the original's Secrets
    #[command(
        after_help = "Examples:\n  pontoon backup rehearsal allow cronjobs git\n  pontoon backup rehearsal allow all\n\nThis cannot be undone. With `storage`, pods write to the original's shares, and CSI drivers can detach and delete its disks. Nodes follow within seconds, and pods that have waited start within a minute."
    )]
    Allow {
        /// What to allow
        #[arg(value_name = "NAME", required = true, value_delimiter = ',', value_parser = outlet())]
        outlets: Vec<String>,
    },
    /// Make this cluster the original's successor, which may do everything
    #[command(
        after_help = "Examples:\n  pontoon backup rehearsal promote\n\nStop the original first."
    )]
    Promote,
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
