//! How a job works, as opposed to what it does.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::results::PackMark;

/// [`crate::Client`] describes the fields that callers can set. Only tests change the others.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    pub(crate) background: bool,
    pub(crate) retry_timeout: Duration,
    pub(crate) lock_wait: Duration,
    pub(crate) cache: Option<PathBuf>,
    pub(crate) room: Option<u64>,
    pub(crate) skips_damaged: bool,
    pub(crate) syncs_restores: bool,
    pub(crate) accepted_damage: Vec<String>,
    pub(crate) required_snapshots: Vec<String>,
    pub(crate) removable_packs: Option<BTreeSet<PackMark>>,
    /// Whether each change of a pack or an index file is read back. Set for jobs that remove data.
    pub(crate) verifies_changes: bool,
    /// A file that changed more recently may change again without a new time. The clock of file
    /// systems is coarse, and a write through `mmap` sets the time only when it makes a clean page
    /// dirty. By default the kernel cleans pages after 35 seconds at most.
    pub(crate) settle_time: Duration,
    /// A pack is uploaded once it has this size. A backup keeps five in memory.
    pub(crate) pack_bytes: usize,
    /// How many bytes of downloaded windows stay in memory, and where the others go.
    pub(crate) window_memory: usize,
    pub(crate) spill_directory: PathBuf,
    /// The parameter N of scrypt for a new key. The default takes 32 MiB, like restic's.
    pub(crate) key_cost: u32,
    pub(crate) lock_refresh: Duration,
    /// After this time without a refresh, a lock of ours is stale.
    pub(crate) lock_expiry: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            background: false,
            retry_timeout: Duration::from_mins(2),
            lock_wait: Duration::from_mins(10),
            cache: None,
            room: None,
            skips_damaged: false,
            syncs_restores: true,
            accepted_damage: Vec::new(),
            required_snapshots: Vec::new(),
            removable_packs: None,
            verifies_changes: false,
            settle_time: Duration::from_mins(1),
            pack_bytes: 8 << 20,
            window_memory: 16 << 20,
            // Unlike `/tmp`, it is normally on a disk.
            spill_directory: "/var/tmp".into(),
            key_cost: 1 << 15,
            lock_refresh: Duration::from_mins(1),
            lock_expiry: Duration::from_mins(5),
        }
    }
}

impl Settings {
    /// For how long one request may move no data.
    pub(crate) fn stall_time(&self) -> Duration {
        self.retry_timeout.min(Duration::from_mins(1)).max(self.retry_timeout / 2)
    }
}
