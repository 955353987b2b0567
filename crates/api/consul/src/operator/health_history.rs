//! Tracks since when each server has been healthy or unhealthy.

use std::collections::BTreeMap;
use std::mem;

use jiff::Timestamp;
use parking_lot::Mutex;

/// Whether each server is healthy, by its id, and since when that has not changed.
#[derive(Default)]
pub(crate) struct HealthHistory(Mutex<BTreeMap<String, (bool, Timestamp)>>);

impl HealthHistory {
    /// Records the current health of all servers by id, and returns since when each has it, in the
    /// same order. Servers that are missing are forgotten.
    pub(super) fn since<'s>(
        &self,
        now: Timestamp,
        servers: impl Iterator<Item = (&'s str, bool)>,
    ) -> Vec<Timestamp> {
        let mut recorded = self.0.lock();
        let previous = mem::take(&mut *recorded);
        let since = |(id, is_healthy): (&str, bool)| {
            let unchanged = previous.get(id).filter(|(was_healthy, _)| *was_healthy == is_healthy);
            let since = unchanged.map_or(now, |(_, since)| *since);
            recorded.insert(id.to_owned(), (is_healthy, since));
            since
        };
        servers.map(since).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_since_changes_with_the_health() {
        let history = HealthHistory::default();
        let at = |second| Timestamp::from_second(second).unwrap();
        let check = |now, servers: &[(&'static str, bool)]| {
            let since = history.since(at(now), servers.iter().copied());
            since.into_iter().map(Timestamp::as_second).collect::<Vec<_>>()
        };
        assert_eq!(check(1, &[("1", true), ("2", false)]), [1, 1]);
        assert_eq!(check(2, &[("1", true), ("2", true)]), [1, 2]);
        assert_eq!(check(3, &[("2", true), ("1", false)]), [2, 3]);
        assert_eq!(check(4, &[("1", false)]), [3]);
        assert_eq!(
            check(5, &[("1", false), ("2", true)]),
            [3, 5],
            "server 2 was missing in between"
        );
    }
}
