//! The Service of a router, and how the proxy connects to it.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{IngressServiceBackend, ServiceBackendPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_model::ingress_label::{port_number, quoted};
use pontoon_model::traefik::{ANNOTATION_PREFIX, SERVERS_TRANSPORTS};
use pontoon_model::validate::name::{dns_label, port_name};
use pontoon_routes::ingress::ServicePort;
use serde::Deserialize;
use serde_json::Value;

use super::lookup::{Found, Lookup, Reference, is_set, set_fields};
use crate::label_routes::site::{AFFINITY, BACKEND_PROTOCOL, COOKIE_NAME, SiteOptions};
use crate::label_routes::traefik::middleware::{is_false, is_true};

const UPSTREAM_HOST: &str = "nginx.ingress.kubernetes.io/upstream-vhost";
/// The options of a sticky cookie, and the annotations for them.
const COOKIE: [(&str, &str); 6] = [
    ("name", COOKIE_NAME),
    ("secure", "nginx.ingress.kubernetes.io/session-cookie-secure"),
    ("samesite", "nginx.ingress.kubernetes.io/session-cookie-samesite"),
    ("maxage", "nginx.ingress.kubernetes.io/session-cookie-max-age"),
    ("path", "nginx.ingress.kubernetes.io/session-cookie-path"),
    ("domain", "nginx.ingress.kubernetes.io/session-cookie-domain"),
];

/// Where a router leads. One that only redirects has no Service.
#[derive(Debug, Default)]
pub(super) struct Backend {
    pub service: Option<IngressServiceBackend>,
    pub options: SiteOptions,
}

/// An item of `services` in an IngressRoute.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RouteService {
    name: String,
    namespace: Option<String>,
    kind: Option<String>,
    port: Option<IntOrString>,
    scheme: Option<String>,
    pass_host_header: Option<bool>,
    servers_transport: Option<String>,
    sticky: Option<Sticky>,
    /// A single Service gets all requests.
    weight: Option<i64>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
struct Sticky {
    cookie: Option<BTreeMap<String, Value>>,
}

/// What an IngressRoute or the annotations of a Service say about the connection.
#[derive(Default)]
struct Connection {
    scheme: Option<String>,
    keeps_host: Option<bool>,
    /// The options of the sticky cookie, with their names in lower case.
    cookie: Option<BTreeMap<String, String>>,
}

/// The backend for the `services` of a route in an IngressRoute.
pub(super) fn of_route(services: &Value, lookup: &mut Lookup<'_>) -> Result<Backend, String> {
    let all = Option::<Vec<RouteService>>::deserialize(services);
    let mut all =
        all.map_err(|why| format!("its services are invalid: {why}"))?.unwrap_or_default();
    all.retain(|one| one.weight != Some(0));
    let one = all.pop().ok_or("it has no service")?;
    if !all.is_empty() {
        return Err("it has several services; keep one, or split traffic with an HTTPRoute".into());
    }
    if one.name == "noop@internal" {
        return Ok(Backend::default());
    }
    let service = service_of(&one, lookup)?;

    for (name, _) in one.others.iter().filter(|(_, value)| is_set(value)) {
        if name == "middlewares" {
            return Err("its service has middlewares; move them to the route".to_owned());
        }
        lookup.note(format!("the service option {} has no effect", quoted(name)));
    }
    if let Some(name) = one.servers_transport.as_deref().filter(|name| !name.is_empty()) {
        let namespace = lookup.namespace;
        let found = lookup.referenced(SERVERS_TRANSPORTS, namespace, &Reference::named(name));
        check_named_transport(name, found, lookup)?;
    }
    let option = |(name, value): (String, Value)| {
        (name.to_ascii_lowercase(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    };
    let cookie = one.sticky.and_then(|sticky| sticky.cookie);
    let cookie = cookie.map(|cookie| cookie.into_iter().map(option).collect());
    connect(
        service,
        Connection { scheme: one.scheme, keeps_host: one.pass_host_header, cookie },
        lookup,
    )
}

/// The result must be valid in an Ingress. Otherwise the route wouldn't exist, and a wider route
/// would get its requests.
fn service_of(
    one: &RouteService,
    lookup: &mut Lookup<'_>,
) -> Result<IngressServiceBackend, String> {
    let namespace = lookup.namespace;
    let wrong = |why: &str| format!("the service {} {why}", quoted(&one.name));
    if one.name.ends_with("@internal") {
        return Err(wrong("is part of Traefik itself; remove the route"));
    }
    if one.kind.as_deref().is_some_and(|kind| kind != "Service") || !dns_label(&one.name).is_empty()
    {
        return Err(wrong("isn't a Kubernetes Service; name one, or use an HTTPRoute"));
    }
    if one.namespace.as_deref().is_some_and(|other| !other.is_empty() && other != namespace) {
        return Err(wrong("is in another namespace; move the IngressRoute there"));
    }
    let text = match &one.port {
        Some(IntOrString::Int(number)) => number.to_string(),
        Some(IntOrString::String(text)) => text.clone(),
        None => String::new(),
    };
    let port = match port_number(&text) {
        Some(number) => ServiceBackendPort { number: Some(number.into()), name: None },
        None if port_name(&text).is_empty() => {
            ServiceBackendPort { number: None, name: Some(text) }
        }
        // A Service's port can have a longer name than an Ingress allows.
        None if text.contains(char::is_alphabetic) => {
            let service = (namespace.to_owned(), one.name.clone());
            let wanted = ServicePort { service, port: text, by_cluster_ip: false };
            let port = lookup.service(namespace, &one.name).and_then(|found| wanted.find(found));
            let port =
                port.ok_or_else(|| wrong(&format!("has no port {}", quoted(&wanted.port))))?;
            ServiceBackendPort { number: Some(port.port), name: None }
        }
        None => return Err(wrong("needs a port")),
    };
    Ok(IngressServiceBackend { name: one.name.clone(), port: Some(port) })
}

/// The backend for a path of an Ingress. Traefik reads its options from the Service's annotations.
pub(super) fn of_ingress(
    service: &IngressServiceBackend,
    lookup: &mut Lookup<'_>,
) -> Result<Backend, String> {
    let namespace = lookup.namespace;
    let found = lookup.service(namespace, &service.name);
    let annotations = found.and_then(|found| found.metadata.annotations.as_ref());
    let mut connection = Connection::default();
    for (key, value) in annotations.into_iter().flatten() {
        let Some(name) = key.strip_prefix(ANNOTATION_PREFIX) else { continue };
        let name = name.to_ascii_lowercase();
        match (name.as_str(), name.strip_prefix("service.sticky.cookie.")) {
            ("service.serversscheme", _) => connection.scheme = Some(value.clone()),
            ("service.passhostheader", _) => connection.keeps_host = Some(!is_false(value)),
            ("service.serverstransport", _) => {
                let found =
                    lookup.anywhere(SERVERS_TRANSPORTS, namespace, &Reference::named(value));
                check_named_transport(value, found, lookup)?;
            }
            ("service.middlewares", _) => {
                return Err(format!("its Service has {key}; use router.middlewares instead"));
            }
            ("service.sticky.cookie", _) if is_true(value) => {
                connection.cookie.get_or_insert_default();
            }
            ("service.sticky.cookie", _) => {}
            (_, Some(option)) => {
                connection.cookie.get_or_insert_default().insert(option.to_owned(), value.clone());
            }
            _ => lookup.note(format!("the annotation {} on a Service has no effect", quoted(key))),
        }
    }
    connect(service.clone(), connection, lookup)
}

fn connect(
    backend: IngressServiceBackend,
    connection: Connection,
    lookup: &mut Lookup<'_>,
) -> Result<Backend, String> {
    let namespace = lookup.namespace;
    let service = lookup.service(namespace, &backend.name);
    let wanted = backend.port.clone().unwrap_or_default();
    let port = wanted.name.unwrap_or_else(|| wanted.number.unwrap_or_default().to_string());
    let wanted = ServicePort {
        service: (namespace.to_owned(), backend.name.clone()),
        port,
        by_cluster_ip: false,
    };
    // Traefik guesses the scheme from the port. The proxy itself honors `appProtocol`.
    let looks_secure =
        service.and_then(|service| wanted.find(service)).map_or(wanted.port == "443", |port| {
            let has_secure_name =
                port.name.as_deref().is_some_and(|name| name.starts_with("https"));
            port.app_protocol.is_none() && (port.port == 443 || has_secure_name)
        });
    let protocol = match connection.scheme.as_deref().unwrap_or_default() {
        "" => looks_secure.then_some("HTTPS"),
        "http" => Some("HTTP"),
        "https" => Some("HTTPS"),
        "h2c" => Some("GRPC"),
        other => return Err(format!("the scheme {} isn't supported", quoted(other))),
    };

    let mut options = SiteOptions::new();
    options.extend(protocol.map(|protocol| (BACKEND_PROTOCOL, protocol.to_owned())));
    if connection.keeps_host == Some(false) {
        let external = service.and_then(|service| service.spec.as_ref()?.external_name.clone());
        options.insert(UPSTREAM_HOST, external.unwrap_or_else(|| backend.name.clone()));
    }
    if let Some(mut cookie) = connection.cookie {
        options.insert(AFFINITY, "cookie".to_owned());
        cookie.retain(|name, value| name != "maxage" || value.as_str() != "0");
        for (name, annotation) in COOKIE {
            options.extend(cookie.remove(name).map(|value| (annotation, value)));
        }
    }
    Ok(Backend { service: Some(backend), options })
}

fn check_named_transport(
    name: &str,
    found: Result<Found, String>,
    lookup: &mut Lookup<'_>,
) -> Result<(), String> {
    let checked = found.and_then(|found| check_transport(&found.spec, lookup));
    checked.map_err(|why| format!("the ServersTransport {} {why}", quoted(name)))
}

/// The proxy never verifies a backend's certificate, and has no client certificate. An error
/// completes "the ServersTransport NAME".
pub(super) fn check_transport(spec: &Value, lookup: &mut Lookup<'_>) -> Result<(), String> {
    let skips_verification = is_set(&spec["insecureSkipVerify"]);
    for field in set_fields(spec) {
        match field {
            "insecureSkipVerify" => {}
            "rootCAs" | "rootCAsSecrets" | "peerCertURI" if skips_verification => {}
            "rootCAs" | "rootCAsSecrets" | "peerCertURI" => {
                return Err(format!(
                    "has {field}, but the proxy doesn't verify backend certificates; set \
                     insecureSkipVerify to accept that"
                ));
            }
            "certificatesSecrets" | "spiffe" => {
                return Err(format!("has {field}, but the proxy sends no client certificates"));
            }
            _ => {
                lookup.note(format!("the ServersTransport option {} has no effect", quoted(field)))
            }
        }
    }
    Ok(())
}
