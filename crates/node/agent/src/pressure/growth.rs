//! Finds the pods that have caused a memory shortage, by comparing them with the last time that the
//! node had enough memory. Pure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::signals::Resource;
use crate::node::facts::Facts;

/// How long a baseline is kept while the node has enough memory, and that amount barely changes.
const MAX_AGE: Duration = Duration::from_mins(1);
/// The same while the node is close to a shortage. A slow leak needs this long to stand out.
const MAX_AGE_NEAR_SHORTAGE: Duration = Duration::from_hours(1);
/// Less growth than this is noise.
const MIN_GROWTH: u64 = 10 << 20;

/// The memory of the node and its pods at an earlier time.
#[derive(Debug)]
pub(super) struct MemoryBaseline {
    pub taken_at: Instant,
    pub available: u64,
    /// The pods' working sets, by their uids.
    pub pods: HashMap<String, u64>,
}

impl MemoryBaseline {
    /// Whether to take a new baseline. That reads every pod's cgroup, so it's done rarely.
    pub(super) fn is_outdated(&self, now: Instant, facts: &Facts) -> bool {
        let age = now.duration_since(self.taken_at);
        let available = Resource::Memory.available(facts);
        let has_moved = available.abs_diff(self.available) > self.available / 4;

        if available >= 2 * Resource::Memory.threshold(facts) {
            has_moved || age >= MAX_AGE
        } else {
            (has_moved && available > self.available) || age >= MAX_AGE_NEAR_SHORTAGE
        }
    }

    /// How much a pod has grown; 0 unless that's at least a quarter of what the node has lost.
    pub(super) fn growth(&self, uid: &str, working_set: u64, facts: &Facts) -> u64 {
        let lost = self.available.saturating_sub(Resource::Memory.available(facts));
        let growth = working_set.saturating_sub(self.pods.get(uid).copied().unwrap_or(0));
        if growth >= MIN_GROWTH.max(lost / 4) { growth } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_available(mebibytes: u64) -> Facts {
        Facts { memory_bytes: 4 << 30, memory_available_bytes: mebibytes << 20, ..Facts::default() }
    }

    /// The growth of a database and an app at the last of these checks. Each check has the seconds
    /// since the start, and what both use of the node's 4,000 MiB.
    fn growth_after(checks: impl IntoIterator<Item = (u64, u64, u64)>) -> [u64; 2] {
        let start = Instant::now();
        let mut baseline: Option<MemoryBaseline> = None;
        let mut growth = [0; 2];
        for (seconds, db, app) in checks {
            let now = start + Duration::from_secs(seconds);
            let facts = with_available(4000 - db - app);
            let pods = [("db", db << 20), ("app", app << 20)];
            baseline.take_if(|baseline| baseline.is_outdated(now, &facts));
            let baseline = baseline.get_or_insert_with(|| MemoryBaseline {
                taken_at: now,
                available: facts.memory_available_bytes,
                pods: pods.map(|(uid, used)| (uid.to_owned(), used)).into(),
            });
            growth = pods.map(|(uid, used)| baseline.growth(uid, used, &facts) >> 20);
        }
        growth
    }

    #[test]
    fn a_database_that_has_just_started_is_not_blamed_for_a_later_hog() {
        let checks = [(0, 0, 10), (1, 3000, 10), (2, 3000, 10), (3, 3000, 950)];
        assert_eq!(growth_after(checks), [0, 940]);
    }

    #[test]
    fn a_slow_leak_stands_out_from_a_fluctuating_database() {
        let checks = (0..300).map(|minute| (minute * 60, 3000 + minute % 3 * 8, 3 * minute));
        let [db, app] = growth_after(checks);
        assert!(db == 0 && app >= 90, "{db} and {app}");
    }

    #[test]
    fn a_hog_is_found_on_a_node_that_is_always_close_to_a_shortage() {
        let checks = [(0, 3800, 50), (600, 3800, 50), (601, 3800, 80), (602, 3800, 110)];
        assert_eq!(growth_after(checks), [0, 60]);
    }

    #[test]
    fn no_pod_is_blamed_for_a_program_of_the_host() {
        let pods = [("db".to_owned(), 500 << 20)].into();
        let baseline = MemoryBaseline { taken_at: Instant::now(), available: 1000 << 20, pods };
        assert_eq!(baseline.growth("db", 540 << 20, &with_available(90)), 0);
        assert_eq!(baseline.growth("new", 900 << 20, &with_available(90)), 900 << 20);
    }
}
