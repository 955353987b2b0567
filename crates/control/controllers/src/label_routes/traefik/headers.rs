//! Translates Traefik's middleware `headers`: custom headers, those for security, and CORS.

use pontoon_routes::ingress::own::names;

use super::middleware::{Unread, is_false};
use crate::label_routes::site::SiteOptions;

/// The flags that set a header of the response.
const FLAGS: [(&str, &str); 3] = [
    ("framedeny", "X-Frame-Options: DENY"),
    ("contenttypenosniff", "X-Content-Type-Options: nosniff"),
    ("browserxssfilter", "X-XSS-Protection: 1; mode=block"),
];
/// The options that are the value of one. They take precedence over the flags.
const VALUES: [(&str, &str); 8] = [
    ("customframeoptionsvalue", "X-Frame-Options"),
    ("custombrowserxssvalue", "X-XSS-Protection"),
    ("contentsecuritypolicy", "Content-Security-Policy"),
    ("contentsecuritypolicyreportonly", "Content-Security-Policy-Report-Only"),
    ("publickey", "Public-Key-Pins"),
    ("referrerpolicy", "Referrer-Policy"),
    ("permissionspolicy", "Permissions-Policy"),
    ("featurepolicy", "Feature-Policy"),
];
const ENABLE_CORS: &str = "nginx.ingress.kubernetes.io/enable-cors";
/// The options of CORS, with their annotations and the values that allow no more than a browser
/// does without the header.
const CORS: [(&str, &str, &str); 6] = [
    ("accesscontrolalloworiginlist", "nginx.ingress.kubernetes.io/cors-allow-origin", "none"),
    ("accesscontrolallowmethods", "nginx.ingress.kubernetes.io/cors-allow-methods", "GET"),
    ("accesscontrolallowheaders", "nginx.ingress.kubernetes.io/cors-allow-headers", "Accept"),
    (
        "accesscontrolallowcredentials",
        "nginx.ingress.kubernetes.io/cors-allow-credentials",
        "false",
    ),
    ("accesscontrolexposeheaders", "nginx.ingress.kubernetes.io/cors-expose-headers", ""),
    ("accesscontrolmaxage", "nginx.ingress.kubernetes.io/cors-max-age", "5"),
];

/// Adds the options of the middleware. Returns whether it redirects to HTTPS, as in Traefik 2.
pub(super) fn translate(unread: &mut Unread<'_>, options: &mut SiteOptions) -> bool {
    // YAML leaves line breaks in long policies.
    let line = |name: &str, value: &str| {
        let words = Vec::from_iter(value.lines().map(str::trim));
        format!("{name}: {}", words.join(" ")).trim_end().to_owned()
    };
    let mut custom = |option| {
        Vec::from_iter(unread.take_map(option).iter().map(|(name, value)| line(name, value)))
    };
    let (request, mut response) = (custom("customrequestheaders"), custom("customresponseheaders"));

    for (option, header) in FLAGS {
        response.extend(unread.flag(option).then(|| header.to_owned()));
    }
    for (option, name) in VALUES {
        response.extend(unread.take(option).map(|value| line(name, value)));
    }
    response.extend(unread.flag("addvaryheader").then(|| "+Vary: Origin".to_owned()));
    match (unread.flag("forcestsheader"), hsts(unread)) {
        (true, Some(value)) => response.push(line("Strict-Transport-Security", &value)),
        (_, value) => options.extend(value.map(|value| (names::HSTS, value))),
    }
    for (name, lines) in [(names::REQUEST_HEADERS, request), (names::RESPONSE_HEADERS, response)] {
        options.extend((!lines.is_empty()).then(|| (name, lines.join("\n"))));
    }
    cors(unread, options);

    // The proxy learns of TLS and of the host in this way from the proxies that it trusts.
    unread.take_if("sslproxyheaders.x-forwarded-proto", |value| value == "https");
    unread.take_if("hostsproxyheaders", |value| value.eq_ignore_ascii_case("x-forwarded-host"));
    unread.take_if("isdevelopment", is_false);
    unread.take_if("sslforcehost", is_false);
    unread.flag("sslredirect") | unread.flag("ssltemporaryredirect")
}

fn hsts(unread: &mut Unread<'_>) -> Option<String> {
    let subdomains = if unread.flag("stsincludesubdomains") { "; includeSubDomains" } else { "" };
    let preload = if unread.flag("stspreload") { "; preload" } else { "" };
    let seconds = unread.number("stsseconds").filter(|seconds| *seconds > 0)?;
    Some(format!("max-age={seconds}{subdomains}{preload}"))
}

fn cors(unread: &mut Unread<'_>, options: &mut SiteOptions) {
    let given = CORS.map(|(option, ..)| unread.take(option));
    if given.iter().flatten().all(|value| value.eq_ignore_ascii_case("false")) {
        return;
    }
    options.insert(ENABLE_CORS, "true".to_owned());
    for ((_, annotation, default), value) in CORS.into_iter().zip(given) {
        let value = value.unwrap_or(default);
        options.extend((!value.is_empty()).then(|| (annotation, value.to_owned())));
    }
}
