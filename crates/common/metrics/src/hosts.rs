//! The last hour of the requests for each host, as a node keeps it and managers sum it. Pure.
//!
//! A point has the buckets of its durations, because quantiles cannot be summed over nodes. That
//! makes it large, so only steps with requests have one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::instruments::{BUCKETS, Durations};
use crate::ring::{POINTS, STEP};
use crate::usage::History;

/// Those of an hour. They are numbered from 1970 on, so that all nodes agree on them.
const STEPS: i64 = POINTS as i64;
/// The most hosts with a history on one node.
pub const HOSTS_MAX: usize = 500;
/// Rates are never taken over a shorter time, in which a few requests would look like many.
const PERIOD_MIN: Duration = Duration::from_secs(5);

/// The requests for a host in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Point {
    errors: u32,
    buckets: [u32; BUCKETS],
}

/// What one node knows of one host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostSteps {
    /// The steps in which the node has counted, with the time that their counts are of.
    periods: Vec<(i64, Duration)>,
    points: Vec<(i64, Point)>,
    /// The host has no history here, and there is no room for one.
    pub is_left_out: bool,
}

/// The histories of a node.
#[derive(Debug, Default)]
pub struct HostHistories {
    periods: VecDeque<(i64, Duration)>,
    hosts: BTreeMap<String, VecDeque<(i64, Point)>>,
}

impl HostHistories {
    /// Adds what was counted in a period that ends at the second `at`: for hosts, the number of
    /// errors and the durations of all requests. After a pause, such as the daemon's restart, the
    /// period is longer than a step, and the point shows its average.
    pub fn add<'a>(
        &mut self,
        at: i64,
        period: Duration,
        counts: impl IntoIterator<Item = (&'a str, u64, &'a Durations)>,
    ) {
        let step = (at - 1).div_euclid(STEP);
        *at_step(&mut self.periods, step) += period;
        self.hosts.retain(|_, points| points.back().is_some_and(|(last, _)| *last > step - STEPS));
        let add = |sum: &mut u32, more: u64| {
            *sum = sum.saturating_add(u32::try_from(more).unwrap_or(u32::MAX));
        };
        for (host, errors, durations) in counts {
            if self.hosts.len() >= HOSTS_MAX && !self.hosts.contains_key(host) {
                continue;
            }
            let point = at_step(self.hosts.entry(host.to_owned()).or_default(), step);
            add(&mut point.errors, errors);
            point.buckets.iter_mut().zip(durations.buckets).for_each(|(sum, more)| add(sum, more));
        }
    }

    /// Forgets the hosts that are not served any more.
    pub fn retain(&mut self, is_served: impl Fn(&str) -> bool) {
        self.hosts.retain(|host, _| is_served(host));
    }

    pub fn of(&self, host: &str) -> HostSteps {
        let points = self.hosts.get(host);
        HostSteps {
            periods: self.periods.iter().copied().collect(),
            points: points.into_iter().flatten().copied().collect(),
            is_left_out: points.is_none() && self.hosts.len() >= HOSTS_MAX,
        }
    }
}

/// The value of the newest step. Drops those older than an hour, and later ones, which a clock
/// leaves that was set back.
fn at_step<T: Default>(steps: &mut VecDeque<(i64, T)>, step: i64) -> &mut T {
    while steps.pop_front_if(|(first, _)| *first <= step - STEPS).is_some() {}
    while steps.pop_back_if(|(last, _)| *last > step).is_some() {}
    if steps.back().is_none_or(|(last, _)| *last < step) {
        if steps.len() == steps.capacity() {
            // Doubling would end far beyond an hour.
            steps.reserve_exact(30);
        }
        steps.push_back((step, T::default()));
    }
    &mut steps.back_mut().expect("it has this step").1
}

/// The sum of nodes for one host.
pub struct HostSum {
    first: i64,
    /// Requests and errors a second, and durations. `None` where no node has counted.
    steps: Vec<Option<(f32, f32, Durations)>>,
}

impl HostSum {
    /// An empty sum of the hour before the second `now`. It ends with the last step that all nodes
    /// have completed.
    pub fn new(now: i64) -> Self {
        let first = (now - 1).div_euclid(STEP) - STEPS;
        Self { first, steps: vec![None; POINTS] }
    }

    pub fn add(&mut self, node: &HostSteps) {
        let points: BTreeMap<i64, Point> = node.points.iter().copied().collect();
        for (step, period) in &node.periods {
            let index = usize::try_from(step.saturating_sub(self.first)).ok();
            let Some(sum) = index.and_then(|index| self.steps.get_mut(index)) else { continue };
            let (requests, errors, durations) = sum.get_or_insert_default();
            let Some(point) = points.get(step) else { continue };
            let own = Durations { buckets: point.buckets.map(u64::from), sum_micros: 0 };
            let seconds = (*period).max(PERIOD_MIN).as_secs_f32();
            *requests += own.count() as f32 / seconds;
            *errors += point.errors as f32 / seconds;
            durations.add(&own);
        }
    }

    /// The series `requests`, `errors`, `p50` and `p99`.
    pub fn history(&self) -> History {
        type Value = fn(&(f32, f32, Durations)) -> Option<f32>;
        let values: [(&str, Value); 4] = [
            ("requests", |step| Some(step.0)),
            ("errors", |step| Some(step.1)),
            ("p50", |step| Some(step.2.quantile(0.5)? as f32)),
            ("p99", |step| Some(step.2.quantile(0.99)? as f32)),
        ];
        let series = values.map(|(name, value)| {
            (name.to_owned(), self.steps.iter().map(|step| value(step.as_ref()?)).collect())
        });
        let series = series.into();
        History { start: self.first * STEP, step: STEP as u32, series, is_partial: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL: Duration = Duration::from_secs(5);

    fn requests(count: u64, millis: u64) -> Durations {
        let mut durations = Durations::default();
        (0..count).for_each(|_| durations.observe(Duration::from_millis(millis)));
        durations
    }

    /// The last points of a series of the host `a`.
    fn last(count: usize, name: &str, now: i64, nodes: &[&HostHistories]) -> Vec<Option<f32>> {
        let mut sum = HostSum::new(now);
        nodes.iter().for_each(|node| sum.add(&node.of("a")));
        let points = &sum.history().series[name];
        points[points.len() - count..].to_vec()
    }

    #[test]
    fn nodes_are_summed_and_quantiles_are_of_all_their_requests() {
        let (mut fast, mut slow) = (HostHistories::default(), HostHistories::default());
        for at in [10_005, 10_010] {
            fast.add(at, POLL, [("a", 0, &requests(45, 1)), ("b", 9, &requests(9, 1))]);
            slow.add(at, POLL, [("a", 5, &requests(5, 900))]);
        }
        fast.add(10_020, POLL, []);
        let last = |name| last(3, name, 10_021, &[&fast, &slow]);
        assert_eq!(last("requests"), [None, Some(10.0), Some(0.0)]);
        assert_eq!(last("errors"), [None, Some(1.0), Some(0.0)]);
        assert!(last("p50")[1].unwrap() <= 0.001 && last("p99")[1].unwrap() > 0.5);
        assert_eq!(last("p50")[2], None);
    }

    #[test]
    fn restarts_make_no_spikes() {
        let mut node = HostHistories::default();
        // The daemon was away for ten minutes; then a proxy has just started.
        node.add(10_010, Duration::from_secs(600), [("a", 0, &requests(1_200, 1))]);
        node.add(10_020, Duration::from_millis(10), [("a", 0, &requests(10, 1))]);
        assert_eq!(last(2, "requests", 10_021, &[&node]), [Some(2.0), Some(2.0)]);
    }

    #[test]
    fn memory_is_bounded_by_hosts_and_by_the_hour() {
        let (mut node, one) = (HostHistories::default(), requests(1, 1));
        let names: Vec<String> = (0..=HOSTS_MAX).map(|index| index.to_string()).collect();
        node.add(0, POLL, names.iter().map(|name| (name.as_str(), 0, &one)));
        assert!(node.of(&names[HOSTS_MAX]).is_left_out && !node.of("0").is_left_out);
        // In the end the clock is set back.
        for at in (5..8_000).step_by(5).chain([7_000]) {
            node.add(at, POLL, [("0", 0, &one)]);
            assert!(node.hosts["0"].capacity() <= 360 && node.periods.len() <= 360);
        }
        assert_eq!(node.hosts.len(), 1);
        assert!(node.hosts["0"].iter().is_sorted_by_key(|(step, _)| *step));
    }
}
