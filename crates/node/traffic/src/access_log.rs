//! Searches this node's access log, from the newest request backwards.

mod lines;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::services::traffic::LoggedRequest;
use pontoon_proxy::{ACCESS_LOG, ROTATED_ACCESS_LOG};
use pontoon_route_stats::pattern::PathPattern;
use serde::Deserialize;

use crate::requests::{LIMIT_MAX, NodeRequests, RequestQuery};
use lines::LogFile;

/// The proxy's threads write their lines in batches, so the log is only roughly in order.
const DISORDER_MAX: SignedDuration = SignedDuration::from_secs(10);

/// A request that matched no route has no Ingress, and TLS passthrough has no method or path.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Line<'l> {
    time: Timestamp,
    #[serde(borrow, default)]
    client: Cow<'l, str>,
    #[serde(borrow, default)]
    method: Cow<'l, str>,
    #[serde(borrow, default)]
    host: Cow<'l, str>,
    #[serde(borrow, default)]
    path: Cow<'l, str>,
    #[serde(borrow, default)]
    ingress: Cow<'l, str>,
    status: u16,
    bytes: u64,
    micros: u64,
    head_micros: Option<u64>,
    endpoint: Option<String>,
    error: Option<String>,
}

impl Line<'_> {
    fn latency_micros(&self) -> u64 {
        self.head_micros.unwrap_or(self.micros)
    }

    fn matches(&self, query: &RequestQuery) -> bool {
        let visible_since = query.scope.visible_since(&self.ingress);
        let is_in_scope = visible_since.is_some_and(|second| self.time.as_second() >= second);
        (query.is_whole_log || is_in_scope && !self.method.is_empty())
            && query.since.is_none_or(|since| self.time.as_second() >= since.as_second())
            && query.until.is_none_or(|until| self.time <= until)
            && self.latency_micros() >= query.latency_micros_min
            && query.statuses.as_ref().is_none_or(|statuses| statuses.contains(&self.status))
            && query.method.as_ref().is_none_or(|method| method.eq_ignore_ascii_case(&self.method))
            && query.host.as_ref().is_none_or(|host| match host.strip_prefix('*') {
                Some(domain) => self.host.ends_with(domain),
                None => *host == self.host,
            })
            && query.path_prefix.as_ref().is_none_or(|prefix| self.path.starts_with(prefix))
            && query
                .route
                .as_ref()
                .is_none_or(|route| PathPattern::of(&self.path).belongs_to(route))
    }

    fn into_request(self) -> LoggedRequest {
        LoggedRequest {
            time: self.time,
            node: String::new(),
            latency_ms: self.latency_micros() as f64 / 1_000.0,
            duration_ms: self.micros as f64 / 1_000.0,
            client: self.client.into_owned(),
            method: self.method.into_owned(),
            host: self.host.into_owned(),
            path: self.path.into_owned(),
            status: self.status,
            bytes: self.bytes,
            ingress: self.ingress.into_owned(),
            endpoint: self.endpoint,
            error: self.error,
            line: None,
        }
    }
}

struct Search<'q> {
    query: &'q RequestQuery,
    /// The newest matches, by time and by their distance from the end of the log.
    found: BTreeMap<(Timestamp, Reverse<u64>), LoggedRequest>,
    lines_read: u64,
    last_read: Option<Timestamp>,
}

impl Search<'_> {
    /// Breaks when no earlier line can be part of the result.
    fn read(&mut self, bytes: &[u8]) -> ControlFlow<()> {
        let Ok(line) = serde_json::from_slice::<Line<'_>>(bytes) else {
            return ControlFlow::Continue(());
        };
        let limit = self.query.limit.min(LIMIT_MAX);
        let oldest_kept = self.found.keys().next().filter(|_| self.found.len() >= limit);
        let oldest_wanted = oldest_kept.map(|(time, _)| *time).or(self.query.since);
        if oldest_wanted.is_some_and(|wanted| wanted.duration_since(line.time) > DISORDER_MAX) {
            return ControlFlow::Break(());
        }
        self.lines_read += 1;
        self.last_read = Some(line.time);
        if line.matches(self.query) {
            let mut request = line.into_request();
            if self.query.is_whole_log {
                request.line = serde_json::from_slice(bytes).ok();
            }
            self.found.insert((request.time, Reverse(self.lines_read)), request);
            if self.found.len() > limit {
                self.found.pop_first();
            }
        }
        ControlFlow::Continue(())
    }
}

pub(crate) fn search(directory: &Path, query: &RequestQuery) -> io::Result<NodeRequests> {
    // If the log is rotated between these two calls, both open the same file.
    let current = LogFile::open(&directory.join(ACCESS_LOG))?;
    let rotated = LogFile::open(&directory.join(ROTATED_ACCESS_LOG))?;
    let mut may_lack_older = rotated.is_some();
    let mut files = Vec::from_iter(current.into_iter().chain(rotated));
    files.dedup_by_key(|file| file.inode);

    let mut search = Search { query, found: BTreeMap::new(), lines_read: 0, last_read: None };
    for file in files {
        if file.read_backwards(|line| search.read(line))?.is_break() {
            may_lack_older = false;
            break;
        }
    }
    let complete_since = search.last_read.filter(|_| may_lack_older);
    Ok(NodeRequests { requests: search.found.into_values().collect(), complete_since })
}
