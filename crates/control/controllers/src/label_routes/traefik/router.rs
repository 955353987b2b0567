//! Reads Traefik's labels into routers, each with what its service and middlewares do.

use std::collections::BTreeMap;

use pontoon_model::ingress_label::{Scheme, port_number, quoted};

use super::PREFIX;
use super::middleware::{
    self, LIST_MAX, Options, PathEdit, is_false, is_skipped, is_true, list, local_name,
};
use super::rule::{self, RuleMatch};
use crate::label_routes::Labels;
use crate::label_routes::site::{AFFINITY, BACKEND_PROTOCOL, COOKIE_NAME, SiteOptions, restricts};

/// The middleware in Dokploy's own configuration file.
pub(in crate::label_routes) const DOKPLOY_REDIRECT: &str = "redirect-to-https@file";

/// The labels of a Docker service, by section and name.
#[derive(Default)]
pub(super) struct TraefikLabels<'l> {
    pub routers: BTreeMap<&'l str, Options<'l>>,
    pub services: BTreeMap<&'l str, Options<'l>>,
    pub middlewares: BTreeMap<&'l str, Options<'l>>,
}

/// A router with its service and middlewares.
pub(super) struct Router<'l> {
    pub name: &'l str,
    pub matches: Vec<RuleMatch>,
    pub scheme: Scheme,
    pub port: u16,
    pub options: SiteOptions,
    pub edits: Vec<PathEdit<'l>>,
    /// Whether a middleware redirects to HTTPS.
    pub redirects: bool,
    pub has_priority: bool,
    /// Why a middleware cannot be served.
    pub bad_middleware: Option<String>,
    /// Why anything else cannot.
    pub problem: Option<String>,
}

impl<'l> TraefikLabels<'l> {
    /// Sorts the labels. Those that are not served and restrict nothing are added to `problems`.
    pub(super) fn new(labels: &'l Labels, problems: &mut Vec<String>) -> Self {
        let mut all = Self::default();
        for (label, value) in labels {
            let Some(path) = label.strip_prefix(PREFIX) else { continue };
            let parts: Vec<&str> = path.splitn(4, '.').collect();
            let is_ignored = match *parts.as_slice() {
                [protocol, section, name, option] if protocol.eq_ignore_ascii_case("http") => {
                    !all.add(&section.to_ascii_lowercase(), name, option, value.trim())
                }
                // The others choose the network or the instance of Traefik.
                _ => matches!(parts.first(), Some(&("tcp" | "udp" | "frontend"))),
            };
            if is_ignored {
                problems.push(format!("the label {} has no effect", quoted(label)));
            }
        }
        all
    }

    /// Returns false if the option has no effect.
    fn add(&mut self, section: &str, name: &'l str, option: &str, value: &'l str) -> bool {
        let option = option.to_ascii_lowercase();
        let (all, is_served) = match section {
            "routers" if option.starts_with("observability.") => return false,
            "routers" => (&mut self.routers, !option.starts_with("tls.domains")),
            "middlewares" => (&mut self.middlewares, !is_skipped(&option)),
            "services" => {
                let is_served = match option.strip_prefix("loadbalancer.").unwrap_or_default() {
                    "server.port" | "server.scheme" | "sticky.cookie" | "sticky.cookie.name" => {
                        true
                    }
                    "passhostheader" => is_true(value),
                    _ => false,
                };
                (&mut self.services, is_served)
            }
            _ => return false,
        };
        all.entry(name).or_default().insert(option, value);
        is_served
    }

    /// The router with these options.
    pub(super) fn router(&self, name: &'l str, options: &Options<'l>) -> Router<'l> {
        let mut router = Router {
            name,
            matches: options.get("rule").map(|rule| rule::parse(rule)).unwrap_or_default(),
            scheme: Scheme::Https,
            // That of a closed route does not matter.
            port: 80,
            options: SiteOptions::new(),
            edits: Vec::new(),
            redirects: false,
            has_priority: options.contains_key("priority"),
            bad_middleware: None,
            problem: None,
        };
        let middlewares = list(options.get("middlewares").copied().unwrap_or_default());
        router.bad_middleware = self.apply(middlewares, &mut router).err();
        let served = read_scheme(options, &mut router)
            .and_then(|()| check_options(options))
            .and_then(|()| self.read_service(options.get("service").copied(), &mut router));
        router.problem = served.err();
        router
    }

    fn read_service(&self, name: Option<&str>, router: &mut Router<'_>) -> Result<(), String> {
        let service = match name {
            Some(name) => self.services.get(local_name(name)),
            None if self.services.len() > 1 => return Err("it must name its service".to_owned()),
            None => self.services.values().next(),
        };
        let option = |name: &str| service?.get(&format!("loadbalancer.{name}")).copied();
        router.port = option("server.port").and_then(port_number).ok_or_else(|| {
            let service = quoted(name.unwrap_or(router.name));
            format!("the service {service} has no label with a valid loadbalancer.server.port")
        })?;
        let protocol = match option("server.scheme").unwrap_or("http") {
            "http" => None,
            "https" => Some("HTTPS"),
            "h2c" => Some("GRPC"),
            other => return Err(format!("the scheme {} is not supported", quoted(other))),
        };
        router.options.extend(protocol.map(|protocol| (BACKEND_PROTOCOL, protocol.to_owned())));
        let mut names = service.into_iter().flat_map(BTreeMap::keys);
        if option("sticky.cookie").is_some_and(is_true)
            || names.any(|name| name.starts_with("loadbalancer.sticky.cookie."))
        {
            router.options.insert(AFFINITY, "cookie".to_owned());
            let name = option("sticky.cookie.name");
            router.options.extend(name.map(|name| (COOKIE_NAME, name.to_owned())));
        }
        Ok(())
    }

    /// Adds what the middlewares do to a router, with those of chains in their place.
    fn apply(&self, mut names: Vec<&'l str>, router: &mut Router<'l>) -> Result<(), String> {
        names.reverse();
        for _ in 0..LIST_MAX {
            let Some(name) = names.pop() else { break };
            if name == DOKPLOY_REDIRECT {
                router.redirects = true;
                continue;
            }
            let wrong = |why: String| format!("the middleware {} {why}", quoted(name));
            let options = self.middlewares.get(local_name(name));
            let options =
                options.ok_or_else(|| wrong("has no single definition in labels".into()))?;

            let effect = middleware::translate(options).map_err(wrong)?;
            middleware::join(&mut router.options, effect.options).map_err(wrong)?;
            router.edits.extend(effect.edit);
            router.redirects |= effect.redirects_to_https;
            names.extend(effect.members.into_iter().rev());
        }
        names.is_empty().then_some(()).ok_or(format!("it has more than {LIST_MAX} middlewares"))
    }
}

/// Reads the entry points and `tls`. Traefik's own configuration usually turns TLS on for the
/// secure entry point.
fn read_scheme(options: &Options<'_>, router: &mut Router<'_>) -> Result<(), String> {
    let mut scheme: Option<Scheme> = None;
    for name in list(options.get("entrypoints").copied().unwrap_or_default()) {
        let of_name = match name {
            "web" | "http" => Scheme::Http,
            "websecure" | "https" => Scheme::Https,
            _ => {
                let known = "web, websecure, http and https";
                return Err(format!("the entry point {} is none of {known}", quoted(name)));
            }
        };
        scheme = Some(scheme.map_or(of_name, |scheme| scheme.and(of_name)));
    }
    let has_tls = options.get("tls").is_some_and(|value| !is_false(value))
        || options.keys().any(|option| option.starts_with("tls."));
    router.scheme = match scheme {
        _ if has_tls => Scheme::Https,
        None | Some(Scheme::Both) if router.redirects => Scheme::Https,
        // Such a router is on all entry points, so it also guards the routes for HTTPS.
        None if router.bad_middleware.is_some() || restricts(&router.options) => Scheme::Both,
        scheme => scheme.unwrap_or(Scheme::Http),
    };
    Ok(())
}

/// Refuses further options of a router. Those such as `tls.options` may restrict access.
fn check_options(options: &Options<'_>) -> Result<(), String> {
    let known =
        ["entrypoints", "middlewares", "rule", "rulesyntax", "service", "tls", "tls.certresolver"];
    let is_known = |name: &str| known.contains(&name) || name.starts_with("tls.domains");
    match options.keys().find(|name| !is_known(name)) {
        Some(name) => Err(format!("the option {} is not supported", quoted(name))),
        None => Ok(()),
    }
}
