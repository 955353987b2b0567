//! Options of `pontoon volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pontoon_backup_types::moment::Moment;
use pontoon_model::copy_schedule;

use super::{ClusterChoice, NamespaceChoice, NamespaceOptions};

/// Options of `volume`.
#[derive(Args)]
pub struct VolumeOptions {
    #[command(subcommand)]
    pub command: VolumeCommand,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Commands on the data of volumes.
#[derive(Subcommand)]
pub enum VolumeCommand {
    /// List volumes, including what needs each volume and which snapshots it has
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon volume ls -A\n  pontoon volume ls --copies       lists snapshots with their node and age\n  pontoon volume ls --deleted      lists volumes you can undelete"
    )]
    Ls {
        #[command(flatten)]
        scope: NamespaceOptions,
        /// List snapshots instead
        #[arg(long)]
        copies: bool,
        /// List deleted volumes instead. Their data is kept for 7 days
        #[arg(long, conflicts_with = "copies")]
        deleted: bool,
    },
    /// Delete a volume that nothing needs; you can undelete it for 7 days
    #[command(visible_alias = "remove", after_help = "Examples:\n  pontoon volume rm shop_cache")]
    Rm {
        /// Volume name. Use NAME@NODE if the name exists on several nodes
        volume: String,
        /// Delete the volume even if it can't be undeleted, or a stopped service still mounts it
        #[arg(long, short)]
        force: bool,
        #[command(flatten)]
        namespace: NamespaceChoice,
    },
    /// Recover a volume that was deleted in the last 7 days
    #[command(
        after_help = "Examples:\n  pontoon volume undelete db-data\n  pontoon volume undelete db-data --replace     if a new volume has the same name\n  pontoon volume undelete db-data --as db-old\n\nIf the namespace was deleted too, it's created again. A node that runs low on disk space erases deleted volumes early, oldest first. To recover an erased volume from a backup, run `pontoon volume restore --backup`."
    )]
    Undelete(UndeleteOptions),
    /// Permanently erase a deleted volume and its snapshots on all nodes
    #[command(
        after_help = "Examples:\n  pontoon volume erase db-data     erases all deleted volumes with this name\n  pontoon volume erase --all -A\n\nThis cannot be undone. Backups and existing volumes aren't affected."
    )]
    Erase(EraseOptions),
    /// Export a volume to a tar archive. Your app is paused briefly
    #[command(
        after_help = "Examples:\n  pontoon volume export db-data --file db.tar\n  pontoon volume export db-data | zstd | ssh backup 'cat > db.tar.zst'"
    )]
    Export {
        /// PersistentVolumeClaim or Docker volume. Use NAME@NODE if the name exists on several
        /// nodes
        claim: String,
        #[command(flatten)]
        namespace: NamespaceChoice,
        /// Archive to create. The file must not already exist [default: standard output]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Maximum time to pause pods, such as 5m. Use 0 to skip the pause, which can make the
        /// archive inconsistent [default: 20s]
        #[arg(long, value_name = "TIME", value_parser = pause)]
        pause: Option<String>,
        /// Bandwidth limit in bytes per second, such as 500K or 20M
        #[arg(long, value_name = "BYTES", value_parser = rate)]
        rate: Option<String>,
    },
    /// Restore a volume from a snapshot, backup or archive, replacing its data
    #[command(
        after_help = "Examples:\n  pontoon volume restore db-data                 the latest snapshot\n  pontoon volume restore db-data --node-is-off   the newest data of any kind, if its node is lost\n  pontoon volume restore db-data --copy 20261123T100000Z-3f2a\n  pontoon volume restore db-data --backup        the latest backup, even of a deleted volume\n  pontoon volume restore db-data --backup 2026-01-31 --as db-january\n  pontoon volume restore /srv/photos --overwrite\n  pontoon volume restore /srv/photos --as /srv/photos-restored\n  pontoon volume restore db-data db.tar.zst\n  ssh backup cat db.tar | pontoon volume restore db-data -\n\nYour app stops briefly. The old data stays on its node for 7 days, and the command prints how to get it back."
    )]
    Restore {
        /// PersistentVolumeClaim, Docker volume, or host path of a backed-up bind mount. Use
        /// NAME@NODE if the name exists on several nodes
        claim: String,
        /// Tar archive, optionally compressed, or `-` for standard input [default: the latest
        /// snapshot]
        file: Option<PathBuf>,
        /// Snapshot name, as listed by `pontoon volume ls --copies`
        #[arg(long, value_name = "NAME", conflicts_with = "file")]
        copy: Option<String>,
        /// Restore from a backup, the latest by default. To choose an older backup, pass an ID from
        /// `pontoon backup ls`. A date or time (UTC) selects the latest backup up to that point
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "latest", conflicts_with_all = ["file", "copy"])]
        backup: Option<Moment>,
        /// Restore the backup to a new volume with this name, without changing the original
        #[arg(long = "as", value_name = "NAME", conflicts_with_all = ["file", "copy", "node_is_off"])]
        new_name: Option<String>,
        /// Node to restore to. Snapshots default to the node that stores the snapshot, if your app
        /// can run there. Archives default to the volume's current node
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Confirm that the volume's old node is powered off and no longer runs anything
        #[arg(long)]
        node_is_off: bool,
        /// Restore what is readable from a damaged backup, and list the skipped files
        #[arg(long, requires = "backup")]
        skip_damaged: bool,
        /// Restore only this volume, even if the snapshot also contains other volumes
        #[arg(long, conflicts_with = "file")]
        only: bool,
        /// Restore a bind mount even if the directory isn't empty. Existing files are moved aside,
        /// not deleted
        #[arg(long, conflicts_with_all = ["file", "copy"])]
        overwrite: bool,
        #[command(flatten)]
        namespace: NamespaceChoice,
    },
    /// Move a volume to another node. Your app only stops for the final sync
    #[command(
        after_help = "Examples:\n  pontoon volume move db-data b\n\nThe old data is kept on its node as a snapshot for 7 days."
    )]
    Move {
        /// PersistentVolumeClaim or Docker volume. Use NAME@NODE if the name exists on several
        /// nodes
        claim: String,
        /// Node to move the volume to
        node: String,
        #[command(flatten)]
        namespace: NamespaceChoice,
        /// Bandwidth limit in bytes per second while the application runs, such as 500K or 20M
        #[arg(long, value_name = "BYTES", value_parser = rate)]
        rate: Option<String>,
    },
    /// Replicate a volume across two nodes, so it survives if either fails (experimental)
    #[command(
        after_help = "Examples:\n  pontoon volume replicate db-data\n  pontoon volume replicate db-data --off    back to one node\n\nYour app only stops for the final sync. The old data is kept for 7 days."
    )]
    Replicate {
        #[command(flatten)]
        claim: ClaimOptions,
        /// Turn a replicated volume into a local one
        #[arg(long)]
        off: bool,
    },
    /// Compare the two copies of a replicated volume, while its application runs
    #[command(
        after_help = "Examples:\n  pontoon volume verify db-data\n  pontoon volume verify db-data --repair\n\nThe command fails if the copies differ."
    )]
    Verify {
        #[command(flatten)]
        claim: ClaimOptions,
        /// Fix the differences found by the last check, then check again. The mirror copy is
        /// overwritten with your app's live data
        #[arg(long)]
        repair: bool,
    },
    /// Force a replicated volume to fail over. Recent writes may be lost
    #[command(
        after_help = "Examples:\n  pontoon volume promote db-data b --accept-loss\n\nUse this only if the node with the latest data is permanently lost. Make sure that node is powered off first. If the node ever comes back, its data is set aside for 7 days."
    )]
    Promote {
        #[command(flatten)]
        claim: ClaimOptions,
        /// Node with the copy to use
        node: String,
        /// Confirm that you accept losing writes that weren't replicated to this copy
        #[arg(long, required = true)]
        accept_loss: bool,
    },
}

#[derive(Args)]
pub struct UndeleteOptions {
    /// Name of the deleted volume. Use NAME@NODE if the name exists on several nodes
    pub volume: String,
    /// Volume ID from `pontoon volume ls --deleted` [default: the latest volume with this name]
    #[arg(long)]
    pub id: Option<String>,
    /// Restore into the existing volume with this name. Your app stops briefly, and the replaced
    /// data is kept as a snapshot for 7 days
    #[arg(long)]
    pub replace: bool,
    /// Recover the volume under this name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "replace")]
    pub new_name: Option<String>,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
}

#[derive(Args)]
pub struct EraseOptions {
    /// Name of the deleted volume. Use NAME@NODE to erase it on one node only
    #[arg(required_unless_present = "all", conflicts_with = "all_namespaces")]
    pub volume: Option<String>,
    /// Only erase the volume with this ID, from `pontoon volume ls --deleted`
    #[arg(long)]
    pub id: Option<String>,
    /// Erase all deleted volumes in the namespace
    #[arg(long, conflicts_with_all = ["volume", "id"])]
    pub all: bool,
    #[command(flatten)]
    pub scope: NamespaceOptions,
}

#[derive(Args)]
pub struct ClaimOptions {
    /// A PersistentVolumeClaim, or a service's volume with the driver `replicated`
    pub claim: String,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
}

fn pause(text: &str) -> Result<String, String> {
    copy_schedule::parse_pause(text).map(|_| text.to_owned())
}

/// A number of bytes a second.
fn rate(text: &str) -> Result<String, String> {
    copy_schedule::parse_rate(text).map(|_| text.to_owned())
}
