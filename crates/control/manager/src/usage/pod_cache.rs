//! The nodes' responses about their pods, and the requests for them that callers share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use pontoon_metrics::usage::PodUsage;
use tokio::sync::{OnceCell, Semaphore};

/// The nodes that are asked at the same time, by all callers together.
const CONCURRENCY: usize = 64;
/// How long a node's response is used at least, and at most unless the deadline has come.
const MIN_AGE: Duration = Duration::from_secs(3);
const MAX_AGE: Duration = Duration::from_secs(10);
/// How long a response is kept, for callers that have reached the deadline. A node that neither
/// responds nor reports is not asked again for as long.
const KEPT: Duration = Duration::from_secs(40);

/// What a manager knows of a node without asking it.
#[derive(Clone, Copy)]
pub(super) struct Known {
    /// The time of its newest sample; `None` if it does not report.
    pub sampled_at: Option<i64>,
    pub running_pods: usize,
}

/// A node's response.
pub(super) struct Fetched {
    pub at: Instant,
    /// What was known before the request.
    pub sampled_at: Option<i64>,
    /// `None` if there was no response.
    pub pods: Option<Vec<PodUsage>>,
}

impl Fetched {
    /// A response is good until the node's next sample, unless it lacks a pod.
    fn is_outdated(&self, known: Known, now: Instant) -> bool {
        let is_current = |pods: &Vec<PodUsage>| {
            known.sampled_at == self.sampled_at && pods.len() >= known.running_pods
        };
        let lifetime = match &self.pods {
            None if known.sampled_at.is_none() => KEPT,
            Some(pods) if is_current(pods) => MAX_AGE,
            _ => MIN_AGE,
        };
        now - self.at >= lifetime
    }
}

/// The last or the running request to a node, and the one before.
#[derive(Clone, Default)]
pub(super) struct Slot {
    pub current: Arc<OnceCell<Fetched>>,
    previous: Arc<OnceCell<Fetched>>,
}

impl Slot {
    pub(super) fn newest(&self, now: Instant) -> Option<&Fetched> {
        self.current.get().or(self.previous.get()).filter(|fetched| now - fetched.at < KEPT)
    }
}

pub(super) struct PodCache {
    slots: Mutex<HashMap<String, Slot>>,
    pub permits: Semaphore,
}

impl Default for PodCache {
    fn default() -> Self {
        Self { slots: Mutex::default(), permits: Semaphore::new(CONCURRENCY) }
    }
}

impl PodCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Slot>> {
        self.slots.lock()
    }

    /// The slot of a node. Its current response is missing, unless that is still good.
    pub(super) fn slot(&self, node: &str, known: Known, now: Instant) -> Slot {
        let mut slots = self.lock();
        let slot = slots.entry(node.to_owned()).or_default();
        if slot.current.get().is_some_and(|fetched| fetched.is_outdated(known, now)) {
            slot.previous = std::mem::take(&mut slot.current);
        }
        slot.clone()
    }

    /// Frees the old responses, and the slots for which nobody waits.
    pub(super) fn prune(&self) {
        let now = Instant::now();
        self.lock().retain(|_, slot| {
            if slot.current.initialized() {
                slot.previous = Arc::default();
            }
            slot.newest(now).is_some() || Arc::strong_count(&slot.current) > 1
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_shared_until_there_is_more_to_know() {
        let start = Instant::now();
        let known = |sampled_at, running_pods| Known { sampled_at, running_pods };
        let one_pod = Some(vec![PodUsage::default()]);
        for (pods, known, lifetime) in [
            (one_pod.clone(), known(Some(1), 1), MAX_AGE),
            (one_pod.clone(), known(Some(2), 1), MIN_AGE),
            (one_pod, known(Some(1), 2), MIN_AGE),
            (None, known(Some(1), 1), MIN_AGE),
            (None, known(None, 1), KEPT),
        ] {
            let cache = PodCache::default();
            let slot = |after: Duration| cache.slot("a", known, start + after);
            let fetched = Fetched { at: start, sampled_at: Some(1), pods };
            assert!(slot(Duration::ZERO).current.set(fetched).is_ok());
            assert!(slot(lifetime - Duration::from_millis(1)).current.initialized());
            let outdated = slot(lifetime);
            assert!(!outdated.current.initialized());
            assert_eq!(outdated.newest(start + lifetime).is_some(), lifetime < KEPT);
        }
    }
}
