//! Reads the nodes' route statistics and access logs, for alerts and deployments.

use std::cmp::Ordering;
use std::net::SocketAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use pontoon_admin_types::services::traffic::{LoggedRequest, OTHER_PATHS};
use pontoon_cache::Key;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_controllers::ingress::serving_nodes;
use pontoon_diagnosis::routes::{Responses, RouteHistory, WINDOW_MINUTES};
use pontoon_index::route_errors::RouteSamples;
use pontoon_manager::view::View;
use pontoon_model::resource::INGRESSES;
use pontoon_model::stack::StackName;
use pontoon_route_stats::pattern::PathPattern;
use pontoon_route_stats::query::Scope;
use pontoon_stacks::ServedRequest;
use pontoon_traffic::failures::{MinuteCounts, recent_failures};
use pontoon_traffic::owners::ingresses_of;
use pontoon_traffic::requests::{LIMIT_MAX, RequestQuery, search};

fn proxy_nodes(view: &View) -> Vec<String> {
    serving_nodes(&view.read()).filter_map(|node| node.metadata.name.clone()).collect()
}

pub(super) async fn route_samples(dialer: &NodeDialer, view: &View) -> RouteSamples {
    let nodes = proxy_nodes(view);
    let found = recent_failures(dialer, &nodes, Timestamp::now(), WINDOW_MINUTES).await;

    let is_partial = nodes.is_empty() || !found.missing_nodes.is_empty();
    let mut samples = RouteSamples { is_partial, ..RouteSamples::default() };
    for route in found.routes.into_iter().filter(|route| route.path != OTHER_PATHS) {
        // A Gateway API route has a third part, and no row in the index.
        let ingress = route.ingress.split_once('/').filter(|(_, name)| !name.contains('/'));
        let Some((namespace, name)) = ingress else { continue };

        let first_minute = route.start.as_second() / 60;
        let Some(created) = creation_minute(view, namespace) else { continue };
        let minutes = responses_since(created, first_minute, route.minutes);
        if minutes.iter().all(|minute| minute.errors == 0) {
            continue;
        }

        let site = (Key::new(INGRESSES, Some(namespace), name), route.host);
        samples.sites.entry(site).or_default().push(RouteHistory {
            path: route.path,
            first_minute,
            minutes,
            earlier_successes: if created < first_minute { route.earlier_successes } else { 0 },
        });
    }
    samples
}

fn creation_minute(view: &View, namespace: &str) -> Option<i64> {
    let cache = view.read();
    let metadata = &cache.get::<Namespace>(None, namespace)?.metadata;
    Some(metadata.creation_timestamp.as_ref()?.0.as_second() / 60)
}

/// Requests before the minute `created` went to a deleted namespace with the same name. Errors in
/// that minute may have too, and would put its paths into an alert.
fn responses_since(created: i64, first_minute: i64, minutes: Vec<MinuteCounts>) -> Vec<Responses> {
    let own = |(minute, counts): (i64, MinuteCounts)| match minute.cmp(&created) {
        Ordering::Less => Responses::default(),
        Ordering::Equal => Responses { errors: 0, ..responses(counts) },
        Ordering::Greater => responses(counts),
    };
    (first_minute..).zip(minutes).map(own).collect()
}

fn responses(minute: MinuteCounts) -> Responses {
    let failures = minute.client_errors.saturating_add(minute.server_errors);
    Responses { successes: minute.requests.saturating_sub(failures), errors: minute.server_errors }
}

pub(super) async fn served_requests(
    dialer: &NodeDialer,
    view: &View,
    stack: &StackName,
    since: Timestamp,
    until: Option<Timestamp>,
) -> Vec<ServedRequest> {
    let scope = Scope {
        namespaces: [(stack.namespace.clone(), since.as_second())].into(),
        ingresses: Some(ingresses_of(&view.read(), stack)),
    };
    let since = Some(since);
    let query = RequestQuery { scope, since, until, limit: LIMIT_MAX, ..RequestQuery::default() };
    let found = search(dialer, &proxy_nodes(view), &query).await;
    found.requests.into_iter().filter_map(served).collect()
}

/// `None` if the proxy has responded instead of a replica.
fn served(request: LoggedRequest) -> Option<ServedRequest> {
    let endpoint = request.endpoint.filter(|_| request.error.is_none())?;
    Some(ServedRequest {
        time: request.time,
        route: format!("{}{}", request.host, PathPattern::of(&request.path).as_str()),
        status: request.status,
        replica: endpoint.parse::<SocketAddr>().ok()?.ip(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_does_not_inherit_the_errors_of_a_deleted_one() {
        let failing = || MinuteCounts { requests: 5, server_errors: 5, ..MinuteCounts::default() };
        let minutes = responses_since(101, 100, vec![failing(), failing(), failing()]);
        assert_eq!(Vec::from_iter(minutes.iter().map(|minute| minute.errors)), [0, 0, 5]);
    }
}
