//! Applies the filters of a route to a request.

mod edits;
mod error_pages;
mod external_auth;
mod finishing;
mod passwords;
mod rate_limit;
mod redirects;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::net::IpAddr;

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, RETRY_AFTER, SET_COOKIE,
    STRICT_TRANSPORT_SECURITY, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_routes::path::{RequestPath, decode, encode};
use pontoon_routes::table::{
    Cors, ExternalAuth, Filter, HTTP_PORT, HTTPS_PORT, HeaderChanges, PathMatch, Route,
};
use pontoon_routes::template::{Part, Template};

use crate::headers::Origin;
use crate::refusal::Refusal;
use crate::served::Shared;
use crate::worker::Worker;

pub(crate) use error_pages::fallback;
pub(crate) use finishing::Finishing;
pub(crate) use passwords::PasswordChecker;
pub(crate) use rate_limit::RateLimiter;

/// A request that has found its route.
pub(crate) struct Routed<'r> {
    pub worker: &'r Worker,
    pub route: &'r Route,
    pub origin: Origin,
    /// That of the listener.
    pub port: u16,
    pub method: Method,
    pub authority: &'r HeaderValue,
    pub host: &'r str,
    pub path: &'r RequestPath<'r>,
    pub query: Option<&'r str>,
    /// The same for the backend: see [`crate::target`].
    pub sent_query: Option<&'r str>,
}

/// Applies the filters to the request's headers, and adds those for the response to `added`.
/// Returns the path and query for the backend, if they are rewritten.
pub(crate) async fn apply(
    request: &Routed<'_>,
    filters: impl Iterator<Item = &Filter>,
    headers: &mut HeaderMap,
    added: &mut HeaderMap,
) -> Result<Option<String>, Refusal> {
    let (route, shared) = (request.route, &request.worker.shared);
    let mut target = None;
    for filter in filters {
        match filter {
            Filter::Closed
            | Filter::AllowClients(_)
            | Filter::DenyClients(_)
            | Filter::Maintenance(_)
            | Filter::RateLimit(_) => {
                admit(filter, route, request.origin.address, shared)?;
            }
            Filter::RedirectToHttps if !request.origin.is_https => {
                let location = format!("https://{}{}", request.host, request.path_and_query());
                return Err(Refusal::redirect(308, location));
            }
            Filter::StrictTransportSecurity if request.origin.is_https => {
                let year = HeaderValue::from_static("max-age=31536000; includeSubDomains");
                added.insert(STRICT_TRANSPORT_SECURITY, year);
            }
            Filter::RedirectToHttps | Filter::StrictTransportSecurity => {}
            Filter::Redirect { status, location } => {
                return Err(Refusal::redirect(*status, redirects::location_of(location, request)));
            }
            Filter::RedirectUrl(redirect) => redirects::apply(redirect, request)?,
            Filter::Cors(cors) => share_with_origin(cors, &request.method, headers, added)?,
            Filter::BasicAuth(auth) => {
                Box::pin(shared.passwords.check(auth, request.origin.address, headers)).await?
            }
            Filter::ExternalAuth(auth) => {
                if !request.path.is_normal() || request.path.has_dots {
                    Box::pin(ask_about_normal_form(auth, request, headers, added)).await?;
                    target = target.or_else(|| request.unambiguous_target());
                }
                Box::pin(external_auth::ask(auth, request, headers, added)).await?
            }
            Filter::Rewrite(template) => target = Some(request.rewrite(template)?),
            Filter::SetRequestHeader { name, value } => set(headers, name, &request.expand(value)),
            Filter::RequestHeaders(changes) => change(headers, changes),
            Filter::EditRequest(edit) => edits::edit_request(edit, request, headers),
            Filter::Fail { status, reason } => {
                let status = StatusCode::from_u16(*status);
                return Err(Refusal::new(
                    status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                    reason.clone(),
                ));
            }
            // They apply once there is a body, or a response.
            Filter::Mirror { .. }
            | Filter::Fallback(_)
            | Filter::ResponseHeaders(_)
            | Filter::EditResponse(_)
            | Filter::ErrorPages(_)
            | Filter::Compress(_) => {}
        }
    }
    Ok(target)
}

/// The server may have rules for paths, which the proxy does not know. So it must admit both the
/// normal form and the original, of which the backend may act on either.
async fn ask_about_normal_form(
    auth: &ExternalAuth,
    request: &Routed<'_>,
    headers: &HeaderMap,
    added: &mut HeaderMap,
) -> Result<(), Refusal> {
    let path = RequestPath::parse_normalized(&request.path.sent);
    let path = path.ok_or(Refusal::bad_request("auth-url may read the path in another way"))?;
    let normal = Routed { path: &path, method: request.method.clone(), ..*request };
    external_auth::ask(auth, &normal, &mut headers.clone(), added).await
}

/// Applies the filters that need only the client's address, for a connection without requests.
pub(crate) fn check_client(route: &Route, client: IpAddr, shared: &Shared) -> Result<(), Refusal> {
    route.filters.iter().try_for_each(|filter| admit(filter, route, client, shared))
}

fn admit(filter: &Filter, route: &Route, client: IpAddr, shared: &Shared) -> Result<(), Refusal> {
    let is_in = |ranges: &[ipnet::IpNet]| ranges.iter().any(|range| range.contains(&client));
    let (status, reason) = match filter {
        Filter::Closed => {
            (StatusCode::SERVICE_UNAVAILABLE, "the route is closed; see `pontoon ingress ls`")
        }
        Filter::AllowClients(ranges) if !is_in(ranges) => {
            (StatusCode::FORBIDDEN, "the client is not allowed")
        }
        Filter::DenyClients(ranges) if is_in(ranges) => {
            (StatusCode::FORBIDDEN, "the client is denied")
        }
        Filter::RateLimit(limit) if !shared.rate_limiter.admits(&route.source, client, *limit) => {
            let status =
                StatusCode::from_u16(limit.status).unwrap_or(StatusCode::TOO_MANY_REQUESTS);
            let seconds = limit.interval.as_secs() + u64::from(limit.interval.subsec_nanos() > 0);
            let refusal = Refusal::new(status, "the client exceeds the rate limit");
            return Err(refusal.with_header(RETRY_AFTER, seconds.into()));
        }
        Filter::Maintenance(page) if page.refuses(client) => {
            let page = Refusal::page(StatusCode::SERVICE_UNAVAILABLE, page.html.clone());
            return Err(page.because("the site is in maintenance"));
        }
        _ => return Ok(()),
    };
    Err(Refusal::new(status, reason))
}

/// Adds the headers of CORS for an allowed origin, and answers a preflight request.
fn share_with_origin(
    cors: &Cors,
    method: &Method,
    headers: &HeaderMap,
    added: &mut HeaderMap,
) -> Result<(), Refusal> {
    if !cors.as_nginx {
        return repeat_for_origin(cors, method, headers, added);
    }
    let named =
        headers.get(ORIGIN).filter(|origin| origin.to_str().is_ok_and(|text| cors.names(text)));
    let any =
        cors.origins.iter().any(|origin| origin == "*").then(|| HeaderValue::from_static("*"));
    if cors.origins != ["*"] {
        added.append(VARY, HeaderValue::from_static("Origin"));
    }
    if let Some(origin) = named.cloned().or(any) {
        added.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        cors.headers.iter().for_each(|(name, value)| set(added, name, value));
    }
    match method == Method::OPTIONS
        && (headers.contains_key(ORIGIN) || headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD))
    {
        true => Err(Refusal::answer(StatusCode::NO_CONTENT, "")),
        false => Ok(()),
    }
}

/// The same for Gateway API. In place of `*`, which browsers refuse together with credentials, the
/// response has what the request asks for.
fn repeat_for_origin(
    cors: &Cors,
    method: &Method,
    headers: &HeaderMap,
    added: &mut HeaderMap,
) -> Result<(), Refusal> {
    added.append(VARY, HeaderValue::from_static("Origin"));
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let is_named = origin.to_str().is_ok_and(|it| cors.names(it));
    if is_named || cors.origins.iter().any(|one| one == "*") {
        // With `*`, browsers send no cookies, whatever the backend's own headers allow.
        let is_repeated = is_named
            || cors.headers.iter().any(|(name, _)| name == "access-control-allow-credentials");
        let any = || HeaderValue::from_static("*");
        added.insert(ACCESS_CONTROL_ALLOW_ORIGIN, if is_repeated { origin.clone() } else { any() });
        cors.headers.iter().for_each(|(name, value)| set(added, name, value));
        for (allowed, asked) in [
            (ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_REQUEST_HEADERS),
        ] {
            if added.get(&allowed).is_some_and(|value| value == "*") {
                added.remove(&allowed);
                added.extend(headers.get(asked).map(|value| (allowed, value.clone())));
            }
        }
    }
    match method == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        true => Err(Refusal::answer(StatusCode::NO_CONTENT, "")),
        false => Ok(()),
    }
}

/// Removes, sets and adds headers.
pub(crate) fn change(headers: &mut HeaderMap, changes: &HeaderChanges) {
    changes.remove.iter().for_each(|name| drop(headers.remove(name)));
    changes.set.iter().for_each(|(name, value)| set(headers, name, value));
    for (name, value) in &changes.add {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
        {
            headers.append(name, value);
        }
    }
}

fn set(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) =
        (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
    {
        headers.insert(name, value);
    }
}

/// Gives a response the headers of filters. They replace the backend's, except for lists.
pub(crate) fn add_to_response(added: &HeaderMap, headers: &mut HeaderMap) {
    for (name, value) in added {
        match name == SET_COOKIE || name == VARY {
            true => drop(headers.append(name, value.clone())),
            false => drop(headers.insert(name, value.clone())),
        }
    }
}

impl Routed<'_> {
    pub(crate) fn path_and_query(&self) -> String {
        match self.query {
            Some(query) => format!("{}?{query}", self.path.sent),
            None => self.path.sent.to_string(),
        }
    }

    /// The normal form with the query, if servers may disagree on how the sent path begins. An
    /// auth server may take `/admin/../a` for `/a`, and its backend for a page below `/admin`.
    fn unambiguous_target(&self) -> Option<String> {
        let is_ambiguous = self.path.has_dots || self.path.sent.starts_with("//");
        is_ambiguous.then(|| match self.sent_query {
            Some(query) => format!("{}?{query}", self.path.encoded),
            None => self.path.encoded.to_string(),
        })
    }

    /// The encoded path of which a rewrite takes parts. It has no dot segments, and repeated
    /// slashes only in the part that the route leaves open. nginx merges those, too.
    fn rewritable_path(&self) -> &str {
        let path = self.path;
        let is_merged = path.is_normal() || path.has_dots || self.route.forwarding.nginx_headers;
        let keeps_slashes = !is_merged && self.route.path.matches(&decode(&path.sent));
        if keeps_slashes { &path.sent } else { &path.encoded }
    }

    /// The URL that the client has asked for.
    fn url(&self) -> String {
        let authority = self.authority.to_str().unwrap_or_default();
        format!("{}://{authority}{}", self.origin.scheme(), self.path_and_query())
    }

    /// A template's text with the values of this request.
    fn expand(&self, template: &Template) -> String {
        let decoded = OnceCell::new();
        let (mut text, mut groups) = (String::new(), None);
        for part in &template.0 {
            match part {
                Part::Text(fixed) => text += fixed,
                Part::Group(number) => {
                    let path = decoded.get_or_init(|| match self.path.is_normal() {
                        true => Cow::from(&*self.path.decoded),
                        false => decode(self.rewritable_path()).into(),
                    });
                    let groups = groups.get_or_insert_with(|| self.route.path.captures(path));
                    let group = groups.as_ref().and_then(|groups| groups.get(usize::from(*number)));
                    let group =
                        String::from_utf8_lossy(group.map_or(b"", |group| group.as_bytes()));
                    let group = encode(&group);
                    // In a query, it must not add parameters.
                    text += &if text.contains('?') {
                        group.replace('&', "%26").replace('+', "%2B")
                    } else {
                        group.into()
                    };
                }
                Part::Scheme => text += self.origin.scheme(),
                Part::Host => text += self.host,
                Part::Authority => text += self.authority.to_str().unwrap_or_default(),
                Part::Path => text += &self.path.encoded,
                Part::Query => text += self.query.unwrap_or_default(),
                Part::QueryMark => text.extend(self.query.map(|_| '?')),
                // A location that begins with two slashes would name a host.
                Part::PathAndQuery if text.is_empty() => {
                    text = format!("/{}", self.path_and_query().trim_start_matches('/'))
                }
                Part::PathAndQuery => text += &self.path_and_query(),
                Part::EscapedPathAndQuery => {
                    text.extend(utf8_percent_encode(&self.path_and_query(), NON_ALPHANUMERIC))
                }
                Part::Method => text += self.method.as_str(),
                Part::ClientAddress => text += &self.origin.address.to_string(),
                Part::Port(port) => {
                    text.extend(self.unusual_port(*port).map(|it| format!(":{it}")))
                }
                Part::PathWithPrefix(prefix) => text += &self.path_with_prefix(prefix),
            }
        }
        text
    }

    /// This port, or else the listener's, unless a URL with the request's scheme omits it. Behind
    /// another proxy, the scheme need not be that of the listener.
    fn unusual_port(&self, port: Option<u16>) -> Option<u16> {
        let usual = if self.origin.is_https { HTTPS_PORT } else { HTTP_PORT };
        let of_listener = Some(self.port).filter(|port| ![HTTP_PORT, HTTPS_PORT].contains(port));
        port.or(of_listener).filter(|port| *port != usual)
    }

    /// The path with another prefix. Its encoded form has the same slashes as the matched one.
    fn path_with_prefix(&self, prefix: &str) -> String {
        let segments = match &self.route.path {
            PathMatch::Prefix(matched) => matched.matches('/').count(),
            _ => 0,
        };
        let path = self.rewritable_path();
        match path.match_indices('/').nth(segments) {
            Some((at, _)) => format!("{prefix}{}", &path[at..]),
            None if prefix.is_empty() => "/".to_owned(),
            None => prefix.to_owned(),
        }
    }

    /// The path and query that a template makes. A group can bring dots together, as `/api(.*)` to
    /// `/public/$1` does with `/api../secret`; such a path is refused.
    fn rewrite(&self, template: &Template) -> Result<String, Refusal> {
        let expanded = self.expand(template);
        let (path, own_query) = expanded
            .split_once('?')
            .map_or((&*expanded, None), |(path, query)| (path, Some(query)));
        let path = format!("/{}", path.trim_start_matches('/'));
        let has_dots = decode(&path).split('/').any(|part| part == "..");
        let parsed = RequestPath::parse_normalized(&path).filter(|_| !has_dots);
        let normal = parsed.ok_or(Refusal::bad_request("the rewritten path is invalid"))?.encoded;
        let path = if self.rewritable_path().contains("//") { Cow::from(&*path) } else { normal };
        // As in nginx, a template that ends in `?` drops the request's query.
        let queries = [own_query, self.sent_query.filter(|_| !expanded.ends_with('?'))];
        let query = queries
            .into_iter()
            .flatten()
            .filter(|query| !query.is_empty())
            .collect::<Vec<_>>()
            .join("&");
        Ok(if query.is_empty() { path.into_owned() } else { format!("{path}?{query}") })
    }
}
