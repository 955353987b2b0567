//! Options of `pontoon backup restore`.

use std::net::IpAddr;

use clap::Args;
use pontoon_volumes::restore_choice::Moment;

use super::backup::TargetAccess;
use super::values;

#[derive(Args)]
pub(crate) struct BackupRestore {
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
    /// The original still runs: take no backups, and keep away from its volumes on other storage
    #[arg(long)]
    pub rehearsal: bool,
    /// Set the state of this server's cluster aside; its volumes and images stay
    #[arg(long)]
    pub replace: bool,
    /// The address at which other nodes reach this one [default: the daemon's choice]
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// This node's name, while no daemon runs [default: the host name]
    #[arg(long, value_name = "NAME", value_parser = values::node_name)]
    pub node_name: Option<String>,
    #[command(flatten)]
    pub access: TargetAccess,
}
