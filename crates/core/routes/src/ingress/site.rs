//! One Ingress, translated without regard to others.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use pontoon_model::ingress_problem::{Problem, ProblemKind};

use super::ServicePort;
use super::annotations::Annotations;
use super::hosts::{References, auth_secret, claim_of, has_catch_all};
use super::options::Options;
use super::router::{RouterMatch, default_priority};
use crate::challenge::token_of;
use crate::claim::Claim;
use crate::path::decode;
use crate::table::{ANY_HOST, Condition, Filter, PathMatch, Pattern, Route, WeightedBackend};
use crate::template::{Part, Template};

/// The most of an invalid expression's beginning that its closed route matches.
const LITERAL_BYTES_MAX: usize = 256;

/// An Ingress as routes.
#[derive(Debug)]
pub struct Site {
    pub ingress: Arc<Ingress>,
    pub namespace: String,
    /// `NAMESPACE/NAME`.
    pub source: String,
    pub references: References,
    /// What is wrong with the Ingress in itself.
    pub problems: Vec<Problem>,
    pub(super) rules: BTreeMap<String, Vec<Rule>>,
    pub(super) options: Options,
    pub(super) is_closed: bool,
    /// What it has as a Traefik router.
    pub(super) router: Option<RouterMatch>,
}

/// A path of a host.
#[derive(Debug)]
pub(super) struct Rule {
    /// The path as the Ingress has it.
    pub(super) text: String,
    pub(super) path: PathMatch,
    pub(super) target: Target,
    /// Whether it is the default backend, which comes after all others.
    pub(super) is_default: bool,
}

/// Where a rule leads.
#[derive(Debug)]
pub(super) enum Target {
    Service(ServicePort),
    Redirect(u16, Template),
    /// A router without a Service. It refuses the requests that its filters don't redirect.
    Nothing,
    /// The rule cannot be served. It keeps its requests, since other routes may be less protected.
    Closed,
}

impl Site {
    /// Translates an Ingress. `secret` finds a Secret of its namespace by name.
    pub fn read(ingress: &Arc<Ingress>, secret: impl FnOnce(&str) -> Option<Arc<Secret>>) -> Self {
        let namespace = ingress.metadata.namespace.clone().unwrap_or_default();
        let source =
            format!("{namespace}/{}", ingress.metadata.name.as_deref().unwrap_or_default());
        let references = References::of(ingress);
        let secret = auth_secret(ingress).and_then(Result::ok).and_then(secret);
        let mut annotations = Annotations::new(ingress);
        let has_any_host =
            references.hosts.keys().any(|host| host == ANY_HOST || host.starts_with('*'));
        let options = Options::read(&mut annotations, secret.as_deref(), has_any_host);
        let router = RouterMatch::read(&mut annotations);
        annotations.check_others();
        let Annotations { problems, is_closed, .. } = annotations;
        let (ingress, rules) = (ingress.clone(), BTreeMap::new());
        let mut site = Self {
            ingress,
            namespace,
            source,
            references,
            problems,
            rules,
            options,
            is_closed,
            router,
        };
        site.add_rules();
        site
    }

    /// The ports to which its routes lead, and those that their filters ask.
    pub fn backends(&self) -> impl Iterator<Item = &ServicePort> {
        let of_rules = self.rules.values().flatten().filter_map(|rule| match &rule.target {
            Target::Service(port) => Some(port),
            _ => None,
        });
        of_rules.chain(&self.options.services)
    }

    /// The paths of a host as the Ingress has them, `*` for the default backend, with their ports.
    pub fn paths(&self, host: &str) -> impl Iterator<Item = (&str, &ServicePort)> {
        self.rules.get(host).into_iter().flatten().filter_map(|rule| match &rule.target {
            Target::Service(port) => Some((rule.text.as_str(), port)),
            _ => None,
        })
    }

    /// Whether visitors get the maintenance page.
    #[must_use]
    pub fn is_in_maintenance(&self) -> bool {
        self.options.filters.iter().any(|filter| matches!(filter, Filter::Maintenance(_)))
    }

    /// Its claim to one of its hosts.
    pub(super) fn claim(&self, host: &str) -> Claim {
        claim_of(&self.ingress, &self.references, host)
    }

    /// The uid of the object whose routes it replaces, if it was generated for a Traefik router.
    pub(super) fn replaces(&self) -> Option<&str> {
        self.router.as_ref()?;
        let mut owners = self.ingress.metadata.owner_references.iter().flatten();
        owners.find(|owner| owner.controller == Some(true)).map(|owner| owner.uid.as_str())
    }

    /// The priority of one of its rules, on a host that has Traefik routers.
    pub(super) fn priority(&self, host: &str, rule: &Rule) -> i64 {
        match &self.router {
            Some(router) => router.priority,
            // Only a router that isn't published has a lower one.
            None if rule.is_default => i64::MIN + 1,
            None if rule.path.is_of_challenge() => i64::MAX,
            None if rule.text == "/" => default_priority(host, "/"),
            None => match &rule.path {
                PathMatch::Prefix(path) => default_priority(host, path),
                _ => default_priority(host, &rule.text),
            },
        }
    }

    fn add_rules(&mut self) {
        let ingress = self.ingress.clone();
        let Some(spec) = &ingress.spec else { return };
        for rule in spec.rules.iter().flatten() {
            let paths = rule.http.iter().flat_map(|http| &http.paths);
            let rules: Vec<Rule> = paths.map(|path| self.rule(path)).collect();
            self.rules.entry(rule.host.clone().unwrap_or_default()).or_default().extend(rules);
        }
        if has_catch_all(&ingress) {
            self.rules.entry(ANY_HOST.to_owned()).or_default();
        }
        for host in Vec::from_iter(self.rules.keys().cloned()) {
            let root = self.options.app_root.clone().map(|root| Rule {
                text: "/".to_owned(),
                path: PathMatch::Exact("/".to_owned()),
                target: Target::Redirect(302, root),
                is_default: false,
            });
            let default = spec.default_backend.as_ref().map(|backend| self.target(backend));
            self.rules
                .entry(host)
                .or_default()
                .extend(root.into_iter().chain(default.map(last_rule)));
        }
        for (alias, host) in &self.references.aliases {
            let location = vec![Part::Scheme, Part::Text(format!("://{host}")), Part::PathAndQuery];
            self.rules
                .insert(alias.clone(), vec![last_rule(Target::Redirect(308, Template(location)))]);
        }
        self.problems.dedup();
    }

    fn rule(&mut self, rule: &HTTPIngressPath) -> Rule {
        let text = rule.path.clone().filter(|path| !path.is_empty()).unwrap_or("/".to_owned());
        let prefix = |text: &str| PathMatch::Prefix(decode(text.trim_end_matches('/')));
        let mut target = self.target(&rule.backend);
        let path = match rule.path_type.as_str() {
            "Exact" => PathMatch::Exact(decode(&text)),
            // Before 1.18, cert-manager leaves the type of its paths to the controller.
            _ if token_of(&text).is_some() => PathMatch::Exact(text.clone()),
            // It matches every path in either way.
            _ if text == "/" => prefix(&text),
            _ if self.options.has_regex_paths => {
                match Pattern::try_from(format!("(?is)^(?:{text})")) {
                    Ok(pattern) => PathMatch::Regex(pattern),
                    Err(why) => {
                        let problem = format!("the path {text:?} is closed: {why}");
                        self.problems.push(ProblemKind::RouteClosed.with(problem));
                        target = Target::Closed;
                        let wider = Pattern::try_from(format!("(?is)^{}", literal_start(&text)));
                        wider.map_or(PathMatch::Prefix(String::new()), PathMatch::Regex)
                    }
                }
            }
            "Prefix" => prefix(&text),
            _ if self.options.is_nginx || self.router.is_some() => {
                PathMatch::StartsWith(decode(&text))
            }
            // Charts for the controllers of clouds end their paths in `/*`.
            _ => prefix(text.strip_suffix("/*").unwrap_or(&text)),
        };
        Rule { text, path, target, is_default: false }
    }

    fn target(&mut self, backend: &IngressBackend) -> Target {
        let Some(service) = &backend.service else {
            if self.router.is_some() {
                return Target::Nothing;
            }
            let problem = "a backend is closed: it is a resource; name a Service";
            self.problems.push(ProblemKind::RouteClosed.with(problem));
            return Target::Closed;
        };
        let port = service.port.clone().unwrap_or_default();
        let name = port.name.filter(|name| !name.is_empty());
        Target::Service(ServicePort {
            service: (self.namespace.clone(), service.name.clone()),
            port: name.unwrap_or_else(|| port.number.unwrap_or_default().to_string()),
            by_cluster_ip: self.options.by_cluster_ip,
        })
    }

    /// The route of one of its rules. `has_tls` is about the host, whichever Ingress gives it that.
    pub(super) fn route(&self, rule: &Rule, has_tls: bool) -> Route {
        let (options, mut backends) = (&self.options, Vec::new());
        let mut filters = options.client_filters.clone();
        filters.extend(
            options.redirects_to_https.unwrap_or(has_tls).then_some(Filter::RedirectToHttps),
        );
        match &rule.target {
            Target::Service(port) if !self.is_closed => {
                // As in ingress-nginx, a target that is the path itself rewrites nothing.
                let path = if rule.is_default { "/" } else { &rule.text };
                let idle = Filter::Rewrite(Template(vec![Part::Text(path.to_owned())]));
                filters.extend(options.filters.iter().filter(|one| **one != idle).cloned());
                backends.push(WeightedBackend {
                    name: port.to_string(),
                    weight: 1,
                    filters: Vec::new(),
                });
            }
            Target::Redirect(status, location) if !self.is_closed => {
                filters.push(Filter::Redirect { status: *status, location: location.clone() });
            }
            Target::Nothing if !self.is_closed => {
                filters.extend(options.filters.iter().cloned().chain([Filter::Closed]));
            }
            _ => filters = vec![Filter::Closed],
        }
        let (source, path, forwarding) =
            (self.source.clone(), rule.path.clone(), options.forwarding.clone());
        let conditions = self.conditions().to_vec();
        Route { source, listener: None, path, conditions, filters, backends, forwarding }
    }

    /// What a request needs beside its host and path.
    pub(super) fn conditions(&self) -> &[Condition] {
        self.router.as_ref().map(|router| router.conditions.as_slice()).unwrap_or_default()
    }
}

/// The simple beginning of a regular expression, which matches all that the whole does.
fn literal_start(expression: &str) -> &str {
    let depth_at = |end: usize| {
        let before = expression.get(..end).unwrap_or_default();
        before.matches('(').count().saturating_sub(before.matches(')').count())
    };
    if expression.match_indices('|').any(|(index, _)| depth_at(index) == 0) {
        return "";
    }
    let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.".contains(byte);
    let length = expression.bytes().take(LITERAL_BYTES_MAX).take_while(is_literal).count();
    let is_last_optional = expression.as_bytes().get(length).is_some_and(|b| b"?*{".contains(b));
    expression.get(..length.saturating_sub(is_last_optional.into())).unwrap_or_default()
}

/// The rule for all requests that no other has.
fn last_rule(target: Target) -> Rule {
    Rule { text: "*".to_owned(), path: PathMatch::Prefix(String::new()), target, is_default: true }
}

impl Rule {
    /// Orders rules: exact paths, then longer ones before shorter ones, then default backends. Two
    /// rules with the same rank have the same requests.
    pub(super) fn rank(&self) -> (u8, std::cmp::Reverse<usize>, u8, &str) {
        let (class, kind, text) = match &self.path {
            _ if self.is_default => (2, 0, ""),
            PathMatch::Exact(path) => (0, 0, path.as_str()),
            PathMatch::Prefix(path) => (1, 0, path.as_str()),
            PathMatch::StartsWith(path) => (1, 1, path.as_str()),
            PathMatch::Regex(_) => (1, 2, self.text.as_str()),
        };
        (class, std::cmp::Reverse(text.len()), kind, text)
    }
}
