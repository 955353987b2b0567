//! What a job tells and asks its caller while it runs.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::{Error, Result};
use crate::results::{Phase, Progress};

const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The process that has started the job.
pub(crate) trait Caller: Send + Sync {
    fn report(&self, progress: Progress);

    /// Returns once nothing writes to the sources.
    fn pause(&self) -> Result<()>;

    /// Ends the pause, and returns whether it has held.
    fn resume(&self) -> Result<bool>;

    /// The job's end of the [stream](crate::stream).
    fn stream(&self) -> Result<&UnixStream> {
        Err(Error::crashed("the caller has no stream"))
    }

    /// Fails unless the caller has sent its whole stream.
    fn confirm_end(&self) -> Result<()> {
        Err(Error::crashed("the caller has no stream"))
    }
}

/// Counts the progress, and reports it now and then.
pub(crate) struct Meter {
    pub(crate) caller: Arc<dyn Caller>,
    /// With the time of the last report.
    progress: Mutex<(Progress, Instant)>,
}

impl Meter {
    pub(crate) fn new(caller: Arc<dyn Caller>) -> Self {
        Self { caller, progress: Mutex::new((Progress::default(), Instant::now())) }
    }

    pub(crate) fn begin(&self, phase: Phase, total_bytes: Option<u64>) {
        let progress = Progress { phase, files: 0, bytes: 0, total_bytes };
        *self.progress.lock() = (progress, Instant::now());
        self.caller.report(progress);
    }

    pub(crate) fn add(&self, files: u64, bytes: u64) {
        let (progress, reported) = &mut *self.progress.lock();
        progress.files += files;
        progress.bytes += bytes;
        if reported.elapsed() >= REPORT_INTERVAL {
            *reported = Instant::now();
            self.caller.report(*progress);
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.progress.lock().0.bytes
    }
}
