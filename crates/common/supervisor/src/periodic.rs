//! Lets tests run a periodic job now, and wait until it's idle.
//!
//! A request only ends the job's sleep. The job still decides by the clock what is due, so it must
//! not assume that any time has passed between two passes.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Further requests wait until the job has taken one.
const QUEUED_MAX: usize = 8;

type Message = (JobRequest, oneshot::Sender<()>);

static JOBS: Mutex<BTreeMap<&str, mpsc::Sender<Message>>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobRequest {
    Run,
    /// Makes the job panic between two passes, to test its supervision.
    Panic,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    #[error("the job isn't running on this node; these jobs are: {}", .running.join(", "))]
    NotRunning { running: Vec<&'static str> },
    #[error("the job stopped before it was idle")]
    Interrupted,
}

/// Waits until the job has made a pass that began after this call, and has no work in progress.
///
/// # Errors
/// When the job doesn't run in this process, or stops first, as when the leader changes.
pub async fn request_job(name: &str, request: JobRequest) -> Result<(), JobError> {
    let job = {
        let mut jobs = JOBS.lock();
        jobs.retain(|_, job| !job.is_closed());
        let job = jobs.get(name).cloned();
        job.ok_or_else(|| JobError::NotRunning { running: jobs.keys().copied().collect() })?
    };

    tracing::info!(job = name, ?request, "waking a periodic job");
    let (sender, idle) = oneshot::channel();
    job.send((request, sender)).await.map_err(|_| JobError::Interrupted)?;
    idle.await.map_err(|_| JobError::Interrupted)
}

/// Makes a loop available to [`request_job`], until this is dropped.
pub struct PeriodicJob {
    requests: mpsc::Receiver<Message>,
    waiting: Vec<oneshot::Sender<()>>,
}

impl PeriodicJob {
    /// Replaces any earlier job with this name.
    pub fn register(name: &'static str) -> Self {
        let (sender, requests) = mpsc::channel(QUEUED_MAX);
        JOBS.lock().insert(name, sender);
        Self { requests, waiting: Vec::new() }
    }

    /// Marks the job as idle, and sleeps until its next pass. A job that leaves work running in the
    /// background uses [`Self::mark_idle`] and [`Self::requested`] instead.
    pub async fn sleep(&mut self, duration: Duration) {
        self.mark_idle();
        tokio::time::timeout(duration, self.requested()).await.ok();
    }

    /// Answers the requests that [`Self::requested`] has taken.
    pub fn mark_idle(&mut self) {
        for waiter in self.waiting.drain(..) {
            waiter.send(()).ok();
        }
    }

    /// Returns when the job should make a pass now. Cancel safe.
    pub async fn requested(&mut self) {
        let Some((request, waiter)) = self.requests.recv().await else {
            return std::future::pending().await;
        };
        assert!(request != JobRequest::Panic, "this panic was requested through the debug API");
        self.waiting.retain(|waiter| !waiter.is_closed());
        self.waiting.push(waiter);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_request_waits_for_a_whole_new_pass() {
        let mut job = PeriodicJob::register("sweep");
        let mut request = request_job("sweep", JobRequest::Run).boxed();
        let mut answer = || request.as_mut().now_or_never();
        assert_eq!(answer(), None);

        job.mark_idle();
        assert_eq!(answer(), None, "that pass began before the request");
        job.requested().now_or_never().unwrap();
        assert_eq!(answer(), None, "the job is busy");
        job.mark_idle();
        assert_eq!(answer(), Some(Ok(())));
    }

    #[test]
    fn a_stopped_job_fails_its_requests() {
        let job = PeriodicJob::register("stopped");
        let mut request = request_job("stopped", JobRequest::Run).boxed();
        assert_eq!(request.as_mut().now_or_never(), None);

        drop(job);
        assert_eq!(request.now_or_never(), Some(Err(JobError::Interrupted)));
        let next = request_job("stopped", JobRequest::Run).now_or_never();
        assert!(matches!(next, Some(Err(JobError::NotRunning { .. }))), "{next:?}");
    }

    #[test]
    fn a_replaced_job_does_not_spin() {
        let mut old = PeriodicJob::register("replaced");
        let _new = PeriodicJob::register("replaced");
        assert_eq!(old.requested().now_or_never(), None);
    }
}
