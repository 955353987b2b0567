//! Tells the author of a Traefik object what won't work, at the time of the write.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::Cache;
use pontoon_model::object::Object;
use pontoon_model::resource::INGRESSES;
use pontoon_model::settings::DEFER_TO_TRAEFIK;
use pontoon_model::traefik::{
    ANNOTATION_MIDDLEWARES, CLASS, INGRESS_ROUTES, MIDDLEWARES, SERVERS_TRANSPORTS, TLS_OPTIONS,
    TLS_STORES,
};
use pontoon_routes::ingress::class_of;

use super::lookup::{Found, Lookup, spec_of};
use super::middlewares::Effects;
use super::{backend, is_left_to_traefik, is_of_traefik, objects, tls, translate};
use crate::ingress::traefik_class::{
    has_own_class, is_for_traefik, is_installed, predates_upgrade,
};
use crate::ingress::{is_served, reads_annotations, site};

const NO_TCP: &str = "this object has no effect, because Pontoon's proxy only routes HTTP. To \
    publish a TCP or UDP port, use a Service of the type LoadBalancer. For TLS passthrough, use an \
    Ingress with the annotation nginx.ingress.kubernetes.io/ssl-passthrough";
const NO_SERVICES: &str = "a TraefikService has no effect, and the routes that use it are closed. \
    To split or mirror traffic, use an HTTPRoute";
const PREDATES_UPGRADE: &str = "this Ingress isn't published, because an upgrade never publishes \
    an existing site. Once the upgrade has finished, change its spec or recreate it";

/// Whether objects of this one's kind can have warnings. Other writes needn't lock the cache.
#[must_use]
pub fn may_warn(object: &Object) -> bool {
    object.resource == INGRESSES || is_of_traefik(object.resource)
}

/// The warnings for an object that a client has written, perhaps in a dry run.
#[must_use]
pub fn warnings(cache: &Cache, object: &Object) -> Vec<String> {
    let resource = object.resource;
    let ingress = (resource == INGRESSES).then(|| object.typed::<Ingress>().ok()).flatten();
    let ingress = ingress.filter(|one| is_for_traefik(one) || reads_annotations(cache, one));
    if (ingress.is_none() && !is_of_traefik(resource)) || has_own_class(cache) {
        return Vec::new();
    }
    if is_installed(cache) {
        let is_route = (resource.plural == INGRESS_ROUTES && is_left_to_traefik(cache, object))
            || ingress.is_some_and(|ingress| {
                class_of(&ingress) == Some(CLASS) && !is_served(cache, &ingress)
            });
        return Vec::from_iter(is_route.then(|| {
            format!(
                "Pontoon leaves this object to Traefik, because Traefik's CRDs are installed. If \
                 you don't run Traefik, run `pontoon settings set {}=false`",
                DEFER_TO_TRAEFIK.name
            )
        }));
    }
    if let Some(old) = ingress.as_ref().filter(|ingress| predates_upgrade(cache, ingress)) {
        let is_held =
            !is_served(cache, old) || object.meta.annotations.contains_key(ANNOTATION_MIDDLEWARES);
        return Vec::from_iter(is_held.then(|| PREDATES_UPGRADE.to_owned()));
    }
    match resource.plural {
        MIDDLEWARES | SERVERS_TRANSPORTS | TLS_OPTIONS => of_options(cache, object),
        "traefikservices" => vec![NO_SERVICES.to_owned()],
        INGRESS_ROUTES | TLS_STORES => of_routes(cache, object),
        _ if ingress.is_some() => of_routes(cache, object),
        _ => vec![NO_TCP.to_owned()],
    }
}

/// The problems that the generated Ingresses will have in themselves, and then the notes.
fn of_routes(cache: &Cache, source: &Object) -> Vec<String> {
    let translation = translate(cache, source);
    let mut all: Vec<String> = Vec::new();
    for route in &translation.routes {
        let metadata = ObjectMeta {
            namespace: source.meta.namespace.clone(),
            annotations: Some(route.annotations.clone()),
            ..ObjectMeta::default()
        };
        let ingress = Ingress { metadata, spec: Some(objects::spec(route)), status: None };
        for problem in site(cache, &Arc::new(ingress)).problems {
            if !all.contains(&problem.text) {
                all.push(problem.text);
            }
        }
    }
    all.extend(translation.notes);
    all
}

/// For an object that routes refer to.
fn of_options(cache: &Cache, object: &Object) -> Vec<String> {
    let namespace = object.meta.namespace.as_deref().unwrap_or_default();
    let mut lookup = Lookup::new(cache, namespace);
    let found = Found { namespace: namespace.to_owned(), spec: spec_of(object) };
    let checked = match object.resource.plural {
        MIDDLEWARES => Effects::default().add(&found, &mut lookup).map(drop),
        SERVERS_TRANSPORTS => backend::check_transport(&found.spec, &mut lookup),
        _ => tls::check_options(&found.spec, &mut lookup),
    };
    let closed = checked.err().map(|why| {
        format!(
            "this {} {why}. The routes that use it are closed until you change it, remove it from \
             them, or install Traefik",
            object.resource.kind
        )
    });
    closed.into_iter().chain(lookup.notes).collect()
}
