//! Counts requests by status and latency. Tallies can be added, which percentiles can't.

use serde::{Deserialize, Serialize};

/// The upper bounds of the latency buckets. They are part of the stored and the network format.
const BOUNDS_MICROS: [u64; 18] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 200_000, 350_000, 500_000, 750_000,
    1_000_000, 1_500_000, 2_500_000, 5_000_000, 10_000_000, 30_000_000, 60_000_000,
];
const BUCKETS: usize = BOUNDS_MICROS.len() + 1;
/// The length of a tally as an array.
pub(crate) const NUMBERS: usize = BUCKETS + 4;

/// Some requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; NUMBERS]", into = "[u64; NUMBERS]")]
pub struct Tally {
    pub client_errors: u64,
    pub server_errors: u64,
    /// Zero without requests.
    fastest_micros: u64,
    slowest_micros: u64,
    buckets: [u64; BUCKETS],
}

impl Tally {
    /// Counts one request.
    pub fn observe(&mut self, status: u16, micros: u64) {
        let micros = micros.max(1);
        self.client_errors += u64::from((400..500).contains(&status));
        self.server_errors += u64::from(status >= 500);
        self.widen(micros, micros);
        let bucket = BOUNDS_MICROS.iter().position(|bound| micros <= *bound);
        self.buckets[bucket.unwrap_or(BUCKETS - 1)] += 1;
    }

    pub fn add(&mut self, other: &Self) {
        if other.is_empty() {
            return;
        }
        self.client_errors = self.client_errors.saturating_add(other.client_errors);
        self.server_errors = self.server_errors.saturating_add(other.server_errors);
        self.widen(other.fastest_micros, other.slowest_micros);
        for (count, more) in self.buckets.iter_mut().zip(other.buckets) {
            *count = count.saturating_add(more);
        }
    }

    fn widen(&mut self, fastest: u64, slowest: u64) {
        if self.is_empty() || fastest < self.fastest_micros {
            self.fastest_micros = fastest;
        }
        self.slowest_micros = self.slowest_micros.max(slowest);
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slowest_micros == 0
    }

    #[must_use]
    pub fn requests(&self) -> u64 {
        self.buckets.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The requests with a status below 400.
    #[must_use]
    pub fn successes(&self) -> u64 {
        self.requests().saturating_sub(self.client_errors).saturating_sub(self.server_errors)
    }

    /// Estimates the latency that this share of the requests stayed within. The result is in the
    /// right bucket, and between the fastest and the slowest request.
    #[must_use]
    pub fn quantile_micros(&self, share: f64) -> Option<f64> {
        let rank = share * self.requests() as f64;
        let mut below = 0.0;
        let mut lower = 0;
        for (count, upper) in self.buckets.iter().zip(BOUNDS_MICROS.into_iter().chain([u64::MAX])) {
            let count = *count as f64;
            if count > 0.0 && below + count >= rank {
                let from = lower.max(self.fastest_micros) as f64;
                let to = upper.min(self.slowest_micros) as f64;
                return Some(from + (to - from) * (rank - below) / count);
            }
            below += count;
            lower = upper;
        }
        None
    }
}

impl From<[u64; NUMBERS]> for Tally {
    fn from(numbers: [u64; NUMBERS]) -> Self {
        let [client_errors, server_errors, fastest_micros, slowest_micros, buckets @ ..] = numbers;
        Self { client_errors, server_errors, fastest_micros, slowest_micros, buckets }
    }
}

impl From<Tally> for [u64; NUMBERS] {
    fn from(tally: Tally) -> Self {
        let Tally { client_errors, server_errors, fastest_micros, slowest_micros, buckets } = tally;
        let mut numbers = [0; NUMBERS];
        let (first, rest) = numbers.split_at_mut(NUMBERS - BUCKETS);
        first.copy_from_slice(&[client_errors, server_errors, fastest_micros, slowest_micros]);
        rest.copy_from_slice(&buckets);
        numbers
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn tally(requests: &[(u16, u64)]) -> Tally {
        let mut tally = Tally::default();
        requests.iter().for_each(|(status, micros)| tally.observe(*status, *micros));
        tally
    }

    #[test]
    fn statuses_are_classified() {
        let tally = tally(&[(101, 0), (200, 1), (308, 1), (404, 1), (499, 1), (500, 1)]);
        assert_eq!((tally.successes(), tally.client_errors, tally.server_errors), (3, 2, 1));
    }

    #[test]
    fn a_steady_latency_is_reported_exactly() {
        assert_eq!(tally(&[]).quantile_micros(0.5), None);
        for micros in [300, 3_000_000, 90_000_000] {
            assert_eq!(tally(&[(200, micros); 9]).quantile_micros(0.95), Some(micros as f64));
        }
    }

    proptest! {
        #[test]
        fn a_sum_equals_counting_everything_at_once(
            first in vec((100..600_u16, 0..99_000_000_u64), 0..20),
            second in vec((100..600_u16, 0..99_000_000_u64), 0..20),
        ) {
            let mut sum = tally(&first);
            sum.add(&Tally::from(<[u64; NUMBERS]>::from(tally(&second))));
            prop_assert_eq!(sum, tally(&[first, second].concat()));
        }

        #[test]
        fn a_median_is_in_the_bucket_of_the_true_one(mut all in vec(1..3_000_000_u64, 1..40)) {
            all.sort_unstable();
            let exact = all[(all.len() - 1) / 2];
            let lower = BOUNDS_MICROS.into_iter().rfind(|bound| *bound < exact).unwrap_or(0);
            let upper = BOUNDS_MICROS.into_iter().find(|bound| *bound >= exact).unwrap();
            let requests = Vec::from_iter(all.iter().map(|micros| (200, *micros)));
            let median = tally(&requests).quantile_micros(0.5).unwrap();
            prop_assert!((lower as f64..=upper as f64).contains(&median));
        }
    }
}
