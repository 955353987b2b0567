//! The filters that decide who reaches a backend, from the annotations of ingress-nginx.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use http::Method;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Secret;

use super::annotations::{Annotations, items, token};
use super::header_edits::parse_auth_snippet;
use super::hosts::auth_secret;
use crate::table::{BasicAuth, Cors, ExternalAuth, Filter, RateLimit};
use crate::template::{Part, Template};

/// The beginnings of the password hashes that the proxy verifies.
const HASHES: [&str; 8] = ["$2a$", "$2b$", "$2y$", "$apr1$", "$1$", "$5$", "$6$", "{SHA}"];
/// The highest cost of bcrypt, and the most rounds of SHA-crypt: about a second for a password.
const COST_MAX: u32 = 14;
const ROUNDS_MAX: u32 = 1_000_000;
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,\
                            Cache-Control,Content-Type,Range,Authorization";

/// The filters on the client's address.
pub(super) fn client_filters(annotations: &mut Annotations<'_>) -> Vec<Filter> {
    let mut ranges = |name| annotations.parse(name, networks);
    let denied = ranges("denylist-source-range").map(Filter::DenyClients);
    let allowed = ["allowlist-source-range", "whitelist-source-range"].map(ranges);
    let allowed = allowed.into_iter().flatten().next().map(Filter::AllowClients);
    denied.into_iter().chain(allowed).collect()
}

pub(super) fn networks(text: &str) -> Result<Vec<IpNet>, String> {
    let network = |item: &str| {
        let parsed = item.parse().or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
        parsed.map_err(|_| format!("{item:?} is neither an address nor a range such as 10.0.0.0/8"))
    };
    items(text).map(network).collect()
}

/// The limits of requests. `status` is that of refusals.
pub(super) fn rate_limits(annotations: &mut Annotations<'_>, status: u16) -> Vec<Filter> {
    let factor = annotations.number::<u32>("limit-burst-multiplier").unwrap_or(5).max(1);
    let limit = |(name, seconds): (&'static str, u64)| {
        let rate = annotations.number::<u32>(name).filter(|rate| *rate > 0)?;
        let (interval, burst) = (Duration::from_secs(seconds) / rate, rate.saturating_mul(factor));
        Some(Filter::RateLimit(RateLimit { interval, burst, status }))
    };
    [("limit-rps", 1), ("limit-rpm", 60)].into_iter().filter_map(limit).collect()
}

pub(super) fn cors(annotations: &mut Annotations<'_>) -> Option<Filter> {
    let origins = items(annotations.text("cors-allow-origin").unwrap_or("*")).map(str::to_owned);
    let credentials = annotations.flag("cors-allow-credentials").unwrap_or(true);
    let mut value =
        |name, default: &str| annotations.header_value(name).unwrap_or(default.to_owned());
    let headers = [
        ("access-control-allow-methods", value("cors-allow-methods", CORS_METHODS)),
        ("access-control-allow-headers", value("cors-allow-headers", CORS_HEADERS)),
        ("access-control-expose-headers", value("cors-expose-headers", "")),
        ("access-control-max-age", value("cors-max-age", "1728000")),
        ("access-control-allow-credentials", if credentials { "true" } else { "" }.to_owned()),
    ];
    let headers = headers.into_iter().filter(|(_, value)| !value.is_empty());
    let headers = headers.map(|(name, value)| (name.to_owned(), value)).collect();
    let cors = Cors { origins: origins.collect(), headers, as_nginx: true };
    annotations.flag("enable-cors")?.then(|| Filter::Cors(Box::new(cors)))
}

/// Basic authentication, with the users in `secret`, which the annotation `auth-secret` names.
pub(super) fn basic_auth(
    annotations: &mut Annotations<'_>,
    secret: Option<&Secret>,
) -> Option<Filter> {
    let realm = annotations.header_value("auth-realm").unwrap_or_default().replace(['"', '\\'], "");
    let is_map = annotations.text("auth-secret-type") == Some("auth-map");
    let ingress = annotations.ingress;
    let name = annotations.parse("auth-secret", |_| auth_secret(ingress).unwrap_or(Ok("")));
    let users = match (annotations.text("auth-type"), name, secret) {
        (None, None, _) => return None,
        (Some("basic"), Some(name), None) => Err(format!("the Secret {name} does not exist")),
        (Some("basic"), Some(name), Some(secret)) => {
            users(secret, is_map).map_err(|why| format!("the Secret {name} {why}"))
        }
        _ => Err("basic authentication needs `auth-type: basic` and `auth-secret`".to_owned()),
    };
    let mut users = users.map_err(|why| annotations.close(why)).ok()?;
    users.retain(|user, hash| {
        let is_usable = is_supported(hash);
        if !is_usable {
            annotations.warn(format!(
                "the password hash of {user:?} is not supported; make one with `htpasswd -B`"
            ));
        }
        is_usable
    });
    Some(Filter::BasicAuth(Box::new(BasicAuth {
        realm,
        users,
        user_header: None,
        keeps_header: false,
    })))
}

/// The users in an htpasswd file, or in a Secret with a key for each.
pub(super) fn users(
    secret: &Secret,
    is_map: bool,
) -> Result<BTreeMap<String, String>, &'static str> {
    let data = secret.data.iter().flatten();
    let mut data = data.map(|(key, value)| (key, pontoon_text::decode_lossy(&value.0)));
    if is_map {
        return Ok(data.map(|(user, hash)| (user.clone(), hash.trim().to_owned())).collect());
    }
    // A secret of Docker has one key, whose name its user does not choose.
    let has_one_key = secret.data.as_ref().is_some_and(|data| data.len() == 1);
    let file = data.find(|(key, _)| *key == "auth" || has_one_key);
    let (_, file) = file.ok_or("lacks the key `auth`")?;
    let lines = file.lines().filter(|line| !line.starts_with('#'));
    let user = |line: &str| {
        let mut fields = line.trim().split(':').map(str::to_owned);
        fields.next().zip(fields.next())
    };
    // The first line of a user counts.
    Ok(lines.rev().filter_map(user).collect())
}

pub(super) fn is_supported(hash: &str) -> bool {
    let work = hash.split('$').nth(2).unwrap_or_default();
    let is_within = |number: &str, most| number.parse::<u32>().is_ok_and(|number| number <= most);
    HASHES.iter().any(|prefix| hash.starts_with(prefix))
        && (!hash.starts_with("$2") || is_within(work, COST_MAX))
        && work.strip_prefix("rounds=").is_none_or(|rounds| is_within(rounds, ROUNDS_MAX))
}

/// Authentication by another server. With `has_any_host`, a client chooses the value of `$host`.
pub(super) fn external_auth(
    annotations: &mut Annotations<'_>,
    has_any_host: bool,
    is_nginx: bool,
) -> Option<Filter> {
    let method = annotations.parse("auth-method", |text| {
        text.parse::<Method>().map(|_| text.to_ascii_uppercase()).map_err(|error| error.to_string())
    });
    let parameter =
        annotations.parse("auth-signin-redirect-param", token).unwrap_or("rd".to_owned());
    let sign_in = annotations.parse("auth-signin", |url| {
        if url.contains(&format!("?{parameter}=")) || url.contains(&format!("&{parameter}=")) {
            return Template::parse(url);
        }
        let mark = if url.contains('?') { '&' } else { '?' };
        Template::parse(&format!("{url}{mark}{parameter}=$scheme://$http_host$escaped_request_uri"))
    });
    let redirect = annotations.parse("auth-request-redirect", Template::parse);
    let response_headers =
        annotations.parse("auth-response-headers", |text| items(text).map(token).collect());
    let edits = annotations.parse("auth-snippet", |text| parse_auth_snippet(text, is_nginx));
    let url = annotations.parse("auth-url", |url| auth_url(url, has_any_host))?;
    Some(Filter::ExternalAuth(Box::new(ExternalAuth {
        url,
        backend: None,
        method: Some(method.unwrap_or("GET".to_owned())),
        sign_in,
        redirect: redirect.unwrap_or(Template(vec![Part::PathAndQuery])),
        request_headers: None,
        edits: edits.unwrap_or_default(),
        response_headers: response_headers.unwrap_or_default(),
        response_header_pattern: None,
        cookies: None,
        relay: None,
    })))
}

/// Parses the URL of the server that decides. Clients must have no say in which server that is.
pub(super) fn auth_url(url: &str, has_any_host: bool) -> Result<Template, String> {
    let rest = ["http://", "https://"].iter().find_map(|scheme| url.strip_prefix(scheme));
    let rest = rest.ok_or("the URL must begin with http:// or https://")?;
    let server = rest.split(['/', '?']).next().unwrap_or_default();
    let is_fixed =
        |part: &Part| matches!(part, Part::Text(_)) || (*part == Part::Host && !has_any_host);
    // The port in the request is the client's choice.
    let fixed = server.replace("$http_host", "$host").replace("$best_http_host", "$host");
    if server.is_empty() || !Template::parse(&fixed)?.0.iter().all(is_fixed) {
        return Err("name the server; it can be $host if all rules have a host without a wildcard"
            .to_owned());
    }
    Template::parse(&url.replacen(server, &fixed, 1))
}
