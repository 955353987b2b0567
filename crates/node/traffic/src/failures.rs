//! Finds the routes that returned 5xx responses in the last minutes, for the leader's alerts.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_admin_types::services::traffic::MissingNode;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_route_stats::query::{FailureQuery, RouteFailures, RouteKey, Window};

use crate::fan_out::ask_nodes;
use crate::node::FAILURES_PATH;

/// Keeps the second query small enough for a node to accept.
const ROUTES_MAX: usize = 2_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecentFailures {
    pub routes: Vec<RouteMinutes>,
    pub missing_nodes: Vec<MissingNode>,
}

/// A route's recent requests on all nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteMinutes {
    /// `NAMESPACE/NAME`, or `NAMESPACE/KIND/NAME`.
    pub ingress: String,
    pub host: String,
    pub path: String,
    /// When the first minute begins.
    pub start: Timestamp,
    /// Oldest first. The last minute is still in progress.
    pub minutes: Vec<MinuteCounts>,
    /// The responses below 400 in the week before `start`.
    pub earlier_successes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MinuteCounts {
    pub requests: u64,
    pub client_errors: u64,
    pub server_errors: u64,
}

/// Returns the routes with a 5xx response in up to 60 minutes. In a healthy cluster, each node is
/// asked once and answers with an empty list.
pub async fn recent_failures(
    dialer: &NodeDialer,
    nodes: &[String],
    now: Timestamp,
    minutes: u32,
) -> RecentFailures {
    let window = Window::of_minutes(now.as_second(), minutes);
    let mut failing = BTreeSet::new();
    let mut answered = Vec::new();
    let note = |node: &str, routes: Vec<RouteFailures>| {
        answered.push(node.to_owned());
        let room = ROUTES_MAX.saturating_sub(failing.len());
        failing.extend(routes.into_iter().take(room).map(|failures| failures.route));
    };
    let query = FailureQuery { window, routes: None };
    let mut missing_nodes = ask_nodes(dialer, nodes, FAILURES_PATH, &query, note).await;

    // An error rate also needs the requests on the nodes where the route didn't fail.
    let mut sums = BTreeMap::new();
    if !failing.is_empty() {
        let query = FailureQuery { window, routes: Some(failing) };
        let sum = |_: &str, routes| add(&mut sums, window, routes);
        missing_nodes.extend(ask_nodes(dialer, &answered, FAILURES_PATH, &query, sum).await);
    }
    RecentFailures { routes: sums.into_values().collect(), missing_nodes }
}

fn add(sums: &mut BTreeMap<RouteKey, RouteMinutes>, window: Window, routes: Vec<RouteFailures>) {
    for RouteFailures { route, steps, earlier_successes } in routes {
        let sum = sums.entry(route).or_insert_with_key(|(site, path)| RouteMinutes {
            ingress: site.ingress.clone(),
            host: site.host.clone(),
            path: path.clone(),
            start: Timestamp::from_second(window.start_second()).unwrap_or_default(),
            minutes: vec![MinuteCounts::default(); window.steps()],
            earlier_successes: 0,
        });
        sum.earlier_successes = sum.earlier_successes.saturating_add(earlier_successes);
        for (index, [requests, client_errors, server_errors]) in steps {
            let Some(minute) = sum.minutes.get_mut(usize::from(index)) else { continue };
            minute.requests = minute.requests.saturating_add(requests);
            minute.client_errors = minute.client_errors.saturating_add(client_errors);
            minute.server_errors = minute.server_errors.saturating_add(server_errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_summed_over_nodes() {
        let mut sums = BTreeMap::new();
        for steps in [vec![(1, [5, 0, 5])], vec![(1, [20, 1, 0]), (9, [1, 1, 1])]] {
            let route = RouteFailures { steps, earlier_successes: 3, ..RouteFailures::default() };
            add(&mut sums, Window::of_minutes(630, 2), vec![route]);
        }
        let (_, sum) = sums.pop_first().unwrap();
        let last = MinuteCounts { requests: 25, client_errors: 1, server_errors: 5 };
        assert_eq!(sum.minutes, [MinuteCounts::default(), last]);
        assert_eq!((sum.start.as_second(), sum.earlier_successes), (540, 6));
    }
}
