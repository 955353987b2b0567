//! The proxy's bounded table of one site's recent requests, by path pattern.

use std::cmp::Reverse;
use std::collections::HashMap;

use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};

use crate::pattern::{PathPattern, is_wildcard, parents};
use crate::tally::Tally;

/// The most patterns in a table.
const PATTERNS_MAX: usize = 256;
/// The most patterns that only had responses such as 404.
const UNCONFIRMED_MAX: usize = 32;
/// The most patterns below a parent with one segment, with two, and with more.
const BELOW_PARENT_MAX: [usize; 3] = [128, 64, 32];

/// An Ingress or a Gateway API route, and one of its hosts. Neither comes from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Site {
    /// `NAMESPACE/NAME`, or `NAMESPACE/KIND/NAME`.
    pub ingress: String,
    /// `*` for a rule without a host.
    pub host: String,
}

/// The requests for one pattern.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PathTally {
    pub tally: Tally,
    /// Whether a response showed that the app has this path. See [`confirms_route`].
    pub is_confirmed: bool,
}

/// What a table has counted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CountedPaths {
    /// Busiest first, and wildcards last.
    pub paths: Vec<(String, PathTally)>,
    /// The requests without a row.
    pub other: Tally,
}

/// Whether a response earns its path a route. Scanners mostly get a 4xx status. The exception is
/// 499: a client that gave up waiting is often the only sign of a stuck route.
#[must_use]
pub fn confirms_route(status: u16) -> bool {
    !(400..499).contains(&status)
}

/// Limits the patterns in several tables together.
#[derive(Clone, Copy, Debug)]
pub struct PatternBudget {
    used: usize,
    limit: usize,
}

impl PatternBudget {
    #[must_use]
    pub const fn new(limit: usize) -> Self {
        Self { used: 0, limit }
    }

    /// Unconfirmed patterns always leave half of the budget to the others.
    fn has_room(self, is_confirmed: bool) -> bool {
        self.used < if is_confirmed { self.limit } else { self.limit / 2 }
    }
}

#[derive(Debug, Default)]
pub struct PathTable {
    paths: HashMap<Box<str>, PathTally, RandomState>,
    /// How many patterns were unconfirmed when they were added, or at the last [`Self::take`].
    unconfirmed: usize,
    /// The requests without a row.
    pub other: Tally,
}

impl PathTable {
    /// Calls `count` with the pattern's tally, or with a coarser one if there is no room. Only
    /// allocates for a new pattern.
    pub fn count(
        &mut self,
        pattern: &str,
        is_confirmed: bool,
        budget: &mut PatternBudget,
        count: impl FnOnce(&mut Tally),
    ) {
        let row = match self.paths.get_mut(pattern) {
            Some(row) => Some(row),
            None => self.row_for_new(pattern, is_confirmed, budget),
        };
        match row {
            Some(row) => {
                row.is_confirmed |= is_confirmed;
                count(&mut row.tally);
            }
            None => count(&mut self.other),
        }
    }

    fn row_for_new(
        &mut self,
        pattern: &str,
        is_confirmed: bool,
        budget: &mut PatternBudget,
    ) -> Option<&mut PathTally> {
        let mut wildcards = parents(pattern).rev().map(PathPattern::below);
        if let Some(wildcard) = wildcards.find(|one| self.paths.contains_key(one.as_str())) {
            return self.paths.get_mut(wildcard.as_str());
        }
        let has_room = budget.has_room(is_confirmed)
            && self.paths.len() < PATTERNS_MAX
            && (is_confirmed || self.unconfirmed < UNCONFIRMED_MAX);
        if !has_room {
            return None;
        }
        budget.used += 1;
        self.unconfirmed += usize::from(!is_confirmed);
        let wildcard = self.crowded_parent(pattern).map(PathPattern::below);
        let pattern = wildcard.as_ref().map_or(pattern, PathPattern::as_str);
        Some(self.paths.entry(pattern.into()).or_default())
    }

    /// The deepest parent, other than the root, that has used up its share of the table.
    fn crowded_parent<'p>(&self, pattern: &'p str) -> Option<&'p str> {
        let [.., smallest] = BELOW_PARENT_MAX;
        let limits = BELOW_PARENT_MAX.into_iter().chain(std::iter::repeat(smallest));
        let crowded = parents(pattern).skip(1).zip(limits).filter(|(parent, limit)| {
            self.paths.len() >= *limit
                && self.paths.keys().filter(|other| other.starts_with(parent)).count() >= *limit
        });
        crowded.last().map(|(parent, _)| parent)
    }

    /// Adds what another table has counted.
    pub fn add(&mut self, counted: &CountedPaths, budget: &mut PatternBudget) {
        for (pattern, row) in &counted.paths {
            self.count(pattern, row.is_confirmed, budget, |tally| tally.add(&row.tally));
        }
        self.other.add(&counted.other);
    }

    /// Takes the counts, or `None` if there are none. Confirmed patterns that had requests keep
    /// their rows, so that a flood of new paths can't displace them. The other rows are returned
    /// to the budget.
    pub fn take(&mut self, budget: &mut PatternBudget) -> Option<CountedPaths> {
        let before = self.paths.len();
        let mut paths = Vec::new();
        self.paths.retain(|pattern, row| {
            let counted = std::mem::take(row);
            if !counted.tally.is_empty() {
                paths.push((pattern.to_string(), counted));
            }
            counted.is_confirmed && !is_wildcard(pattern)
        });
        budget.used = budget.used.saturating_sub(before - self.paths.len());
        self.unconfirmed = 0;
        self.paths.shrink_to(2 * self.paths.len());

        paths.sort_by_key(|(pattern, row)| (is_wildcard(pattern), Reverse(row.tally.requests())));
        let other = std::mem::take(&mut self.other);
        (!paths.is_empty() || !other.is_empty()).then_some(CountedPaths { paths, other })
    }

    /// The heap memory that the table uses, apart from the allocator's overhead.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let slots = self.paths.capacity() * 8 / 7 + 1;
        let patterns: usize = self.paths.keys().map(|pattern| pattern.len()).sum();
        slots * (size_of::<(Box<str>, PathTally)>() + 1) + patterns
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A distinct word that doesn't look like an ID.
    pub(crate) fn word(number: usize) -> String {
        number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'g')).collect()
    }

    struct Counter(PathTable, PatternBudget);

    impl Counter {
        fn new(budget: usize) -> Self {
            Self(PathTable::default(), PatternBudget::new(budget))
        }

        fn request(&mut self, pattern: &str, status: u16) {
            let is_confirmed = confirms_route(status);
            self.0.count(pattern, is_confirmed, &mut self.1, |tally| tally.observe(status, 1));
        }

        fn take(&mut self) -> CountedPaths {
            self.0.take(&mut self.1).unwrap_or_default()
        }
    }

    fn requests(counted: &CountedPaths, pattern: &str) -> u64 {
        let row = counted.paths.iter().find(|(other, _)| other == pattern);
        row.map_or(0, |(_, row)| row.tally.requests())
    }

    #[test]
    fn scanners_and_slugs_leave_room_for_other_routes() {
        let mut counter = Counter::new(1_000);
        for number in 0..5_000 {
            counter.request(&format!("/{}.php", word(number)), 404);
            counter.request(&format!("/api/posts/{}", word(number)), 200);
        }
        counter.request("/api/checkout", 500);
        counter.request("/stuck", 499);
        let counted = counter.take();
        assert_eq!((requests(&counted, "/api/checkout"), requests(&counted, "/stuck")), (1, 1));
        assert_eq!(requests(&counted, "/api/posts/*"), 5_000 - 64);
        assert_eq!(counted.other.requests(), 5_000 - 32);
    }

    #[test]
    fn a_busy_route_keeps_its_row_and_an_idle_one_returns_it() {
        let mut counter = Counter::new(1);
        counter.request("/a", 200);
        counter.take();
        counter.request("/b", 200);
        counter.request("/a", 200);
        let counted = counter.take();
        assert_eq!((requests(&counted, "/a"), counted.other.requests()), (1, 1));

        assert_eq!(counter.take(), CountedPaths::default());
        counter.request("/b", 200);
        assert_eq!(requests(&counter.take(), "/b"), 1);
    }
}
