//! The query parameter `filters`: `{"label": ["a=b"]}`, or `{"label": {"a=b": true}}` from older
//! clients.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pontoon_go_compat::duration::GoDuration;
use regex::RegexBuilder;
use serde::Deserialize;

use crate::error::{DockerError, DockerResult};

/// The memory limit of a compiled regular expression.
const PATTERN_BYTES: usize = 1 << 20;

/// The values of each filter. An object must match one value of each, but all of `label`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeSet<String>>);

#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Map(BTreeMap<String, bool>),
}

impl Filters {
    /// Parses the parameter. Only the `known` filters are accepted.
    pub fn parse(text: Option<&str>, known: &[&str]) -> DockerResult<Self> {
        let text = text.unwrap_or_default();
        if text.is_empty() {
            return Ok(Self::default());
        }
        let parsed: BTreeMap<String, Values> = serde_json::from_str(text)
            .map_err(|error| DockerError::bad_request(format!("invalid filters: {error}")))?;
        let mut filters = BTreeMap::new();
        for (name, values) in parsed {
            if !known.contains(&name.as_str()) {
                return Err(DockerError::bad_request(format!("Invalid filter '{name}'")));
            }
            let values = match values {
                Values::List(list) => list.into_iter().collect(),
                Values::Map(map) => map.into_iter().filter(|(_, on)| *on).map(|(v, _)| v).collect(),
            };
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    /// The values of a filter; empty if it is not set.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    /// Whether the filter is not set, or one of its values matches.
    pub fn any(&self, name: &str, matches: impl FnMut(&str) -> bool) -> bool {
        let values = self.0.get(name).filter(|values| !values.is_empty());
        values.is_none_or(|values| values.iter().map(String::as_str).any(matches))
    }

    /// Whether the filter is not set, or one of its values matches a part of the text. The values
    /// are regular expressions, as for names of containers, networks and volumes.
    pub fn patterns(&self, name: &str, text: &str) -> bool {
        self.any(name, |pattern| {
            let compiled = RegexBuilder::new(pattern).size_limit(PATTERN_BYTES).build();
            pattern == text || compiled.is_ok_and(|pattern| pattern.is_match(text))
        })
    }

    /// Whether the labels match all values of the filter `name`: `key`, or `key=value`.
    pub fn labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(name).all(|wanted| has_label(wanted, labels))
    }

    /// Whether an object may be pruned that has these labels, and was created then.
    pub fn prune(
        &self,
        labels: &BTreeMap<String, String>,
        created: Option<Timestamp>,
    ) -> DockerResult<bool> {
        let until = self.values("until").map(moment).collect::<DockerResult<Vec<_>>>()?;
        let is_old = until.into_iter().all(|until| created.is_some_and(|created| created < until));
        let is_kept = self.values("label!").any(|wanted| has_label(wanted, labels));
        Ok(is_old && !is_kept && self.labels("label", labels))
    }
}

/// Whether the value of a filter is true, as Go reads it.
pub fn is_true(value: &str) -> bool {
    ["1", "t", "true"].contains(&value.to_ascii_lowercase().as_str())
}

fn has_label(wanted: &str, labels: &BTreeMap<String, String>) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
        None => labels.contains_key(wanted),
    }
}

/// A time, such as `2026-01-31` or the seconds since 1970, or how long ago it was, such as `24h`.
fn moment(text: &str) -> DockerResult<Timestamp> {
    let parsed = if let Ok(seconds) = text.parse::<i64>() {
        Timestamp::from_second(seconds).ok()
    } else if let Ok(time) = text.parse::<Timestamp>() {
        Some(time)
    } else if let Ok(time) = text.parse::<DateTime>() {
        TimeZone::UTC.to_timestamp(time).ok()
    } else {
        let ago = text.parse::<GoDuration>().ok().map(|ago| SignedDuration::from_nanos(ago.nanos));
        ago.and_then(|ago| Timestamp::now().checked_sub(ago).ok())
    };
    parsed.ok_or_else(|| {
        DockerError::bad_request(format!("until: {text:?} is neither a time nor a duration"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_mean_the_same() {
        let parse = |text: &str| Filters::parse(Some(text), &["label", "name"]).unwrap();
        let list = parse(r#"{"label": ["a=b", "c"]}"#);
        assert_eq!(list, parse(r#"{"label": {"a=b": true, "c": true, "d": false}}"#));
        let labels = |text: &str| {
            let pair = |pair: &str| pair.split_once('=').map(|(k, v)| (k.into(), v.into()));
            text.split(',').filter_map(pair).collect::<BTreeMap<String, String>>()
        };
        assert!(list.labels("label", &labels("a=b,c=1")));
        assert!(!list.labels("label", &labels("a=b")));
        assert!(!list.labels("label", &labels("a=x,c=1")));
        assert!(list.any("name", |_| false), "a filter that is not set matches");
    }

    #[test]
    fn names_are_patterns() {
        let filters = |name: &str| {
            Filters::parse(Some(&serde_json::json!({"name": [name]}).to_string()), &["name"])
                .unwrap()
        };
        for (name, is_found) in [("eb", true), ("^web$", true), ("^eb", false), ("[", false)] {
            assert_eq!(filters(name).patterns("name", "web"), is_found, "{name}");
        }
        assert!(filters("a[").patterns("name", "a["), "a name need not be a valid expression");
    }

    #[test]
    fn only_old_objects_with_the_wanted_labels_are_pruned() {
        let known = ["label", "label!", "until"];
        let labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let created = "2026-01-31T12:00:00Z".parse::<Timestamp>().ok();
        for (filters, is_pruned) in [
            ("{}", true),
            (r#"{"label": ["a"]}"#, true),
            (r#"{"label!": ["a=b"]}"#, false),
            (r#"{"label!": ["a=c"], "label": ["x"]}"#, false),
            (r#"{"until": ["2026-01-31"]}"#, false),
            (r#"{"until": ["2026-02-01T00:00:00"]}"#, true),
            (r#"{"until": ["2026-01-31T13:00:00+02:00"]}"#, false),
            (r#"{"until": ["1769860801"]}"#, true),
            (r#"{"until": ["1000000h"]}"#, false),
        ] {
            let parsed = Filters::parse(Some(filters), &known).unwrap();
            assert_eq!(parsed.prune(&labels, created), Ok(is_pruned), "{filters}");
        }
        let wrong = Filters::parse(Some(r#"{"until": ["soon"]}"#), &known).unwrap();
        assert!(wrong.prune(&labels, created).unwrap_err().message.contains("soon"));
    }

    #[test]
    fn unknown_filters_and_malformed_ones_are_refused() {
        for text in [r#"{"nope": ["a"]}"#, "[]", "{", r#"{"label": "a"}"#] {
            let error = Filters::parse(Some(text), &["label"]).unwrap_err();
            assert_eq!(error.status, http::StatusCode::BAD_REQUEST, "{text}");
        }
    }
}
