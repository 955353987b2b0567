//! The matches of rules, and their precedence.

use std::cmp::Reverse;

use http::HeaderName;

use super::objects::{Kind, Match, MethodMatch, ValueMatch};
use crate::path::decode;
use crate::table::{Condition, PathMatch, Pattern};

/// The most bytes of a compiled expression.
pub(super) const EXPRESSION_BYTES: usize = 16 << 10;
const EXACT: &str = "Exact";
const EXPRESSION: &str = "RegularExpression";

/// Orders matches. The least one applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Precedence {
    class: Class,
    /// The length of the path and whether there is a method; for gRPC, the lengths of the service
    /// and of the method. Then the numbers of headers and of parameters.
    sizes: Reverse<[usize; 4]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Grpc,
    Exact,
    Expression,
    Prefix,
}

/// A match in the terms of the table.
pub(super) struct Matcher {
    pub(super) precedence: Precedence,
    pub(super) path: PathMatch,
    pub(super) conditions: Vec<Condition>,
}

/// How many regular expressions a match has.
pub(super) fn expressions(one: &Match) -> usize {
    let values = one.path.iter().chain(&one.headers).chain(&one.query_params);
    let of_grpc = match &one.method {
        Some(MethodMatch::Grpc { kind, service, .. }) => {
            service.is_empty() || kind.as_deref() == Some(EXPRESSION)
        }
        _ => false,
    };
    values.filter(|value| value.kind.as_deref() == Some(EXPRESSION)).count() + usize::from(of_grpc)
}

/// Translates a match of a route of this kind.
pub(super) fn read(kind: Kind, one: &Match) -> Result<Matcher, String> {
    if let Some(field) = one.others.keys().next() {
        return Err(format!("the match by {field} is not supported"));
    }
    let mut conditions = Vec::from_iter((kind == Kind::GrpcRoute).then_some(Condition::Grpc));
    let (class, path, [first, second]) = match (kind, &one.method) {
        (Kind::GrpcRoute, Some(MethodMatch::Grpc { kind, service, method })) => {
            let path = grpc_path(kind.as_deref().unwrap_or(EXACT), service, method)?;
            (Class::Grpc, path, [service.len(), method.len()])
        }
        (Kind::GrpcRoute, None) => (Class::Grpc, PathMatch::Prefix(String::new()), [0, 0]),
        (Kind::HttpRoute, Some(MethodMatch::Http(method))) => {
            conditions.push(Condition::Method(method.clone()));
            let (class, path, length) = http_path(one.path.as_ref())?;
            (class, path, [length, 1])
        }
        (Kind::HttpRoute, None) => {
            let (class, path, length) = http_path(one.path.as_ref())?;
            (class, path, [length, 0])
        }
        _ => return Err("the match by method is malformed".to_owned()),
    };
    let headers = first_of_each(&one.headers, str::eq_ignore_ascii_case);
    let parameters = first_of_each(&one.query_params, |one, other| one == other);
    let sizes = Reverse([first, second, headers.len(), parameters.len()]);
    for header in headers {
        let name = HeaderName::try_from(&header.name);
        let name = name.map_err(|_| format!("{:?} is not a header", header.name))?.to_string();
        conditions.push(match pattern_of(header)? {
            Some(pattern) => Condition::HeaderPattern { name, pattern },
            None => Condition::Header { name, value: header.value.clone() },
        });
    }
    for parameter in parameters {
        let name = parameter.name.clone();
        conditions.push(match pattern_of(parameter)? {
            Some(pattern) => Condition::ParameterPattern { name, pattern },
            None => Condition::Parameter { name, value: parameter.value.clone() },
        });
    }
    Ok(Matcher { precedence: Precedence { class, sizes }, path, conditions })
}

/// Of several entries with one name, only the first counts.
fn first_of_each(all: &[ValueMatch], is_same: fn(&str, &str) -> bool) -> Vec<&ValueMatch> {
    let mut firsts: Vec<&ValueMatch> = Vec::new();
    for one in all {
        if !firsts.iter().any(|first| is_same(&first.name, &one.name)) {
            firsts.push(one);
        }
    }
    firsts
}

fn http_path(path: Option<&ValueMatch>) -> Result<(Class, PathMatch, usize), String> {
    let value = path.map_or("", |path| &path.value);
    Ok(match path.and_then(|path| path.kind.as_deref()).unwrap_or("PathPrefix") {
        EXACT => (Class::Exact, PathMatch::Exact(decode(value)), value.len()),
        EXPRESSION => (Class::Expression, PathMatch::Regex(whole(value)?), value.len()),
        "PathPrefix" => {
            let prefix = decode(value.trim_end_matches('/'));
            let length = prefix.len();
            (Class::Prefix, PathMatch::Prefix(prefix), length)
        }
        other => return Err(unsupported(other)),
    })
}

/// The path of a call is `/SERVICE/METHOD`.
fn grpc_path(kind: &str, service: &str, method: &str) -> Result<PathMatch, String> {
    let part = |text: &str| match text {
        "" => Ok("[^/]+".to_owned()),
        _ => Pattern::within(text, EXPRESSION_BYTES).map(|_| format!("(?:{text})")),
    };
    Ok(match (kind, service, method) {
        (EXACT, "", "") => PathMatch::Prefix(String::new()),
        (EXACT, "", _) => PathMatch::Regex(whole(&format!("/[^/]+/{}", regex::escape(method)))?),
        (EXACT, _, "") => PathMatch::Prefix(format!("/{service}")),
        (EXACT, ..) => PathMatch::Exact(format!("/{service}/{method}")),
        (EXPRESSION, ..) => {
            PathMatch::Regex(whole(&format!("/{}/{}", part(service)?, part(method)?))?)
        }
        _ => return Err(unsupported(kind)),
    })
}

/// The expression of a header or a parameter; `None` if its value must be equal.
fn pattern_of(one: &ValueMatch) -> Result<Option<Pattern>, String> {
    match one.kind.as_deref().unwrap_or(EXACT) {
        EXACT => Ok(None),
        EXPRESSION => whole(&one.value).map(Some),
        other => Err(unsupported(other)),
    }
}

/// An expression that must match all of a text.
fn whole(text: &str) -> Result<Pattern, String> {
    // Alone, it cannot close the group around it.
    let pattern = Pattern::within(text, EXPRESSION_BYTES);
    let pattern =
        pattern.and_then(|_| Pattern::within(&format!("(?s)^(?:{text})$"), EXPRESSION_BYTES));
    pattern.map_err(|why| format!("the expression {text:?} is invalid: {why}"))
}

fn unsupported(kind: &str) -> String {
    format!("the type of match {kind} is not supported")
}
