//! Rate limit for the events of a node. Each event costs a raft write, and a node may be
//! compromised.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The burst: enough for a full node that starts all its pods at once, with a few events each.
const BURST: u32 = 1_000;
/// The time after which another event is allowed.
const REFILL: Duration = Duration::from_millis(200);

/// A token bucket for each node.
#[derive(Default)]
pub struct EventQuota(Mutex<HashMap<String, Bucket>>);

struct Bucket {
    tokens: u32,
    refilled_at: Instant,
}

impl EventQuota {
    /// Takes a token for one event. False if the node has none left.
    pub fn allow(&self, node: &str, now: Instant) -> bool {
        let mut buckets = self.0.lock();
        // Drop full buckets, so that the map holds active nodes only.
        buckets.retain(|_, bucket| now.duration_since(bucket.refilled_at) < REFILL * BURST);
        let bucket =
            buckets.entry(node.to_owned()).or_insert(Bucket { tokens: BURST, refilled_at: now });
        let earned = now.duration_since(bucket.refilled_at).as_millis() / REFILL.as_millis();
        if let Ok(refill @ 1..) = u32::try_from(earned) {
            bucket.tokens = bucket.tokens.saturating_add(refill).min(BURST);
            bucket.refilled_at += REFILL * refill;
        }
        let allowed = bucket.tokens > 0;
        bucket.tokens = bucket.tokens.saturating_sub(1);
        allowed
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
