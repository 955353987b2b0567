//! Counts requests by path pattern, as a part of the [counts](crate::counts). Clients choose the
//! paths, so each worker and the whole process have a fixed budget of patterns.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pontoon_route_stats::paths::{CountedPaths, PathTable, PatternBudget, Site, confirms_route};
use pontoon_route_stats::pattern::PathPattern;

/// These keep a worker's patterns below 3 MiB, and the process's below 8 MiB including the copies
/// for the daemon.
const WORKER_PATTERNS_MAX: usize = 2_048;
const SHARED_PATTERNS_MAX: usize = 4_096;

/// Clones share the budget.
#[derive(Clone)]
pub(crate) struct WorkerBudget(Rc<Cell<PatternBudget>>);

impl WorkerBudget {
    pub(crate) fn new() -> Self {
        Self(Rc::new(Cell::new(PatternBudget::new(WORKER_PATTERNS_MAX))))
    }

    fn spend<T>(&self, change: impl FnOnce(&mut PatternBudget) -> T) -> T {
        let mut budget = self.0.get();
        let result = change(&mut budget);
        self.0.set(budget);
        result
    }
}

/// One worker's requests for one route of the table. Only drop it after [`Self::take`] has returned
/// `None`, because that is when all of its budget has been returned.
pub(crate) struct WorkerPaths {
    table: RefCell<PathTable>,
    budget: WorkerBudget,
}

impl WorkerPaths {
    pub(crate) fn new(budget: WorkerBudget) -> Self {
        Self { table: RefCell::default(), budget }
    }

    /// There is no pattern if a filter answered, as with a redirect to HTTPS or maintenance mode.
    /// Such a response says nothing about the app's routes.
    pub(crate) fn count(&self, pattern: Option<&PathPattern>, status: u16, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let mut table = self.table.borrow_mut();
        match pattern {
            Some(pattern) => self.budget.spend(|budget| {
                let is_confirmed = confirms_route(status);
                table.count(pattern.as_str(), is_confirmed, budget, |tally| {
                    tally.observe(status, micros);
                });
            }),
            None => table.other.observe(status, micros),
        }
    }

    pub(crate) fn take(&self) -> Option<CountedPaths> {
        self.budget.spend(|budget| self.table.borrow_mut().take(budget))
    }
}

/// What all workers have counted since the daemon last asked.
pub(crate) struct SharedPaths {
    tables: BTreeMap<Site, PathTable>,
    budget: PatternBudget,
}

impl SharedPaths {
    pub(crate) fn new() -> Self {
        Self { tables: BTreeMap::new(), budget: PatternBudget::new(SHARED_PATTERNS_MAX) }
    }

    pub(crate) fn add(&mut self, site: Site, counted: &CountedPaths) {
        self.tables.entry(site).or_default().add(counted, &mut self.budget);
    }

    pub(crate) fn into_counts(self) -> Vec<(Site, CountedPaths)> {
        let Self { tables, mut budget } = self;
        let take = |(site, mut table): (Site, PathTable)| Some((site, table.take(&mut budget)?));
        tables.into_iter().filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITES: usize = 50;
    const PATHS: usize = 1_000_000;
    const PATHS_PER_SWEEP: usize = 20_000;

    /// A distinct word that doesn't look like an ID.
    fn word(number: usize) -> String {
        number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'g')).collect()
    }

    /// The daemon never takes the counts here, as if it were stopped.
    #[test]
    fn a_million_distinct_paths_stay_within_the_stated_memory() {
        let budget = WorkerBudget::new();
        let routes = Vec::from_iter((0..SITES).map(|_| WorkerPaths::new(budget.clone())));
        let mut shared = SharedPaths::new();
        for number in 0..PATHS {
            let pattern = PathPattern::of(&format!("/some-long-article-about-{}", word(number)));
            routes[number % SITES].count(Some(&pattern), 200, Duration::ZERO);
            if (number + 1) % PATHS_PER_SWEEP != 0 {
                continue;
            }
            let of_worker = routes.iter().map(|route| route.table.borrow().heap_bytes());
            assert!(of_worker.sum::<usize>() < 3 << 20);
            for (index, route) in routes.iter().enumerate() {
                shared.add(Site { host: word(index), ..Site::default() }, &route.take().unwrap());
            }
        }
        let shared_bytes: usize = shared.tables.values().map(PathTable::heap_bytes).sum();

        let counts = shared.into_counts();
        let message = serde_json::to_vec(&counts).unwrap();
        let rows = Vec::from_iter(counts.iter().flat_map(|(_, counted)| &counted.paths));
        let copy_bytes: usize = rows.iter().map(|row| size_of_val(*row) + row.0.len()).sum();
        assert!(shared_bytes + 2 * copy_bytes + message.capacity() < 8 << 20);

        let named: u64 = rows.iter().map(|(_, row)| row.tally.requests()).sum();
        let other: u64 = counts.iter().map(|(_, counted)| counted.other.requests()).sum();
        assert_eq!((rows.len(), named + other), (SHARED_PATTERNS_MAX, PATHS as u64));
    }
}
