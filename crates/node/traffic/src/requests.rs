//! Searches the access logs of many nodes, and merges the newest matches.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use jiff::Timestamp;
use pontoon_admin_types::services::traffic::{LoggedRequest, RequestList};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_route_stats::query::Scope;
use serde::{Deserialize, Serialize};

use crate::access_log;
use crate::fan_out::ask_nodes;
use crate::node::REQUESTS_PATH;

/// The most requests in a result.
pub const LIMIT_MAX: usize = 1_000;

/// A request must match every filter that is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestQuery {
    pub scope: Scope,
    /// A lowercase hostname, `*.DOMAIN` or `*`.
    pub host: Option<String>,
    /// A path pattern, such as `/orders/:id`.
    pub route: Option<String>,
    pub path_prefix: Option<String>,
    pub method: Option<String>,
    pub statuses: Option<RangeInclusive<u16>>,
    /// The shortest time until the response headers.
    pub latency_micros_min: u64,
    /// Both ends are included.
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub limit: usize,
    /// Also finds what matched no route, and returns the lines as they are. Nodes of 0.6.0 ignore
    /// this and apply the scope.
    #[serde(default)]
    pub is_whole_log: bool,
}

/// One node's answer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeRequests {
    /// Oldest first, without the node's name.
    pub requests: Vec<LoggedRequest>,
    /// Set if the search reached the start of a log whose older part may have been deleted.
    pub complete_since: Option<Timestamp>,
}

pub async fn search(dialer: &NodeDialer, nodes: &[String], query: &RequestQuery) -> RequestList {
    let mut list = RequestList { until: query.until, ..RequestList::default() };
    let add = |node: &str, found| merge(&mut list, node, found, query.limit);
    let missing_nodes = ask_nodes(dialer, nodes, REQUESTS_PATH, query, add).await;
    RequestList { missing_nodes, ..list }
}

/// Searches only the log in this directory, which is that of `node`. Blocks.
///
/// # Errors
/// If the log can't be read.
pub fn search_directory(
    directory: &Path,
    node: &str,
    query: &RequestQuery,
) -> io::Result<RequestList> {
    let mut list = RequestList { until: query.until, ..RequestList::default() };
    merge(&mut list, node, access_log::search(directory, query)?, query.limit);
    Ok(list)
}

fn merge(list: &mut RequestList, node: &str, found: NodeRequests, limit: usize) {
    let named = |request| LoggedRequest { node: node.to_owned(), ..request };
    list.requests.extend(found.requests.into_iter().map(named));
    list.requests.sort_by(|a, b| (a.time, &a.node).cmp(&(b.time, &b.node)));
    list.requests.drain(..list.requests.len().saturating_sub(limit));
    list.is_truncated = list.requests.len() == limit;
    list.complete_since = list.complete_since.max(found.complete_since);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_requests_of_all_nodes_are_kept() {
        let mut list = RequestList::default();
        for (node, seconds, is_truncated) in [("b", [2, 5], false), ("a", [1, 3], true)] {
            let times = seconds.map(|second| Timestamp::from_second(second).unwrap());
            let requests = times.map(|time| LoggedRequest { time, ..LoggedRequest::default() });
            let found = NodeRequests { requests: requests.into(), complete_since: Some(times[0]) };
            merge(&mut list, node, found, 3);
            assert_eq!(list.is_truncated, is_truncated);
        }
        let found = list.requests.iter().map(|one| (one.time.as_second(), one.node.as_str()));
        assert_eq!(Vec::from_iter(found), [(2, "b"), (3, "a"), (5, "b")]);
        assert_eq!(list.complete_since, Timestamp::from_second(2).ok());
    }
}
