//! Options of `pontoon backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use jiff::civil::Time;
use pontoon_model::backup_moment::Moment;
use pontoon_model::backups::EVERY_SECONDS;
use pontoon_model::copy_schedule;

use super::ClusterChoice;
use super::restore::{BackupRestore, RehearsalCommand};
use super::values;

/// Options of `backup`.
#[derive(Args)]
pub struct BackupOptions {
    #[command(subcommand)]
    pub command: BackupCommand,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Commands on backups off the cluster.
#[derive(Subcommand)]
pub enum BackupCommand {
    /// Name the target and the schedule; from then on, everything is backed up
    #[command(
        after_help = "Examples:\n  export AWS_ACCESS_KEY_ID=… AWS_SECRET_ACCESS_KEY=…\n  pontoon backup setup s3:https://s3.example.com/backups\n  pontoon backup setup /mnt/backups --every 6h\n  pontoon backup setup --at 03:00 --keep-daily 30     changes only these settings\n\nWithout a password in $RESTIC_PASSWORD or a file, the first setup generates one, and shows it once."
    )]
    Setup(Box<BackupSetup>),
    /// Take a backup now, of everything or of some volumes
    #[command(after_help = "Examples:\n  pontoon backup now\n  pontoon backup now chat_db")]
    Now {
        /// Claims or Docker volumes; the other volumes of their pods are saved with them [default:
        /// everything]
        #[arg(value_name = "VOLUME")]
        volumes: Vec<String>,
        /// Namespace of the volumes
        #[arg(long, short, default_value = "default")]
        namespace: String,
    },
    /// Bring a whole cluster back on this server, with its images, volumes and containers
    #[command(
        after_help = "Examples:\n  export RESTIC_PASSWORD=… AWS_ACCESS_KEY_ID=… AWS_SECRET_ACCESS_KEY=…\n  pontoon backup restore s3:https://s3.example.com/backups\n  pontoon backup restore /mnt/backups --wait-for-nodes 3\n  pontoon backup restore /mnt/backups --time 2026-01-31T14:30 --rehearsal\n\nIf the command is interrupted, or exits with 1 because something is not back, run it again. For one volume, see `pontoon volume restore`."
    )]
    Restore(Box<BackupRestore>),
    /// Show or extend what a cluster may do that was restored with --rehearsal
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon backup rehearsal status\n  pontoon backup rehearsal allow network"
    )]
    Rehearsal(RehearsalCommand),
    /// Replace a database by one of its dumps
    #[command(
        after_help = "Examples:\n  pontoon backup load shop_db\n  pontoon backup load shop_db --backup 2026-01-31 --as shop_db_january\n\nThe dump is loaded aside, and the application stops only for the swap. The former data stays on its node as a copy for 7 days."
    )]
    Load(BackupLoad),
    /// List the backups at the target
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon backup ls\n  pontoon backup ls db-data -n shop"
    )]
    Ls {
        /// Only those of this claim or Docker volume
        volume: Option<String>,
        /// Namespace of the volume
        #[arg(long, short, default_value = "default")]
        namespace: String,
    },
    /// Show what is saved and when, and what is not; exits with 1 if there is a problem
    #[command(
        after_help = "Examples:\n  pontoon backup status\n  pontoon backup status --node b    what would be lost with this server\n  pontoon backup status -o wide     also snapshots, users and scratch directories\n\nThe label or pod annotation pontoon.io/backup-paths=/photos saves the bind at this path of the\ncontainer, and pontoon.io/backup-exclude=/cache opts a path out. A path without either is\nlisted as not saved, which is not a problem."
    )]
    Status {
        /// List only the data on this node
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// List the files in a volume's backup
    #[command(
        after_help = "Examples:\n  pontoon backup files uploads\n  pontoon backup files uploads photos/2026 --time 2026-01-31"
    )]
    Files {
        #[command(flatten)]
        saved: SavedVolumeOptions,
        /// A directory or a file, from the volume's root
        #[arg(default_value = "/")]
        path: String,
    },
    /// Get one file or directory from a volume's backup; the volume stays as it is
    #[command(
        after_help = "Examples:\n  pontoon backup get uploads photos/cat.jpg --file cat.jpg\n  pontoon backup get uploads photos --tar --time 2026-01-31 | tar -x\n  pontoon backup get uploads photos --tar | docker cp -a - web:/uploads"
    )]
    Get {
        #[command(flatten)]
        saved: SavedVolumeOptions,
        /// The file or directory, from the volume's root
        path: String,
        /// Write to this new file [default: standard output]
        #[arg(long, short, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Write a tar archive, with owners, modes and times; needed for a directory
        #[arg(long)]
        tar: bool,
    },
    /// Verify that the backups are complete, read a part of their data, and repair damage
    #[command(
        after_help = "Examples:\n  pontoon backup check\n  pontoon backup check --read-data\n\nThe cluster does this by itself once a week."
    )]
    Check {
        /// Read all data, which downloads the whole repository
        #[arg(long)]
        read_data: bool,
    },
    /// Restore volumes aside, and try their applications on them without a network
    #[command(
        after_help = "Examples:\n  pontoon backup verify\n  pontoon backup verify chat_db\n\nThe running applications are not touched. PROOF says how far a test went: files, started, healthy or query. The label or annotation pontoon.io/backup-verify of a service or pod is its query. The cluster does this by itself once a week."
    )]
    Verify {
        /// Claims or Docker volumes; those that were saved with them are tested, too [default: all]
        #[arg(value_name = "VOLUME")]
        volumes: Vec<String>,
        /// Namespace of the volumes
        #[arg(long, short, default_value = "default")]
        namespace: String,
    },
    /// Remove the backups that are no longer kept, and free their space
    #[command(
        after_help = "Examples:\n  pontoon backup prune\n\nThe cluster does this by itself once a day."
    )]
    Prune,
    /// Change the password of all backups
    #[command(
        after_help = "Examples:\n  pontoon backup password --new-password-file new.txt\n\nKeep the new password outside of the cluster first. If the command is interrupted, run it again. Other clusters with the same target need `pontoon backup setup` with the new password."
    )]
    Password {
        /// File with the new password
        #[arg(long, value_name = "FILE")]
        new_password_file: PathBuf,
    },
    /// Stop taking backups; the existing ones stay, and can be restored
    #[command(
        after_help = "Examples:\n  pontoon backup off\n\n`pontoon backup setup` turns them on again."
    )]
    Off,
}

/// Options of `backup load`.
#[derive(Args)]
pub struct BackupLoad {
    /// The database's claim, or its volume in Docker; NAME@NODE if several nodes have one
    pub volume: String,
    /// The last dump until a day or time in UTC, or the one with an ID from `pontoon backup ls`
    #[arg(long, value_name = "TIME", default_value = "latest")]
    pub backup: Moment,
    /// Make a new volume with this name, and leave the database as it is
    #[arg(long = "as", value_name = "NAME")]
    pub new_name: Option<String>,
    /// Namespace of the volume
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
}

/// Chooses one backup of a volume.
#[derive(Args)]
pub struct SavedVolumeOptions {
    /// A claim or a Docker volume, which may have been deleted
    pub volume: String,
    /// The last backup until this day or time in UTC, or the backup with this ID
    #[arg(long, value_name = "TIME", default_value = "latest")]
    pub time: Moment,
    /// Namespace of the volume
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
}

/// Options of `backup setup`.
#[derive(Args)]
pub struct BackupSetup {
    /// s3:https://HOST/BUCKET[/PREFIX], s3://BUCKET[/PREFIX] at Amazon, or a directory that all
    /// nodes share [default: the present one]
    pub target: Option<String>,
    /// Time between backups, such as 1h or 7d [default: 24h]
    #[arg(long, value_name = "TIME", value_parser = interval)]
    pub every: Option<u32>,
    /// Time of day of a backup, in UTC [default: that of the first setup]
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day)]
    pub at: Option<Time>,
    /// Time between test restores of each volume; 0 for none [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = interval_or_zero)]
    pub verify_every: Option<u32>,
    /// Upload limit of each job in bytes per second, such as 500K or 20M; 0 for none
    #[arg(long, value_name = "BYTES", value_parser = rate)]
    pub rate: Option<u64>,
    /// Accept a target that some nodes cannot reach; their backups will fail
    #[arg(long)]
    pub force: bool,
    /// Keep everything in one repository, whose password and keys all nodes with data get
    /// [default in a new bucket or prefix: a repository for each set of volumes]
    #[arg(long)]
    pub single_repository: bool,
    #[command(flatten)]
    pub access: TargetAccess,
    /// Keep the newest N backups [default: 5]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_last: Option<u16>,
    /// Keep one backup for each of N hours [default: 24]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_hourly: Option<u16>,
    /// Keep one backup for each of N days [default: 14]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_daily: Option<u16>,
    /// Keep one backup for each of N weeks [default: 8]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_weekly: Option<u16>,
    /// Keep one backup for each of N months [default: 12]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_monthly: Option<u16>,
    /// Keep the backups of a deleted volume for N days [default: 30]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_deleted: Option<u16>,
}

/// What opens a target. Secrets are in files or variables, because all users can see arguments.
#[derive(Args)]
#[command(next_help_heading = "Access to the target")]
pub struct TargetAccess {
    /// File with the password that encrypts the backups; or $RESTIC_PASSWORD_FILE, or
    /// $RESTIC_PASSWORD
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// File with the keys to the bucket, as ~/.aws/credentials or with lines of variables; or
    /// $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// The bucket's region; or $AWS_DEFAULT_REGION
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,
    /// File with the certificate of the server's private CA; or $RESTIC_CACERT
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
}

/// In seconds.
fn interval(text: &str) -> Result<u32, String> {
    let is_allowed =
        |seconds: &u32| (EVERY_SECONDS.0..=EVERY_SECONDS.1).contains(&(*seconds).into());
    let seconds = values::time_to_live(text).ok().filter(is_allowed);
    seconds.ok_or_else(|| format!("{text:?} is not a duration from 1m to 365d, such as 1h or 7d"))
}

fn interval_or_zero(text: &str) -> Result<u32, String> {
    if text == "0" { Ok(0) } else { interval(text) }
}

fn time_of_day(text: &str) -> Result<Time, String> {
    Time::strptime("%H:%M", text).map_err(|_| format!("{text:?} is not a time such as 03:00"))
}

fn rate(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { copy_schedule::parse_rate(text) }
}
