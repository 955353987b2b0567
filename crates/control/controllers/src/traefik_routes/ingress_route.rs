//! Reads the routers of an IngressRoute.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::IngressClass;
use pontoon_cache::Cache;
use pontoon_model::ingress_label::{ROUTES_MAX, quoted};
use pontoon_model::names::{ANNOTATION_INGRESS_CLASS, INGRESS_CONTROLLER};
use pontoon_model::object::Object;
use pontoon_model::traefik::{CLASS, CONTROLLER};
use serde::Deserialize;
use serde_json::Value;

use super::lookup::{Lookup, Reference, is_set, spec_of};
use super::middlewares::{self, Origin};
use super::router::{Certificate, Exposure, Route, Router};
use super::{backend, tls};
use crate::label_routes::traefik::rule;

/// The definition only guarantees the types of `entryPoints`, `match` and `priority`. The other
/// fields are decoded later, so that a mistake in them closes the route.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    entry_points: Vec<String>,
    ingress_class_name: Value,
    routes: Vec<SpecRoute>,
    tls: Value,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SpecRoute {
    #[serde(rename = "match")]
    rule: String,
    priority: i64,
    middlewares: Value,
    services: Value,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SpecTls {
    secret_name: String,
    cert_resolver: String,
    options: Option<Reference>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// The routes of an IngressRoute. With more than one, the first only claims all hosts: editing a
/// rule replaces its Ingress, and that must not give the host to another namespace.
pub(super) fn routes(source: &Object, lookup: &mut Lookup<'_>) -> Vec<Route> {
    let Ok(spec) = Spec::deserialize(spec_of(source)) else {
        lookup.note("the IngressRoute has no effect, because its spec is invalid");
        return Vec::new();
    };
    let annotation = source.meta.annotations.get(ANNOTATION_INGRESS_CLASS).map(String::as_str);
    let class = spec.ingress_class_name.as_str().or(annotation).unwrap_or_default();
    if !is_served_class(lookup.cache, class) {
        lookup.note(format!(
            "the IngressRoute isn't served, because it has the class {}. To publish it on ports 80 \
             and 443, create an IngressClass with that name and the controller {INGRESS_CONTROLLER}",
            quoted(class)
        ));
        return Vec::new();
    }

    let mut routes = Vec::new();
    for route in spec.routes.iter().take(ROUTES_MAX + 1) {
        let router = router(&spec, route, lookup);
        routes.extend(router.routes(lookup));
    }
    if let [only] = &mut routes[..] {
        only.id.clear();
    } else if !routes.is_empty() {
        let hosts = Route::of_hosts(routes.iter().flat_map(|route| route.paths.keys().cloned()));
        routes.insert(0, hosts);
    }
    routes
}

fn is_served_class(cache: &Cache, name: &str) -> bool {
    let class = cache.get::<IngressClass>(None, name);
    match class.and_then(|class| class.spec.as_ref()?.controller.as_deref()) {
        // Only the routes that wait for a new Traefik are translated while it has a class.
        None | Some(CONTROLLER) => ["", CLASS].contains(&name),
        Some(controller) => controller == INGRESS_CONTROLLER,
    }
}

fn router(spec: &Spec, route: &SpecRoute, lookup: &mut Lookup<'_>) -> Router {
    let name = format!("the route {}", quoted(&route.rule));
    let matches = rule::parse_with_conditions(&route.rule);
    if matches.is_empty() {
        lookup.note(format!("{name} matches no request"));
    } else if (route.priority > 0 || is_set(&route.middlewares))
        && matches.iter().any(|one| one.host.is_empty())
    {
        lookup.note(format!(
            "{name} has no Host, so it only gets requests that no route with a Host matches, \
             whatever its priority"
        ));
    }
    let entry_points = Vec::from_iter(spec.entry_points.iter().map(String::as_str));
    let exposure = Exposure::of(&entry_points, !spec.tls.is_null(), lookup);
    let certificate = certificate(&spec.tls, &exposure, lookup);
    let problem =
        certificate.as_ref().err().cloned().or_else(|| unknown_field(spec, route, lookup));

    let references = Option::<Vec<Reference>>::deserialize(&route.middlewares);
    let effects =
        references.map_err(|why| format!("its middlewares are invalid: {why}")).and_then(|all| {
            middlewares::apply(&all.unwrap_or_default(), Origin::CustomResource, &exposure, lookup)
        });
    let priority = match route.priority {
        0 => i64::try_from(route.rule.len()).unwrap_or_default(),
        priority => priority,
    };
    Router {
        name,
        matches,
        priority,
        exposure,
        certificate: certificate.unwrap_or(Certificate::Shared),
        effects,
        backend: backend::of_route(&route.services, lookup),
        problem,
    }
}

fn certificate(
    tls: &Value,
    exposure: &Exposure,
    lookup: &mut Lookup<'_>,
) -> Result<Certificate, String> {
    let tls =
        Option::<SpecTls>::deserialize(tls).map_err(|why| format!("tls is invalid: {why}"))?;
    let tls = tls.unwrap_or_default();
    if exposure.may_use_tls() {
        tls::check_router(tls.options.as_ref(), lookup)?;
    }
    for (name, _) in tls.others.iter().filter(|(_, value)| is_set(value)) {
        match name.as_str() {
            "domains" => lookup
                .note("tls.domains has no effect: certificates are for the hosts in the rules"),
            // Traefik only has the default store.
            "store" => {}
            _ => return Err(format!("the field tls.{} isn't supported", quoted(name))),
        }
    }
    Ok(match (tls.secret_name, tls.cert_resolver) {
        (secret, _) if !secret.is_empty() => Certificate::Secret(secret),
        (_, resolver) if !resolver.is_empty() => Certificate::Automatic,
        _ => Certificate::Shared,
    })
}

/// Such a field may be a misspelled `middlewares`, or restrict access as `parentRefs` does.
fn unknown_field(spec: &Spec, route: &SpecRoute, lookup: &mut Lookup<'_>) -> Option<String> {
    for (name, _) in spec.others.iter().chain(&route.others).filter(|(_, value)| is_set(value)) {
        match name.as_str() {
            "kind" | "syntax" => {}
            "observability" => lookup.note("the field observability has no effect"),
            _ => return Some(format!("the field {} isn't supported; remove it", quoted(name))),
        }
    }
    None
}
