//! Replaces an error with a page: a fixed one, or that of another backend.

use bytes::Bytes;
use http::header::{
    ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, ETAG, EXPIRES, LAST_MODIFIED,
    RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_routes::table::{
    EditMode, ErrorPages, ErrorSource, Filter, Forwarding, Protocol, Route,
};

use super::edits::{is_same_name, remove_spellings};
use super::{Routed, external_auth, set};
use crate::body::{Content, RequestBody};
use crate::forward::{self, Attempts, Destination};
use crate::hop_by_hop::remove_hop_by_hop;
use crate::refusal::Refusal;
use crate::worker::Worker;

/// The seconds that a backend has for its page.
const TIMEOUT: u32 = 10;

/// The error pages of a route, and the request that may need one.
pub(super) struct ErrorCatcher<'t> {
    pages: &'t ErrorPages,
    is_head: bool,
    /// For a backend: the request's URL, and the headers of the request for the page.
    url: String,
    headers: HeaderMap,
}

impl<'t> ErrorCatcher<'t> {
    /// `None` for gRPC, whose clients read no pages.
    pub(super) fn new(
        pages: &'t ErrorPages,
        route: &Route,
        request: &Routed<'_>,
        headers: &HeaderMap,
    ) -> Option<Self> {
        let kind = headers.get(CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            return None;
        }
        let is_head = request.method == Method::HEAD;
        let mut catcher = Self { pages, is_head, url: String::new(), headers: HeaderMap::new() };
        if matches!(pages.source, ErrorSource::Plain | ErrorSource::Html(_)) {
            return Some(catcher);
        }

        (catcher.url, catcher.headers) = (request.url(), headers.clone());
        // These are about another resource, or about a body.
        remove_spellings(&mut catcher.headers, |name| {
            name == "range" || name.starts_with("if-") || name.starts_with("content-")
        });
        remove_spellings(&mut catcher.headers, |name| {
            name != "host" && route.filters.iter().any(|filter| withholds(filter, name))
        });
        if matches!(pages.source, ErrorSource::NginxBackend(_)) {
            describe_as_nginx(route, request, &mut catcher.headers);
        }
        Some(catcher)
    }

    /// The status of the page for an error; `None` if the error has no page.
    fn status_for(&self, error: StatusCode) -> Option<StatusCode> {
        let mut statuses = self.pages.statuses.iter();
        let (_, other) = statuses.find(|(range, _)| range.contains(&error.as_u16()))?;
        Some(other.and_then(|other| StatusCode::from_u16(other).ok()).unwrap_or(error))
    }

    pub(super) fn catches(&self, status: StatusCode) -> bool {
        self.status_for(status).is_some()
    }

    /// Replaces the response, unless the backend with the page fails, too.
    pub(super) async fn replace(self, worker: &Worker, response: &mut Response<Content>) {
        let Some(mut page) = self.page(worker, response.status()).await else { return };

        let headers = page.headers_mut();
        // Clients act on these.
        for name in [ALLOW, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE] {
            let values = response.headers().get_all(&name).iter();
            headers.extend(values.map(|value| (name.clone(), value.clone())));
        }
        // No cache may take the page for the resource.
        for name in [ETAG, EXPIRES, LAST_MODIFIED] {
            headers.remove(name);
        }
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        *response = page;
    }

    async fn page(mut self, worker: &Worker, error: StatusCode) -> Option<Response<Content>> {
        let (status, pages) = (self.status_for(error)?, self.pages);
        let own = match &pages.source {
            ErrorSource::Plain => Refusal::new(status, ""),
            ErrorSource::Html(html) => {
                Refusal::page(status, html.replace("{status}", status.as_str()))
            }
            ErrorSource::Backend { name, path } => {
                let url = utf8_percent_encode(&self.url, NON_ALPHANUMERIC).to_string();
                let path = path.replace("{status}", status.as_str());
                let path = path.replace("{originalStatus}", error.as_str()).replace("{url}", &url);
                let mut page = self.fetch(worker, name, &path).await?;
                *page.status_mut() = status;
                return Some(page);
            }
            ErrorSource::NginxBackend(name) => {
                set(&mut self.headers, "x-code", error.as_str());
                return self.fetch(worker, name, "/").await;
            }
        };
        let body = |body| Content::Own(if self.is_head { Bytes::new() } else { body });
        Some(own.into_response().map(body))
    }

    async fn fetch(self, worker: &Worker, backend: &str, path: &str) -> Option<Response<Content>> {
        let method = if self.is_head { Method::HEAD } else { Method::GET };
        let mut request =
            Request::builder().method(method).uri(path).body(RequestBody::default()).ok()?;
        *request.headers_mut() = self.headers;

        let options = Forwarding { read_timeout: TIMEOUT, ..Forwarding::default() };
        let attempts = Attempts::new(worker, Destination::Backend(backend), &options, None);
        let mut page = forward::send(attempts, request, Protocol::Http).await.ok()?;
        remove_hop_by_hop(page.headers_mut(), |name| name == CONTENT_LENGTH);
        (!page.status().is_informational()).then(|| page.map(Content::Proxied))
    }
}

/// Whether a filter keeps a client's header from backends. The request for a page passes no filter.
fn withholds(filter: &Filter, name: &str) -> bool {
    match filter {
        Filter::BasicAuth(auth) => {
            (name == "authorization" && !auth.keeps_header)
                || auth.user_header.as_ref().is_some_and(|header| is_same_name(header, name))
        }
        Filter::ExternalAuth(auth) => external_auth::is_reserved(auth, name),
        Filter::EditRequest(edit) => edit.mode == EditMode::Set && is_same_name(&edit.name, name),
        _ => false,
    }
}

/// The backend that takes the place of one without endpoints.
pub(crate) fn fallback<'r>(worker: &Worker, route: &'r Route, backend: &str) -> Option<&'r str> {
    let fallback = route.filters.iter().find_map(|filter| match filter {
        Filter::Fallback(name) => Some(name.as_str()),
        _ => None,
    })?;
    let served = worker.served();
    let own = served.table.backends.get(backend);
    own.is_none_or(|own| own.endpoints.is_empty() && own.external.is_none() && !own.holds_requests)
        .then_some(fallback)
}

/// Adds the headers from which the default backends of ingress-nginx choose a page.
fn describe_as_nginx(route: &Route, request: &Routed<'_>, headers: &mut HeaderMap) {
    let (namespace, ingress) = route.source.split_once('/').unwrap_or_default();
    let backend = route.backends.last().map_or("", |backend| &backend.name);
    let mut service = backend.split(['/', ':']).skip(1);
    let format = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let format = format.unwrap_or("text/html").to_owned();
    for (name, value) in [
        ("x-format", format.as_str()),
        ("x-original-uri", &request.path_and_query()),
        ("x-namespace", namespace),
        ("x-ingress-name", ingress),
        ("x-service-name", service.next().unwrap_or_default()),
        ("x-service-port", service.next().unwrap_or_default()),
    ] {
        set(headers, name, value);
    }
}
