//! Options of `pontoon store`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cli::Confirm;

/// Commands on the store.
#[derive(Subcommand)]
pub enum StoreCommand {
    /// Save, inspect and restore backups
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon store snapshot save /backup/pontoon.snap\n  pontoon store snapshot status /backup/pontoon.snap\n  pontoon store snapshot restore /backup/pontoon.snap --node-name a"
    )]
    Snapshot(SnapshotCommand),
    /// Check that the cluster state is undamaged and identical on all managers
    #[command(
        after_help = "Examples:\n  pontoon store verify              all managers, while they run\n  pontoon store verify --offline    this node's files in --data-dir, while its daemon is stopped"
    )]
    Verify {
        /// Verify the local files in --data-dir, while the daemon is stopped
        #[arg(long)]
        offline: bool,
    },
}

/// Commands on backups.
#[derive(Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot of the store, which includes the cluster's secrets
    #[command(after_help = "Examples:\n  pontoon store snapshot save /backup/pontoon.snap")]
    Save {
        /// File to create. It must not already exist
        file: PathBuf,
    },
    /// Verify a snapshot and show its revision, size and hash (on a server)
    #[command(after_help = "Examples:\n  pontoon store snapshot status /backup/pontoon.snap")]
    Status {
        /// Snapshot from `pontoon store snapshot save`, or from `etcdctl snapshot save` on Pontoon
        file: PathBuf,
    },
    /// Restore the cluster state from a snapshot, with this node as the only manager
    #[command(
        after_help = "Examples:\n  pontoon store snapshot restore /backup/pontoon.snap --node-name a --data-dir /var/lib/pontoon\n  pontoon daemon --node-name a"
    )]
    Restore(SnapshotRestore),
}

/// Options of `store snapshot restore`.
#[derive(Args)]
pub struct SnapshotRestore {
    /// Snapshot from `pontoon store snapshot save`, or from `etcdctl snapshot save` on Pontoon
    pub file: PathBuf,
    /// Manager name [default: the hostname]
    #[arg(long, env = "PONTOON_NODE_NAME", hide_env_values = true, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Address of the restored manager [default: the address this node had when the snapshot
    /// was taken]
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// Key file for decrypting Secrets. Use secrets.keys from a manager [default: secrets.keys
    /// in the data directory]
    #[arg(long, value_name = "FILE")]
    pub secrets_keys: Option<PathBuf>,
    /// Delete any Secrets that can't be decrypted because the key is lost
    #[arg(long)]
    pub delete_secrets: bool,
    /// Restore even if the data directory already contains cluster state. Volumes, images and a
    /// copy of the old state are kept
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}
