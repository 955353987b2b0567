//! Options of `pontoon volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pontoon_model::backup_moment::Moment;
use pontoon_model::copy_schedule;

use super::ClusterChoice;
use super::workload::NamespaceOptions;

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
    /// List the claims and Docker's named volumes, with their users and copies
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon volume ls -A\n  pontoon volume ls --copies       each copy, with its node and age\n  pontoon volume ls --deleted      what `pontoon volume undelete` can bring back"
    )]
    Ls {
        #[command(flatten)]
        scope: NamespaceOptions,
        /// List the copies instead
        #[arg(long)]
        copies: bool,
        /// List the deleted volumes instead, whose data is kept for 7 days
        #[arg(long, conflicts_with = "copies")]
        deleted: bool,
    },
    /// Delete a volume that no service uses; you can undelete it for 7 days
    #[command(visible_alias = "remove", after_help = "Examples:\n  pontoon volume rm shop_cache")]
    Rm {
        /// Volume name; NAME@NODE if several nodes have a volume with that name
        volume: String,
        /// Delete it even if a stopped service mounts it, or it can't be undeleted
        #[arg(long, short)]
        force: bool,
        /// Namespace
        #[arg(long, short, default_value = "default")]
        namespace: String,
    },
    /// Bring back a volume that was deleted in the last 7 days
    #[command(
        after_help = "Examples:\n  pontoon volume undelete db-data\n  pontoon volume undelete db-data --replace     a new volume has the name by now\n  pontoon volume undelete db-data --as db-old\n\nA node erases deleted volumes earlier if its disk is short, the oldest first.\n`pontoon volume restore --backup` brings those back from a backup."
    )]
    Undelete(UndeleteOptions),
    /// Erase the data of a deleted volume now, with its copies on the nodes
    #[command(
        after_help = "Examples:\n  pontoon volume erase db-data     each deleted volume with this name\n  pontoon volume erase --all -A\n\nThis cannot be undone. Backups, and volumes that exist, stay as they are."
    )]
    Erase(EraseOptions),
    /// Write a volume to a tar archive; its application is only paused for a moment
    #[command(
        visible_alias = "backup",
        after_help = "Examples:\n  pontoon volume export db-data --file db.tar\n  pontoon volume export db-data | zstd | ssh backup 'cat > db.tar.zst'"
    )]
    Export {
        /// A PersistentVolumeClaim, or a volume of Docker; NAME@NODE if several nodes have one
        claim: String,
        /// Namespace
        #[arg(long, short, default_value = "default")]
        namespace: String,
        /// The archive, which must not exist [default: standard output]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// How long the pods may be paused, such as 5m; with 0, they are not, and the archive may
        /// be inconsistent [default: 20s]
        #[arg(long, value_name = "TIME", value_parser = pause)]
        pause: Option<String>,
        /// Bandwidth limit in bytes per second, such as 500K or 20M
        #[arg(long, value_name = "BYTES", value_parser = rate)]
        rate: Option<String>,
    },
    /// Replace a volume's data by a copy, a backup or an archive
    #[command(
        after_help = "Examples:\n  pontoon volume restore db-data                 the newest copy, on the node that has it\n  pontoon volume restore db-data --node-is-off   after the loss of the volume's node\n  pontoon volume restore db-data --copy 20261123T100000Z-3f2a\n  pontoon volume restore db-data --backup        the newest backup, even of a deleted volume\n  pontoon volume restore db-data --backup 2026-01-31 --as db-january\n  pontoon volume restore /srv/photos --overwrite\n  pontoon volume restore /srv/photos --as /srv/photos-restored\n  pontoon volume restore db-data db.tar.zst\n  ssh backup cat db.tar | pontoon volume restore db-data -\n\nThe application is stopped for a moment. The former data stays on its node for 7 days: as a copy,\nor in the images of a replicated volume."
    )]
    Restore {
        /// A PersistentVolumeClaim, a volume of Docker, or the path of a saved bind on its host;
        /// NAME@NODE if several nodes have one
        claim: String,
        /// A tar archive, which may be compressed; `-` reads standard input [default: the newest
        /// copy]
        file: Option<PathBuf>,
        /// The copy's name, as listed by `pontoon volume ls --copies`
        #[arg(long, value_name = "NAME", conflicts_with = "file")]
        copy: Option<String>,
        /// Use a backup off the cluster: the newest, the last one until a day or time in UTC, or
        /// the one with an ID from `pontoon backup ls`
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "latest", conflicts_with_all = ["file", "copy"])]
        backup: Option<Moment>,
        /// Make a new volume with this name from the backup, and leave this one as it is
        #[arg(long = "as", value_name = "NAME", conflicts_with_all = ["file", "copy", "node_is_off"])]
        new_name: Option<String>,
        /// The node that gets the volume [default: the copy's if the pods can run there; for an
        /// archive, the volume's]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Declare that the node which had the volume is switched off, and nothing runs there any
        /// more
        #[arg(long)]
        node_is_off: bool,
        /// Restore what is left of a damaged backup, and name each file that is left out
        #[arg(long, requires = "backup")]
        skip_damaged: bool,
        /// Restore this claim alone, without those that were copied together with it
        #[arg(long, conflicts_with = "file")]
        only: bool,
        /// Restore a bind although its directory has files; they are moved aside, not deleted
        #[arg(long, conflicts_with_all = ["file", "copy"])]
        overwrite: bool,
        /// Namespace
        #[arg(long, short, default_value = "default")]
        namespace: String,
    },
    /// Move a volume to another node; its application is stopped only for the last changes
    #[command(
        after_help = "Examples:\n  pontoon volume move db-data b\n\nThe former data stays on its node as a copy for 7 days."
    )]
    Move {
        /// A PersistentVolumeClaim, or a volume of Docker; NAME@NODE if several nodes have one
        claim: String,
        /// The node that gets the volume
        node: String,
        /// Namespace
        #[arg(long, short, default_value = "default")]
        namespace: String,
        /// Bandwidth limit in bytes per second while the application runs, such as 500K or 20M
        #[arg(long, value_name = "BYTES", value_parser = rate)]
        rate: Option<String>,
    },
    /// Keep a volume on two nodes, so that it outlives either (experimental)
    #[command(
        after_help = "Examples:\n  pontoon volume replicate db-data\n  pontoon volume replicate db-data --off    back to one node\n\nThe application is stopped only for the last changes. The former data stays for 7 days."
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
        /// First give the mirror the writer's data where the last comparison has found a difference
        #[arg(long)]
        repair: bool,
    },
    /// Go on with a copy of a replicated volume that may lack the last writes
    #[command(
        after_help = "Examples:\n  pontoon volume promote db-data b --accept-loss\n\nUse this only when the node with the current copy is lost for good, and make sure that it is off.\nIf it returns, its copy is set aside for 7 days."
    )]
    Promote {
        #[command(flatten)]
        claim: ClaimOptions,
        /// The node whose copy is to be used
        node: String,
        /// Confirm that writes which only the other copy has are lost
        #[arg(long, required = true)]
        accept_loss: bool,
    },
}

#[derive(Args)]
pub struct UndeleteOptions {
    /// The deleted claim or volume of Docker; NAME@NODE if several nodes have one
    pub volume: String,
    /// Its ID in `pontoon volume ls --deleted` [default: the newest with this name]
    #[arg(long)]
    pub id: Option<String>,
    /// Give the data to the volume that has the name now. Its application is stopped for a moment,
    /// and its own data stays as a copy for 7 days
    #[arg(long)]
    pub replace: bool,
    /// Bring the volume back under this name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "replace")]
    pub new_name: Option<String>,
    /// Namespace, which is created if it is gone
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
}

#[derive(Args)]
pub struct EraseOptions {
    /// The deleted claim or volume of Docker; NAME@NODE for that of one node
    #[arg(required_unless_present = "all", conflicts_with = "all_namespaces")]
    pub volume: Option<String>,
    /// Only the volume with this ID in `pontoon volume ls --deleted`
    #[arg(long)]
    pub id: Option<String>,
    /// Erase all deleted volumes of the namespace
    #[arg(long, conflicts_with_all = ["volume", "id"])]
    pub all: bool,
    #[command(flatten)]
    pub scope: NamespaceOptions,
}

#[derive(Args)]
pub struct ClaimOptions {
    /// A PersistentVolumeClaim, or a service's volume with the driver `replicated`
    pub claim: String,
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
}

fn pause(text: &str) -> Result<String, String> {
    copy_schedule::parse_pause(text).map(|_| text.to_owned())
}

/// A number of bytes a second.
fn rate(text: &str) -> Result<String, String> {
    copy_schedule::parse_rate(text).map(|_| text.to_owned())
}
