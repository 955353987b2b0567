//! Finds the route of a request.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, COOKIE};
use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;
use regex::bytes::{Captures, Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::{
    ANY_HOST, HTTP_PORT, HTTPS_PORT, Host, Listener, Route, RouteTable, host_key, split_host_key,
};
use crate::path::RequestPath;

/// The most bytes of a compiled expression. The time of a search is linear in it.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The longest name in DNS.
const NAME_BYTES_MAX: usize = 253;

/// What routes match of a request, beside its path.
#[derive(Clone, Copy, Debug)]
pub struct RequestHead<'r> {
    /// In lower case, without a port.
    pub host: &'r str,
    /// The address at which it has arrived, if that is a Gateway's own.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub is_tls: bool,
    pub method: &'r Method,
    pub query: Option<&'r str>,
    pub headers: &'r HeaderMap,
}

/// The paths that a route has, in the form of [`RequestPath::decoded`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PathMatch {
    Exact(String),
    /// This path and all below it. It does not end in a slash, so that of `/` is empty.
    Prefix(String),
    /// All paths that begin with this text.
    StartsWith(String),
    Regex(Pattern),
}

/// A condition on a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Condition {
    Header {
        name: String,
        value: String,
    },
    HeaderPattern {
        name: String,
        pattern: Pattern,
    },
    Cookie {
        name: String,
        value: String,
    },
    Parameter {
        name: String,
        value: String,
    },
    ParameterPattern {
        name: String,
        pattern: Pattern,
    },
    Method(String),
    Grpc,
    /// The connection has no TLS.
    WithoutTls,
}

/// A regular expression.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(Arc<Regex>);

impl TryFrom<String> for Pattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::within(&text, PATTERN_BYTES_MAX)
    }
}

impl Pattern {
    /// Whether the expression matches a part of the text.
    #[must_use]
    pub fn is_match(&self, text: &str) -> bool {
        self.0.is_match(text.as_bytes())
    }

    /// Replaces the first `most` matches. `${1}` in the replacement is a group.
    #[must_use]
    pub fn replace(&self, text: &str, most: usize, replacement: &str) -> String {
        String::from_utf8_lossy(&self.0.replacen(text.as_bytes(), most, replacement.as_bytes()))
            .into_owned()
    }

    /// Compiles an expression to at most so many bytes.
    pub(crate) fn within(text: &str, bytes: usize) -> Result<Self, String> {
        // As in nginx, classes such as `\w` are of ASCII. Those of Unicode are large.
        match RegexBuilder::new(text).unicode(!text.is_ascii()).size_limit(bytes).build() {
            Ok(regex) => Ok(Self(Arc::new(regex))),
            // The lines before the last one repeat the expression.
            Err(error) => {
                let error = error.to_string();
                Err(error.lines().last().unwrap_or_default().trim_start_matches("error: ").into())
            }
        }
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.0.as_str().to_owned()
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl PathMatch {
    /// Whether it has this path.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => path
                .strip_prefix(prefix.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
            Self::StartsWith(text) => path.starts_with(text.as_str()),
            Self::Regex(pattern) => pattern.0.is_match(path.as_bytes()),
        }
    }

    /// The groups of a regular expression in a path.
    #[must_use]
    pub fn captures<'p>(&self, path: &'p str) -> Option<Captures<'p>> {
        match self {
            Self::Regex(pattern) => pattern.0.captures(path.as_bytes()),
            _ => None,
        }
    }
}

impl Condition {
    fn holds(&self, request: &RequestHead<'_>) -> bool {
        let headers = request.headers;
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        match self {
            Self::Header { name, value } => header(name) == Some(value),
            Self::HeaderPattern { name, pattern } => {
                header(name).is_some_and(|value| pattern.0.is_match(value.as_bytes()))
            }
            Self::Cookie { name, value } => cookie(headers, name) == Some(value),
            Self::Parameter { name, value } => {
                parameter(request.query, name).is_some_and(|own| own == value.as_bytes())
            }
            Self::ParameterPattern { name, pattern } => {
                parameter(request.query, name).is_some_and(|value| pattern.0.is_match(&value))
            }
            Self::Method(method) => request.method.as_str() == method,
            Self::WithoutTls => !request.is_tls,
            Self::Grpc => header(CONTENT_TYPE.as_str())
                .is_some_and(|kind| kind.starts_with("application/grpc")),
        }
    }
}

/// The first value of a parameter, decoded as in a form.
fn parameter(query: Option<&str>, name: &str) -> Option<Vec<u8>> {
    let mut pairs = query?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(other, _)| percent_decode_str(other).eq(name.bytes()))?;
    Some(percent_decode_str(&value.replace('+', " ")).collect())
}

/// Whether a Gateway's name, wildcard or [`ANY_HOST`] has all the names that `other` has.
#[must_use]
pub fn covers(name: &str, other: &str) -> bool {
    match name.strip_prefix('*') {
        Some(domain) => other.len() > domain.len() && other.ends_with(domain),
        None => name == ANY_HOST || name == other,
    }
}

impl Listener {
    fn takes(&self, host: &str, entrance: (u16, bool)) -> bool {
        (self.port, self.is_tls) == entrance && !self.except.iter().any(|name| covers(name, host))
    }
}

impl Host {
    /// Whether a tenant's routes and certificates for a wider name may serve this one.
    fn admits(&self, tenant: &str) -> bool {
        self.tenant == tenant || self.guests.iter().any(|guest| guest == tenant)
    }

    /// Whether it has a route or a certificate for a name, on a port with or without TLS.
    fn is_in_use(&self, name: &str, entrance: (u16, bool), uses_ingresses: bool) -> bool {
        let takes = |route: &Arc<Route>| {
            route.listener.as_ref().map_or(uses_ingresses, |it| it.takes(name, entrance))
        };
        self.routes.iter().any(takes) || self.listeners.iter().any(|it| (it.port, true) == entrance)
    }

    /// A solver's does not count, or the name would lose the routes of its wildcard meanwhile.
    fn has_ingresses(&self) -> bool {
        self.routes.iter().any(|route| route.listener.is_none() && !route.path.is_of_challenge())
    }
}

/// The value of a request's cookie.
#[must_use]
pub fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let cookies =
        headers.get_all(COOKIE).iter().flat_map(|all| all.as_bytes().split(|b| *b == b';'));
    let mut cookies = cookies.filter_map(|one| str::from_utf8(one).ok()?.trim().split_once('='));
    cookies.find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// The wildcard that stands for a name: one label, as in certificates.
#[must_use]
pub fn wildcard_of(name: &str) -> Option<String> {
    let (label, domain) = name.split_once('.')?;
    (!label.is_empty() && label != "*").then(|| format!("*.{domain}"))
}

/// The result of [`RouteTable::find`].
#[derive(Debug, PartialEq)]
pub enum Found<'t> {
    Route(&'t Arc<Route>),
    Nothing,
    /// A backend that reads the path in its own way could take it for that of another route.
    Ambiguous,
}

impl RouteTable {
    /// The first of a name's hosts that has what is asked for: its own, then its wildcard, unless
    /// that is of another tenant.
    pub fn host(&self, name: &str, has: impl Fn(&Host) -> bool) -> Option<&Arc<Host>> {
        let own = self.hosts.get(name);
        own.filter(|host| has(host)).or_else(|| {
            let wildcard = self.hosts.get(&wildcard_of(name)?).filter(|host| has(host));
            wildcard.filter(|wildcard| own.is_none_or(|own| own.tenant == wildcard.tenant))
        })
    }

    /// The hosts that may have a name's requests, each with its key: its own, its wildcards from
    /// the narrowest on, and [`ANY_HOST`].
    pub fn hosts_for<'t>(
        &'t self,
        name: &str,
        address: Option<IpAddr>,
    ) -> impl Iterator<Item = (&'t String, &'t Arc<Host>)> {
        let is_domain = move |at: &usize| *at > 0 && name.len() - at < NAME_BYTES_MAX;
        let dots = name.match_indices('.').map(|(at, _)| at).filter(is_domain);
        let wildcards = dots.map(move |at| Cow::from(format!("*{}", &name[at..])));
        let own = (name != ANY_HOST).then_some(Cow::from(name));
        let names = own.into_iter().chain(wildcards).chain([Cow::from(ANY_HOST)]);
        names.filter_map(move |name| self.hosts.get_key_value(&*host_key(&name, address)))
    }

    /// The certificates of the narrowest listeners for a name on a port, and whether these are
    /// listeners for all names. A narrower host that is in use must admit them.
    #[must_use]
    pub fn listener_certificates(
        &self,
        name: &str,
        address: Option<IpAddr>,
        port: u16,
    ) -> (Vec<&String>, bool) {
        let mut owner: Option<&Host> = None;
        for (key, host) in self.hosts_for(name, address) {
            let (own, _) = split_host_key(key);
            let listeners = host.listeners.iter().filter(|listener| {
                listener.port == port && owner.is_none_or(|owner| owner.admits(&listener.tenant))
            });
            let found = Vec::from_iter(listeners.flat_map(|listener| &listener.certificates));
            if !found.is_empty() {
                return (found, own == ANY_HOST);
            }
            let uses_ingresses = wildcard_of(name).is_some_and(|wildcard| wildcard == own);
            let is_in_use = own == name || host.is_in_use(name, (port, true), uses_ingresses);
            owner = owner.or(is_in_use.then_some(&**host));
        }
        (Vec::new(), false)
    }

    /// The first route for a path. What the narrowest host lacks goes to wider ones, but only to
    /// the routes of those whom it admits.
    fn route_of(&self, request: &RequestHead<'_>, path: &str) -> Option<&Arc<Route>> {
        let (mut own, mut owner): (Option<&Host>, Option<&Host>) = (None, None);
        let entrance = (request.port, request.is_tls);
        let is_for_ingresses = [HTTP_PORT, HTTPS_PORT].contains(&request.port);
        for (key, host) in self.hosts_for(request.host, request.address) {
            let (name, _) = split_host_key(key);
            // The wildcard of an Ingress stands for one label, and for names without Ingresses.
            let uses_ingresses = match name.strip_prefix("*.") {
                Some(domain) => {
                    request.host.split_once('.').is_some_and(|(_, rest)| rest == domain)
                        && own.is_none_or(|own| own.tenant == host.tenant && !own.has_ingresses())
                }
                None => true,
            };
            let is_admitted = |by: Option<&Host>, route: &Route| {
                by.is_none_or(|narrower| narrower.admits(route.tenant()))
            };
            let found = host.routes.iter().find(|route| {
                let listens = match &route.listener {
                    Some(listener) => {
                        listener.takes(request.host, entrance) && is_admitted(own, route)
                    }
                    None => is_for_ingresses && uses_ingresses,
                };
                listens
                    && route.path.matches(path)
                    && is_admitted(owner, route)
                    && route.conditions.iter().all(|condition| condition.holds(request))
            });
            if found.is_some() {
                return found;
            }
            let is_in_use = (name == request.host && !host.guests.is_empty())
                || host.is_in_use(request.host, entrance, uses_ingresses);
            own = own.or((name == request.host).then_some(&**host));
            owner = owner.or(is_in_use.then_some(&**host));
        }
        None
    }

    /// The route of a request.
    #[must_use]
    pub fn find(&self, request: &RequestHead<'_>, path: &RequestPath<'_>) -> Found<'_> {
        let route_of = |path: &str| self.route_of(request, path);
        let Some(route) = route_of(&path.decoded) else { return Found::Nothing };
        // With such segments, a reading that has no route may be what the owner has not published.
        let needs_route = path.has_dots || !path.is_normal();
        let is_other = |reading: &String| {
            route_of(reading).map_or(needs_route, |other| {
                !Arc::ptr_eq(other, route)
                    && (other.filters != route.filters || other.backends != route.backends)
            })
        };
        match path.readings.iter().any(is_other) {
            true => Found::Ambiguous,
            false => Found::Route(route),
        }
    }
}
