//! How long a Job waits before it replaces failed pods: 10 s after the first failure, and twice as
//! long after each further one, up to 10 min. Pods that were deleted are replaced at once.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pontoon_backoff::Schedule;
use pontoon_cache::time;
use pontoon_model::pod_state::{PodExt, PodPhase};

use super::JobRun;
use super::index::IndexFailures;
use super::pods::ended_at;

const BACKOFF: Schedule = Schedule::new(Duration::from_secs(10), Duration::from_secs(600));

impl JobRun<'_> {
    /// The time until the next pod may be created; `None` if it may be now. A success ends the
    /// series of failures.
    pub(super) fn back_off(&self) -> Option<Duration> {
        let ends = |phase: PodPhase| {
            let ended = self.pods.ended.iter().filter(move |pod| pod.phase() == phase);
            ended.map(|pod| ended_at(pod))
        };
        let last_success = ends(PodPhase::Succeeded).max().unwrap_or(Timestamp::MIN);
        let failures: Vec<_> = ends(PodPhase::Failed).filter(|end| *end > last_success).collect();
        let last_failure = failures.iter().max()?;
        time_left(self.now, failures.len(), *last_failure)
    }

    /// The same for the pod that replaces this failed one, of an index with its own limit.
    pub(super) fn back_off_after(&self, failed: &Pod) -> Option<Duration> {
        if failed.is_terminating() {
            return None;
        }
        let failures = IndexFailures::including(self.spec, failed).total();
        time_left(self.now, usize::try_from(failures).unwrap_or(usize::MAX), ended_at(failed))
    }
}

fn time_left(now: Timestamp, failures: usize, last_failure: Timestamp) -> Option<Duration> {
    let doublings = u32::try_from(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    let delay = SignedDuration::try_from(BACKOFF.delay(doublings)).ok()?;
    let left = delay - time::age(last_failure, now);
    (left > SignedDuration::ZERO).then(|| left.unsigned_abs())
}
