//! The rules of a route as routes of the table. A rule that cannot be served keeps its requests,
//! and answers them with an error: another route may lack the protection that it asks for.

use std::time::Duration;

use pontoon_go_compat::duration::parse_nanos;

use super::objects::{Kind, Match, Reference, Rule};
use super::served::Point;
use super::{filters, matches};
use crate::table::{Filter, Forwarding, Route, WeightedBackend};

/// The most bytes that a route may take in the table, on all its hosts and listeners.
pub const ROUTE_BYTES_MAX: usize = 8 << 20;
/// The least that it counts for on each, and what a route of the table counts for beside its texts.
const POINT_BYTES_MIN: usize = 8 << 10;
const ENTRY_BYTES: usize = 256;

/// What can be said about rules without knowing where they attach.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Analysis {
    /// What is not served, a sentence each.
    pub problems: Vec<String>,
    /// Whether no rule is left.
    pub is_unusable: bool,
    /// About how much the rules take in the table on one listener, and in how many routes.
    bytes: usize,
    routes: usize,
}

impl Analysis {
    /// What the rules count for against [`ROUTE_BYTES_MAX`] at a point.
    #[must_use]
    pub fn bytes_at(&self, point: &Point) -> usize {
        let except: usize = point.except.iter().map(|name| name.len() + size_of::<String>()).sum();
        POINT_BYTES_MIN.max(self.bytes + except * self.routes.max(1))
    }
}

/// The routes of rules, each with its precedence, and without a listener yet.
#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) routes: Vec<(matches::Precedence, Route)>,
    problems: Vec<String>,
    usable_routes: usize,
}

/// Checks the rules of a route.
#[must_use]
pub fn analyze(kind: Kind, rules: &[Rule]) -> Analysis {
    let bytes = rules.iter().map(bytes).sum();
    let routes = rules.iter().map(|rule| rule.matches.len().max(1)).sum();
    if bytes > ROUTE_BYTES_MAX {
        return Analysis { bytes, routes, ..Analysis::default() };
    }
    let Translation { problems, usable_routes, .. } = translate(kind, "", rules, &|_| None);
    Analysis { is_unusable: usable_routes == 0 && !problems.is_empty(), problems, bytes, routes }
}

/// About how much a rule takes in the table. Each match has a copy of the rest.
fn bytes(rule: &Rule) -> usize {
    fn length(value: &impl serde::Serialize) -> usize {
        serde_json::to_vec(value).map_or(0, |json| json.len())
    }
    let copy = ENTRY_BYTES + length(&rule.filters) + length(&rule.backend_refs);
    let expressions: usize = rule.matches.iter().map(matches::expressions).sum();
    copy * rule.matches.len().max(1)
        + length(&rule.matches)
        + expressions * matches::EXPRESSION_BYTES
}

/// Translates rules. `backend` tells the name of a backend that the route may use.
pub(super) fn translate(
    kind: Kind,
    source: &str,
    rules: &[Rule],
    backend: &impl Fn(&Reference) -> Option<String>,
) -> Translation {
    let mut all = Translation::default();
    let any_request = [Match::default()];
    for (index, rule) in rules.iter().enumerate() {
        let mut report = |why: String| all.problems.push(format!("rules[{index}]: {why}"));
        let action = action(kind, rule, backend);
        let is_usable = action.is_ok();
        let Action { filters, backends, forwarding } = action.unwrap_or_else(|why| {
            report(why);
            let filters = vec![failure(kind, "the rule is not supported; see the route's status")];
            Action { filters, backends: Vec::new(), forwarding: Forwarding::default() }
        });
        for one in if rule.matches.is_empty() { &any_request[..] } else { &rule.matches } {
            let Ok(matcher) = matches::read(kind, one).map_err(&mut report) else { continue };
            let route = Route {
                source: source.to_owned(),
                listener: None,
                path: matcher.path,
                conditions: matcher.conditions,
                filters: filters.clone(),
                backends: backends.clone(),
                forwarding: forwarding.clone(),
            };
            all.routes.push((matcher.precedence, route));
            all.usable_routes += usize::from(is_usable);
        }
    }
    all
}

/// What a rule does with its requests.
struct Action {
    filters: Vec<Filter>,
    backends: Vec<WeightedBackend>,
    forwarding: Forwarding,
}

fn action(
    kind: Kind,
    rule: &Rule,
    backend: &impl Fn(&Reference) -> Option<String>,
) -> Result<Action, String> {
    let of_backends = rule.backend_refs.iter().flat_map(|one| one.others.keys());
    if let Some(field) = rule.others.keys().chain(of_backends).next() {
        return Err(format!("the field {field} is not supported"));
    }
    let mut filters = filters::read(kind, &rule.filters, backend)?;
    let mut backends = Vec::new();
    for one in &rule.backend_refs {
        let (weight, mut filters) =
            (one.weight.unwrap_or(1), filters::read(kind, &one.filters, backend)?);
        let name = backend(&one.reference).unwrap_or_else(|| {
            filters = vec![failure(kind, "the backend is invalid; see the route's status")];
            String::new()
        });
        backends.extend((weight > 0).then_some(WeightedBackend { name, weight, filters }));
    }
    let redirects = filters.iter().any(|filter| matches!(filter, Filter::Redirect { .. }));
    if backends.is_empty() && !redirects {
        filters.push(failure(kind, "the rule has no backend"));
    }
    let forwarding = Forwarding { time_limit: time_limit(rule)?, ..Forwarding::default() };
    Ok(Action { filters, backends, forwarding })
}

/// The shorter of the timeouts: a request that has run out of time is never sent again.
fn time_limit(rule: &Rule) -> Result<Option<Duration>, String> {
    let mut limits = Vec::new();
    for (name, text) in &rule.timeouts {
        let nanos = parse_nanos(text, &[]).and_then(|nanos| u64::try_from(nanos).ok());
        match nanos.filter(|_| name == "request" || name == "backendRequest") {
            Some(nanos) => limits.extend((nanos > 0).then_some(Duration::from_nanos(nanos))),
            None => return Err(format!("the timeout {name}: {text} is not supported")),
        }
    }
    Ok(limits.into_iter().min())
}

/// Clients of gRPC read the status 503 as `UNAVAILABLE`.
fn failure(kind: Kind, reason: &str) -> Filter {
    let status = if kind == Kind::GrpcRoute { 503 } else { 500 };
    Filter::Fail { status, reason: reason.to_owned() }
}
