//! The filters of rules and backends.

use http::uri::Authority;
use http::{HeaderName, HeaderValue};

use super::objects::{
    CorsPolicy, Header, HeaderModifier, Kind, Mirror, PathChange, Reference, RuleFilter, UrlChange,
};
use crate::path::encode;
use crate::table::{Cors, Filter, HTTP_PORT, HTTPS_PORT, HeaderChanges};
use crate::template::{Part, Template};

/// The headers that say where a message ends, or what becomes of its connection.
const FRAMING: [&str; 7] = [
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];
const CORS_MAX_AGE: u32 = 5;

/// Translates filters. `backend` tells the name of a backend that the route may use.
pub(super) fn read(
    kind: Kind,
    all: &[RuleFilter],
    backend: &impl Fn(&Reference) -> Option<String>,
) -> Result<Vec<Filter>, String> {
    let mut filters = Vec::new();
    for one in all {
        let is_http = kind == Kind::HttpRoute;
        match (one.kind.as_str(), one) {
            ("RequestHeaderModifier", RuleFilter { request_header_modifier: Some(it), .. }) => {
                filters.push(Filter::RequestHeaders(header_changes(it)?));
            }
            ("ResponseHeaderModifier", RuleFilter { response_header_modifier: Some(it), .. }) => {
                filters.push(Filter::ResponseHeaders(header_changes(it)?));
            }
            ("RequestRedirect", RuleFilter { request_redirect: Some(it), .. }) if is_http => {
                filters.push(redirect(it)?);
            }
            ("URLRewrite", RuleFilter { url_rewrite: Some(it), .. }) if is_http => {
                filters.extend(rewrite(it)?);
            }
            // The body of a call streams, and only a body that is at hand can be copied.
            ("RequestMirror", RuleFilter { request_mirror: Some(it), .. }) if is_http => {
                filters.extend(backend(&it.backend_ref).map(|backend| mirror(it, backend)));
            }
            ("CORS", RuleFilter { cors: Some(it), .. }) if is_http => filters.push(cors(it)?),
            (other, _) => return Err(format!("the filter {other} is not supported")),
        }
    }
    Ok(filters)
}

fn header_changes(modifier: &HeaderModifier) -> Result<Box<HeaderChanges>, String> {
    // A request has one host, which can only be replaced.
    let name = |text: &String, is_set: bool| match HeaderName::try_from(text) {
        Ok(name) if FRAMING.contains(&name.as_str()) || (name == "host" && !is_set) => {
            Err(format!("the header {text} cannot be changed in this way"))
        }
        Ok(name) => Ok(name.to_string()),
        Err(_) => Err(format!("{text:?} is not a header")),
    };
    let pairs = |headers: &[Header], is_set| {
        let mut pairs: Vec<(String, String)> = Vec::new();
        for header in headers {
            let name = name(&header.name, is_set)?;
            // Of several entries with one name, only the first counts.
            if pairs.iter().all(|(other, _)| *other != name) {
                pairs.push((name, header_value(&header.name, header.value.clone())?));
            }
        }
        Ok::<_, String>(pairs)
    };
    Ok(Box::new(HeaderChanges {
        remove: modifier.remove.iter().map(|text| name(text, false)).collect::<Result<_, _>>()?,
        set: pairs(&modifier.set, true)?,
        add: pairs(&modifier.add, false)?,
    }))
}

fn header_value(name: &str, value: String) -> Result<String, String> {
    match HeaderValue::from_bytes(value.as_bytes()) {
        Ok(_) => Ok(value),
        Err(_) => Err(format!("the value of the header {name} has a control character")),
    }
}

fn redirect(change: &UrlChange) -> Result<Filter, String> {
    let status = change.status_code.unwrap_or(302);
    if ![301, 302, 303, 307, 308].contains(&status) {
        return Err(format!("the statusCode {status} is not supported"));
    }
    let with_scheme = |scheme: &str, usual: u16| {
        let port = change.port.filter(|port| *port != usual).map(|port| format!(":{port}"));
        (Part::Text(scheme.to_owned()), Part::Text(port.unwrap_or_default()))
    };
    let (scheme, port) = match change.scheme.as_deref() {
        None => (Part::Scheme, Part::Port(change.port)),
        Some("http") => with_scheme("http", HTTP_PORT),
        Some("https") => with_scheme("https", HTTPS_PORT),
        Some(other) => return Err(format!("the scheme {other} is not supported")),
    };
    let host = change.hostname.as_deref().map_or(Ok(Part::Host), host)?;
    let target = match &change.path {
        Some(change) => vec![path(change)?, Part::QueryMark, Part::Query],
        None => vec![Part::PathAndQuery],
    };
    let separator = Part::Text("://".to_owned());
    let location = [vec![scheme, separator, host, port], target].concat();
    Ok(Filter::Redirect { status, location: Template(location) })
}

fn rewrite(change: &UrlChange) -> Result<Vec<Filter>, String> {
    let host = change.hostname.as_deref().map(host).transpose()?.map(|host| {
        Filter::SetRequestHeader { name: "host".to_owned(), value: Template(vec![host]) }
    });
    let path = change.path.as_ref().map(path).transpose()?;
    Ok(host.into_iter().chain(path.map(|path| Filter::Rewrite(Template(vec![path])))).collect())
}

fn host(name: &str) -> Result<Part, String> {
    match name.parse::<Authority>() {
        Ok(authority) if authority.host() == name => Ok(Part::Text(name.to_owned())),
        _ => Err(format!("{name:?} is not a host name")),
    }
}

fn path(change: &PathChange) -> Result<Part, String> {
    // Without its slash, a path in a redirect would extend the host.
    let absolute = |text: &str| format!("/{}", encode(text.trim_start_matches('/')));
    match change.kind.as_str() {
        "ReplaceFullPath" => Ok(Part::Text(absolute(&change.replace_full_path))),
        "ReplacePrefixMatch" => {
            let prefix = absolute(&change.replace_prefix_match);
            Ok(Part::PathWithPrefix(prefix.trim_end_matches('/').to_owned()))
        }
        other => Err(format!("the path modifier {other} is not supported")),
    }
}

fn mirror(mirror: &Mirror, backend: String) -> Filter {
    let (share, of) = match &mirror.fraction {
        Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100).max(1)),
        None => (mirror.percent.unwrap_or(100), 100),
    };
    Filter::Mirror { backend, share, of }
}

fn cors(policy: &CorsPolicy) -> Result<Filter, String> {
    // With credentials, browsers take `*` for the name of a header.
    let is_usable = |name: &&String| !policy.allow_credentials || *name != "*";
    let exposed = Vec::from_iter(policy.expose_headers.iter().filter(is_usable).cloned());
    let credentials = if policy.allow_credentials { "true" } else { "" };
    let headers = [
        ("access-control-allow-methods", policy.allow_methods.join(", ")),
        ("access-control-allow-headers", policy.allow_headers.join(", ")),
        ("access-control-expose-headers", exposed.join(", ")),
        ("access-control-max-age", policy.max_age.unwrap_or(CORS_MAX_AGE).to_string()),
        ("access-control-allow-credentials", credentials.to_owned()),
    ];
    let headers = headers.into_iter().filter(|(_, value)| !value.is_empty());
    let headers = headers.map(|(name, value)| Ok((name.to_owned(), header_value(name, value)?)));
    // Browsers omit the usual port of a scheme.
    let origin = |origin: &String| {
        let usual = if origin.starts_with("https:") { ":443" } else { ":80" };
        origin.strip_suffix(usual).unwrap_or(origin).to_ascii_lowercase()
    };
    Ok(Filter::Cors(Box::new(Cors {
        origins: policy.allow_origins.iter().map(origin).collect(),
        headers: headers.collect::<Result<_, String>>()?,
        as_nginx: false,
    })))
}
