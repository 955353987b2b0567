//! Turns a router, whether from an IngressRoute or from a path of an Ingress, into the routes that
//! become Ingresses. A router that can't be served as written keeps its requests and refuses them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::TypedLocalObjectReference;
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, IngressBackend, IngressServiceBackend, IngressTLS,
};
use pontoon_model::ingress_label::{ROUTES_MAX, Scheme, is_plain_path, quoted};
use pontoon_model::names::{ANNOTATION_CLOSED, ANNOTATION_SHARE_HOSTS};
use pontoon_model::traefik::{ANNOTATION_DEPENDS_ON, ANNOTATION_PREFIX, ANNOTATION_ROUTER, GROUP};
use pontoon_routes::ingress::router::RouterMatch;
use pontoon_routes::table::Condition;
use serde_json::json;

use super::backend::Backend;
use super::lookup::Lookup;
use super::middlewares::{Effects, OwnedEdit};
use crate::label_routes::site::{
    FORCE_SSL_REDIRECT, REWRITE_TARGET, SSL_REDIRECT, SiteOptions, USE_REGEX,
};
use crate::label_routes::traefik::middleware::PathEdit;
use crate::label_routes::traefik::rule::{RuleMatch, RulePath};
use crate::label_routes::traefik::{prefix_pattern, rewrite_target};

const FORWARDED_PREFIX: &str = "nginx.ingress.kubernetes.io/x-forwarded-prefix";
/// The longest reason why a route is closed.
const REASON_BYTES_MAX: usize = 400;

/// A router with everything that it refers to.
pub(super) struct Router {
    /// Identifies it within its source, and in messages.
    pub name: String,
    pub matches: Vec<RuleMatch>,
    pub priority: i64,
    pub exposure: Exposure,
    pub certificate: Certificate,
    pub effects: Result<Effects, String>,
    pub backend: Result<Backend, String>,
    /// Why anything else can't be served.
    pub problem: Option<String>,
}

/// On which ports a router is published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Exposure {
    On(Scheme),
    /// Like any Ingress: HTTP is redirected if the host has a certificate.
    ByHost,
    /// Only on this entry point, which Pontoon doesn't have.
    Elsewhere(String),
}

pub(super) enum Certificate {
    /// That of another route on the host, or the default certificate.
    Shared,
    Automatic,
    Secret(String),
}

/// The contents of one generated Ingress.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// The name of the Ingress has a hash of it.
    pub id: String,
    pub annotations: BTreeMap<String, String>,
    /// By host, which is empty for all hosts.
    pub paths: BTreeMap<String, Vec<HTTPIngressPath>>,
    pub tls: Option<IngressTLS>,
}

/// All that a source asks for.
pub(super) struct Translation {
    pub routes: Vec<Route>,
    /// What has no effect, but doesn't close a route.
    pub notes: BTreeSet<String>,
}

impl Exposure {
    /// k3s has the entry points `web` and `websecure`, and turns TLS on for the second.
    pub(super) fn of(entry_points: &[&str], has_tls: bool, lookup: &mut Lookup<'_>) -> Self {
        let scheme_of = |name: &str| match name {
            "web" | "http" => Some(Scheme::Http),
            "websecure" | "https" => Some(Scheme::Https),
            _ => None,
        };
        let scheme = entry_points.iter().filter_map(|name| scheme_of(name)).reduce(Scheme::and);
        if let Some(other) = entry_points.iter().find(|name| scheme_of(name).is_none()) {
            if scheme.is_none() {
                return Self::Elsewhere((*other).to_owned());
            }
            lookup.note(format!("the entry point {} has no effect", quoted(other)));
        }
        Self::On(if has_tls { Scheme::Https } else { scheme.unwrap_or(Scheme::Both) })
    }

    pub(super) fn may_use_tls(&self) -> bool {
        !matches!(self, Self::On(Scheme::Http) | Self::Elsewhere(_))
    }
}

impl Route {
    /// A route without paths, which only claims these hosts.
    pub(super) fn of_hosts(hosts: impl IntoIterator<Item = String>) -> Self {
        Self {
            paths: hosts.into_iter().map(|host| (host, Vec::new())).collect(),
            ..Self::default()
        }
    }
}

impl Router {
    /// One route for each group of alternatives that need the same annotations.
    pub(super) fn routes(&self, lookup: &mut Lookup<'_>) -> Vec<Route> {
        let used = Vec::from_iter(std::mem::take(&mut lookup.used)).join(",");
        let mut groups: BTreeMap<SiteOptions, BTreeMap<String, Vec<HTTPIngressPath>>> =
            BTreeMap::new();
        for one in self.matches.iter().flat_map(|one| self.split(one)).take(ROUTES_MAX + 1) {
            let mut options = self.options(&one).unwrap_or_else(|why| {
                let why = &why[..why.floor_char_boundary(REASON_BYTES_MAX)];
                SiteOptions::from([(ANNOTATION_CLOSED, format!("{}: {why}", self.name))])
            });
            options.insert(ANNOTATION_ROUTER, json!(self.request_match(&one)).to_string());
            options.extend((!used.is_empty()).then(|| (ANNOTATION_DEPENDS_ON, used.clone())));
            let path = self.path(&one.path, options.contains_key(REWRITE_TARGET));
            let paths = groups.entry(options).or_default().entry(one.host).or_default();
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
        let mut routes = Vec::new();
        for (options, paths) in groups {
            let annotations = options.into_iter().map(|(name, value)| (name.to_owned(), value));
            let tls = self.tls(paths.keys().filter(|host| !host.is_empty()).cloned().collect());
            routes.push(Route {
                id: self.name.clone(),
                annotations: annotations.collect(),
                paths,
                tls,
            });
        }
        routes
    }

    /// An alternative, and one more for each prefix below its path that's stripped first.
    fn split(&self, one: &RuleMatch) -> Vec<RuleMatch> {
        let first_edit = self.effects.as_ref().ok().and_then(|effects| effects.edits.first());
        let mut all = vec![one.clone()];
        if let Some(OwnedEdit::Strip(prefixes)) = first_edit {
            let paths = prefixes.iter().cloned().map(RulePath::Prefix);
            let below = paths.filter(|path| one.path.covers(path) && *path != one.path);
            all.extend(below.map(|path| RuleMatch { path, ..one.clone() }));
        }
        all
    }

    /// The annotations for an alternative, or why it's closed.
    fn options(&self, one: &RuleMatch) -> Result<SiteOptions, String> {
        if let Exposure::Elsewhere(name) = &self.exposure {
            return Err(format!(
                "it isn't published, because Pontoon has no entry point {}; use web or websecure",
                quoted(name)
            ));
        }
        if let Some(why) = one.unsupported.as_ref().or(self.problem.as_ref()) {
            return Err(why.clone());
        }
        let effects = self.effects.as_ref().map_err(String::clone)?;
        let mut options = effects.options.clone();
        options.extend(self.backend.as_ref().map_err(String::clone)?.options.clone());
        options.extend(rewrite(&one.path, &effects.edits)?);
        if effects.redirects_to_https || self.exposure == Exposure::On(Scheme::Https) {
            options.insert(FORCE_SSL_REDIRECT, "true".to_owned());
        } else if self.exposure != Exposure::ByHost {
            options.insert(SSL_REDIRECT, "false".to_owned());
        }
        Ok(options)
    }

    fn request_match(&self, one: &RuleMatch) -> RouterMatch {
        let mut conditions = one.conditions.clone();
        conditions
            .extend((self.exposure == Exposure::On(Scheme::Http)).then_some(Condition::WithoutTls));
        // A router that isn't published only exists to show its problem.
        let is_published = !matches!(self.exposure, Exposure::Elsewhere(_));
        RouterMatch { priority: if is_published { self.priority } else { i64::MIN }, conditions }
    }

    fn path(&self, path: &RulePath, is_rewritten: bool) -> HTTPIngressPath {
        let (path, path_type) = match path {
            RulePath::Exact(path) => (path.clone(), "Exact"),
            RulePath::Prefix(path) if is_rewritten => {
                (prefix_pattern(path), "ImplementationSpecific")
            }
            RulePath::Prefix(path) => (path.clone(), "ImplementationSpecific"),
        };
        let service = self.backend.as_ref().ok().and_then(|backend| backend.service.clone());
        HTTPIngressPath {
            path: Some(path),
            path_type: path_type.to_owned(),
            backend: backend(service),
        }
    }

    fn tls(&self, hosts: Vec<String>) -> Option<IngressTLS> {
        let secret_name = match &self.certificate {
            _ if hosts.is_empty() || matches!(self.exposure, Exposure::Elsewhere(_)) => {
                return None;
            }
            Certificate::Shared => return None,
            Certificate::Automatic => None,
            Certificate::Secret(name) => Some(name.clone()),
        };
        Some(IngressTLS { hosts: Some(hosts), secret_name })
    }
}

/// An Ingress path needs a backend, so one without a Service gets a placeholder.
fn backend(service: Option<IngressServiceBackend>) -> IngressBackend {
    let resource = service.is_none().then(|| TypedLocalObjectReference {
        api_group: Some(GROUP.to_owned()),
        kind: "TraefikService".to_owned(),
        name: "none".to_owned(),
    });
    IngressBackend { service, resource }
}

/// The annotations that change the path.
fn rewrite(path: &RulePath, edits: &[OwnedEdit]) -> Result<SiteOptions, String> {
    let (RulePath::Exact(text) | RulePath::Prefix(text)) = path;
    let mut options = SiteOptions::new();
    if edits.is_empty() {
        return Ok(options);
    }
    if !is_plain_path(text) {
        return Err(format!(
            "the path {} has special characters, and can't be rewritten",
            quoted(text)
        ));
    }
    let mut borrowed = Vec::new();
    for (index, edit) in edits.iter().enumerate() {
        borrowed.push(match edit {
            OwnedEdit::Add(prefix) => PathEdit::Add(prefix.as_str()),
            // The longer prefixes of the first edit have routes of their own.
            OwnedEdit::Strip(prefixes) if index == 0 => {
                let stripped = prefixes.iter().find(|prefix| text.starts_with(prefix.as_str()));
                options.extend(stripped.map(|prefix| (FORWARDED_PREFIX, prefix.clone())));
                PathEdit::Strip(stripped.into_iter().map(String::as_str).collect())
            }
            OwnedEdit::Strip(prefixes) => {
                PathEdit::Strip(prefixes.iter().map(String::as_str).collect())
            }
        });
    }
    options.extend(rewrite_target(path, &borrowed)?.map(|target| (REWRITE_TARGET, target)));
    Ok(options)
}

/// Whether an annotation is for an ingress controller, or decides about a host.
pub(super) fn is_site_option(name: &str) -> bool {
    [ANNOTATION_CLOSED, ANNOTATION_SHARE_HOSTS].contains(&name)
        || name.split_once('/').is_some_and(|(prefix, _)| prefix.contains("ingress"))
}

impl Translation {
    /// Gives the routes the site options of their source, which may restrict access.
    pub(super) fn new(
        mut routes: Vec<Route>,
        of_source: &BTreeMap<String, String>,
        mut notes: BTreeSet<String>,
    ) -> Self {
        let paths: usize = routes.iter().flat_map(|route| route.paths.values()).map(Vec::len).sum();
        if paths > ROUTES_MAX {
            routes = vec![too_many(&routes)];
        }
        let is_carried = |name: &str| {
            is_site_option(name)
                && ![REWRITE_TARGET, USE_REGEX].contains(&name)
                && !name
                    .strip_prefix(ANNOTATION_PREFIX)
                    .is_some_and(|rest| rest.starts_with("router."))
        };
        for route in &mut routes {
            for (name, value) in of_source.iter().filter(|(name, _)| is_carried(name)) {
                let own = route.annotations.entry(name.clone()).or_insert_with(|| value.clone());
                if own == value {
                    continue;
                }
                // Ignoring any other option could leave the site less protected.
                if [SSL_REDIRECT, FORCE_SSL_REDIRECT].contains(&name.as_str()) {
                    notes.insert(format!("the entry points take precedence over {name}"));
                } else {
                    let why = format!("Traefik's configuration also sets {name}; remove one");
                    route.annotations.entry(ANNOTATION_CLOSED.to_owned()).or_insert(why);
                }
            }
        }
        Self { routes, notes }
    }
}

/// Closes the hosts of a source that has too many routes.
fn too_many(routes: &[Route]) -> Route {
    let path = HTTPIngressPath {
        path: Some("/".to_owned()),
        path_type: "Prefix".to_owned(),
        backend: backend(None),
    };
    let hosts = routes.iter().flat_map(|route| route.paths.keys());
    let router = RouterMatch { priority: i64::MAX - 1, conditions: Vec::new() };
    let annotations = [
        (
            ANNOTATION_CLOSED.to_owned(),
            format!("it has over {ROUTES_MAX} routes; split the object"),
        ),
        (ANNOTATION_ROUTER.to_owned(), json!(router).to_string()),
    ];
    let paths = hosts.map(|host| (host.clone(), vec![path.clone()])).collect();
    Route { annotations: annotations.into(), paths, ..Route::default() }
}
