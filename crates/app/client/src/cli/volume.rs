//! Options of `pontoon volume`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use pontoon_model::copy_schedule;

use super::{BackupTime, Confirm, StackChoice};

const VOLUME: &str = "Volume name, as listed by `pontoon volume ls`";

/// Options of `volume`.
#[derive(Args)]
pub struct VolumeOptions {
    #[command(subcommand)]
    pub command: VolumeCommand,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// Commands on the data of volumes.
#[derive(Subcommand)]
pub enum VolumeCommand {
    /// List volumes, including what needs each volume and which snapshots it has
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon volume ls -A\n  pontoon volume ls --snapshots    lists snapshots with their node and age\n  pontoon volume ls --deleted      lists volumes you can undelete"
    )]
    Ls {
        /// All stacks and namespaces
        #[arg(long, short = 'A', conflicts_with = "stack")]
        all_namespaces: bool,
        /// List snapshots instead
        #[arg(long)]
        snapshots: bool,
        /// List deleted volumes instead. Their data is kept for 7 days
        #[arg(long, conflicts_with = "snapshots")]
        deleted: bool,
    },
    /// Take a snapshot of a volume now. Your app is paused briefly
    #[command(
        after_help = "Examples:\n  pontoon volume snapshot data\n  pontoon volume snapshot data --node b    survives the loss of the volume's node\n\nYour app's other volumes are captured at the same moment. The snapshot is kept until you delete it with `pontoon volume rm VOLUME --snapshot NAME`. To take snapshots on a schedule, see `pontoon volume set`."
    )]
    Snapshot {
        #[arg(help = VOLUME)]
        volume: String,
        /// Node to store the snapshot on [default: the volume's node]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Maximum time to pause your app, such as 1m. Use 0 to skip the pause, which can make the
        /// snapshot inconsistent [default: 10s, or the schedule's if that is longer]
        #[arg(long, value_name = "DURATION", value_parser = pause)]
        pause: Option<String>,
    },
    /// Schedule snapshots of a volume, or leave it out of backups
    #[command(
        group = ArgGroup::new("settings").required(true).multiple(true),
        after_help = "Examples:\n  pontoon volume set data --snapshots every=1h,keep=24\n  pontoon volume set data --snapshots off\n  pontoon volume set cache --backup off\n  pontoon volume set /srv/photos --backup off    for a removed service's bind mount\n\nA setting stays across deploys, until you change the volume's label in your Compose file."
    )]
    Set {
        #[arg(help = VOLUME)]
        volume: String,
        /// Schedule for snapshots on other nodes, such as 1h or every=1h,nodes=1,keep=3, or `off`
        #[arg(long, value_name = "SCHEDULE", group = "settings")]
        snapshots: Option<String>,
        /// Whether to back up the volume: `on`, `off`, or options such as pause=30s,verify=files
        #[arg(long, value_name = "SETTING", group = "settings")]
        backup: Option<String>,
    },
    /// Delete a volume that nothing needs, or a snapshot. You can undelete a volume for 7 days
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  pontoon volume rm cache\n  pontoon volume rm data --snapshot 20261123T100000Z-3f2a"
    )]
    Rm {
        #[arg(help = VOLUME)]
        volume: String,
        /// Permanently delete this snapshot instead of the volume
        #[arg(long, value_name = "SNAPSHOT", conflicts_with = "force")]
        snapshot: Option<String>,
        /// Delete the volume even if it can't be undeleted, a stopped service still mounts it, or
        /// an app is waiting for its lost data
        #[arg(long, short)]
        force: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Recover a volume that was deleted in the last 7 days
    #[command(
        after_help = "Examples:\n  pontoon volume undelete data\n  pontoon volume undelete data --replace     if a new volume has the same name\n  pontoon volume undelete data --as old-data\n\nIf the namespace was deleted too, it's created again. A node that runs low on disk space erases deleted volumes early, oldest first. To recover an erased volume from a backup, run `pontoon volume restore --backup`."
    )]
    Undelete(UndeleteOptions),
    /// Permanently erase a deleted volume and its snapshots on all nodes
    #[command(
        after_help = "Examples:\n  pontoon volume erase data     erases all deleted volumes with this name\n  pontoon volume erase --all -A\n\nThis cannot be undone, so a script needs --yes. Backups and existing volumes aren't affected."
    )]
    Erase(EraseOptions),
    /// Export a volume to a tar archive. Your app is paused briefly
    #[command(
        after_help = "Examples:\n  pontoon volume export data --file data.tar\n  pontoon volume export data | zstd | ssh backup 'cat > data.tar.zst'"
    )]
    Export {
        #[arg(help = VOLUME)]
        volume: String,
        /// Archive to create. The file must not already exist [default: standard output]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Maximum time to pause pods, such as 5m. Use 0 to skip the pause, which can make the
        /// archive inconsistent [default: 20s]
        #[arg(long, value_name = "DURATION", value_parser = pause)]
        pause: Option<String>,
        /// Bandwidth limit in bytes per second, such as 500K or 20M
        #[arg(long, value_name = "BYTES", value_parser = rate)]
        rate: Option<String>,
    },
    /// Restore a volume from a snapshot, backup or archive, replacing its data
    #[command(
        after_help = "Examples:\n  pontoon volume restore data                 the latest snapshot\n  pontoon volume restore data --node-is-off   the newest data of any kind, if its node is lost\n  pontoon volume restore data --snapshot 20261123T100000Z-3f2a\n  pontoon volume restore data --backup        the latest backup, even of a deleted volume\n  pontoon volume restore data --backup '2026-01-31 UTC' --as january\n  pontoon volume restore /srv/photos --overwrite\n  pontoon volume restore /srv/photos --as /srv/photos-restored\n  pontoon volume restore data data.tar.zst\n  ssh backup cat data.tar | pontoon volume restore data - --yes\n\nYour app stops briefly. The old data stays on its node for 7 days, and the command prints how to get it back."
    )]
    Restore(VolumeRestore),
    /// Move a volume to another node. Your app only stops for the final sync
    #[command(
        after_help = "Examples:\n  pontoon volume move data b\n\nThe old data is kept on its node as a snapshot for 7 days."
    )]
    Move {
        #[arg(help = VOLUME)]
        volume: String,
        /// Node to move the volume to
        node: String,
        /// Bandwidth limit in bytes per second while the application runs, such as 500K or 20M
        #[arg(long, value_name = "BYTES", value_parser = rate)]
        rate: Option<String>,
    },
    /// Replicate a volume across two nodes, so it survives if either fails (experimental)
    #[command(
        after_help = "Examples:\n  pontoon volume replicate data\n  pontoon volume replicate data --off    back to one node\n\nYour app only stops for the final sync. The old data is kept for 7 days."
    )]
    Replicate {
        #[arg(help = VOLUME)]
        volume: String,
        /// Turn a replicated volume into a local one
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Compare the two copies of a replicated volume, while its application runs
    #[command(
        after_help = "Examples:\n  pontoon volume verify data\n  pontoon volume verify data --repair\n\nThe command fails if the copies differ."
    )]
    Verify {
        #[arg(help = VOLUME)]
        volume: String,
        /// Fix the differences found by the last check, then check again. The mirror copy is
        /// overwritten with your app's live data
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Force a replicated volume to fail over. Recent writes may be lost
    #[command(
        after_help = "Examples:\n  pontoon volume promote data b --accept-loss\n\nUse this only if the node with the latest data is permanently lost. Make sure that node is powered off first. If the node ever comes back, its data is set aside for 7 days."
    )]
    Promote {
        #[arg(help = VOLUME)]
        volume: String,
        /// Node with the copy to use
        node: String,
        /// Confirm that you accept losing writes that weren't replicated to this copy
        #[arg(long, required = true)]
        accept_loss: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct VolumeRestore {
    /// Volume name, or the host path of a backed-up bind mount
    pub volume: String,
    /// Tar archive, optionally compressed, or `-` for standard input [default: the latest
    /// snapshot]
    pub file: Option<PathBuf>,
    /// Snapshot name, as listed by `pontoon volume ls --snapshots`
    #[arg(long, value_name = "SNAPSHOT", conflicts_with = "file")]
    pub snapshot: Option<String>,
    /// Restore from a backup, the latest by default. To choose an older backup, pass an ID from
    /// `pontoon backup ls`. A date or time selects the latest backup up to that point
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "latest", conflicts_with_all = ["file", "snapshot"])]
    pub backup: Option<BackupTime>,
    /// Restore the backup to a new volume with this name, without changing the original
    #[arg(long = "as", value_name = "NAME", conflicts_with_all = ["file", "snapshot", "node_is_off"])]
    pub new_name: Option<String>,
    /// Node to restore to. Snapshots default to the node that stores the snapshot, if your app
    /// can run there. Archives default to the volume's current node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Confirm that the volume's old node is powered off and no longer runs anything
    #[arg(long)]
    pub node_is_off: bool,
    /// Restore what is readable from a damaged backup, and list the skipped files
    #[arg(long, requires = "backup")]
    pub skip_damaged: bool,
    /// Restore only this volume, even if the snapshot also contains other volumes
    #[arg(long, conflicts_with = "file")]
    pub only: bool,
    /// Restore a bind mount even if the directory isn't empty. Existing files are moved aside,
    /// not deleted
    #[arg(long, conflicts_with_all = ["file", "snapshot"])]
    pub overwrite: bool,
    #[command(flatten)]
    pub confirm: Confirm,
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
    pub confirm: Confirm,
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
    /// With --all, erase the deleted volumes of all namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}

fn pause(text: &str) -> Result<String, String> {
    copy_schedule::parse_pause(text).map(|_| text.to_owned())
}

/// A number of bytes a second.
fn rate(text: &str) -> Result<String, String> {
    copy_schedule::parse_rate(text).map(|_| text.to_owned())
}
