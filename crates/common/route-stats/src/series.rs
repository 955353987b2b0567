//! One route's requests over a week. Older points cover longer steps.

use serde::{Deserialize, Serialize};

use crate::tally::{NUMBERS, Tally};

/// Minutes since 1970, so that all nodes agree on where steps begin.
pub(crate) type Minute = u32;

/// Requests up to `period` minutes old can be shown in steps of `step` minutes.
pub(crate) struct Resolution {
    pub period: u32,
    pub step: u32,
    /// The age at which points move to the next resolution. A window starts at a whole step, so
    /// it reaches a little further back than its period.
    kept_for: u32,
}

pub(crate) const RESOLUTIONS: [Resolution; 3] = [
    Resolution { period: 60, step: 1, kept_for: 65 },
    Resolution { period: 24 * 60, step: 15, kept_for: 26 * 60 },
    Resolution { period: 7 * 24 * 60, step: 120, kept_for: (7 * 24 + 2) * 60 },
];
/// Points further in the future are left over from a wrong clock.
const FUTURE_MINUTES_MAX: u32 = 5;
/// A series grows by this many points, because doubling would waste too much memory.
const GROWTH: usize = 8;

pub(crate) fn minute_of(second: i64) -> Minute {
    Minute::try_from(second.max(0) / 60).unwrap_or(Minute::MAX)
}

/// A tally in half the space.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Point {
    start: Minute,
    numbers: [u32; NUMBERS],
}

impl Point {
    fn tally(&self) -> Tally {
        self.numbers.map(u64::from).into()
    }

    fn add(&mut self, more: &Tally) {
        let mut sum = self.tally();
        sum.add(more);
        let numbers = <[u64; NUMBERS]>::from(sum);
        self.numbers = numbers.map(|number| u32::try_from(number).unwrap_or(u32::MAX));
    }
}

/// The steps that had requests, oldest first. Each request is in exactly one point.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series(Vec<Point>);

impl Series {
    pub(crate) fn add(&mut self, start: Minute, tally: &Tally) {
        let index = self.0.partition_point(|point| point.start < start);
        if self.0.get(index).is_none_or(|point| point.start != start) {
            if self.0.len() == self.0.capacity() {
                self.0.reserve_exact(self.0.len().clamp(1, GROWTH));
            }
            self.0.insert(index, Point { start, numbers: [0; NUMBERS] });
        }
        self.0[index].add(tally);
    }

    pub(crate) fn absorb(&mut self, other: &Self) {
        other.since(0).for_each(|(start, tally)| self.add(start, &tally));
    }

    /// The points that start at this minute or later.
    pub(crate) fn since(&self, first: Minute) -> impl Iterator<Item = (Minute, Tally)> {
        let index = self.0.partition_point(|point| point.start < first);
        self.0[index..].iter().map(|point| (point.start, point.tally()))
    }

    /// `None` if the series is empty.
    pub(crate) fn last_start(&self) -> Option<Minute> {
        self.0.last().map(|point| point.start)
    }

    /// Merges points into the longer steps of their age, and drops those older than a week.
    pub(crate) fn age(&mut self, now: Minute) {
        self.0.retain_mut(|point| {
            let age = now.saturating_sub(point.start);
            let Some(resolution) = RESOLUTIONS.iter().find(|one| age <= one.kept_for) else {
                return false;
            };
            point.start -= point.start % resolution.step;
            point.start.saturating_sub(now) <= FUTURE_MINUTES_MAX
        });
        self.0.dedup_by(|later, earlier| {
            let is_same_step = later.start == earlier.start;
            if is_same_step {
                earlier.add(&later.tally());
            }
            is_same_step
        });
        self.0.shrink_to(self.0.len() + GROWTH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: Minute = 7 * 24 * 60;

    fn one_request() -> Tally {
        let mut tally = Tally::default();
        tally.observe(200, 1);
        tally
    }

    fn requests_since(series: &Series, first: Minute) -> u64 {
        series.since(first).map(|(_, tally)| tally.requests()).sum()
    }

    #[test]
    fn a_busy_route_keeps_a_whole_week_in_24_kib() {
        let mut series = Series::default();
        let end = WEEK + 600;
        for now in 0..end {
            series.add(now, &one_request());
            series.age(now);
            assert!(series.0.capacity() * size_of::<Point>() <= 24 << 10, "at minute {now}");
        }
        for Resolution { period, .. } in RESOLUTIONS {
            assert_eq!(requests_since(&series, end - period), u64::from(period));
        }
        series.age(end + 2 * WEEK);
        assert_eq!(series.last_start(), None);
    }

    #[test]
    fn points_from_a_clock_that_was_ahead_are_dropped() {
        let mut series = Series::default();
        for start in [900, 102, 100] {
            series.add(start, &one_request());
        }
        series.age(100);
        assert_eq!(Vec::from_iter(series.since(0).map(|(start, _)| start)), [100, 102]);
    }
}
