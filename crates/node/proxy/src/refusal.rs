//! The responses that the proxy gives itself.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION};
use http::{HeaderName, HeaderValue, Response, StatusCode};

/// Why a request does not reach a backend, or gets no response from it.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub status: StatusCode,
    /// For the access log. Clients get only the status.
    pub reason: Cow<'static, str>,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Option<Bytes>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { status, reason: reason.into(), headers: Vec::new(), body: None }
    }

    pub(crate) fn bad_request(reason: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    pub(crate) fn bad_gateway(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, reason)
    }

    pub(crate) fn redirect(status: u16, location: String) -> Self {
        match (StatusCode::from_u16(status), HeaderValue::from_bytes(location.as_bytes())) {
            (Ok(status), Ok(location)) => Self::new(status, "").with_header(LOCATION, location),
            _ => Self::bad_request("the redirect's location is invalid"),
        }
    }

    /// A successful response.
    pub(crate) fn answer(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self { body: Some(body.into()), ..Self::new(status, "") }
    }

    /// A page that no cache keeps.
    pub(crate) fn page(status: StatusCode, html: String) -> Self {
        Self::answer(status, html)
            .with_header(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"))
            .with_header(CACHE_CONTROL, HeaderValue::from_static("no-store"))
    }

    pub(crate) fn because(self, reason: &'static str) -> Self {
        Self { reason: reason.into(), ..self }
    }

    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(crate) fn into_response(self) -> Response<Bytes> {
        let mut response =
            Response::new(self.body.unwrap_or_else(|| format!("{}\n", self.status).into()));
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.headers);
        if !response.body().is_empty() {
            let text = HeaderValue::from_static("text/plain; charset=utf-8");
            response.headers_mut().entry(CONTENT_TYPE).or_insert(text);
        }
        response
    }
}
