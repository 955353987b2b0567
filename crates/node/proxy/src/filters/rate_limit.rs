//! Limits the requests of each client, by the generic cell rate algorithm.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Instant;

use parking_lot::Mutex;
use pontoon_routes::table::RateLimit;

/// The most clients in a generation.
const CLIENTS_MAX: usize = 100_000;

/// For each client and limit, when its bucket is full again. When the first generation is full, it
/// replaces the second, so that only clients who have been away for long are forgotten.
#[derive(Default)]
pub(crate) struct RateLimiter {
    hasher: RandomState,
    generations: Mutex<[HashMap<u64, Instant>; 2]>,
}

impl RateLimiter {
    /// Counts a request to the routes of `source`, unless it exceeds the limit.
    pub(crate) fn admits(&self, source: &str, client: IpAddr, limit: RateLimit) -> bool {
        // Whoever has one IPv6 address has a /64.
        let client = match client {
            IpAddr::V6(address) => {
                Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into()
            }
            IpAddr::V4(_) => client,
        };
        self.admits_at(Instant::now(), self.hasher.hash_one((source, client, limit)), limit)
    }

    fn admits_at(&self, now: Instant, key: u64, limit: RateLimit) -> bool {
        let interval = limit.interval;
        let [newer, older] = &mut *self.generations.lock();
        if newer.len() >= CLIENTS_MAX {
            *older = std::mem::take(newer);
        }
        let full_at = newer.entry(key).or_insert_with(|| older.remove(&key).unwrap_or(now));
        let is_admitted =
            full_at.saturating_duration_since(now) <= interval.saturating_mul(limit.burst);
        if is_admitted {
            *full_at = now.max(*full_at) + interval;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_burst_passes_and_then_the_rate() {
        let (limiter, start) = (RateLimiter::default(), Instant::now());
        let limit = RateLimit { interval: Duration::from_millis(500), burst: 5, status: 429 };
        let admitted = |key, seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..100).filter(|_| limiter.admits_at(now, key, limit)).count()
        };
        assert_eq!([admitted(1, 0), admitted(1, 1), admitted(2, 1), admitted(1, 60)], [6, 2, 6, 6]);
    }
}
