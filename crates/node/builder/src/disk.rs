//! The limit on what a build writes to the disk.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pontoon_image::headroom::Meter;
use pontoon_units::format_size;

/// What each file counts besides its content.
pub(crate) const ENTRY_BYTES: usize = 4096;

/// How much a build may still write. Threads that outlive a cancelled build end at their next write.
pub(crate) struct DiskAllowance {
    /// Any directory on the disk.
    directory: PathBuf,
    limit: u64,
    used: AtomicU64,
    is_cancelled: AtomicBool,
}

impl DiskAllowance {
    pub(crate) fn new(directory: PathBuf, limit: u64) -> Self {
        Self { directory, limit, used: AtomicU64::new(0), is_cancelled: AtomicBool::new(false) }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used.load(Ordering::Relaxed))
    }

    /// Counts bytes that stay until the end of the build.
    pub(crate) fn charge(&self, bytes: u64) -> io::Result<()> {
        self.check(bytes)?;
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if this many more bytes would pass the limit.
    pub(crate) fn check(&self, bytes: u64) -> io::Result<()> {
        self.check_cancellation()?;
        if bytes <= self.left() {
            return Ok(());
        }

        let limit = format_size(self.limit);
        let advice = "list large files in .dockerignore, or raise the daemon's --build-disk";
        let message = format!("the build needs more than its {limit} of disk space; {advice}");
        Err(io::Error::new(io::ErrorKind::QuotaExceeded, message))
    }

    pub(crate) fn check_cancellation(&self) -> io::Result<()> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the build was cancelled"));
        }
        Ok(())
    }

    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn tally(&self) -> Tally<'_> {
        Tally { allowance: self, meter: Meter::new(&self.directory), bytes: 0 }
    }
}

/// Counts what one operation writes, and fails at the build's limit or the disk's headroom.
pub(crate) struct Tally<'a> {
    allowance: &'a DiskAllowance,
    meter: Meter<'a>,
    pub bytes: u64,
}

impl Tally<'_> {
    pub(crate) fn add(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes += bytes as u64;
        self.allowance.check(self.bytes)?;
        self.meter.add(bytes)
    }
}

/// A stream whose bytes are counted.
pub(crate) struct Counted<'t, 'a, T>(pub T, pub &'t mut Tally<'a>);

impl<T: Read> Read for Counted<'_, '_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.add(read).map(|()| read)
    }
}

impl<T: Write> Write for Counted<'_, '_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1.add(written).map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
