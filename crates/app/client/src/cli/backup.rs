//! Options of `pontoon backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use jiff::civil::Time;
use pontoon_backup_types::EVERY_SECONDS;
use pontoon_model::copy_schedule;

use super::restore::{BackupRestore, RehearsalCommand};
use super::{BackupTime, ClusterChoice, Confirm, StackChoice, values};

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
    /// Set the backup target and schedule, and start backing up everything
    #[command(
        after_help = "Examples:\n  export AWS_ACCESS_KEY_ID=… AWS_SECRET_ACCESS_KEY=…\n  pontoon backup setup s3:https://s3.example.com/backups\n  pontoon backup setup /mnt/backups --every 6h\n  pontoon backup setup --at 03:00 --keep-daily 30     changes only these settings\n\nIf you don't provide a password in $RESTIC_PASSWORD or a file, the first setup generates a password and shows it only once."
    )]
    Setup(Box<BackupSetup>),
    /// Back up everything now, or only the volumes you name
    #[command(
        after_help = "Examples:\n  pontoon backup now\n  pontoon backup now data\n  pontoon backup now --stack shop"
    )]
    Now {
        /// Volumes to back up. Volumes mounted by the same pod are
        /// always backed up together [default: everything, or the volumes of --stack]
        #[arg(value_name = "VOLUME")]
        volumes: Vec<String>,
        #[command(flatten)]
        choice: StackChoice,
    },
    /// Restore a whole cluster on this server, including images, volumes and containers
    #[command(
        after_help = "Examples:\n  export RESTIC_PASSWORD=… AWS_ACCESS_KEY_ID=… AWS_SECRET_ACCESS_KEY=…\n  pontoon backup restore s3:https://s3.example.com/backups\n  pontoon backup restore /mnt/backups --wait-for-nodes 3\n  pontoon backup restore /mnt/backups --time 2026-01-31T14:30Z --rehearsal\n\nIf the restore is interrupted or incomplete (exit code 1), run the command again. To restore a single volume, see `pontoon volume restore`."
    )]
    Restore(Box<BackupRestore>),
    /// Manage a disaster recovery drill (a cluster restored with --rehearsal)
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon backup rehearsal status\n  pontoon backup rehearsal allow network"
    )]
    Rehearsal(RehearsalCommand),
    /// Restore a database from a dump, replacing its current data
    #[command(
        after_help = "Examples:\n  pontoon backup load db\n  pontoon backup load db --backup '2026-01-31 UTC' --as january\n\nYour app keeps running while the dump loads into a temporary volume. The restored data then replaces the old data, which is kept on its node as a snapshot for 7 days."
    )]
    Load(BackupLoad),
    /// List the backups at the target
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon backup ls\n  pontoon backup ls data --stack shop"
    )]
    Ls {
        /// Only list backups of this volume [default: all, or those of --stack]
        volume: Option<String>,
        #[command(flatten)]
        choice: StackChoice,
    },
    /// Show what is and isn't backed up, and when. Exits with 1 if there is a problem
    #[command(
        after_help = "Examples:\n  pontoon backup status\n  pontoon backup status --node b    shows what you'd lose if this server failed\n  pontoon backup status -o wide     adds snapshots, users and scratch directories\n\nA stack's writable bind mounts are backed up automatically, up to 10 GiB each. To include a larger one, or one outside a stack, put its container path in a label or pod annotation, such as pontoon.io/backup-paths=/photos. To exclude a path, use pontoon.io/backup-exclude=/cache."
    )]
    Status {
        /// List only the data on this node
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// List the files in a volume's backup
    #[command(
        after_help = "Examples:\n  pontoon backup files uploads\n  pontoon backup files uploads photos/2026 --time '2026-01-31 UTC'"
    )]
    Files {
        #[command(flatten)]
        saved: SavedVolumeOptions,
        /// File or directory, relative to the volume's root
        #[arg(default_value = "/")]
        path: String,
        #[command(flatten)]
        choice: StackChoice,
    },
    /// Download a file or directory from a backup, without changing the volume
    #[command(
        after_help = "Examples:\n  pontoon backup get uploads photos/cat.jpg --file cat.jpg\n  pontoon backup get uploads photos --tar --time '2026-01-31 UTC' | tar -x\n  pontoon backup get uploads photos --tar | docker cp -a - web:/uploads"
    )]
    Get {
        #[command(flatten)]
        saved: SavedVolumeOptions,
        /// File or directory, relative to the volume's root
        path: String,
        /// Write to this new file [default: standard output]
        #[arg(long, short, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Write a tar archive that preserves owners, modes and times. Required for a directory
        #[arg(long)]
        tar: bool,
        #[command(flatten)]
        choice: StackChoice,
    },
    /// Check that backups are complete, read a sample of the data, and repair any damage
    #[command(
        after_help = "Examples:\n  pontoon backup check\n  pontoon backup check --read-data\n\nThis runs automatically once a week."
    )]
    Check {
        /// Read all data, which downloads the whole repository
        #[arg(long)]
        read_data: bool,
    },
    /// Test backups by restoring them to temporary volumes and starting your apps without a network
    #[command(
        after_help = "Examples:\n  pontoon backup verify\n  pontoon backup verify data\n\nWithout a volume name, the cluster state and images are tested too. Your running apps aren't affected. The PROOF column shows how far each test got: files, started, healthy or query. To test the restored data with your own query, set the pontoon.io/backup-verify label or annotation on a service or pod. The tests run automatically once a week."
    )]
    Verify {
        /// Volumes to test. Other volumes in the same backup are
        /// tested too [default: all, or the volumes of --stack]
        #[arg(value_name = "VOLUME")]
        volumes: Vec<String>,
        #[command(flatten)]
        choice: StackChoice,
    },
    /// Delete expired backups to free up space
    #[command(
        after_help = "Examples:\n  pontoon backup prune\n\nThis runs automatically once a day."
    )]
    Prune {
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Change or show the password of all backups
    #[command(
        after_help = "Examples:\n  pontoon backup password --new-password-file new.txt\n  pontoon backup password --show\n\nStore the new password outside the cluster first. If the command is interrupted, run it again. If other clusters back up to the same target, run `pontoon backup setup` on each of them with the new password."
    )]
    Password {
        /// File with the new password
        #[arg(long, value_name = "FILE", required_unless_present = "show")]
        new_password_file: Option<PathBuf>,
        /// Print the current password instead
        #[arg(long, conflicts_with_all = ["new_password_file", "dry_run"])]
        show: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Turn off backups. You can still restore existing backups
    #[command(
        after_help = "Examples:\n  pontoon backup off\n\n`pontoon backup setup` turns them on again. To leave out only one volume, see `pontoon volume set`."
    )]
    Off {
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// Options of `backup load`.
#[derive(Args)]
pub struct BackupLoad {
    /// Volume that holds the database. Use NAME@NODE if the name
    /// exists on several nodes
    pub volume: String,
    /// Dump to restore, as an ID from `pontoon backup ls`, a date or a time. A date or time
    /// selects the latest dump up to that point
    #[arg(long, value_name = "TIME", default_value = "latest")]
    pub backup: BackupTime,
    /// Load into a new volume with this name, without changing the database
    #[arg(long = "as", value_name = "NAME")]
    pub new_name: Option<String>,
    #[command(flatten)]
    pub confirm: Confirm,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// Chooses one backup of a volume.
#[derive(Args)]
pub struct SavedVolumeOptions {
    /// Volume that was backed up. You can also name a deleted
    /// volume
    pub volume: String,
    /// Backup to read, as an ID, date or time. A date or time selects the latest backup up to
    /// that point
    #[arg(long, value_name = "TIME", default_value = "latest")]
    pub time: BackupTime,
}

/// Options of `backup setup`.
#[derive(Args)]
pub struct BackupSetup {
    /// Where to store backups: s3:https://HOST/BUCKET[/PREFIX], s3://BUCKET[/PREFIX] for Amazon S3,
    /// or a directory shared by all nodes [default: the current target]
    pub target: Option<String>,
    /// Time between backups, such as 1h or 7d [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = interval)]
    pub every: Option<u32>,
    /// Time of day to back up, in UTC [default: the time you first ran setup]
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day)]
    pub at: Option<Time>,
    /// Time between restore tests for each volume, or 0 to disable them [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = interval_or_zero)]
    pub verify_every: Option<u32>,
    /// Upload limit per job in bytes per second, such as 500K or 20M. Use 0 for no limit
    #[arg(long, value_name = "BYTES", value_parser = rate)]
    pub rate: Option<u64>,
    /// Use the target even if some nodes can't reach it, or a lifecycle rule expires its objects
    #[arg(long)]
    pub force: bool,
    /// Use one restic repository for all backups. This shares the backup password and bucket keys
    /// with every node that has data to back up. By default, a new target gets a separate
    /// repository for each set of volumes
    #[arg(long)]
    pub single_repository: bool,
    #[command(flatten)]
    pub access: TargetAccess,
    /// Keep the newest N backups [default: 5]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_last: Option<u16>,
    /// Keep N hourly backups [default: 24]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_hourly: Option<u16>,
    /// Keep N daily backups, and N days of point-in-time recovery [default: 14]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_daily: Option<u16>,
    /// Keep N weekly backups [default: 8]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_weekly: Option<u16>,
    /// Keep N monthly backups [default: 12]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_monthly: Option<u16>,
    /// Keep the backups of a deleted volume for N days [default: 30]
    #[arg(long, value_name = "N", value_parser = values::number::<u16>, help_heading = "Retention")]
    pub keep_deleted: Option<u16>,
}

/// What opens a target. Secrets are in files or variables, because all users can see arguments.
#[derive(Args)]
#[command(next_help_heading = "Target credentials")]
pub struct TargetAccess {
    /// File with the backup encryption password. You can also set $RESTIC_PASSWORD_FILE or
    /// $RESTIC_PASSWORD
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// File with the bucket's access keys, in ~/.aws/credentials or env file format. You can also
    /// set $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// Bucket region. You can also set $AWS_DEFAULT_REGION
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,
    /// CA certificate file, if the server uses a private CA. You can also set $RESTIC_CACERT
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
