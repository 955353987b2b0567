//! Parses the rule of a router, such as ``Host(`a`) && (Path(`/b`) || PathPrefix(`/c`))``, into its
//! alternatives.

use pontoon_model::ingress_label::{ROUTES_MAX, host_name, is_plain_path, quoted};
use pontoon_routes::ingress::router::CONDITIONS_MAX;
use pontoon_routes::table::{Condition, Pattern};

/// The longest rule.
const LENGTH_MAX: usize = 4096;
/// The deepest nesting of parentheses and negations.
const DEPTH_MAX: usize = 16;
/// The arguments of `HostRegexp` that match all hosts, after any `{name:` of Traefik 2.
const ANY_HOST: [&str; 4] = [".+", ".*", "^.+$", "^.*$"];

/// The paths that an alternative matches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RulePath {
    Exact(String),
    /// All that begin with this text, which need not end with a segment.
    Prefix(String),
}

/// An alternative of a rule.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RuleMatch {
    /// Empty for all hosts.
    pub host: String,
    pub path: RulePath,
    /// Only [`parse_with_conditions`] reads these.
    pub conditions: Vec<Condition>,
    /// Why a further condition cannot be checked. The rule matches only some of the requests then.
    pub unsupported: Option<String>,
}

impl RulePath {
    /// Whether it matches all that another one does.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Prefix(prefix), Self::Prefix(path) | Self::Exact(path)) => {
                path.starts_with(prefix.as_str())
            }
            (Self::Exact(_), _) => self == other,
        }
    }
}

impl RuleMatch {
    pub(crate) fn all() -> Self {
        Self {
            host: String::new(),
            path: RulePath::Prefix("/".to_owned()),
            conditions: Vec::new(),
            unsupported: None,
        }
    }

    fn unsupported(why: String) -> Self {
        Self { unsupported: Some(why), ..Self::all() }
    }

    /// What both match; `None` if that is nothing.
    fn and(&self, other: &Self) -> Option<Self> {
        let host = match (self.host.as_str(), other.host.as_str()) {
            ("", host) | (host, "") => host,
            (host, same) => (host == same).then_some(host)?,
        };
        let path = match self.path.covers(&other.path) {
            true => &other.path,
            false => Some(&self.path).filter(|path| other.path.covers(path))?,
        };
        let mut unsupported = self.unsupported.clone().or_else(|| other.unsupported.clone());
        let mut conditions = [&self.conditions[..], &other.conditions[..]].concat();
        // The entry point may add one more.
        if conditions.len() >= CONDITIONS_MAX {
            conditions.clear();
            unsupported = Some("the rule has too many matchers".to_owned());
        }
        Some(Self { host: host.to_owned(), path: path.clone(), conditions, unsupported })
    }
}

/// The alternatives of a rule. One that cannot be read might match anything.
pub(super) fn parse(rule: &str) -> Vec<RuleMatch> {
    parse_by(RuleParser { rest: rule, reads_conditions: false })
}

/// The same, but it also reads the matchers for methods, headers and parameters. Labels don't get
/// them: their routers are merged by host and path.
pub(crate) fn parse_with_conditions(rule: &str) -> Vec<RuleMatch> {
    parse_by(RuleParser { rest: rule, reads_conditions: true })
}

fn parse_by(mut parser: RuleParser<'_>) -> Vec<RuleMatch> {
    let rule = parser.rest;
    let read = (rule.len() <= LENGTH_MAX).then(|| parser.any_of(0)).flatten();
    read.filter(|_| parser.rest.trim().is_empty()).unwrap_or_else(|| {
        vec![RuleMatch::unsupported(format!("the rule {} is malformed or too large", quoted(rule)))]
    })
}

/// Its functions return `None` for a syntax error, and beyond the limits.
struct RuleParser<'r> {
    rest: &'r str,
    reads_conditions: bool,
}

impl<'r> RuleParser<'r> {
    fn take(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn any_of(&mut self, depth: usize) -> Option<Vec<RuleMatch>> {
        let mut matches = self.all_of(depth)?;
        while matches.len() <= ROUTES_MAX && self.take("||") {
            matches.extend(self.all_of(depth)?);
        }
        (matches.len() <= ROUTES_MAX).then_some(matches)
    }

    fn all_of(&mut self, depth: usize) -> Option<Vec<RuleMatch>> {
        let mut matches = self.operand(depth)?;
        while self.take("&&") {
            let others = self.operand(depth)?;
            if matches.len() * others.len() > ROUTES_MAX {
                return None;
            }
            let both = matches.iter().flat_map(|a| others.iter().filter_map(move |b| a.and(b)));
            matches = both.collect();
        }
        Some(matches)
    }

    fn operand(&mut self, depth: usize) -> Option<Vec<RuleMatch>> {
        if depth > DEPTH_MAX {
            return None;
        }
        if self.take("!") {
            self.operand(depth + 1)?;
            return Some(vec![RuleMatch::unsupported("`!` in rules is not supported".to_owned())]);
        }
        if self.take("(") {
            let matches = self.any_of(depth + 1)?;
            return self.take(")").then_some(matches);
        }
        let (name, rest) = self.rest.split_once('(')?;
        let name = name.trim();
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphabetic()) {
            return None;
        }
        self.rest = rest;
        let mut arguments = vec![self.argument()?];
        while self.take(",") {
            arguments.push(self.argument()?);
        }
        let conditional = self.reads_conditions.then(|| conditional(name, &arguments)).flatten();
        // In version 2, a matcher has any number of alternatives.
        let plain = || arguments.iter().map(|argument| matcher(name, argument)).collect();
        let mut matches: Vec<RuleMatch> = conditional.unwrap_or_else(plain);
        matches.dedup();
        self.take(")").then_some(matches)
    }

    fn argument(&mut self) -> Option<&'r str> {
        let quote = ["`", "\""].into_iter().find(|quote| self.take(quote))?;
        let (text, rest) = self.rest.split_once(quote)?;
        self.rest = rest;
        Some(text)
    }
}

/// The alternatives of a matcher for something other than one host or path.
fn conditional(name: &str, arguments: &[&str]) -> Option<Vec<RuleMatch>> {
    let with = |condition| RuleMatch { conditions: vec![condition], ..RuleMatch::all() };
    let pattern = |text: &str| Pattern::try_from(text.to_owned()).ok();
    let condition = match (name.to_ascii_lowercase().as_str(), arguments) {
        ("hostregexp", &[text]) => {
            let named =
                text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')?.split_once(':'));
            let expression = named.map_or(text, |(_, expression)| expression);
            return ANY_HOST.contains(&expression).then(|| vec![RuleMatch::all()]);
        }
        ("method", methods) => {
            let conditions = methods.iter().map(|one| Condition::Method(one.to_ascii_uppercase()));
            return Some(conditions.map(with).collect());
        }
        ("header" | "headers", &[name, value]) => {
            Condition::Header { name: name.to_ascii_lowercase(), value: value.to_owned() }
        }
        ("headerregexp" | "headersregexp", &[name, text]) => {
            Condition::HeaderPattern { name: name.to_ascii_lowercase(), pattern: pattern(text)? }
        }
        // Traefik 2 has `KEY=VALUE` in each argument.
        ("query", &[name, value]) if !name.contains('=') => {
            Condition::Parameter { name: name.to_owned(), value: value.to_owned() }
        }
        ("queryregexp", &[name, text]) => {
            Condition::ParameterPattern { name: name.to_owned(), pattern: pattern(text)? }
        }
        _ => return None,
    };
    Some(vec![with(condition)])
}

fn matcher(name: &str, argument: &str) -> RuleMatch {
    let wrong = |what: &str| RuleMatch::unsupported(format!("{} is not {what}", quoted(argument)));
    let path = |path: RulePath| RuleMatch { path, ..RuleMatch::all() };
    match name.to_ascii_lowercase().as_str() {
        "host" => match host_name(argument) {
            Some(host) => RuleMatch { host, ..RuleMatch::all() },
            None => wrong("a DNS name"),
        },
        "path" | "pathprefix" if !is_plain_path(argument) => wrong("a plain path"),
        "path" => path(RulePath::Exact(argument.to_owned())),
        "pathprefix" => path(RulePath::Prefix(argument.to_owned())),
        _ => RuleMatch::unsupported(format!("the matcher {} is not supported", quoted(name))),
    }
}
