//! What the node's proxy has counted: the totals for Prometheus, and the last hour of each host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_metrics::hosts::{HostHistories, HostSteps};
use pontoon_metrics::registry::{self, Endpoint, Registration};
use pontoon_metrics::series::Output;
use pontoon_proxy::{CountKey, Counts, Requests};
use pontoon_routes::table::RouteTable;

/// How often the proxy is asked, in milliseconds. The usual intervals of scrapes are multiples.
const INTERVAL_MS: i64 = 5_000;
/// After this many answers, what has left the route table is forgotten.
const ANSWERS_PER_CLEAN_UP: u32 = 12;
/// The most pairs of Ingress and backend with series of their own, and the name of the rest.
const PAIRS_MAX: usize = 2_000;
const OTHERS: &str = "(others)";
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// Clones share it.
#[derive(Clone, Default)]
pub(crate) struct IngressTraffic(Arc<Mutex<Traffic>>);

#[derive(Default)]
struct Traffic {
    /// By the source of a route and its backend.
    totals: BTreeMap<(String, String), Requests>,
    connections: usize,
    hosts: HostHistories,
    answers: u32,
}

/// The time until the proxy is asked next. All nodes ask theirs at the same time.
pub(super) fn until_next_count() -> Duration {
    let millis = INTERVAL_MS - Timestamp::now().as_millisecond().rem_euclid(INTERVAL_MS);
    Duration::from_millis(millis.unsigned_abs())
}

impl IngressTraffic {
    fn lock(&self) -> MutexGuard<'_, Traffic> {
        self.0.lock()
    }

    pub(crate) fn of_host(&self, host: &str) -> HostSteps {
        self.lock().hosts.of(host)
    }

    pub(super) fn register(&self) -> Registration {
        let traffic = self.clone();
        registry::register(Endpoint::Node, "proxy", move |out| traffic.write(out))
    }

    /// Forgets everything, when the node has no proxy any more.
    pub(super) fn clear(&self) {
        *self.lock() = Traffic::default();
    }

    /// Adds the proxy's answer of the second `at`.
    pub(super) fn add(&self, at: i64, counts: &Counts, table: &RouteTable) {
        let mut traffic = self.lock();
        let of_hosts = counts.requests.iter().filter_map(|(key, requests)| {
            Some((key.host.as_deref()?, requests.classes[4], &requests.durations))
        });
        traffic.hosts.add(at, counts.period, of_hosts);
        traffic.connections = counts.connections;
        for (CountKey { source, backend, .. }, requests) in &counts.requests {
            let mut pair = (source.clone(), backend.clone());
            if traffic.totals.len() >= PAIRS_MAX && !traffic.totals.contains_key(&pair) {
                pair = (String::new(), OTHERS.to_owned());
            }
            traffic.totals.entry(pair).or_default().add(requests);
        }
        traffic.answers = (traffic.answers + 1) % ANSWERS_PER_CLEAN_UP;
        if traffic.answers == 0 {
            traffic.retain(table);
        }
    }

    fn write(&self, out: &mut Output<'_>) {
        let (totals, connections) = {
            let traffic = self.lock();
            (traffic.totals.clone(), traffic.connections)
        };
        let labelled = || {
            totals.iter().map(|((source, backend), requests)| {
                let (namespace, ingress) = source.split_once('/').unwrap_or_default();
                (
                    [("namespace", namespace), ("ingress", ingress), ("backend", &**backend)],
                    requests,
                )
            })
        };
        out.gauge("pontoon_proxy_connections", "Open connections of clients.", connections);
        let help = "Requests by the class of their status.";
        out.counters("pontoon_proxy_requests_total", help, |family| {
            for ([namespace, ingress, backend], requests) in labelled() {
                for (class, count) in CLASSES.into_iter().zip(requests.classes) {
                    family.add(&[namespace, ingress, backend, ("status", class)], count);
                }
            }
        });
        let help = "From the head of a request to that of its response.";
        out.histograms("pontoon_proxy_request_duration_seconds", help, |family| {
            labelled().for_each(|(labels, requests)| family.add(&labels, &requests.durations));
        });
    }
}

impl Traffic {
    fn retain(&mut self, table: &RouteTable) {
        self.hosts.retain(|host| table.hosts.contains_key(host));
        let mut pairs = BTreeSet::from([("", ""), ("", OTHERS)]);
        for route in table.hosts.values().flat_map(|host| &host.routes) {
            let backends = route.backends.iter().map(|backend| backend.name.as_str());
            pairs.extend(backends.chain([""]).map(|backend| (route.source.as_str(), backend)));
        }
        self.totals.retain(|(source, backend), _| pairs.contains(&(&**source, &**backend)));
    }
}

#[cfg(test)]
mod tests {
    use pontoon_metrics::series;

    use super::*;

    #[test]
    fn totals_are_bounded_and_end_with_their_routes() {
        let (traffic, table) = (IngressTraffic::default(), RouteTable::default());
        let text = || {
            let traffic = traffic.clone();
            series::text(move |out| traffic.write(out))
        };
        let of_ingress = |index| {
            let key = CountKey { source: format!("shop/{index}"), ..CountKey::default() };
            (key, Requests { classes: [0, 1, 0, 0, 0], ..Requests::default() })
        };
        let requests = (0..PAIRS_MAX + 3).map(of_ingress).collect();
        let counts = Counts { requests, ..Counts::default() };
        (0..2).for_each(|at| traffic.add(at, &counts, &table));
        let first = r#"{namespace="shop",ingress="0",backend="",status="2xx"} 2"#;
        let others = r#"{namespace="",ingress="",backend="(others)",status="2xx"} 6"#;
        assert!(text().contains(first) && text().contains(others));
        (2..ANSWERS_PER_CLEAN_UP).for_each(|at| traffic.add(at.into(), &Counts::default(), &table));
        assert!(!text().contains("shop") && text().contains(others));
    }
}
