//! The headers of requests that a worker forwards to a manager, and of the responses.
//!
//! The request says whether the client may operate the node. The response is marked, so that it
//! cannot be confused with that of a proxy in between.

use http::{HeaderMap, HeaderValue, Response};

use crate::response::ApiResponse;

/// Request header: the client is the worker's operator.
pub(crate) const IS_OPERATOR: &str = "x-pontoon-may-operate";
/// Request header: the client is refused while ACLs are off.
pub(crate) const NEEDS_ACLS: &str = "x-pontoon-needs-acls";
/// Request header: the client's address.
pub(crate) const CLIENT: &str = "x-pontoon-client";
/// Response header: the response comes from Consul's API.
pub(crate) const API_RESPONSE: &str = "x-pontoon-answer";
/// The value of [`API_RESPONSE`] for `/v1/agent/leave`: the worker itself has to leave the cluster.
pub(crate) const LEAVE: &str = "leave";
/// The value for `/v1/agent/reload`: the worker itself has to apply its definition files.
pub(crate) const RELOAD: &str = "reload";

/// Whether a response comes from Consul's API.
#[must_use]
pub fn is_api_response<B>(response: &Response<B>) -> bool {
    response.headers().contains_key(API_RESPONSE)
}

/// Marks a response as one of Consul's API.
pub(crate) fn mark_response(headers: &mut HeaderMap) {
    headers.entry(API_RESPONSE).or_insert(HeaderValue::from_static("true"));
}

/// The response that makes the worker apply its definition files.
pub(crate) fn reload() -> ApiResponse {
    ApiResponse::ok().with_header(API_RESPONSE, RELOAD)
}

/// The response that makes the worker leave the cluster.
pub(crate) fn leave() -> ApiResponse {
    ApiResponse::ok().with_header(API_RESPONSE, LEAVE)
}
