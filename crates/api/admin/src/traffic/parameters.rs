//! Reads and checks the URL parameters of traffic queries and request searches.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::UrlQuery;
use pontoon_route_stats::query::PERIOD_SECONDS_MAX;
use pontoon_traffic::requests::{LIMIT_MAX, RequestQuery};

pub(super) const OF_SEARCH: [&str; 12] = [
    "namespace",
    "stack",
    "host",
    "route",
    "path",
    "method",
    "status",
    "minMs",
    "since",
    "until",
    "limit",
    "settled",
];
const TEXT_BYTES_MAX: usize = 512;
const PERIOD_SECONDS_DEFAULT: u32 = 3_600;
const LIMIT_DEFAULT: usize = 100;
/// After this long, the proxies have written all the requests of a second.
const SETTLE_SECONDS: i64 = 3;

/// An empty value counts as missing.
pub(super) struct Parameters<'q>(&'q UrlQuery);

impl<'q> Parameters<'q> {
    pub(super) fn new(query: &'q UrlQuery, known: &[&str]) -> Result<Self, RpcError> {
        for (name, value) in query.pairs() {
            if !known.contains(&name.as_str()) {
                let known = known.join(", ");
                let message = format!("unknown parameter {name:.40}; valid parameters are {known}");
                return Err(RpcError::bad_request(message));
            }
            if value.len() > TEXT_BYTES_MAX {
                let message = format!("{name} must be at most {TEXT_BYTES_MAX} bytes");
                return Err(RpcError::bad_request(message));
            }
        }
        Ok(Self(query))
    }

    pub(super) fn text(&self, name: &str) -> Option<&'q str> {
        self.0.first(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn parsed<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, RpcError> {
        let invalid = || RpcError::bad_request(format!("{name} must be {expected}"));
        self.text(name).map(|text| parse(text).ok_or_else(invalid)).transpose()
    }

    pub(super) fn namespace(&self) -> Result<&'q str, RpcError> {
        self.text("namespace").ok_or_else(|| RpcError::bad_request("namespace is required"))
    }

    pub(super) fn host(&self) -> Option<String> {
        self.text("host").map(str::to_ascii_lowercase)
    }

    /// In seconds.
    pub(super) fn period(&self) -> Result<u32, RpcError> {
        let expected = format!("a number of seconds from 60 to {PERIOD_SECONDS_MAX}");
        let period = self.parsed("period", &expected, |text| {
            text.parse().ok().filter(|seconds| (60..=PERIOD_SECONDS_MAX).contains(seconds))
        })?;
        Ok(period.unwrap_or(PERIOD_SECONDS_DEFAULT))
    }

    /// Everything but the scope.
    pub(super) fn request_filters(&self, now: Timestamp) -> Result<RequestQuery, RpcError> {
        let time = |name: &str| {
            let expected = "a time such as 2026-01-31T12:00:00Z";
            self.parsed(name, expected, |text| text.parse::<Timestamp>().ok())
        };
        let path = |text: &str| text.starts_with('/').then(|| text.to_owned());
        let limit = self.parsed("limit", &format!("a number from 1 to {LIMIT_MAX}"), |text| {
            text.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit))
        })?;
        let milliseconds =
            self.parsed("minMs", "a whole number", |text| text.parse::<u32>().ok())?;
        let is_settled = self.parsed("settled", "true or false", |text| text.parse().ok())?;
        let settled = Timestamp::from_second(now.as_second() - SETTLE_SECONDS).ok();
        let settled = settled.filter(|_| is_settled == Some(true));
        Ok(RequestQuery {
            host: self.host(),
            route: self.parsed("route", "a path pattern such as /orders/:id", path)?,
            path_prefix: self.parsed("path", "the start of a path, such as /orders", path)?,
            method: self.text("method").map(str::to_owned),
            statuses: self.parsed(
                "status",
                "a code such as 502, or a class such as 5xx",
                statuses,
            )?,
            latency_micros_min: u64::from(milliseconds.unwrap_or_default()) * 1_000,
            since: time("since")?,
            until: time("until")?.into_iter().chain(settled).min(),
            limit: limit.unwrap_or(LIMIT_DEFAULT),
            ..RequestQuery::default()
        })
    }
}

fn statuses(text: &str) -> Option<RangeInclusive<u16>> {
    match text.to_ascii_lowercase().strip_suffix("xx") {
        Some(class) => {
            let class: u16 = class.parse().ok().filter(|class| (1..=5).contains(class))?;
            Some(class * 100..=class * 100 + 99)
        }
        None => text.parse().ok().filter(|code| (100..=999).contains(code)).map(|code| code..=code),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(text: &str) -> Result<RequestQuery, RpcError> {
        let query: UrlQuery = UrlQuery::parse(text).unwrap();
        Parameters::new(&query, &OF_SEARCH)?.request_filters(Timestamp::from_second(100).unwrap())
    }

    #[test]
    fn filters_are_read() {
        let query = filters("status=5xx&minMs=250&host=A.test&route=&settled=true").unwrap();
        let expected = RequestQuery {
            statuses: Some(500..=599),
            latency_micros_min: 250_000,
            host: Some("a.test".to_owned()),
            until: Timestamp::from_second(97).ok(),
            limit: LIMIT_DEFAULT,
            ..RequestQuery::default()
        };
        assert_eq!(query, expected);
        assert_eq!(filters("status=404").unwrap().statuses, Some(404..=404));
    }

    #[test]
    fn mistakes_are_explained() {
        let too_long = format!("path=/{}", "a".repeat(512));
        for (text, message) in [
            ("status=900xx", "status must be a code such as 502"),
            ("limit=1001", "limit must be a number from 1 to 1000"),
            ("route=(other)", "route must be a path pattern"),
            ("since=yesterday", "since must be a time"),
            ("grep=a", "unknown parameter grep"),
            (too_long.as_str(), "path must be at most 512 bytes"),
        ] {
            let error = filters(text).unwrap_err();
            assert!(error.message.starts_with(message), "{}", error.message);
        }
    }
}
