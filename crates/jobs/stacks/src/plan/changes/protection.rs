//! Stops a deployment that would open a new way around a site's password or allowlist. The ways
//! around an existing protection that are already live stay as they are.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::Cache;
use pontoon_controllers::label_routes::{SiteGuard, traefik_guards};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::traefik::ANNOTATION_MIDDLEWARES;
use pontoon_routes::ingress::own::names::{ALLOWLIST, BASIC_AUTH, BASIC_AUTH_SECRET, FORWARD_AUTH};
use pontoon_services::named;
use pontoon_stack_types::StackVersion;
use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::rollback::has_same_source;

use super::databases::{OpenPort, open_ports};
use super::{Specs, Transition, site_name};
use crate::shared::lines::{LINES_MAX, cut};

type Labels = BTreeMap<String, String>;

/// The site options that admit only some clients. On a service, they apply to all of its domains.
const OPTIONS: [&str; 4] = [BASIC_AUTH, BASIC_AUTH_SECRET, FORWARD_AUTH, ALLOWLIST];
/// The annotations that do the same for the routes of one Ingress.
const INGRESS_OPTIONS: [&str; 6] = [
    ANNOTATION_MIDDLEWARES,
    "nginx.ingress.kubernetes.io/auth-type",
    "nginx.ingress.kubernetes.io/auth-url",
    "nginx.ingress.kubernetes.io/auth-tls-secret",
    "nginx.ingress.kubernetes.io/allowlist-source-range",
    "nginx.ingress.kubernetes.io/whitelist-source-range",
];
const INGRESS_REMEDY: &str = "Add the domain to that Ingress instead";
const TRAEFIK_REMEDY: &str = "Put the domain in the Traefik labels instead, which Pontoon serves \
    after `pontoon settings set ingress-traefik-labels=true`";
const PORT_REMEDY: &str = "Remove the port, or publish it on 127.0.0.1 only";

pub(super) fn bypasses(
    transition: &Transition<'_>,
    before: &Specs<'_>,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    // Starting a stopped stack, or repairing drift, brings back services that `before` lacks.
    if transition.old.is_some_and(|old| has_same_services(old, transition.new)) {
        return Vec::new();
    }

    let (desired, mut changes) = (transition.desired, Vec::new());
    let namespace = &desired.name.namespace;
    let all_labels = Vec::from_iter(desired.services.iter().map(|it| labels_of(&it.spec)));
    let old_labels = Vec::from_iter(before.values().map(|old| labels_of(old)));
    for (service, labels) in desired.services.iter().zip(&all_labels) {
        let spec = &service.spec;
        let mut guards = traefik_guards(labels, &all_labels, namespace, cache);
        let remedy = if guards.is_empty() { INGRESS_REMEDY } else { TRAEFIK_REMEDY };
        guards.extend(ingress_guard(spec, namespace, cache));
        match own_option(spec, namespace, cache) {
            Some(option) => guards.extend(own_guards(spec, option)),
            None => {
                changes.extend(guards.first().and_then(|it| new_domain(spec, it, remedy, before)));
            }
        }
        // A port is no exception to a protection that is newer than it.
        let old = before.get(spec.name.as_str()).copied();
        let old = old.filter(|old| is_guarded(old, &old_labels, namespace, cache));
        changes.extend(guards.iter().find_map(|guard| new_port(spec, guard, old)));
    }
    changes.sort_by_key(|change| !change.is_conflict);
    changes.truncate(LINES_MAX);
    changes
}

/// `all_labels` are those of the stack's services, which may define its Traefik middlewares.
fn is_guarded(spec: &AppService, all_labels: &[Labels], namespace: &str, cache: &Cache) -> bool {
    own_option(spec, namespace, cache).is_some()
        || ingress_guard(spec, namespace, cache).is_some()
        || !traefik_guards(&labels_of(spec), all_labels, namespace, cache).is_empty()
}

fn has_same_services(old: &StackVersion, new: &StackVersion) -> bool {
    has_same_source(old, new)
        && (&old.domains, &old.app, &old.variables) == (&new.domains, &new.app, &new.variables)
}

/// Traefik reads the labels of a service in Swarm, and those of its containers elsewhere.
fn labels_of(spec: &AppService) -> Labels {
    let all = spec.configs().flat_map(|container| &container.labels).chain(&spec.labels);
    all.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn option_in(labels: &Labels) -> Option<&'static str> {
    OPTIONS.into_iter().find(|option| labels.contains_key(*option))
}

/// An option in the service's labels, or one that `kubectl annotate` has put on its workload.
fn own_option(spec: &AppService, namespace: &str, cache: &Cache) -> Option<&'static str> {
    option_in(&spec.labels)
        .or_else(|| option_in(&named(cache, namespace, &spec.name)?.workload.meta().annotations))
}

fn own_guards(spec: &AppService, option: &str) -> Vec<SiteGuard> {
    let mut ports = Vec::from_iter(spec.routes.iter().map(|route| Some(route.port)));
    if ports.is_empty() {
        // Its sites come from Traefik's labels.
        ports.push(None);
    }
    ports.into_iter().map(|port| SiteGuard { description: option.to_owned(), port }).collect()
}

/// An Ingress that a user has written for the service, if that restricts access.
fn ingress_guard(spec: &AppService, namespace: &str, cache: &Cache) -> Option<SiteGuard> {
    let own_name = object_name(&spec.name);
    let is_own_service = |name: &str| {
        let service = cache.get::<Service>(Some(namespace), name);
        let selector = service.and_then(|service| service.spec.as_ref()?.selector.as_ref());
        name == own_name || selector.and_then(|it| it.get(LABEL_DOCKER_SERVICE)) == Some(&own_name)
    };
    let is_guard = |ingress: &Ingress| {
        let mut annotations = ingress.metadata.annotations.iter().flat_map(BTreeMap::keys);
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let paths = rules.flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths));
        let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend);
        let backends = paths.map(|path| &path.backend).chain(default);
        // The Ingresses of labels belong to their workload.
        ingress.metadata.owner_references.as_ref().is_none_or(Vec::is_empty)
            && annotations.any(|it| OPTIONS.iter().chain(&INGRESS_OPTIONS).any(|name| it == name))
            && backends.flat_map(|it| &it.service).any(|service| is_own_service(&service.name))
    };

    let ingress = cache.list::<Ingress>(Some(namespace)).find(|ingress| is_guard(ingress))?;
    let description = format!("the Ingress {}", ingress.metadata.name.as_deref()?);
    Some(SiteGuard { description, port: None })
}

/// The guard doesn't apply to the service's own domains, and the service has no option that does.
fn new_domain(
    spec: &AppService,
    guard: &SiteGuard,
    remedy: &str,
    before: &Specs<'_>,
) -> Option<DestructiveChange> {
    let old = before.get(spec.name.as_str()).filter(|old| option_in(&old.labels).is_none());
    let open = Vec::from_iter(old.iter().flat_map(|old| old.routes.iter()).map(site_name));
    let route = spec.routes.iter().find(|route| !open.contains(&site_name(route)))?;

    let message = format!(
        "{} would serve {} to everyone, because {} doesn't apply to that domain. {remedy}. Or \
         protect all of the service's domains with {BASIC_AUTH}, {FORWARD_AUTH} or {ALLOWLIST} in \
         `deploy.labels`",
        site_name(route),
        cut(&spec.name),
        guard.description
    );
    Some(DestructiveChange::conflict(format!("domain={}", route.host), message))
}

/// If the guard doesn't say which port it protects, the new port may have another protocol, such as
/// SSH. Only then can the user accept it.
fn new_port(
    spec: &AppService,
    guard: &SiteGuard,
    old: Option<&AppService>,
) -> Option<DestructiveChange> {
    if old.is_some_and(AppService::uses_host_network) {
        return None;
    }
    let is_live = |port: &OpenPort| {
        let is_same = |other: OpenPort| {
            other.target == port.target
                && (port.published == 0 || other.published == port.published)
        };
        old.is_some_and(|old| open_ports(old).any(is_same))
    };
    let mut guarded = open_ports(spec).filter(|port| guard.port.is_none_or(|it| it == port.target));
    let (place, remedy) = match guarded.find(|port| !is_live(port)) {
        Some(OpenPort { published: 0, .. }) => ("a published port".to_owned(), PORT_REMEDY),
        Some(port) => (format!("port {}", port.published), PORT_REMEDY),
        None if spec.uses_host_network() => {
            ("its node's network".to_owned(), "Remove `network_mode: host`")
        }
        None => return None,
    };

    let service = cut(&spec.name);
    let message = format!(
        "other machines could reach {service} on {place} without passing {}, which protects its \
         site. {remedy}",
        guard.description
    );
    let id = format!("protection={service}");
    Some(match guard.port {
        Some(_) => DestructiveChange::conflict(id, message),
        None => DestructiveChange::new(id, message),
    })
}

#[cfg(test)]
mod tests {
    use pontoon_compose::{DeploymentInputs, DesiredStack};
    use pontoon_model::resource::INGRESSES;
    use pontoon_model::stack::StackName;
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, desired, insert};

    const TRAEFIK: &str = "labels: [traefik.http.routers.a.middlewares=staff, \
        traefik.http.middlewares.staff.basicauth.users=ann, \
        traefik.http.services.a.loadbalancer.server.port=80]";
    const OWN: &str = "deploy: {labels: [ingress.pontoon.io/allowlist=10.0.0.0/8]}";
    const SITE: &str = "x-ports: ['a.test:80']";

    fn version(fields: &[&str]) -> StackVersion {
        let file =
            format!("services: {{web: {{{}}}}}", [&["image: a"], fields].concat().join(", "));
        StackVersion { files: [("compose.yaml".to_owned(), file)].into(), ..Default::default() }
    }

    fn objects(version: &StackVersion) -> DesiredStack {
        let inputs = DeploymentInputs::default();
        DesiredStack::of(&StackName::new("default", "shop"), version, &inputs).unwrap()
    }

    /// The IDs of the destructive changes. A conflict has a mark.
    fn stops_in(cache: &Cache, old: Option<&StackVersion>, new: &StackVersion) -> String {
        let desired = &objects(new);
        let plan = Transition { old, new, desired, history: &[], is_rollback: false }.plan(cache);
        let id = |it: &DestructiveChange| it.id.clone() + if it.is_conflict { "!" } else { "" };
        Vec::from_iter(plan.destructive_changes.iter().map(id)).join(" ")
    }

    fn stops(old: &[&str], new: &[&str]) -> String {
        let old = version(old);
        stops_in(&cache_with(&[&objects(&old)]), Some(&old), &version(new))
    }

    #[test]
    fn a_new_domain_needs_protection_that_applies_to_it() {
        let two_sites = "x-ports: ['a.test:80', 'b.test:80']";
        assert_eq!(stops_in(&cache_with(&[]), None, &version(&[TRAEFIK, SITE])), "domain=a.test!");
        assert_eq!(stops(&[TRAEFIK], &[TRAEFIK, SITE]), "domain=a.test!");
        assert_eq!(stops(&[TRAEFIK, SITE], &[TRAEFIK, two_sites]), "domain=b.test!");
        assert_eq!(stops(&[OWN, SITE], &[TRAEFIK, SITE]), "domain=a.test!");

        assert_eq!(stops(&[], &[SITE]), "");
        assert_eq!(stops(&[TRAEFIK], &[TRAEFIK, OWN, SITE]), "");
        assert_eq!(stops(&[OWN, SITE], &[OWN, two_sites]), "");
    }

    #[test]
    fn a_new_public_port_must_not_lead_to_a_protected_site() {
        for protection in [&[TRAEFIK][..], &[OWN, SITE]] {
            for (field, expected) in [
                ("ports: ['8080:80']", "protection=shop_web!"),
                ("ports: ['80']", "protection=shop_web!"),
                ("ports: ['192.0.2.1:8080:80']", "protection=shop_web!"),
                ("ports: [{target: 80, published: 8080, mode: host}]", "protection=shop_web!"),
                ("network_mode: host", "protection=shop_web!"),
                ("ports: ['127.0.0.1:8080:80']", ""),
                ("ports: ['2222:22']", ""),
            ] {
                assert_eq!(
                    stops(protection, &[protection, &[field]].concat()),
                    expected,
                    "{field}"
                );
            }
        }
        let port = "ports: ['8080:80']";
        assert_eq!(stops(&[SITE], &[SITE, port]), "");
        assert_eq!(stops(&[SITE, port], &[OWN, SITE, port]), "protection=shop_web!");
    }

    #[test]
    fn what_is_live_stays_deployable() {
        for ports in ["ports: ['8080:80']", "ports: [{target: 80, mode: host}]"] {
            assert_eq!(stops(&[TRAEFIK, SITE, ports], &[TRAEFIK, SITE, ports, "scale: 2"]), "");
        }

        let removed_by_stop = version(&[TRAEFIK, SITE, "ports: ['8080:80']"]);
        let stopped = StackVersion { stopped: true, ..removed_by_stop.clone() };
        assert_eq!(stops_in(&cache_with(&[]), Some(&stopped), &removed_by_stop), "");
    }

    #[test]
    fn another_stack_may_define_the_middleware() {
        let new = version(&["labels: [traefik.http.routers.a.middlewares=shared]", SITE]);
        for (option, expected) in [("compress=true", ""), ("digestauth.users=a", "domain=a.test!")]
        {
            let labels = format!("[traefik.http.middlewares.shared.{option}]");
            let file = format!("services: {{edge: {{image: a, labels: {labels}}}}}");
            let cache = cache_with(&[&desired("default", "proxy", &file)]);
            assert_eq!(stops_in(&cache, None, &new), expected, "{option}");
        }
    }

    #[test]
    fn a_users_ingress_protects_its_backend() {
        let new = version(&[SITE, "ports: ['8080:80']"]);
        for (backend, annotation, expected) in [
            ("shop_web", BASIC_AUTH_SECRET, "domain=a.test! protection=shop_web"),
            ("shop_web", "ingress.pontoon.io/hsts", ""),
            ("blog_web", BASIC_AUTH_SECRET, ""),
        ] {
            let service = json!({"name": object_name(backend), "port": {"number": 80}});
            let ingress = json!({
                "metadata": {"namespace": "default", "name": "a", "annotations": {annotation: "a"}},
                "spec": {"defaultBackend": {"service": service}},
            });
            let mut cache = cache_with(&[]);
            insert(&mut cache, INGRESSES, ingress);
            assert_eq!(stops_in(&cache, None, &new), expected, "{backend} {annotation}");
        }
    }
}
