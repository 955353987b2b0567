//! The sampler: reads the counters of the node, its pods and their containers every 10 s, and those
//! of new containers at once. All of that is done off the runtime's threads.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_agent_state::Assignments;
use pontoon_container::RuntimeEvent;
use pontoon_metrics::ring::STEP;
use pontoon_metrics::usage::NodeUsage;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Agent;
use crate::usage::meter::MIN_WINDOW;
use crate::usage::volumes::VolumeSamples;
use crate::usage::{Round, Samples};

const STEP_MS: u64 = STEP as u64 * 1000;
/// No round begins this close to the border between two steps, so each step gets one.
const MARGIN_MS: u64 = 1000;
/// The time from the start of a container to its first sample. Those that start together share it.
const FIRST_SAMPLE: Duration = Duration::from_secs(1);

/// The state of the sampler.
#[derive(Default)]
pub(super) struct Sampler {
    samples: Arc<Mutex<Samples>>,
    volumes: Arc<VolumeSamples>,
    node: watch::Sender<Option<NodeUsage>>,
}

impl Agent {
    /// Takes samples until `shutdown`.
    pub(super) async fn sample(
        self,
        assignments: watch::Receiver<Arc<Assignments>>,
        shutdown: CancellationToken,
    ) {
        let mut events = self.inner.runtime.events();
        // Each node has its own moment in a step, so that the managers do not hear from all at once.
        let offset = MARGIN_MS + RandomState::new().hash_one(0) % (STEP_MS - 2 * MARGIN_MS);
        let (mut next_full, mut next) = (Instant::now(), Instant::now());
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = sleep_until(next) => {}
                // The runtime outlives the agent, so the channel stays open.
                event = events.recv() => {
                    if matches!(event, Ok(RuntimeEvent::Started { .. }) | Err(RecvError::Lagged(_))) {
                        next = next.min(Instant::now() + FIRST_SAMPLE);
                    }
                    continue;
                }
            }
            let is_full = next >= next_full;
            if is_full {
                next_full = Instant::now() + until_round(Timestamp::now().as_millisecond(), offset);
            }
            let round = self.with_round(is_full, |samples| samples.lacks_rates());
            let Some(lacks_rates) = shutdown.run_until_cancelled(round).await else { return };
            next = match lacks_rates {
                Some(true) => next_full.min(Instant::now() + MIN_WINDOW),
                _ => next_full,
            };
            let assignments = assignments.borrow().clone();
            self.inner.sampler.volumes.measure(&self.running_pods(), &assignments);
            self.inner.sampler.volumes.set_csi(self.csi());
        }
    }

    /// Calls `read` with the samples, after those of containers that have started or ended are
    /// added or dropped. It may block, and runs for one caller at a time. `None` if it panics.
    pub(crate) async fn with_samples<T: Send + 'static>(
        &self,
        read: impl FnOnce(OwnedMutexGuard<Samples>) -> T + Send + 'static,
    ) -> Option<T> {
        self.with_round(false, read).await
    }

    async fn with_round<T: Send + 'static>(
        &self,
        is_full: bool,
        read: impl FnOnce(OwnedMutexGuard<Samples>) -> T + Send + 'static,
    ) -> Option<T> {
        let mut samples = self.inner.sampler.samples.clone().lock_owned().await;
        let agent = self.clone();
        let work = move || {
            agent.take_samples(&mut samples, is_full);
            read(samples)
        };
        pontoon_blocking::spawn(work).await.ok()
    }

    fn take_samples(&self, samples: &mut Samples, is_full: bool) {
        let before = thread_cpu_time();
        if is_full || samples.node.is_none() {
            samples.facts = self.facts();
        }
        let runtime = &self.inner.runtime;
        let round = Round { runtime, node_address: self.config().node_address, is_full };
        samples.update(&round, &self.pod_snapshots());
        samples.cost += thread_cpu_time().saturating_sub(before);
        let node = samples.node_usage();
        self.inner.sampler.node.send_if_modified(|old| std::mem::replace(old, node) != node);
    }

    /// The bytes of memory that a pod uses and the kernel cannot reclaim easily.
    pub(crate) fn working_set(&self, uid: &str) -> u64 {
        self.inner.runtime.sandbox_usage(uid).map_or(0, |usage| usage.memory_working_set_bytes)
    }

    pub(crate) fn volume_samples(&self) -> &VolumeSamples {
        &self.inner.sampler.volumes
    }

    /// What the node uses, after each sample.
    #[must_use]
    pub fn watch_usage(&self) -> watch::Receiver<Option<NodeUsage>> {
        self.inner.sampler.node.subscribe()
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::from_secs(time.tv_sec.unsigned_abs())
        + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

/// The time until the moment that is `offset` milliseconds after the beginning of a step. A round
/// that has begun a little early is not repeated.
fn until_round(now_ms: i64, offset: u64) -> Duration {
    let wait = STEP_MS - (now_ms.unsigned_abs() + STEP_MS - offset) % STEP_MS;
    Duration::from_millis(if wait < MARGIN_MS { wait + STEP_MS } else { wait })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_keep_their_moment_in_each_step() {
        for (now, wait) in [(53_000, 10_000), (53_040, 9960), (52_999, 10_001), (50_000, 3000)] {
            assert_eq!(until_round(now, 3000), Duration::from_millis(wait), "{now}");
        }
    }
}
