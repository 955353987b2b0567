//! Backs off resyncs to a mirror whose disk fails repeatedly.

use std::time::Duration;

use pontoon_backoff::Schedule;
use tokio::time::Instant;

/// The first pause outlasts the default delay of a rebuild, so another node gets the copy.
const PAUSES: Schedule = Schedule::new(Duration::from_mins(15), Duration::from_hours(12));
/// A disk that has worked for this long starts afresh.
const FORGOTTEN_AFTER: Duration = Duration::from_hours(24);

#[derive(Default)]
pub(super) struct DiskFailures {
    count: u32,
    last: Option<Instant>,
}

impl DiskFailures {
    pub(super) fn add(&mut self, now: Instant) {
        let is_recent = self.last.is_some_and(|last| now - last < FORGOTTEN_AFTER);
        *self = Self { count: if is_recent { self.count + 1 } else { 1 }, last: Some(now) };
    }

    /// Whether the copy is not to be resynced yet. One failure may have been chance.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        let pause = self.count.checked_sub(2).map(|doublings| PAUSES.delay(doublings));
        self.last.zip(pause).is_some_and(|(last, pause)| now < last + pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_pause_the_resync_for_longer_and_longer() {
        let (mut failures, start) = (DiskFailures::default(), Instant::now());
        let at = |minutes| start + Duration::from_mins(minutes);

        for (minute, pause) in [(0, 0), (1, 15), (20, 30), (2000, 0)] {
            failures.add(at(minute));
            let end = (minute..).find(|minute| !failures.is_paused(at(*minute)));
            assert_eq!(end, Some(minute + pause));
        }
    }
}
