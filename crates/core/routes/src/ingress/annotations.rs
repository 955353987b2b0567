//! Reads the annotations of ingress-nginx, and judges those that are left over.

use std::collections::BTreeSet;
use std::str::FromStr;

use http::{HeaderName, HeaderValue};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_model::ingress_problem::{Problem, ProblemKind};
use pontoon_model::names::ANNOTATION_CLOSED;
use pontoon_model::traefik::ANNOTATION_ROUTER;

use super::own::names::PREFIX;

const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// Parts of the prefixes that ingress controllers give their annotations.
const CONTROLLERS: [&str; 9] =
    ["ingress", "nginx", "haproxy", "traefik", "konghq", "contour", "apisix", "skipper", "zalando"];
/// Parts of the names of annotations that may restrict who reaches a backend.
const RESTRICTING: [&str; 26] = [
    "access",
    "acl",
    "allow",
    "auth",
    "blacklist",
    "block",
    "cidr",
    "client-ca",
    "deny",
    "entrypoints",
    "filter",
    "jwt",
    "middleware",
    "modsecurity",
    "oidc",
    "owasp",
    "plugin",
    "polic",
    "protect",
    "proxy-ssl-verify",
    "security-group",
    "snippet",
    "source-range",
    "tls.options",
    "waf",
    "whitelist",
];
/// Annotations of ingress-nginx that only tune what the proxy does in its own way: bodies always
/// stream, and each request is authorized anew.
const TUNING: [&str; 11] = [
    "auth-cache-duration",
    "auth-cache-key",
    "auth-keepalive",
    "auth-keepalive-requests",
    "auth-keepalive-timeout",
    "client-body-buffer-size",
    "proxy-buffer-size",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-max-temp-file-size",
    "proxy-request-buffering",
];
/// Annotations that have one of [`RESTRICTING`] in their names, and restrict nothing.
const HARMLESS: [&str; 5] = [
    "auth-always-set-cookie",
    "enable-access-log",
    "limit-allowlist",
    "limit-whitelist",
    "ssl-policy",
];

/// The value of an annotation of ingress-nginx, without the space around it.
pub(super) fn nginx_value<'i>(ingress: &'i Ingress, name: &str) -> Option<&'i str> {
    Some(ingress.metadata.annotations.as_ref()?.get(&format!("{NGINX}{name}"))?.trim())
}

/// The annotations of one Ingress, with what is wrong with them.
pub(super) struct Annotations<'i> {
    pub(super) ingress: &'i Ingress,
    read: BTreeSet<&'static str>,
    pub(super) problems: Vec<Problem>,
    /// Whether one of the problems may leave a backend less protected than its owner meant.
    pub(super) is_closed: bool,
}

impl<'i> Annotations<'i> {
    pub(super) fn new(ingress: &'i Ingress) -> Self {
        Self { ingress, read: BTreeSet::new(), problems: Vec::new(), is_closed: false }
    }

    /// A value that is not empty.
    pub(super) fn text(&mut self, name: &'static str) -> Option<&'i str> {
        self.read.insert(name);
        nginx_value(self.ingress, name).filter(|value| !value.is_empty())
    }

    /// A parsed value. A malformed one is a problem, and counts as missing.
    pub(super) fn parse<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&'i str) -> Result<T, String>,
    ) -> Option<T> {
        let why = match parse(self.text(name)?) {
            Ok(value) => return Some(value),
            Err(why) => why,
        };
        match may_restrict(name) {
            true => self.close(format!("{NGINX}{name} is invalid: {why}")),
            false => self.warn(format!("{NGINX}{name} is invalid, and has no effect: {why}")),
        }
        None
    }

    pub(super) fn flag(&mut self, name: &'static str) -> Option<bool> {
        self.parse(name, flag)
    }

    pub(super) fn number<T: FromStr>(&mut self, name: &'static str) -> Option<T> {
        self.parse(name, |text| text.parse().map_err(|_| "write a whole number".to_owned()))
    }

    /// A text that a header can have as its value.
    pub(super) fn header_value(&mut self, name: &'static str) -> Option<String> {
        self.parse(name, |text| {
            // YAML's folded scalars leave line breaks in long lists.
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            HeaderValue::from_bytes(text.as_bytes())
                .map(|_| text)
                .map_err(|error| error.to_string())
        })
    }

    /// Reports a problem that leaves the routes open.
    pub(super) fn warn(&mut self, text: impl Into<String>) {
        self.problems.push(ProblemKind::InvalidAnnotation.with(text));
    }

    /// Makes all routes refuse their requests.
    pub(super) fn close(&mut self, why: impl std::fmt::Display) {
        let text = format!("the routes are closed: {why}");
        self.problems.push(ProblemKind::AllRoutesClosed.with(text));
        self.is_closed = true;
    }

    /// Judges the annotations that nothing has read. Call it last.
    pub(super) fn check_others(&mut self) {
        for (key, value) in self.ingress.metadata.annotations.iter().flatten() {
            let Some((prefix, name)) = key.split_once('/') else { continue };
            let is_nginx = key.starts_with(NGINX);
            let is_off = matches!(value.trim(), "" | "false" | "off");
            // Traefik's usual entry points are those of the proxy.
            let is_usual = |point: &str| ["web", "websecure"].contains(&point.trim());
            if key == ANNOTATION_CLOSED {
                self.close(value.split_whitespace().collect::<Vec<_>>().join(" "));
            } else if !CONTROLLERS.iter().any(|controller| prefix.contains(controller))
                || key.starts_with(PREFIX)
                || key == ANNOTATION_ROUTER
                || (is_nginx && (self.read.contains(name) || TUNING.contains(&name)))
                || (name == "router.entrypoints" && value.split(',').all(is_usual))
            {
                // It is served, or not meant for an ingress controller.
            } else if (may_restrict(name) && !is_off)
                || (name, value.as_str()) == ("scheme", "internal")
            {
                self.close(format!("{key} may restrict access, and is not supported; remove it"));
            } else if is_nginx {
                self.warn(format!("{key} is not supported, and has no effect"));
            }
        }
    }
}

fn may_restrict(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.starts_with("cors-")
        && !HARMLESS.contains(&name.as_str())
        && RESTRICTING.iter().any(|part| name.contains(part))
}

pub(super) fn flag(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("write true or false".to_owned()),
    }
}

/// Parses a size such as `8m`.
pub(super) fn size(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" => Some(0),
        "k" => Some(10),
        "m" => Some(20),
        "g" => Some(30),
        _ => None,
    };
    let bytes = digits.parse::<u64>().ok().zip(shift).and_then(|(n, by)| n.checked_mul(1 << by));
    bytes.ok_or("write a size such as 8m, or 0 for any".to_owned())
}

/// The items of a list with commas.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Checks the name of a header or a cookie.
pub(super) fn token(text: &str) -> Result<String, String> {
    match HeaderName::from_str(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(format!("{text:?} is not a name")),
    }
}
