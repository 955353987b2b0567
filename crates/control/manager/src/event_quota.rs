//! Rate limits for events. Each event costs a raft write and an hour in the store, and a node may
//! be compromised.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The burst: enough for a full node that starts all its pods at once, with a few events each.
const BURST: u32 = 1_000;
/// The time after which another event is allowed.
const REFILL: Duration = Duration::from_millis(200);

/// Allows a burst, and then one event after each pause.
pub(crate) struct TokenBucket {
    burst: u32,
    refill: Duration,
    /// When all tokens will be back.
    full_at: Instant,
}

impl TokenBucket {
    pub(crate) fn new(burst: u32, refill: Duration, now: Instant) -> Self {
        Self { burst, refill, full_at: now }
    }

    /// Takes a token. False if there is none.
    pub(crate) fn take(&mut self, now: Instant) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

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
