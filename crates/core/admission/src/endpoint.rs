//! Where a webhook is: its `clientConfig`.

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::{ServiceReference, WebhookClientConfig};
use pontoon_model::validate::{ErrorList, FieldPath, name};

pub(crate) const DEFAULT_PORT: u16 = 443;

/// The address of a webhook, and whom to trust there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Without a query. Its host is the name in the certificate, even for a Service.
    pub url: String,
    /// The Service whose pods answer; without one, the host of the URL does.
    pub service: Option<ServicePort>,
    /// Certificates as PEM; empty for the roots of the system.
    pub ca_bundle: Arc<[u8]>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

impl Endpoint {
    /// The endpoint of a valid `clientConfig`.
    pub fn new(config: &WebhookClientConfig) -> Self {
        let ca_bundle = config.ca_bundle.as_ref().map_or(&[][..], |bundle| &bundle.0).into();
        let Some(ServiceReference { name, namespace, path, port }) = config.service.clone() else {
            return Self { url: config.url.clone().unwrap_or_default(), service: None, ca_bundle };
        };
        let port = port.and_then(|port| port.try_into().ok()).unwrap_or(DEFAULT_PORT);
        let url = format!("https://{name}.{namespace}.svc:{port}{}", path.unwrap_or_default());
        Self { url, service: Some(ServicePort { namespace, name, port }), ca_bundle }
    }
}

pub(crate) fn check(at: &FieldPath<'_>, config: &WebhookClientConfig, errors: &mut ErrorList) {
    match (&config.url, &config.service) {
        (Some(url), None) => check_url(&at.child("url"), url, errors),
        (None, Some(service)) => check_service(&at.child("service"), service, errors),
        _ => errors.required(at, "exactly one of url or service is required"),
    }
}

fn check_url(at: &FieldPath<'_>, url: &str, errors: &mut ErrorList) {
    const FORMAT: &str = "desired format: https://host[/path]";
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once("://").unwrap_or(("", ""));
    let authority = rest.split('/').next().unwrap_or_default();
    let user = authority.rsplit_once('@').map(|(user, _)| user);
    let host = authority.rsplit('@').next().unwrap_or_default();
    if let Some(fault) = syntax_fault(url, host) {
        let why = format!("url must be a valid URL: parse {url:?}: {fault}; {FORMAT}");
        return errors.required(at, &why);
    }
    if !scheme.eq_ignore_ascii_case("https") {
        errors.invalid(at, scheme, &format!("'https' is the only allowed URL scheme; {FORMAT}"));
    }
    if host.is_empty() {
        errors.invalid(at, host, &format!("host must be specified; {FORMAT}"));
    }
    if let Some(user) = user {
        errors.invalid(at, user, "user information is not permitted in the URL");
    }
    if !fragment.is_empty() {
        errors.invalid(at, fragment, "fragments are not permitted in the URL");
    }
    if !query.is_empty() {
        errors.invalid(at, query, "query parameters are not permitted in the URL");
    }
}

fn syntax_fault(url: &str, host: &str) -> Option<String> {
    if url.bytes().any(|byte| byte.is_ascii_control()) {
        return Some("net/url: invalid control character in URL".to_owned());
    }
    let after_address = host.rsplit(']').next().unwrap_or_default();
    let port = after_address.rsplit_once(':').map_or("", |(_, port)| port);
    if !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(format!("invalid port \":{port}\" after host"));
    }
    let bad = host.chars().find(|c| " \\^`{|}".contains(*c))?;
    Some(format!("invalid character {:?} in host name", bad.to_string()))
}

fn check_service(at: &FieldPath<'_>, service: &ServiceReference, errors: &mut ErrorList) {
    for (field, text) in [("name", &service.name), ("namespace", &service.namespace)] {
        if text.is_empty() {
            errors.required(&at.child(field), "");
        }
    }
    if let Some(port) = service.port.filter(|port| !(1..=65535).contains(port)) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&at.child("port"), port, why);
    }
    let Some(path) = service.path.as_deref().filter(|path| !matches!(*path, "" | "/")) else {
        return;
    };
    let at = at.child("path");
    if !path.starts_with('/') {
        errors.invalid(&at, path, "must start with a '/'");
    }
    // Like Kubernetes, this skips the first character, whichever it is.
    let segments = &path[path.ceil_char_boundary(1)..];
    for (i, segment) in segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate() {
        if segment.is_empty() {
            errors.invalid(&at, path, &format!("segment[{i}] may not be empty"));
            continue;
        }
        for why in name::dns_subdomain(segment) {
            errors.invalid(&at, path, &format!("segment[{i}]: {why}"));
        }
    }
}
