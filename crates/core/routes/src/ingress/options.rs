//! What the annotations of an Ingress say about all its routes.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;

use super::annotations::{Annotations, items, size, token};
use super::header_edits::parse_snippet;
use super::own::{self, OwnFilters, Surroundings};
use super::{NGINX_CLASS, ServicePort, access, class_of};
use crate::table::{
    Condition, ErrorPages, ErrorSource, Filter, Forwarding, Pattern, Protocol, StickyCookie,
};
use crate::template::Template;

/// The defaults of ingress-nginx: the seconds between two reads or writes, and the bytes of a body.
const NGINX_IDLE_TIMEOUT: u32 = 60;
const NGINX_MAX_BODY: u64 = 1 << 20;

/// The options of an Ingress.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) is_nginx: bool,
    /// The filters on the client's address, which come first.
    pub(super) client_filters: Vec<Filter>,
    /// Whether requests without TLS are redirected; `None` if that is so for hosts with TLS.
    pub(super) redirects_to_https: Option<bool>,
    /// The filters after that redirect.
    pub(super) filters: Vec<Filter>,
    pub(super) forwarding: Forwarding,
    pub(super) has_regex_paths: bool,
    pub(super) by_cluster_ip: bool,
    pub(super) is_passthrough: bool,
    /// Where requests for `/` are redirected.
    pub(super) app_root: Option<Template>,
    pub(super) canary: Option<Canary>,
    /// The Services that the filters ask.
    pub(super) services: Vec<ServicePort>,
}

/// Which requests of another Ingress's routes this one's backends get.
#[derive(Debug)]
pub(super) struct Canary {
    /// In order, each with whether its requests go to the canary.
    pub(super) conditions: Vec<(Condition, bool)>,
    /// The shares of the other requests: that of the canary, and that of the main backend.
    pub(super) weights: (u32, u32),
}

impl Options {
    /// Reads the options. `secret` is that of basic authentication.
    pub(super) fn read(
        annotations: &mut Annotations<'_>,
        secret: Option<&Secret>,
        has_any_host: bool,
    ) -> Self {
        let is_nginx = class_of(annotations.ingress) == Some(NGINX_CLASS);
        let mut filters = Vec::from_iter(is_nginx.then_some(Filter::StrictTransportSecurity));
        let is_passthrough = annotations.flag("ssl-passthrough").unwrap_or(false);
        let own = own_filters(annotations, secret, has_any_host, is_passthrough);
        filters.extend(own.early);
        filters.extend(error_pages(annotations));
        filters.extend(redirect(annotations, "permanent-redirect", "permanent-redirect-code", 301));
        filters.extend(redirect(annotations, "temporal-redirect", "temporal-redirect-code", 302));
        filters.extend(access::rate_limits(annotations, if is_nginx { 503 } else { 429 }));
        // Browsers send no credentials with a preflight request.
        filters.extend(access::cors(annotations));
        let basic_auth = access::basic_auth(annotations, secret);
        let external_auth = access::external_auth(annotations, has_any_host, is_nginx);
        let auth = Vec::from_iter(basic_auth.into_iter().chain(external_auth).chain(own.auth));
        if is_passthrough && !auth.is_empty() {
            annotations.close("with ssl-passthrough the proxy cannot authenticate requests");
        }
        filters.extend([own.before_auth, auth, own.after_auth].into_iter().flatten());
        let snippet =
            annotations.parse("configuration-snippet", |text| parse_snippet(text, is_nginx));
        filters.extend(snippet.into_iter().flatten());
        for (annotation, name) in
            [("upstream-vhost", "host"), ("x-forwarded-prefix", "x-forwarded-prefix")]
        {
            let value = annotations.parse(annotation, Template::parse);
            filters
                .extend(value.map(|value| Filter::SetRequestHeader { name: name.into(), value }));
        }
        filters.extend(rewrite(annotations));
        let is_forced = annotations.flag("force-ssl-redirect") == Some(true);
        let is_off = annotations.flag("ssl-redirect") == Some(false);
        // `References` serves it.
        annotations.flag("from-to-www-redirect");
        Self {
            is_nginx,
            client_filters: [access::client_filters(annotations), own.clients].concat(),
            redirects_to_https: (is_forced || is_off).then_some(is_forced),
            filters,
            forwarding: forwarding(annotations, is_nginx),
            has_regex_paths: annotations.flag("use-regex") == Some(true)
                || annotations.text("rewrite-target").is_some(),
            by_cluster_ip: annotations.flag("service-upstream") == Some(true),
            is_passthrough,
            app_root: annotations.parse("app-root", Template::parse),
            canary: canary(annotations),
            services: own::services(annotations.ingress),
        }
    }

    /// The filters that decide who reaches the backend.
    pub(super) fn guards(&self) -> impl Iterator<Item = &Filter> {
        let is_auth = |one: &&Filter| matches!(one, Filter::BasicAuth(_) | Filter::ExternalAuth(_));
        self.client_filters.iter().chain(self.filters.iter().filter(is_auth))
    }
}

/// Reads Pontoon's own options, and reports their faults.
fn own_filters(
    annotations: &mut Annotations<'_>,
    secret: Option<&Secret>,
    has_any_host: bool,
    is_passthrough: bool,
) -> OwnFilters {
    let meta = &annotations.ingress.metadata;
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    let around = Surroundings { namespace, secret, has_any_host };
    let own = OwnFilters::read(meta.annotations.as_ref().unwrap_or(&BTreeMap::new()), &around);
    for fault in &own.faults {
        match fault.closes {
            true => annotations.close(&fault.text),
            false => annotations.warn(&fault.text),
        }
    }

    let has_basic_auth = own.auth.iter().any(|filter| matches!(filter, Filter::BasicAuth(_)));
    if has_basic_auth && annotations.text("auth-secret").is_some() {
        annotations.close("a request has only one password; remove auth-secret and auth-type");
    }
    let mut filters = own.early.iter().chain(&own.before_auth).chain(&own.after_auth);
    if is_passthrough && filters.any(|filter| !matches!(filter, Filter::RateLimit(_))) {
        annotations.warn("with ssl-passthrough the proxy cannot change requests or responses");
    }
    own
}

/// The filters of `custom-http-errors` and `default-backend`.
fn error_pages(annotations: &mut Annotations<'_>) -> Vec<Filter> {
    let statuses = annotations.parse("custom-http-errors", |text| {
        let status = |item: &str| item.parse::<u16>().ok().filter(|n| (300..=599).contains(n));
        let statuses = items(text).map(|item| status(item).map(|status| (status..=status, None)));
        statuses.collect::<Option<_>>().ok_or("write statuses such as 404,503".to_owned())
    });
    let backend =
        annotations.text("default-backend").and(own::default_backend(annotations.ingress));
    let backend = backend.map(|port| port.to_string());

    let source = backend.clone().map_or(ErrorSource::Plain, ErrorSource::NginxBackend);
    let pages =
        statuses.map(|statuses| Filter::ErrorPages(Arc::new(ErrorPages { statuses, source })));
    pages.into_iter().chain(backend.map(Filter::Fallback)).collect()
}

fn redirect(
    annotations: &mut Annotations<'_>,
    name: &'static str,
    code: &'static str,
    default: u16,
) -> Option<Filter> {
    let status = annotations.parse(code, |text| {
        let status = text.parse().ok().filter(|status| (300..=308).contains(status));
        status.ok_or("write a status from 300 to 308".to_owned())
    });
    let location = annotations.parse(name, Template::parse)?;
    Some(Filter::Redirect { status: status.unwrap_or(default), location })
}

fn rewrite(annotations: &mut Annotations<'_>) -> Option<Filter> {
    let target = annotations.text("rewrite-target")?;
    let is_url = ["http://", "https://", "$scheme"].iter().any(|url| target.starts_with(url));
    let filter = match is_url {
        true => Template::parse(&format!("{target}$is_args$args"))
            .map(|location| Filter::Redirect { status: 302, location }),
        false => Template::parse(target).map(Filter::Rewrite),
    };
    // Without it, the backend would get paths that its owner has not published.
    filter.map_err(|why| annotations.close(format!("rewrite-target is invalid: {why}"))).ok()
}

fn forwarding(annotations: &mut Annotations<'_>, is_nginx: bool) -> Forwarding {
    let protocol =
        annotations.parse("backend-protocol", |text| match text.to_ascii_uppercase().as_str() {
            "HTTP" => Ok(Some(Protocol::Http)),
            "HTTPS" => Ok(Some(Protocol::Https)),
            "GRPC" => Ok(Some(Protocol::H2c)),
            "GRPCS" => Ok(Some(Protocol::H2)),
            "AUTO_HTTP" => Ok(None),
            _ => Err("write HTTP, HTTPS, GRPC or GRPCS".to_owned()),
        });
    let max_body =
        annotations.parse("proxy-body-size", size).or(is_nginx.then_some(NGINX_MAX_BODY));
    let usual = Forwarding::default();
    let idle_timeout = if is_nginx { NGINX_IDLE_TIMEOUT } else { usual.read_timeout };
    let mut seconds = |name, default| {
        let seconds = |text: &str| text.trim_end_matches('s').parse().ok().filter(|n| *n > 0);
        let parsed =
            annotations.parse(name, |text| seconds(text).ok_or("write seconds".to_owned()));
        parsed.unwrap_or(default)
    };
    Forwarding {
        protocol: protocol.flatten(),
        max_body: max_body.filter(|bytes| *bytes > 0),
        connect_timeout: seconds("proxy-connect-timeout", usual.connect_timeout),
        read_timeout: seconds("proxy-read-timeout", idle_timeout),
        send_timeout: seconds("proxy-send-timeout", idle_timeout),
        sticky_cookie: sticky_cookie(annotations).map(Box::new),
        nginx_headers: is_nginx,
        time_limit: None,
    }
}

fn sticky_cookie(annotations: &mut Annotations<'_>) -> Option<StickyCookie> {
    let name = annotations.parse("session-cookie-name", token).unwrap_or("INGRESSCOOKIE".into());
    let mut value = |name| annotations.header_value(name).map(|text| text.replace(';', ""));
    let attributes = [
        ("Path", value("session-cookie-path").or(Some("/".to_owned()))),
        ("Domain", value("session-cookie-domain")),
        ("SameSite", value("session-cookie-samesite")),
        (
            "Max-Age",
            value("session-cookie-expires")
                .into_iter()
                .chain(value("session-cookie-max-age"))
                .last(),
        ),
    ];
    let attribute = |(name, value): (&str, Option<String>)| Some(format!("; {name}={}", value?));
    let mut attributes: String = attributes.into_iter().filter_map(attribute).collect();
    attributes += "; HttpOnly";
    if annotations.flag("session-cookie-secure") == Some(true) {
        attributes += "; Secure";
    }
    let only = |served: &'static str| {
        move |text: &str| {
            (text == served).then_some(()).ok_or(format!("only {served} is supported"))
        }
    };
    annotations.parse("affinity-mode", only("persistent"));
    annotations.parse("affinity", only("cookie")).map(|()| StickyCookie { name, attributes })
}

fn canary(annotations: &mut Annotations<'_>) -> Option<Canary> {
    let value = annotations.text("canary-by-header-value");
    let pattern =
        annotations.parse("canary-by-header-pattern", |text| Pattern::try_from(text.to_owned()));
    let always_and_never = [("always", true), ("never", false)];
    let mut conditions = Vec::new();
    if let Some(name) = annotations.parse("canary-by-header", token) {
        let header =
            |value: &str| Condition::Header { name: name.clone(), value: value.to_owned() };
        conditions = match (value, pattern) {
            (Some(value), _) => vec![(header(value), true)],
            (None, Some(pattern)) => {
                vec![(Condition::HeaderPattern { name: name.clone(), pattern }, true)]
            }
            (None, None) => always_and_never.map(|(value, to)| (header(value), to)).into(),
        };
    }
    if let Some(name) = annotations.parse("canary-by-cookie", token) {
        let cookie =
            |value: &str| Condition::Cookie { name: name.clone(), value: value.to_owned() };
        conditions.extend(always_and_never.map(|(value, to)| (cookie(value), to)));
    }
    let total = annotations.number::<u32>("canary-weight-total").unwrap_or(100).max(1);
    let weight = annotations.number::<u32>("canary-weight").unwrap_or(0).min(total);
    annotations.flag("canary")?.then_some(Canary { conditions, weights: (weight, total - weight) })
}
