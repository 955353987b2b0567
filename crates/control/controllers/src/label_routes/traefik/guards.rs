//! Finds what keeps clients out in Traefik's labels. Anything that isn't known to be harmless
//! counts, because a middleware from Traefik's own files may well be a password.

use std::collections::BTreeSet;

use pontoon_model::ingress_label::{port_number, quoted};

use super::middleware::{LIST_MAX, Options, is_false, list, local_name};
use super::router::{DOKPLOY_REDIRECT, TraefikLabels};
use crate::label_routes::Labels;

/// The kinds of middlewares that treat all clients alike.
const HARMLESS: [&str; 18] = [
    "addprefix",
    "buffering",
    "circuitbreaker",
    "compress",
    "contenttype",
    "encodedcharacters",
    "errors",
    "grpcweb",
    "headers",
    "inflightreq",
    "ratelimit",
    "redirectregex",
    "redirectscheme",
    "replacepath",
    "replacepathregex",
    "retry",
    "stripprefix",
    "stripprefixregex",
];
/// The labels with which Traefik 1 restricts access.
const FRONTEND_GUARDS: [&str; 2] = [".frontend.auth", ".frontend.whitelist"];

/// A password, an allowlist or the like in front of a service.
#[derive(Debug, PartialEq, Eq)]
pub struct SiteGuard {
    /// Such as `Traefik's middleware "staff"`.
    pub description: String,
    /// The container port behind it. `None` if that isn't known.
    pub port: Option<u16>,
}

pub(in crate::label_routes) fn guards(all: &Labels) -> Vec<SiteGuard> {
    if all.get("traefik.enable").is_some_and(|value| is_false(value.trim())) {
        return Vec::new();
    }
    let labels = TraefikLabels::new(all, &mut Vec::new());
    let mut guards = Vec::new();
    for (name, router) in &labels.routers {
        // Traefik's own dashboard is on none of its container's ports.
        if router.get("service").is_some_and(|service| service.ends_with("@internal")) {
            continue;
        }
        let description = guard_of(name, router, &labels);
        let port = port_of(router, &labels);
        guards.extend(description.map(|description| SiteGuard { description, port }));
    }

    let of_frontend = all.keys().find(|label| {
        let label = label.to_ascii_lowercase();
        label.starts_with(super::PREFIX) && FRONTEND_GUARDS.iter().any(|it| label.contains(it))
    });
    guards.extend(of_frontend.map(|label| SiteGuard {
        description: format!("the label {}", quoted(label)),
        port: all.get("traefik.port").and_then(|port| port_number(port.trim())),
    }));
    guards
}

fn guard_of(name: &str, router: &Options<'_>, labels: &TraefikLabels<'_>) -> Option<String> {
    let mut pending = list(router.get("middlewares").copied().unwrap_or_default());
    let mut seen = BTreeSet::new();
    while let Some(middleware) = pending.pop() {
        if middleware == DOKPLOY_REDIRECT || !seen.insert(middleware) {
            continue;
        }
        let options = labels.middlewares.get(local_name(middleware));
        let is_harmless = |option: &String| {
            let kind = option.split('.').next().unwrap_or_default();
            kind == "chain" || HARMLESS.contains(&kind)
        };
        let Some(options) =
            options.filter(|it| seen.len() <= LIST_MAX && it.keys().all(is_harmless))
        else {
            return Some(format!("Traefik's middleware {}", quoted(middleware)));
        };
        pending.extend(list(options.get("chain.middlewares").copied().unwrap_or_default()));
    }

    // TLS options can require client certificates.
    let checks_client = router.contains_key("tls.options")
        || router.get("rule").is_some_and(|rule| rule.to_ascii_lowercase().contains("clientip("));
    checks_client.then(|| format!("Traefik's router {}", quoted(name)))
}

fn port_of(router: &Options<'_>, labels: &TraefikLabels<'_>) -> Option<u16> {
    let service = match router.get("service") {
        Some(name) => labels.services.get(local_name(name)),
        None => labels.services.values().next().filter(|_| labels.services.len() == 1),
    };
    port_number(service?.get("loadbalancer.server.port")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The labels are `NAME=VALUE` words, without `traefik.http.`.
    fn found(words: &str) -> String {
        let label = |word: &str| {
            let (name, value) = word.split_once('=').unwrap();
            let prefix = if name.contains("traefik.") { "" } else { "traefik.http." };
            (format!("{prefix}{name}"), value.to_owned())
        };
        let guards = guards(&words.split_whitespace().map(label).collect());
        let text = |guard: &SiteGuard| format!("{} {:?}", guard.description, guard.port);
        Vec::from_iter(guards.iter().map(text)).join("; ")
    }

    #[test]
    fn what_may_keep_clients_out_is_a_guard() {
        let middleware = "Traefik's middleware \"m\" None";
        for (labels, expected) in [
            ("routers.a.middlewares=m middlewares.m.basicAuth.users=x", middleware),
            ("routers.a.middlewares=m middlewares.m.ipallowlist.sourcerange=x", middleware),
            ("routers.a.middlewares=m middlewares.m.plugin.geoblock.allow=x", middleware),
            ("routers.a.middlewares=c middlewares.c.chain.middlewares=c,m", middleware),
            ("routers.a.middlewares=sso@file", "Traefik's middleware \"sso@file\" None"),
            ("routers.a.rule=Host(`a`)&&ClientIP(`10.0.0.0/8`)", "Traefik's router \"a\" None"),
            (
                "routers.a.tls.options=mtls services.s.loadbalancer.server.port=80",
                "Traefik's router \"a\" Some(80)",
            ),
            (
                "traefik.frontend.auth.basic=x traefik.port=81",
                "the label \"traefik.frontend.auth.basic\" Some(81)",
            ),
        ] {
            assert_eq!(found(labels), expected, "{labels}");
        }
    }

    #[test]
    fn other_labels_are_not() {
        for labels in [
            "routers.a.rule=Host(`a`)",
            "routers.a.middlewares=m@docker,redirect-to-https@file middlewares.m.compress=true",
            "routers.a.rule=Host(`auth`) middlewares.for-others.forwardauth.address=x",
            "routers.a.middlewares=m routers.a.service=api@internal",
            "routers.a.middlewares=m traefik.enable=false",
        ] {
            assert_eq!(found(labels), "", "{labels}");
        }
    }
}
