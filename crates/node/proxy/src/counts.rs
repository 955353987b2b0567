//! Counts requests by their route and backend. Each worker counts for itself, and adds that to the
//! process's counts with its sweep. The daemon takes these away, so that the proxy keeps nothing of
//! routes that have gone, and its restart resets no counter.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_metrics::instruments::Durations;
use pontoon_route_stats::paths::{CountedPaths, Site};
use pontoon_route_stats::pattern::PathPattern;
use pontoon_routes::table::{ANY_HOST, RequestHead, Route, RouteTable, split_host_key};
use serde::{Deserialize, Serialize};

use crate::route_stats::{SharedPaths, WorkerBudget, WorkerPaths};

/// The status of a request whose client has left before the response, as in nginx.
pub(crate) const CLIENT_LEFT: u16 = 499;
/// What requests are counted by. All of it is from the route table, and nothing from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CountKey {
    /// The route's host and source; `None` and empty for requests without a route.
    pub host: Option<String>,
    pub source: String,
    /// Empty for requests that a filter has answered.
    pub backend: String,
}

/// Requests with the same key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Requests {
    /// By the class of their status, from 1xx to 5xx.
    pub classes: [u64; 5],
    /// From a request's head to that of its response.
    pub durations: Durations,
    /// Whether a request was redirected although an untrusted peer said that it used HTTPS.
    #[serde(default)]
    pub may_loop: bool,
}

impl Requests {
    pub fn add(&mut self, other: &Self) {
        for (count, more) in self.classes.iter_mut().zip(other.classes) {
            *count = count.saturating_add(more);
        }
        self.durations.add(&other.durations);
        self.may_loop |= other.may_loop;
    }
}

/// What a proxy has counted since it was last asked.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// How long ago that was.
    pub period: Duration,
    pub requests: Vec<(CountKey, Requests)>,
    /// The same requests by path pattern, without those that had no route.
    #[serde(default)]
    pub paths: Vec<(Site, CountedPaths)>,
    /// The connections of clients that are open now.
    pub connections: usize,
}

/// What the workers have counted since the daemon last asked.
pub(crate) struct SharedCounts(Mutex<Collected>);

struct Collected {
    requests: BTreeMap<CountKey, Requests>,
    paths: SharedPaths,
    since: Instant,
}

impl Collected {
    fn new() -> Self {
        Self { requests: BTreeMap::new(), paths: SharedPaths::new(), since: Instant::now() }
    }
}

impl SharedCounts {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Collected::new()))
    }

    pub(crate) fn take(&self, connections: usize) -> Counts {
        let taken = std::mem::replace(&mut *self.0.lock(), Collected::new());
        Counts {
            period: taken.since.elapsed(),
            requests: taken.requests.into_iter().collect(),
            paths: taken.paths.into_counts(),
            connections,
        }
    }
}

/// A worker's counts for one route.
struct RouteCounts {
    /// With its host. Holding the route keeps its address from becoming another's.
    route: Option<(Arc<Route>, String)>,
    /// For no backend, and then for each of the route's.
    requests: RefCell<Vec<Requests>>,
    paths: WorkerPaths,
}

impl RouteCounts {
    fn new(route: Option<(Arc<Route>, String)>, budget: &WorkerBudget) -> Rc<Self> {
        let backends = route.as_ref().map_or(0, |(route, _)| route.backends.len());
        let requests = RefCell::new(vec![Requests::default(); 1 + backends]);
        Rc::new(Self { route, requests, paths: WorkerPaths::new(budget.clone()) })
    }

    fn take_paths(&self) -> Option<(Site, CountedPaths)> {
        let counted = self.paths.take()?;
        let (route, host_key) = self.route.as_ref()?;
        let (name, _) = split_host_key(host_key);
        let host = if name == ANY_HOST { "*" } else { name };
        Some((Site { ingress: route.source.clone(), host: host.to_owned() }, counted))
    }

    fn key(&self, index: usize) -> CountKey {
        let Some((route, host)) = &self.route else { return CountKey::default() };
        let backend = index.checked_sub(1).and_then(|index| route.backends.get(index));
        let backend = backend.map(|backend| backend.name.clone()).unwrap_or_default();
        CountKey { host: Some(host.clone()), source: route.source.clone(), backend }
    }
}

/// The counts of one worker.
pub(crate) struct WorkerCounts {
    /// The routes with recent requests, by their addresses.
    routes: RefCell<HashMap<*const Route, Rc<RouteCounts>>>,
    unrouted: Rc<RouteCounts>,
    budget: WorkerBudget,
}

impl WorkerCounts {
    pub(crate) fn new() -> Self {
        let budget = WorkerBudget::new();
        Self { routes: RefCell::default(), unrouted: RouteCounts::new(None, &budget), budget }
    }

    pub(crate) fn begin(&self) -> CountedRequest {
        let counts = self.unrouted.clone();
        CountedRequest {
            counts,
            index: 0,
            began: Instant::now(),
            latency: None,
            pattern: None,
            status: CLIENT_LEFT,
            claims_https: false,
        }
    }

    /// Counts a request for the route that it has found in the table.
    pub(crate) fn set_route(
        &self,
        request: &mut CountedRequest,
        table: &RouteTable,
        head: &RequestHead<'_>,
        route: &Arc<Route>,
    ) {
        let mut routes = self.routes.borrow_mut();
        let counts = routes.entry(Arc::as_ptr(route)).or_insert_with(|| {
            let mut hosts = table.hosts_for(head.host, head.address);
            let host =
                hosts.find(|(_, host)| host.routes.iter().any(|one| Arc::ptr_eq(one, route)));
            let host_key = host.map(|(key, _)| key.clone()).unwrap_or_default();
            RouteCounts::new(Some((route.clone(), host_key)), &self.budget)
        });
        request.counts = counts.clone();
    }

    /// Passes the counts on, and forgets the routes that are idle.
    pub(crate) fn flush(&self, shared: &SharedCounts) {
        let mut counted = Vec::new();
        let mut paths = Vec::new();
        let mut take = |counts: &RouteCounts| {
            paths.extend(counts.take_paths());
            let before = counted.len();
            for (index, requests) in counts.requests.borrow_mut().iter_mut().enumerate() {
                if requests.classes != [0; 5] {
                    counted.push((counts.key(index), std::mem::take(requests)));
                }
            }
            counted.len() > before
        };
        take(&self.unrouted);
        self.routes.borrow_mut().retain(|_, counts| take(counts) || Rc::strong_count(counts) > 1);
        let mut shared = shared.0.lock();
        for (key, requests) in counted {
            shared.requests.entry(key).or_default().add(&requests);
        }
        for (site, counted) in paths {
            shared.paths.add(site, &counted);
        }
    }
}

/// A request until the head of its response. It is counted when this is dropped.
pub(crate) struct CountedRequest {
    counts: Rc<RouteCounts>,
    index: usize,
    began: Instant,
    latency: Option<Duration>,
    /// Set once the request has passed the filters.
    pattern: Option<PathPattern>,
    status: u16,
    pub claims_https: bool,
}

impl CountedRequest {
    pub(crate) fn set_path(&mut self, path: &str) {
        self.pattern = Some(PathPattern::of(path));
    }

    /// Records the response, and returns how long it took.
    pub(crate) fn respond(&mut self, status: u16) -> Duration {
        self.status = status;
        *self.latency.insert(self.began.elapsed())
    }

    pub(crate) fn set_backend(&mut self, route: &Route, name: &str) {
        let position = route.backends.iter().position(|backend| backend.name == name);
        self.index = position.map_or(0, |position| position + 1);
    }
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        let latency = self.latency.unwrap_or_else(|| self.began.elapsed());
        self.counts.paths.count(self.pattern.as_ref(), self.status, latency);
        if let Some(requests) = self.counts.requests.borrow_mut().get_mut(self.index) {
            requests.classes[usize::from(self.status / 100).clamp(1, 5) - 1] += 1;
            requests.durations.observe(latency);
            requests.may_loop |= self.claims_https && matches!(self.status, 301..=303 | 307 | 308);
        }
    }
}
