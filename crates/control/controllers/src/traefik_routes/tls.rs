//! TLSOptions, and the certificate of the default TLSStore.

use k8s_openapi::api::networking::v1::IngressTLS;
use pontoon_cache::Cache;
use pontoon_model::ingress_label::quoted;
use pontoon_model::object::Object;
use pontoon_model::traefik::{TLS_OPTIONS, TLS_STORES};
use serde_json::Value;

use super::lookup::{self, Lookup, Reference, set_fields, spec_of};
use super::router::Route;

/// The name of the TLSStore and the TLSOption that apply to all routers, whatever their namespace.
pub(super) const DEFAULT: &str = "default";

fn defaults(cache: &Cache, plural: &'static str) -> Vec<Value> {
    let named = lookup::all(cache, plural).filter(|(key, _)| key.name == DEFAULT);
    named.map(|(_, entry)| spec_of(&entry.object)).collect()
}

/// Checks the TLSOption that a router names, or else the default one.
pub(super) fn check_router(
    named: Option<&Reference>,
    lookup: &mut Lookup<'_>,
) -> Result<(), String> {
    let Some(named) = named.filter(|named| !["", DEFAULT].contains(&named.name.as_str())) else {
        // Its other options were reported when it was written.
        let mut quiet = Lookup::new(lookup.cache, lookup.namespace);
        let all = defaults(lookup.cache, TLS_OPTIONS);
        let checked = all.iter().try_for_each(|spec| check_options(spec, &mut quiet));
        return checked.map_err(|why| format!("the default TLSOption {why}"));
    };
    let namespace = lookup.namespace;
    let found = lookup.anywhere(TLS_OPTIONS, namespace, named);
    let checked = found.and_then(|found| check_options(&found.spec, lookup));
    checked.map_err(|why| format!("the TLSOption {} {why}", quoted(&named.name)))
}

/// Only client certificates decide who reaches a site. An error completes "the TLSOption NAME".
pub(super) fn check_options(spec: &Value, lookup: &mut Lookup<'_>) -> Result<(), String> {
    for field in set_fields(spec) {
        match field {
            "clientAuth" if spec[field]["clientAuthType"] == "NoClientCert" => {}
            "clientAuth" => {
                return Err("asks for client certificates, which need a real Traefik".to_owned());
            }
            "minVersion" if spec[field] == "VersionTLS12" => {}
            _ => lookup.note(format!(
                "the TLSOption field {} has no effect: the proxy always accepts TLS 1.2 and 1.3 \
                 with modern ciphers",
                quoted(field)
            )),
        }
    }
    Ok(())
}

fn default_secret(store: &Value) -> Option<&str> {
    store["defaultCertificate"]["secretName"].as_str().filter(|name| !name.is_empty())
}

pub(super) fn has_default_certificate(cache: &Cache) -> bool {
    defaults(cache, TLS_STORES).iter().any(|store| default_secret(store).is_some())
}

/// The Ingress for a TLSStore. The certificate of a rule without a host is the proxy's default, so
/// the Secret stays in its own namespace.
pub(super) fn default_certificate(store: &Object, lookup: &mut Lookup<'_>) -> Option<Route> {
    if store.meta.name != DEFAULT {
        lookup
            .note("only a TLSStore named default has an effect; use tls.secretName in your routes");
        return None;
    }
    let spec = spec_of(store);
    for field in set_fields(&spec).filter(|field| *field != "defaultCertificate") {
        lookup.note(format!(
            "the TLSStore field {} has no effect; use defaultCertificate, or set tls.secretName or \
             tls.certResolver in your routes",
            quoted(field)
        ));
    }
    let tls = IngressTLS { hosts: None, secret_name: Some(default_secret(&spec)?.to_owned()) };
    Some(Route { tls: Some(tls), ..Route::of_hosts([String::new()]) })
}
