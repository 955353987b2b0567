//! Limits the lines of each user of an API, so that nobody can hide the requests of others by a
//! flood of his own. Clients of etcd's API can write thousands of times a second.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Above this number of users, those are forgotten whose burst is unused.
const USERS_MAX: usize = 4096;

/// The rate limits of all users.
pub(super) struct RateLimits {
    /// The burst: how many lines may be logged without a pause.
    burst: u32,
    /// The interval of further lines.
    interval: Duration,
    /// By API and user.
    users: Mutex<BTreeMap<(&'static str, String), RateLimit>>,
}

impl RateLimits {
    pub(super) const fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval, users: Mutex::new(BTreeMap::new()) }
    }

    /// Allows or denies a line. If allowed, returns how many lines of the user were denied before.
    pub(super) fn take(&self, api: &'static str, user: &str) -> Option<u64> {
        let (user, now) = ((api, user.to_owned()), Instant::now());
        let mut users = self.users.lock();
        if users.len() >= USERS_MAX && !users.contains_key(&user) {
            users.retain(|_, limit| !limit.is_unused(self.interval, now));
        }
        users.entry(user).or_default().take(self.burst, self.interval, now)
    }
}

#[derive(Default)]
struct RateLimit {
    /// The used part of the burst. It decreases by one each interval.
    used: u32,
    /// When it last decreased.
    decreased_at: Option<Instant>,
    /// How many lines were denied since the last allowed one.
    skipped: u64,
}

impl RateLimit {
    /// Whether nothing of the burst is used any more.
    fn is_unused(&self, interval: Duration, now: Instant) -> bool {
        let is_over = |at: Instant| now.saturating_duration_since(at) >= interval * self.used;
        self.decreased_at.is_none_or(is_over)
    }

    fn take(&mut self, burst: u32, interval: Duration, now: Instant) -> Option<u64> {
        let decreased_at = *self.decreased_at.get_or_insert(now);
        let elapsed = now.saturating_duration_since(decreased_at);
        let intervals = u32::try_from(elapsed.as_millis() / interval.as_millis());
        let intervals = intervals.unwrap_or(u32::MAX);
        if intervals > 0 {
            self.used = self.used.saturating_sub(intervals);
            self.decreased_at = Some(now);
        }
        if self.used >= burst {
            self.skipped += 1;
            return None;
        }
        self.used += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_lines_are_counted_instead_of_logged() {
        let (burst, interval) = (1000, Duration::from_millis(10));
        let mut limit = RateLimit::default();
        let start = Instant::now();
        let mut take = |now| limit.take(burst, interval, now);
        let logged = (0..5000).filter(|_| take(start).is_some()).count();
        assert_eq!(logged, 1000, "the burst");
        assert_eq!(take(start + interval), Some(4000), "one more, with the number of skipped ones");
        assert_eq!(take(start + interval), None);
        assert_eq!(take(start + Duration::from_secs(3600)), Some(1));
        assert!(!limit.is_unused(interval, start + Duration::from_secs(3600)));
        assert!(limit.is_unused(interval, start + Duration::from_secs(3601)));
    }

    #[test]
    fn a_user_cannot_use_up_the_lines_of_others() {
        let limits = RateLimits::new(1, Duration::from_secs(3600));
        let is_allowed = |api, user| limits.take(api, user).is_some();
        assert!(is_allowed("kubernetes", "eve") && !is_allowed("kubernetes", "eve"));
        assert!(is_allowed("kubernetes", "admin") && is_allowed("etcd", "eve"));
    }
}
