//! Request rates, errors and latency per route, and the results of a request search.
//!
//! Hosts, paths and methods come from the internet. Escape them before you show them.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The path of the row that counts the requests without a route of their own, such as most 404s.
pub const OTHER_PATHS: &str = "(other)";

/// A summary of some requests. Latency is the time until the response headers, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficTotals {
    pub requests: u64,
    /// Responses with a 4xx status.
    pub client_errors: u64,
    /// Responses with a 5xx status.
    pub server_errors: u64,
    /// The percentiles are `None` without requests.
    pub p50_ms: Option<f64>,
    pub p95_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

/// Traffic over time, oldest first. The last step is still in progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficSeries {
    /// When the first step begins.
    pub start: Timestamp,
    pub step_seconds: u32,
    pub points: Vec<TrafficTotals>,
}

/// The traffic of one route, which is a host and a path pattern.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteTraffic {
    /// The host of the ingress rule, such as `example.com`, `*.example.com` or `*`.
    pub host: String,
    /// A pattern such as `/orders/:id` or `/blog/*`, or [`OTHER_PATHS`].
    pub path: String,
    #[serde(flatten)]
    pub totals: TrafficTotals,
    /// Whether at least 5% of the requests got a 5xx status.
    pub is_failing: bool,
    /// Whether the 95th percentile is at least a second.
    pub is_slow: bool,
}

/// A node whose requests are missing from a result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MissingNode {
    pub node: String,
    pub error: String,
}

/// The response to `GET /traffic`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficReport {
    pub totals: TrafficTotals,
    pub series: TrafficSeries,
    /// Failing routes first, then slow routes, then the busiest.
    pub routes: Vec<RouteTraffic>,
    /// How many more routes had requests.
    pub omitted_routes: usize,
    pub missing_nodes: Vec<MissingNode>,
}

/// The response to `GET /traffic/summary`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficSummary {
    /// The apps that had requests, ordered by namespace and name.
    pub apps: Vec<AppTraffic>,
    pub missing_nodes: Vec<MissingNode>,
}

/// The traffic of a stack, or of an Ingress that doesn't belong to a stack.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppTraffic {
    pub namespace: String,
    pub stack: Option<String>,
    /// Only set without a stack: `NAME`, or `KIND/NAME` for a Gateway API route.
    pub ingress: Option<String>,
    pub totals: TrafficTotals,
    pub series: TrafficSeries,
    /// The failing route with the most 5xx responses.
    pub failing_route: Option<RouteTraffic>,
    /// The route with the highest 95th percentile, even if it isn't slow.
    pub slowest_route: Option<RouteTraffic>,
}

/// The response to `GET /requests`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RequestList {
    /// The newest matches, oldest first.
    pub requests: Vec<LoggedRequest>,
    /// Whether the limit was reached, so that there may be older matches.
    pub is_truncated: bool,
    /// The last second that was searched, if the search had an end.
    pub until: Option<Timestamp>,
    /// Set if a node may have deleted matching requests from before this time.
    pub complete_since: Option<Timestamp>,
    /// Whether the setting `ingress-access-log` is off, so that new requests aren't logged.
    pub is_log_off: bool,
    pub missing_nodes: Vec<MissingNode>,
}

/// A request in a node's access log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoggedRequest {
    /// When the response ended, in whole seconds.
    pub time: Timestamp,
    pub node: String,
    pub client: String,
    pub method: String,
    pub host: String,
    /// Without the query string.
    pub path: String,
    /// 499 if the client left before the response.
    pub status: u16,
    /// The time until the response headers.
    pub latency_ms: f64,
    /// The time until the end of the response, which is long for a download or an event stream.
    pub duration_ms: f64,
    /// The size of the response body.
    pub bytes: u64,
    /// `NAMESPACE/NAME`, or `NAMESPACE/KIND/NAME` for a Gateway API route.
    pub ingress: String,
    /// The address of the replica that answered.
    pub endpoint: Option<String>,
    /// Why the proxy answered instead of the app, or why the response broke off.
    pub error: Option<String>,
    /// The line as the proxy wrote it. Only `GET /access-log` returns it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<serde_json::Map<String, serde_json::Value>>,
}
