//! Sums the nodes' route statistics, and turns them into the responses of the admin API.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use jiff::Timestamp;
use pontoon_admin_types::services::traffic::{
    AppTraffic, MissingNode, OTHER_PATHS, RouteTraffic, TrafficReport, TrafficSeries,
    TrafficSummary, TrafficTotals,
};
use pontoon_cache::Cache;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_model::stack::StackName;
use pontoon_route_stats::history::OTHER;
use pontoon_route_stats::query::{Stats, StatsQuery, Window};
use pontoon_route_stats::tally::Tally;

use crate::fan_out::ask_nodes;
use crate::node::STATS_PATH;
use crate::owners::{is_deleted, stack_of};

/// The most routes in a report.
const ROUTES_MAX: usize = 200;
/// A route is failing if at least one in this many requests gets a 5xx status.
const FAILING_ONE_IN: u64 = 20;
/// A route is slow if its 95th percentile is at least this.
const SLOW_MS: f64 = 1_000.0;

/// The sum of the nodes' answers to a query.
pub struct ClusterStats {
    window: Window,
    by_ingress: BTreeMap<String, Stats>,
    missing_nodes: Vec<MissingNode>,
}

impl ClusterStats {
    pub async fn collect(dialer: &NodeDialer, nodes: &[String], query: &StatsQuery) -> Self {
        let mut by_ingress = BTreeMap::<String, Stats>::new();
        let add = |_: &str, answer: BTreeMap<String, Stats>| {
            for (ingress, stats) in answer {
                by_ingress.entry(ingress).or_default().add(stats);
            }
        };
        let missing_nodes = ask_nodes(dialer, nodes, STATS_PATH, query, add).await;
        Self { window: query.window, by_ingress, missing_nodes }
    }

    /// Errors in the seconds of `downtime` were planned, so they make no route a failing one.
    #[must_use]
    pub fn into_report(self, downtime: &[Range<i64>]) -> TrafficReport {
        let mut sum = Stats::default();
        self.by_ingress.into_values().for_each(|stats| sum.add(stats));
        let mut routes = worst_first(&sum, unplanned_errors(self.window, &sum, downtime));
        let omitted_routes = routes.len().saturating_sub(ROUTES_MAX);
        routes.truncate(ROUTES_MAX);
        TrafficReport {
            totals: overall(&sum),
            series: series(self.window, &sum),
            routes,
            omitted_routes,
            missing_nodes: self.missing_nodes,
        }
    }

    /// Groups the Ingresses by stack. The query must have been per Ingress.
    #[must_use]
    pub fn into_summary(
        self,
        cache: &Cache,
        downtime_of: impl Fn(&StackName) -> Vec<Range<i64>>,
    ) -> TrafficSummary {
        let mut by_app = BTreeMap::<_, Stats>::new();
        for (ingress, stats) in self.by_ingress {
            let Some((namespace, name)) = ingress.split_once('/') else { continue };
            let app = match stack_of(cache, &ingress) {
                Some(stack) => (stack.namespace, stack.name, true),
                None if is_deleted(cache, &ingress) => continue,
                None => (namespace.to_owned(), name.to_owned(), false),
            };
            by_app.entry(app).or_default().add(stats);
        }
        let apps = by_app.into_iter().map(|((namespace, name, is_stack), stats)| {
            let downtime = match is_stack && overall(&stats).server_errors > 0 {
                true => downtime_of(&StackName::new(&namespace, &name)),
                false => Vec::new(),
            };
            let (stack, ingress) = if is_stack { (Some(name), None) } else { (None, Some(name)) };
            AppTraffic { namespace, stack, ingress, ..app_traffic(self.window, &stats, &downtime) }
        });
        TrafficSummary { apps: apps.collect(), missing_nodes: self.missing_nodes }
    }
}

/// The server errors in the steps that no downtime touches. Routes have no steps, so this is the
/// most unplanned errors that any of them can have.
fn unplanned_errors(window: Window, stats: &Stats, downtime: &[Range<i64>]) -> u64 {
    let step = i64::from(window.step_seconds());
    let is_planned = |index: u16| {
        let start = window.start_second() + i64::from(index) * step;
        downtime.iter().any(|period| period.start < start + step && start <= period.end)
    };
    let unplanned = stats.steps.iter().filter(|(index, _)| !is_planned(**index));
    unplanned.map(|(_, tally)| tally.server_errors).sum()
}

fn app_traffic(window: Window, stats: &Stats, downtime: &[Range<i64>]) -> AppTraffic {
    let routes = worst_first(stats, unplanned_errors(window, stats, downtime));
    let slowest = routes.iter().max_by_key(|route| p95_micros(route));
    AppTraffic {
        totals: overall(stats),
        series: series(window, stats),
        failing_route: routes.first().filter(|route| route.is_failing).cloned(),
        slowest_route: slowest.cloned(),
        ..AppTraffic::default()
    }
}

fn totals(tally: &Tally) -> TrafficTotals {
    let milliseconds = |share| tally.quantile_micros(share).map(|micros| micros.round() / 1_000.0);
    TrafficTotals {
        requests: tally.requests(),
        client_errors: tally.client_errors,
        server_errors: tally.server_errors,
        p50_ms: milliseconds(0.5),
        p95_ms: milliseconds(0.95),
        p99_ms: milliseconds(0.99),
    }
}

fn overall(stats: &Stats) -> TrafficTotals {
    let mut sum = Tally::default();
    stats.steps.values().for_each(|tally| sum.add(tally));
    totals(&sum)
}

fn series(window: Window, stats: &Stats) -> TrafficSeries {
    let points = (0..=u16::MAX).take(window.steps()).map(|index| stats.steps.get(&index));
    TrafficSeries {
        start: Timestamp::from_second(window.start_second()).unwrap_or_default(),
        step_seconds: window.step_seconds(),
        points: points.map(|tally| tally.map(totals).unwrap_or_default()).collect(),
    }
}

fn p95_micros(route: &RouteTraffic) -> u64 {
    (route.totals.p95_ms.unwrap_or_default() * 1_000.0) as u64
}

/// Failing routes by their errors, then slow routes by their latency, then the rest by requests.
fn worst_first(stats: &Stats, errors_max: u64) -> Vec<RouteTraffic> {
    let mut routes = Vec::new();
    for (host, paths) in &stats.routes {
        routes
            .extend(paths.iter().map(|(path, tally)| route(host, path, totals(tally), errors_max)));
    }
    routes.sort_by_key(|route| {
        let errors = route.is_failing.then_some(route.totals.server_errors);
        let latency = route.is_slow.then(|| p95_micros(route));
        Reverse((errors, latency, route.path != OTHER_PATHS, route.totals.requests))
    });
    routes
}

fn route(host: &str, path: &str, totals: TrafficTotals, errors_max: u64) -> RouteTraffic {
    let errors = totals.server_errors.min(errors_max);
    RouteTraffic {
        host: host.to_owned(),
        path: if path == OTHER { OTHER_PATHS } else { path }.to_owned(),
        totals,
        is_failing: errors > 0 && errors.saturating_mul(FAILING_ONE_IN) >= totals.requests,
        is_slow: totals.p95_ms.is_some_and(|p95| p95 >= SLOW_MS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One node's answer: requests with a path, a status, milliseconds and a count.
    fn stats(step: u16, requests: &[(&str, u16, u64, usize)]) -> Stats {
        let mut stats = Stats::default();
        for &(path, status, milliseconds, count) in requests {
            let paths = stats.routes.entry("a.test".to_owned()).or_default();
            let route = paths.entry(path.to_owned()).or_default();
            for tally in [route, stats.steps.entry(step).or_default()] {
                (0..count).for_each(|_| tally.observe(status, milliseconds * 1_000));
            }
        }
        stats
    }

    fn shop() -> Stats {
        let mut sum = stats(0, &[("/", 200, 5, 900), ("/", 502, 5, 9), (OTHER, 404, 1, 2_000)]);
        sum.add(stats(2, &[("/search", 200, 1_200, 30), ("/report", 200, 4_000, 2)]));
        sum.add(stats(2, &[("/checkout", 500, 9, 3), ("/about", 200, 5, 4), ("/", 200, 5, 1)]));
        sum
    }

    #[test]
    fn failing_and_slow_routes_come_first() {
        let window = Window::covering(6_000, 120, 100);
        let by_ingress = [(String::new(), shop())].into();
        let report =
            ClusterStats { window, by_ingress, missing_nodes: Vec::new() }.into_report(&[]);
        let paths = Vec::from_iter(report.routes.iter().map(|route| route.path.as_str()));
        assert_eq!(paths, ["/checkout", "/report", "/search", "/", "/about", "(other)"]);
        assert_eq!(report.routes[2].totals.p95_ms, Some(1_200.0));
        assert_eq!((report.totals.requests, report.totals.server_errors), (2_949, 12));
        let requests = Vec::from_iter(report.series.points.iter().map(|point| point.requests));
        assert_eq!((report.series.start.as_second(), requests), (5_880, vec![2_909, 0, 40]));
    }

    #[test]
    fn an_app_names_a_failing_route_only_if_it_has_one() {
        let window = Window::covering(6_000, 120, 30);
        let app = app_traffic(window, &shop(), &[]);
        assert_eq!(app.failing_route.unwrap().path, "/checkout");
        assert_eq!(app.slowest_route.unwrap().path, "/report");
        let healthy = stats(0, &[("/", 200, 5, 99), ("/", 500, 5, 1)]);
        assert_eq!(app_traffic(window, &healthy, &[]).failing_route, None);
    }

    #[test]
    fn visits_to_a_stopped_stack_make_no_route_fail() {
        let window = Window::covering(6_000, 120, 30);
        let downtime = [5_000..5_100, 5_890..5_910];
        let mut all = stats(0, &[("/", 200, 5, 100), ("/", 503, 1, 50)]);
        assert!(app_traffic(window, &all, &[]).failing_route.is_some());
        assert_eq!(app_traffic(window, &all, &downtime).failing_route, None);

        all.add(stats(2, &[("/checkout", 500, 9, 3)]));
        assert_eq!(app_traffic(window, &all, &downtime).failing_route.unwrap().path, "/checkout");
    }
}
