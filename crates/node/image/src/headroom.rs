//! What images leave free on their disk, which also has the cluster's store. With less than that
//! the node has disk pressure. A writer that is about to run out of space asks the node's garbage
//! collector for more, and only fails if that doesn't help.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc;

/// How many bytes may be written between two checks.
const STEP_BYTES: u64 = 1 << 20;
/// What an image leaves free beyond the headroom, so that it never causes pressure. A step creates
/// up to 2,048 files.
const MARGIN_BYTES: u64 = 16 << 20;
const MARGIN_INODES: u64 = 2_048;

/// A disk with this much space left is fine, whatever its size.
const PLENTY_BYTES: u64 = 10 << 30;

/// How many writers can wait for the garbage collector, and for how long.
const REQUESTS_MAX: usize = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A process has one data directory, and so one garbage collector.
static COLLECTOR: Mutex<Option<mpsc::Sender<SpaceRequest>>> = Mutex::new(None);

/// The free bytes below which a node warns that a disk of this size is filling up.
#[must_use]
pub fn warning_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 4).min(PLENTY_BYTES)
}

/// Why space is needed. This decides what the garbage collector may delete for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Nothing is about to fail.
    Routine,
    /// A write fails unless the whole goal is met.
    Write,
    /// Pods or user data are next to go, so every byte helps.
    Emergency,
}

/// How much should be free on the disk of a path.
#[derive(Clone, Debug)]
pub struct SpaceGoal {
    pub path: PathBuf,
    pub bytes: u64,
    pub inodes: u64,
    pub urgency: Urgency,
}

impl SpaceGoal {
    /// The bytes that are still missing. Zero if the disk can't be measured.
    #[must_use]
    pub fn missing_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.path).ok().filter(|disk| disk.f_blocks > 0);
        disk.map_or(0, |disk| {
            self.bytes.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize))
        })
    }

    #[must_use]
    pub fn is_met(&self) -> bool {
        let lacks_inodes = rustix::fs::statvfs(&self.path)
            .is_ok_and(|disk| disk.f_files > 0 && disk.f_favail < self.inodes);
        !lacks_inodes && self.missing_bytes() == 0
    }

    /// Has the garbage collector free what is missing, and returns whether the goal is met. Blocks
    /// only if space is short, and is safe to call from an async task.
    pub fn request(&self) -> bool {
        if self.is_met() {
            return true;
        }
        let (done, finished) = sync_channel(0);
        let request = SpaceRequest { goal: self.clone(), _done: done };
        let collector = COLLECTOR.lock().clone();
        if collector.is_some_and(|collector| collector.try_send(request).is_ok()) {
            let wait = || finished.recv_timeout(REQUEST_TIMEOUT).unwrap_or_default();
            match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
                Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(wait),
                _ => wait(),
            }
        }
        self.is_met()
    }
}

/// A writer that waits for space. It continues when this is dropped.
pub struct SpaceRequest {
    pub goal: SpaceGoal,
    _done: SyncSender<()>,
}

/// Makes the caller the garbage collector of this process.
#[must_use]
pub fn space_requests() -> mpsc::Receiver<SpaceRequest> {
    let (sender, requests) = mpsc::channel(REQUESTS_MAX);
    *COLLECTOR.lock() = Some(sender);
    requests
}

/// The bytes that must stay free on a disk of this size.
#[must_use]
pub fn bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).min(2 << 30)
}

/// The inodes that must stay free on a disk with this many.
#[must_use]
pub fn inodes(disk_inodes: u64) -> u64 {
    disk_inodes / 20
}

/// Makes sure that the disk of `dir` has space for this many more bytes, freeing it if necessary.
///
/// # Errors
/// `StorageFull`, with what must stay free.
pub fn check(dir: &Path, more: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    let goal = SpaceGoal {
        path: dir.to_owned(),
        bytes: (bytes(size) + MARGIN_BYTES).saturating_add(more),
        inodes: inodes(disk.f_files) + MARGIN_INODES,
        urgency: Urgency::Write,
    };
    if goal.request() {
        return Ok(());
    }
    let kept = match goal.missing_bytes() {
        0 => format!("{} inodes", inodes(disk.f_files)),
        _ => format!("{} MiB", bytes(size) >> 20),
    };
    let message = format!(
        "no space left: the disk must keep {kept} free; run `pontoon node df` to see what uses it"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Checks that optional data of this size leaves twice the headroom free. The gap keeps the garbage
/// collector from deleting the data again right away.
pub(crate) fn check_spare(dir: &Path, more: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    let goal = SpaceGoal {
        path: dir.to_owned(),
        bytes: (2 * bytes(size) + MARGIN_BYTES).saturating_add(more),
        inodes: 2 * inodes(disk.f_files) + MARGIN_INODES,
        urgency: Urgency::Routine,
    };
    if goal.is_met() {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has no space to spare"))
}

/// Counts what is written to the disk of a directory, and fails before that takes the headroom.
pub struct Meter<'a> {
    dir: &'a Path,
    unchecked: u64,
}

impl<'a> Meter<'a> {
    #[must_use]
    pub fn new(dir: &'a Path) -> Self {
        Self { dir, unchecked: 0 }
    }

    /// # Errors
    /// As for [`check`].
    pub fn add(&mut self, bytes: usize) -> io::Result<()> {
        self.unchecked += bytes as u64;
        if self.unchecked < STEP_BYTES {
            return Ok(());
        }
        check(self.dir, std::mem::take(&mut self.unchecked))
    }
}

/// A stream whose content is written to the disk.
pub(crate) struct Metered<'a, R>(pub R, pub Meter<'a>);

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.add(read).map(|()| read)
    }
}
