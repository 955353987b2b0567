//! Reads an Ingress as Traefik does: each path is a router, and annotations on the Ingress and its
//! Services configure it. An Ingress that needs none of this has no routers, and is served as it is.

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use pontoon_model::ingress_label::{ROUTES_MAX, quoted};
use pontoon_model::traefik::ANNOTATION_PREFIX;
use pontoon_routes::ingress::References;
use pontoon_routes::ingress::router::default_priority;

use super::lookup::{Lookup, Reference};
use super::middlewares::{self, Origin};
use super::router::{Certificate, Exposure, Route, Router};
use super::{backend, tls};
use crate::entry_points::EntryPoints;
use crate::ingress::names_secret;
use crate::label_routes::site::{REWRITE_TARGET, USE_REGEX};
use crate::label_routes::traefik::middleware::{is_false, list};
use crate::label_routes::traefik::rule::{RuleMatch, RulePath};

/// The annotations of an Ingress that Traefik reads.
#[derive(Default)]
struct RouterOptions<'i> {
    /// Whether it has any annotation that makes Traefik and the proxy disagree.
    is_used: bool,
    entry_points: Vec<&'i str>,
    middlewares: Vec<Reference>,
    priority: Option<i64>,
    has_exact_paths: bool,
    has_tls: bool,
    has_resolver: bool,
    tls_options: Option<Reference>,
    problem: Option<String>,
}

impl<'i> RouterOptions<'i> {
    fn read(ingress: &'i Ingress, lookup: &mut Lookup<'_>) -> Self {
        let mut options = Self::default();
        for (key, value) in ingress.metadata.annotations.iter().flatten() {
            let name = key.strip_prefix(ANNOTATION_PREFIX).map(str::to_ascii_lowercase);
            if name.is_none() && ![REWRITE_TARGET, USE_REGEX].contains(&key.as_str()) {
                continue;
            }
            options.is_used = true;
            match name.as_deref().and_then(|name| name.strip_prefix("router.")) {
                Some(name) => options.add(name, value.trim(), lookup),
                None => lookup
                    .note(format!("{} has no effect on an Ingress, as in Traefik", quoted(key))),
            }
        }
        options
    }

    fn add(&mut self, name: &str, value: &'i str, lookup: &mut Lookup<'_>) {
        self.has_tls |= name.starts_with("tls.");
        match name {
            "entrypoints" => self.entry_points = list(value),
            "middlewares" => {
                self.middlewares = list(value).into_iter().map(Reference::named).collect()
            }
            "priority" if value.parse::<i64>().is_ok() => {
                self.priority = value.parse().ok().filter(|priority| *priority != 0);
            }
            "pathmatcher" if ["Path", "PathPrefix"].contains(&value) => {
                self.has_exact_paths = value == "Path";
            }
            "rulesyntax" => {}
            "tls" => self.has_tls |= !is_false(value),
            "tls.certresolver" => self.has_resolver = !value.is_empty(),
            "tls.options" => self.tls_options = Some(Reference::named(value)),
            _ if name.starts_with("tls.domains") || name.starts_with("observability.") => {
                lookup.note(format!("the router option {} has no effect", quoted(name)));
            }
            _ => {
                let (name, value) = (quoted(name), quoted(value));
                self.problem =
                    Some(format!("the router option {name} with {value} isn't supported"));
            }
        }
    }
}

/// A path of the Ingress, or its default backend.
struct Path<'i> {
    host: &'i str,
    path: RulePath,
    backend: &'i IngressBackend,
    priority: i64,
}

pub(super) fn routes(ingress: &Ingress, lookup: &mut Lookup<'_>) -> Vec<Route> {
    let options = RouterOptions::read(ingress, lookup);
    let references = References::of(ingress);
    let has_default_certificate = tls::has_default_certificate(lookup.cache);
    let mut routes = Vec::new();
    let mut is_needed =
        options.is_used || !lookup.entry_points.as_ref().is_ok_and(EntryPoints::is_empty);
    for path in paths(ingress, &options).into_iter().take(ROUTES_MAX + 1) {
        let of_host = references.hosts.get(path.host).and_then(Option::as_ref);
        let lacks_secret = of_host.is_some_and(|tls| {
            tls.is_managed && !tls.secret.as_ref().is_some_and(|name| names_secret(ingress, name))
        });
        let is_automatic = match lacks_secret {
            true => options.has_resolver || !has_default_certificate,
            false => options.has_resolver && of_host.is_none(),
        };
        let certificate = if is_automatic { Certificate::Automatic } else { Certificate::Shared };
        let router = router(path, &options, certificate, lookup);
        is_needed |= (lacks_secret && !is_automatic)
            || router.problem.is_some()
            || !router.backend.as_ref().is_ok_and(|backend| backend.options.is_empty());
        routes.extend(router.routes(lookup));
    }
    if is_needed { routes } else { Vec::new() }
}

fn paths<'i>(ingress: &'i Ingress, options: &RouterOptions<'_>) -> Vec<Path<'i>> {
    let Some(spec) = &ingress.spec else { return Vec::new() };
    let mut all = Vec::new();
    for rule in spec.rules.iter().flatten() {
        let host = rule.host.as_deref().unwrap_or_default();
        for one in rule.http.iter().flat_map(|http| &http.paths) {
            let text = one.path.clone().filter(|path| !path.is_empty()).unwrap_or("/".to_owned());
            let priority = options.priority.unwrap_or_else(|| default_priority(host, &text));
            let path = match one.path_type.as_str() {
                "Exact" => RulePath::Exact(text),
                "ImplementationSpecific" if options.has_exact_paths => RulePath::Exact(text),
                _ => RulePath::Prefix(text),
            };
            all.push(Path { host, path, backend: &one.backend, priority });
        }
    }
    all.extend(spec.default_backend.as_ref().map(|backend| Path {
        host: "",
        path: RulePath::Prefix("/".to_owned()),
        backend,
        priority: i64::MIN + 1,
    }));
    all
}

fn router(
    path: Path<'_>,
    options: &RouterOptions<'_>,
    certificate: Certificate,
    lookup: &mut Lookup<'_>,
) -> Router {
    let exposure = match options.entry_points.is_empty() && !options.has_tls {
        true => Exposure::ByHost,
        false => Exposure::of(&options.entry_points, options.has_tls, lookup),
    };
    let mut problem = options.problem.clone();
    if problem.is_none() && exposure.may_use_tls() {
        problem = tls::check_router(options.tls_options.as_ref(), lookup).err();
    }
    let backend = match &path.backend.service {
        Some(service) => backend::of_ingress(service, lookup),
        None => Err("its backend is a resource; name a Service".to_owned()),
    };
    let effects = middlewares::apply(&options.middlewares, Origin::Annotation, &exposure, lookup);
    let (RulePath::Exact(text) | RulePath::Prefix(text)) = &path.path;
    let name = format!("the route {}", quoted(&format!("{}{text}", path.host)));
    Router {
        name,
        matches: vec![RuleMatch {
            host: path.host.to_owned(),
            path: path.path,
            ..RuleMatch::all()
        }],
        priority: path.priority,
        exposure,
        certificate,
        effects,
        backend,
        problem,
    }
}
