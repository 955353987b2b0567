//! Parses the settings `dns-records` and `dns-forward`, and matches names against them.
//!
//! Both are lists of `NAME=VALUE` entries, separated by commas or newlines. `#` starts a comment,
//! and spaces separate the addresses in a value. All names are in lower case without a final dot.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use thiserror::Error;

use crate::names::CLUSTER_DOMAIN;

/// The size limit of each setting, which every node receives.
const BYTES_MAX: usize = 32 << 10;
const RECORDS_MAX: usize = 500;
const ADDRESSES_MAX: usize = 16;
const ZONES_MAX: usize = 64;
/// As in `resolv.conf`.
const SERVERS_MAX: usize = 3;
/// The most records that one lookup follows.
const CHAIN_MAX: usize = 8;
const DNS_PORT: u16 = 53;

const PROXY: &str = "@proxy";
const UPSTREAM: &str = "@upstream";
const ROOT: &str = ".";

/// Why a setting is invalid. The text follows the setting's name.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum DnsSettingError {
    #[error("must have at most {most} {what}")]
    TooLarge { most: usize, what: &'static str },
    #[error("has an invalid entry {entry:?}: {problem}")]
    Entry { entry: String, problem: EntryProblem },
    #[error("has a loop, or a chain of more than {CHAIN_MAX} names, that starts at {0}")]
    Loop(String),
}

/// What is wrong with one entry.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum EntryProblem {
    #[error("write NAME=VALUE, with commas between entries and spaces between addresses")]
    Syntax,
    #[error("the name must be a domain such as nas.example.com or *.example.com")]
    RecordName,
    #[error("the zone must be a domain such as corp.example, without *, or a dot for all names")]
    ZoneName,
    #[error("names in {CLUSTER_DOMAIN} and svc belong to Services; use another domain")]
    InCluster,
    #[error("an earlier entry has the same name; list all addresses in one entry")]
    Duplicate,
    #[error(
        "the value must be up to {ADDRESSES_MAX} IP addresses, one full name such as \
         web.default.svc.{CLUSTER_DOMAIN}, {PROXY} or {UPSTREAM}"
    )]
    Target,
    #[error("the value can only be a wildcard if the name is a wildcard too")]
    WildcardTarget,
    #[error(
        "the value must be up to {SERVERS_MAX} DNS servers such as 192.0.2.53, 192.0.2.53:5353 or \
         [2001:db8::53]:5353, or {UPSTREAM}"
    )]
    Servers,
}

/// What a name resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Addresses(Vec<IpAddr>),
    /// The addresses of this name. In a wildcard record, it may start with `*.` too.
    Name(String),
    /// The built-in proxy.
    Proxy,
    /// An exception to a wildcard: the name resolves as if there were no record.
    Upstream,
}

/// The setting `dns-records`. A wildcard matches exactly one label, as in Ingresses. If it matched
/// more, a node with the search domain `example.com` would make `*.example.com` capture every
/// external name, because resolvers try `github.com.example.com` before `github.com`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    exact: BTreeMap<String, Target>,
    /// By the name after `*.`.
    wildcards: BTreeMap<String, Target>,
}

impl Records {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.wildcards.is_empty()
    }

    #[must_use]
    pub fn uses_proxy(&self) -> bool {
        self.exact.values().chain(self.wildcards.values()).any(|target| *target == Target::Proxy)
    }

    /// Follows the records for a name, and returns `None` if there are none. The result is never
    /// [`Target::Upstream`], and a [`Target::Name`] must be looked up elsewhere.
    #[must_use]
    pub fn resolve(&self, name: &str) -> Option<Target> {
        self.follow(name).ok().flatten()
    }

    fn follow(&self, start: &str) -> Result<Option<Target>, DnsSettingError> {
        let mut alias: Option<String> = None;
        let mut used: Vec<&String> = Vec::new();
        for _ in 0..=CHAIN_MAX {
            let name = alias.as_deref().unwrap_or(start);
            let (label, parent) = name.split_once('.').unwrap_or((name, ""));
            // Names such as `_acme-challenge` aren't hosts. A wildcard applies only once, so that
            // `*.example.com=lb.example.com` asks the upstream servers for `lb`.
            let wildcard = self.wildcards.get_key_value(parent);
            let wildcard =
                wildcard.filter(|(key, _)| !label.starts_with('_') && !used.contains(key));
            let next = match (self.exact.get(name), wildcard) {
                (Some(Target::Name(next)), _) => next.clone(),
                (None, Some((key, Target::Name(next)))) => {
                    used.push(key);
                    next.replacen('*', label, 1)
                }
                (Some(Target::Upstream), _) | (None, None | Some((_, Target::Upstream))) => {
                    return Ok(alias.map(Target::Name));
                }
                (Some(target), _) | (None, Some((_, target))) => return Ok(Some(target.clone())),
            };
            alias = Some(next);
        }
        Err(DnsSettingError::Loop(start.to_owned()))
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), EntryProblem> {
        let parent = name.strip_prefix("*.");
        let key = domain(parent.unwrap_or(name)).ok_or(EntryProblem::RecordName)?;
        check_outside_cluster(&key)?;
        let target = target(value).ok_or(EntryProblem::Target)?;
        if parent.is_none() && matches!(&target, Target::Name(name) if name.starts_with('*')) {
            return Err(EntryProblem::WildcardTarget);
        }
        let records = if parent.is_some() { &mut self.wildcards } else { &mut self.exact };
        records.insert(key, target).map_or(Ok(()), |_| Err(EntryProblem::Duplicate))
    }
}

impl FromStr for Records {
    type Err = DnsSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut records = Self::default();
        for_each_entry(text, RECORDS_MAX, |name, value| records.add(name, value))?;
        let wildcards = records.wildcards.keys().map(|parent| format!("*.{parent}"));
        for name in records.exact.keys().cloned().chain(wildcards) {
            records.follow(&name)?;
        }
        Ok(records)
    }
}

/// The setting `dns-forward`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardedZones {
    /// The servers of each zone; none for the node's own. The root zone has an empty name.
    zones: BTreeMap<String, Vec<SocketAddr>>,
}

impl ForwardedZones {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.zones.is_empty()
    }

    /// The servers of all zones.
    pub fn servers(&self) -> impl Iterator<Item = SocketAddr> {
        self.zones.values().flatten().copied()
    }

    /// The longest zone that contains a name, and its servers; `None` for the node's own servers.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<(&str, &[SocketAddr])> {
        let parents = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        let (zone, servers) = parents.chain([""]).find_map(|one| self.zones.get_key_value(one))?;
        (!servers.is_empty()).then_some((zone.as_str(), servers.as_slice()))
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), EntryProblem> {
        let zone = if name == ROOT { Some(String::new()) } else { domain(name) };
        let zone = zone.ok_or(EntryProblem::ZoneName)?;
        check_outside_cluster(&zone)?;
        let servers = match value {
            UPSTREAM => Vec::new(),
            _ => list(value, SERVERS_MAX, server).ok_or(EntryProblem::Servers)?,
        };
        self.zones.insert(zone, servers).map_or(Ok(()), |_| Err(EntryProblem::Duplicate))
    }
}

impl FromStr for ForwardedZones {
    type Err = DnsSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut zones = Self::default();
        for_each_entry(text, ZONES_MAX, |name, value| zones.add(name, value))?;
        Ok(zones)
    }
}

/// The entries of either setting, as they are written.
pub fn entries(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|entry| !entry.is_empty())
}

/// The number of entries in a valid setting, for [`Setting::parse`](super::Setting::parse).
pub(super) fn count<T: FromStr<Err = DnsSettingError>>(text: &str) -> Result<i64, String> {
    text.parse::<T>().map_err(|error| error.to_string())?;
    Ok(entries(text).count().try_into().unwrap_or(i64::MAX))
}

fn for_each_entry(
    text: &str,
    most: usize,
    mut add: impl FnMut(&str, &str) -> Result<(), EntryProblem>,
) -> Result<(), DnsSettingError> {
    if text.len() > BYTES_MAX {
        return Err(DnsSettingError::TooLarge { most: BYTES_MAX, what: "bytes" });
    }
    if entries(text).count() > most {
        return Err(DnsSettingError::TooLarge { most, what: "entries" });
    }
    entries(text).try_for_each(|entry| {
        let parts = entry.split_once('=').filter(|(_, value)| !value.contains('='));
        let added = match parts {
            Some((name, value)) => add(name.trim(), value.trim()),
            None => Err(EntryProblem::Syntax),
        };
        added.map_err(|problem| DnsSettingError::Entry { entry: entry.to_owned(), problem })
    })
}

/// A domain in its normal form. A numeric last label is more likely a mistyped address.
fn domain(text: &str) -> Option<String> {
    let text = text.strip_suffix('.').unwrap_or(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    let is_numeric = text.rsplit('.').next()?.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = text.len() <= 253 && text.split('.').all(is_label) && !is_numeric;
    is_valid.then(|| text.to_ascii_lowercase())
}

fn check_outside_cluster(name: &str) -> Result<(), EntryProblem> {
    let is_below = |zone: &str| {
        name.strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    if is_below(CLUSTER_DOMAIN) || is_below("svc") { Err(EntryProblem::InCluster) } else { Ok(()) }
}

fn target(value: &str) -> Option<Target> {
    match value {
        PROXY => return Some(Target::Proxy),
        UPSTREAM => return Some(Target::Upstream),
        _ => {}
    }
    if let Some(addresses) = list(value, ADDRESSES_MAX, |word| word.parse::<IpAddr>().ok()) {
        return Some(Target::Addresses(addresses));
    }
    // What a name without a dot means depends on the search domains of whoever asks.
    let name = match value.strip_prefix("*.") {
        Some(parent) => format!("*.{}", domain(parent)?),
        None => domain(value).filter(|name| name.contains('.'))?,
    };
    Some(Target::Name(name))
}

fn server(word: &str) -> Option<SocketAddr> {
    let without_port = || Some(SocketAddr::new(word.parse().ok()?, DNS_PORT));
    let written = word.parse::<SocketAddr>().ok().or_else(without_port)?;
    let address = written.ip().to_canonical();
    let is_host = !address.is_unspecified() && !address.is_multicast();
    (is_host && written.port() != 0).then_some(SocketAddr::new(address, written.port()))
}

/// Parses from one to `most` words.
fn list<T>(value: &str, most: usize, parse: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    let items: Vec<T> = value.split_whitespace().map(parse).collect::<Option<_>>()?;
    (1..=most).contains(&items.len()).then_some(items)
}

#[cfg(test)]
mod tests;
