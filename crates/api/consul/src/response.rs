//! Responses: bodies, Consul's headers, and errors in plain text.

use bytes::Bytes;
use http::header::{
    ALLOW, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, VARY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde::Serialize;

use crate::error::ApiError;
use crate::json;
use crate::options::Consistency;

/// For blocking queries. Set it by [`index_value`].
const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const EFFECTIVE_CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT_UTF8: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain");

/// The value of `X-Consul-Index`. With an index of 0 clients would not block.
fn index_value(index: u64) -> HeaderValue {
    HeaderValue::from(index.max(1))
}

/// The headers of responses to queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueryMeta {
    /// `X-Consul-Index` for blocking queries; `None` if the endpoint cannot block.
    pub(crate) index: Option<u64>,
    pub(crate) known_leader: bool,
    pub(crate) consistency: Consistency,
}

/// [`QueryMeta`] in the body of a response, where Consul repeats it for some endpoints. The index
/// is always 0 there.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct QueryMetaBody {
    index: u64,
    last_contact: u64,
    known_leader: bool,
    consistency_level: &'static str,
}

impl QueryMeta {
    pub(crate) fn in_body(self, consistency_level: &'static str) -> QueryMetaBody {
        QueryMetaBody {
            index: 0,
            last_contact: 0,
            known_leader: self.known_leader,
            consistency_level,
        }
    }
}

/// A response.
#[derive(Clone, Debug)]
pub(crate) struct ApiResponse {
    inner: Response<Bytes>,
    /// Set for responses that are computed from the catalog.
    pub(crate) version: Option<ResponseVersion>,
}

/// The version of the catalog that a response was computed from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseVersion {
    /// The revision of the store.
    pub(crate) revision: u64,
    /// A hash of the response body.
    pub(crate) hash: u64,
    /// False if the client has this response already, so that the query blocks.
    pub(crate) is_new: bool,
}

impl ApiResponse {
    fn of(status: StatusCode, content_type: Option<HeaderValue>, body: Bytes) -> ApiResponse {
        let mut inner = Response::new(body);
        *inner.status_mut() = status;
        let headers = inner.headers_mut();
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, content_type);
        }
        headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        // Stored bytes must not be interpreted as a page.
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        ApiResponse { inner, version: None }
    }

    /// A value as JSON.
    pub(crate) fn json(value: &impl Serialize, pretty: bool) -> Result<ApiResponse, ApiError> {
        ApiResponse::json_with(StatusCode::OK, value, pretty)
    }

    pub(crate) fn json_with(
        status: StatusCode,
        value: &impl Serialize,
        pretty: bool,
    ) -> Result<ApiResponse, ApiError> {
        let body = json::encode(value, pretty)?;
        Ok(ApiResponse::of(status, Some(JSON), Bytes::from(body)))
    }

    /// JSON that is already encoded.
    pub(crate) fn json_bytes(body: Bytes) -> ApiResponse {
        ApiResponse::of(StatusCode::OK, Some(JSON), body)
    }

    /// Replaces the status by 404 and drops the body.
    pub(crate) fn into_not_found(self) -> ApiResponse {
        let mut response = ApiResponse { version: self.version, ..ApiResponse::not_found() };
        for (name, value) in self.inner.headers() {
            if name != CONTENT_TYPE {
                response.inner.headers_mut().insert(name.clone(), value.clone());
            }
        }
        response
    }

    /// 200 without a body.
    pub(crate) fn ok() -> ApiResponse {
        ApiResponse::of(StatusCode::OK, None, Bytes::new())
    }

    pub(crate) fn with_header(mut self, name: &'static str, value: &str) -> ApiResponse {
        self.insert(HeaderName::from_static(name), value);
        self
    }

    /// The raw value of a key. Browsers must not run it as a page or script.
    pub(crate) fn raw(bytes: Bytes) -> ApiResponse {
        let mut response = ApiResponse::of(StatusCode::OK, Some(TEXT), bytes);
        let sandbox = HeaderValue::from_static("sandbox");
        response.inner.headers_mut().insert(CONTENT_SECURITY_POLICY, sandbox);
        response
    }

    /// A snapshot archive.
    pub(crate) fn archive(bytes: Vec<u8>) -> ApiResponse {
        let gzip = HeaderValue::from_static("application/x-gzip");
        ApiResponse::of(StatusCode::OK, Some(gzip), Bytes::from(bytes))
    }

    /// Text without a charset in its type, for endpoints where Consul sends none.
    pub(crate) fn text_without_charset(status: StatusCode, text: &str) -> ApiResponse {
        ApiResponse::of(status, Some(TEXT), Bytes::from(text.to_owned()))
    }

    /// Text in UTF-8.
    pub(crate) fn text(status: StatusCode, text: String) -> ApiResponse {
        ApiResponse::of(status, (!text.is_empty()).then_some(TEXT_UTF8), Bytes::from(text))
    }

    /// 404 without a body, as for a missing key.
    pub(crate) fn not_found() -> ApiResponse {
        ApiResponse::of(StatusCode::NOT_FOUND, None, Bytes::new())
    }

    /// The response to `OPTIONS`.
    pub(crate) fn allow(methods: &str) -> ApiResponse {
        let mut response = ApiResponse::of(StatusCode::OK, None, Bytes::new());
        response.insert(ALLOW, methods);
        response
    }

    pub(crate) fn error(error: &ApiError) -> ApiResponse {
        let mut response = ApiResponse::text(error.status(), error.to_string());
        match error {
            ApiError::Method { allow_header, .. } => response.insert(ALLOW, allow_header),
            ApiError::Moved(to) => response.insert(LOCATION, to),
            _ => {}
        }
        response
    }

    /// Adds the index header only.
    pub(crate) fn with_index(mut self, index: u64) -> ApiResponse {
        self.inner.headers_mut().insert(INDEX, index_value(index));
        self
    }

    /// Adds the headers of a query.
    pub(crate) fn with_meta(mut self, meta: QueryMeta) -> ApiResponse {
        let headers = self.inner.headers_mut();
        if let Some(index) = meta.index {
            headers.insert(INDEX, index_value(index));
        }
        let known_leader = if meta.known_leader { "true" } else { "false" };
        headers.insert(KNOWN_LEADER, HeaderValue::from_static(known_leader));
        // The store does not track the last contact with the leader, only whether there is one.
        headers.insert(LAST_CONTACT, HeaderValue::from_static("0"));
        let consistency = HeaderValue::from_static(meta.consistency.name());
        headers.insert(EFFECTIVE_CONSISTENCY, consistency);
        self
    }

    /// Replaces the headers of a query, if the response has them.
    pub(crate) fn replace_meta(self, meta: QueryMeta) -> ApiResponse {
        if self.inner.headers().contains_key(INDEX) { self.with_meta(meta) } else { self }
    }

    /// Marks a response as computed from the catalog.
    pub(crate) fn with_version(self, version: ResponseVersion) -> ApiResponse {
        ApiResponse { version: Some(version), ..self }
    }

    /// Whether the body is an empty list.
    pub(crate) fn is_empty_list(&self) -> bool {
        self.inner.body().trim_ascii() == b"[]"
    }

    pub(crate) fn into_response(self) -> Response<Bytes> {
        self.inner
    }

    fn insert(&mut self, name: HeaderName, value: &str) {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            self.inner.headers_mut().insert(name, value);
        }
    }
}
