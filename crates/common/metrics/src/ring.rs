//! The last hour of some series, in bounded memory. Times are seconds since 1970.

use std::collections::VecDeque;

use crate::usage::History;

/// The seconds between two points.
pub const STEP: i64 = 10;
/// The points of an hour.
pub const POINTS: usize = 360;
/// The memory grows by this number of points.
const GROWTH: usize = 30;

/// A point for each step, with a value for each of `N` series. A value that is not known is NaN.
#[derive(Clone, Debug, Default)]
pub struct Ring<const N: usize> {
    /// The step of the first point, counted from 1970.
    first: i64,
    points: VecDeque<[f32; N]>,
}

/// The times of the points of the hour that ends at `now`.
pub fn times(now: i64) -> impl Iterator<Item = i64> {
    let last = now.div_euclid(STEP);
    (last + 1 - POINTS as i64..=last).map(|step| step * STEP)
}

impl<const N: usize> Ring<N> {
    /// Sets the point of the step that has this time. Later points are dropped: the clock was set
    /// back.
    pub fn push(&mut self, at: i64, point: [f32; N]) {
        let step = at.div_euclid(STEP);
        while !self.points.is_empty() && self.end() > step {
            self.points.pop_back();
        }
        while !self.points.is_empty() && step - self.first >= POINTS as i64 {
            self.points.pop_front();
            self.first += 1;
        }
        if self.points.is_empty() {
            self.first = step;
        }
        while self.end() <= step {
            if self.points.len() == self.points.capacity() {
                self.points.reserve_exact(GROWTH.min(POINTS - self.points.len()));
            }
            self.points.push_back(if self.end() == step { point } else { [f32::NAN; N] });
        }
    }

    /// The step after the last point.
    fn end(&self) -> i64 {
        self.first + self.points.len() as i64
    }

    /// The point of the step that has this time.
    pub fn get(&self, at: i64) -> [f32; N] {
        let index = usize::try_from(at.div_euclid(STEP) - self.first).ok();
        index.and_then(|index| self.points.get(index)).copied().unwrap_or([f32::NAN; N])
    }

    /// Whether the hour that ends at `now` has no point.
    pub fn is_empty(&self, now: i64) -> bool {
        self.points.is_empty() || now.div_euclid(STEP) - self.end() >= POINTS as i64 - 1
    }

    /// The hour that ends at `now`, from the first point on. The current step is left out until it
    /// has a point.
    pub fn history(&self, now: i64, names: [&str; N]) -> History {
        let current = now.div_euclid(STEP);
        let first = if self.is_empty(now) { current } else { self.first };
        let steps = first.max(current + 1 - POINTS as i64)..self.end().clamp(current, current + 1);
        let series = names.iter().enumerate().map(|(index, name)| {
            let values = steps.clone().map(|step| self.get(step * STEP)[index]);
            let values = values.map(|value| Some(value).filter(|value| value.is_finite()));
            ((*name).to_owned(), values.collect())
        });
        let series = series.collect();
        History { start: steps.start * STEP, step: STEP as u32, series, is_partial: false }
    }

    /// The points of a history that are in the hour that ends at `now`.
    pub fn from_history(history: &History, now: i64, names: [&str; N]) -> Self {
        let mut ring = Self::default();
        for at in times(now).filter(|at| *at >= history.start) {
            let index = at.abs_diff(history.start) / u64::from(history.step.max(1));
            let value =
                |name: &str| *history.series.get(name)?.get(usize::try_from(index).ok()?)?;
            let point = names.map(|name| value(name).unwrap_or(f32::NAN));
            if point.iter().any(|value| !value.is_nan()) {
                ring.push(at, point);
            }
        }
        ring
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn values(ring: &Ring<1>, now: i64) -> (i64, Vec<Option<f32>>) {
        let mut history = ring.history(now, ["x"]);
        (history.start, history.series.remove("x").unwrap())
    }

    #[test]
    fn steps_without_a_sample_are_gaps() {
        let mut ring = Ring::default();
        assert_eq!(values(&ring, 1005), (1000, vec![]));
        for (at, value) in [(1003, 9.0), (1009, 1.0), (1021, 2.0)] {
            ring.push(at, [value]);
        }
        let expected = vec![Some(1.0), None, Some(2.0)];
        assert_eq!(values(&ring, 1021), (1000, expected.clone()));
        assert_eq!(values(&ring, 1039), (1000, expected), "the current step may still come");
        assert_eq!(values(&ring, 1040).1.len(), 4);
        assert!(!ring.is_empty(4619) && ring.is_empty(4620));
        let copy = Ring::from_history(&ring.history(1040, ["x"]), 1040, ["x"]);
        assert_eq!(values(&copy, 1040), values(&ring, 1040));
    }

    /// Also when the clock jumps in either direction.
    #[test]
    fn a_ring_has_the_last_hour_and_no_more() {
        let (mut ring, mut model) = (Ring::default(), BTreeMap::new());
        let (mut now, mut random) = (1_800_000_000_i64, 1_u64);
        for round in 0..3000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            now += match (random >> 33) % 600 {
                0 => 5000,
                1 => -5000,
                2 => -70,
                other => other as i64 % 25,
            };
            ring.push(now, [round as f32]);
            let step = now / STEP;
            model.retain(|known, _| (step + 1 - POINTS as i64..step).contains(known));
            model.insert(step, round as f32);
            let (start, points) = values(&ring, now);
            let known = (start / STEP..).zip(points).filter_map(|(at, x)| Some((at, x?)));
            assert!(known.eq(model.clone()), "round {round}");
            assert!(ring.points.capacity() <= POINTS);
        }
    }
}
