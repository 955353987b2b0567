//! Rate limits for events. Each event costs a raft write and an hour in the store, and a node may
//! be compromised.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_model::settings::POD_EVENT_RATE;

/// The burst: enough for a full node that starts all its pods at once, with a few events each.
const BURST: u32 = 1_000;
/// The time after which another event is allowed.
const REFILL: Duration = Duration::from_millis(200);
/// The burst for the normal events of all pods together.
const POD_BURST: u32 = 20_000;
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Allows a burst, and then one event after each pause.
struct TokenBucket {
    burst: u32,
    refill: Duration,
    /// When all tokens will be back.
    full_at: Instant,
}

impl TokenBucket {
    fn new(burst: u32, refill: Duration, now: Instant) -> Self {
        Self { burst, refill, full_at: now }
    }

    /// Takes a token. False if there is none.
    fn take(&mut self, now: Instant) -> bool {
        let full_at = self.full_at.max(now) + self.refill;
        let has_token = full_at <= now + self.refill * self.burst;
        if has_token {
            self.full_at = full_at;
        }
        has_token
    }
}

/// A token bucket for each node.
#[derive(Default)]
pub struct EventQuota(Mutex<HashMap<String, TokenBucket>>);

impl EventQuota {
    /// Takes a token for one event. False if the node has none left.
    pub fn allow(&self, node: &str, now: Instant) -> bool {
        let mut buckets = self.0.lock();
        if let Some(bucket) = buckets.get_mut(node) {
            return bucket.take(now);
        }

        // The map grows only for active nodes.
        if buckets.len() == buckets.capacity() {
            buckets.retain(|_, bucket| bucket.full_at > now);
        }
        buckets.entry(node.to_owned()).or_insert(TokenBucket::new(BURST, REFILL, now)).take(now)
    }
}

/// Limits the normal events of all pods. Each container's start has three, which in a large cluster
/// would fill the store, and leave warnings no room in the queue.
pub(crate) struct PodEventQuota {
    events: TokenBucket,
    warnings: TokenBucket,
    dropped: u64,
}

impl PodEventQuota {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            events: TokenBucket::new(POD_BURST, refill_time(POD_EVENT_RATE.value(None)), now),
            warnings: TokenBucket::new(1, WARNING_INTERVAL, now),
            dropped: 0,
        }
    }

    /// Another rate begins with a full burst.
    pub(crate) fn set_rate(&mut self, per_second: i64, now: Instant) {
        let refill = refill_time(per_second);
        if refill != self.events.refill {
            self.events = TokenBucket::new(POD_BURST, refill, now);
        }
    }

    pub(crate) fn allow(&mut self, now: Instant) -> bool {
        if self.events.take(now) {
            return true;
        }

        self.dropped += 1;
        if self.warnings.take(now) {
            tracing::warn!(
                total = self.dropped,
                "dropped normal events of pods; the setting pod-event-rate limits them"
            );
        }
        false
    }
}

/// The time between two events at this rate. The rate 0 has no limit.
fn refill_time(per_second: i64) -> Duration {
    let per_second = u32::try_from(per_second).unwrap_or_default();
    Duration::from_secs(1).checked_div(per_second).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_get_a_burst_of_events_and_then_a_steady_rate() {
        let start = Instant::now();
        let mut quota = PodEventQuota::new(start);
        let mut allowed = |rate, seconds| {
            let now = start + Duration::from_secs(seconds);
            quota.set_rate(rate, now);
            (0..2 * POD_BURST).map(|_| u32::from(quota.allow(now))).sum::<u32>()
        };

        assert_eq!([allowed(50, 0), allowed(50, 1)], [POD_BURST, 50]);
        assert_eq!([allowed(200, 2), allowed(200, 3)], [POD_BURST, 200]);
        assert_eq!(allowed(0, 3), 2 * POD_BURST);
    }

    #[test]
    fn only_the_node_that_floods_is_limited() {
        let (quota, start) = (EventQuota::default(), Instant::now());
        let allowed = (0..BURST * 2).filter(|_| quota.allow("loud", start)).count();
        assert_eq!(allowed, BURST as usize);
        assert!(quota.allow("quiet", start));
        assert!(!quota.allow("loud", start + REFILL / 2));
        assert!(quota.allow("loud", start + REFILL));
        assert!(!quota.allow("loud", start + REFILL));
        let refilled_at = start + REFILL * (BURST + 2);
        let allowed = (0..BURST * 2).filter(|_| quota.allow("loud", refilled_at)).count();
        assert_eq!(allowed, BURST as usize);
    }
}
