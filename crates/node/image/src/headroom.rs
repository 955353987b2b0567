//! What images leave free on their disk, which also has the cluster's store. With less than that
//! the node has disk pressure.

use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// How many bytes may be written between two checks.
const STEP_BYTES: u64 = 1 << 20;
/// What an image leaves free beyond the headroom, so that it never causes pressure. A step creates
/// up to 2,048 files.
const MARGIN_BYTES: u64 = 16 << 20;
const MARGIN_INODES: u64 = 2_048;

/// See [`take_refusal`]. A process has one data directory.
static HAS_REFUSED: AtomicBool = AtomicBool::new(false);

/// Whether [`check`] has failed since the last call, so that room should be made.
pub fn take_refusal() -> bool {
    HAS_REFUSED.swap(false, Ordering::Relaxed)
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

/// Fails if the disk of `dir` has no room for this many more bytes.
///
/// # Errors
/// `StorageFull`, with what must stay free.
pub fn check(dir: &Path, more: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let [size, free] = [disk.f_blocks, disk.f_bavail].map(|n| n.saturating_mul(disk.f_frsize));
    let kept = if size > 0 && free < (bytes(size) + MARGIN_BYTES).saturating_add(more) {
        format!("{} MiB", bytes(size) >> 20)
    } else if disk.f_files > 0 && disk.f_favail < inodes(disk.f_files) + MARGIN_INODES {
        format!("{} inodes", inodes(disk.f_files))
    } else {
        return Ok(());
    };
    HAS_REFUSED.store(true, Ordering::Relaxed);
    let message =
        format!("no space left: the disk must keep {kept} free; remove images or other files");
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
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
