//! The documents from which other servers learn how to verify the tokens of service accounts, as
//! OpenID Connect Discovery defines them.

use http::header::CACHE_CONTROL;
use http::{HeaderValue, Response, StatusCode};
use pontoon_http::{Body, full};
use pontoon_model::status::Status;
use pontoon_tokens::ISSUER;
use serde_json::{Value, json};

use crate::respond;
use crate::server::ServerContext;

/// `/.well-known/openid-configuration`
pub(crate) fn configuration() -> Result<Response<Body>, Status> {
    let document = json!({
        "issuer": ISSUER,
        "jwks_uri": format!("{ISSUER}/openid/v1/jwks"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    });
    cacheable(&document, respond::JSON)
}

/// `/openid/v1/jwks`: the public keys.
pub(crate) fn key_set(shared: &ServerContext) -> Result<Response<Body>, Status> {
    let content_type = HeaderValue::from_static("application/jwk-set+json");
    cacheable(&shared.tokens.keys()?.key_set(), content_type)
}

/// A response that clients may cache for an hour.
fn cacheable(document: &Value, content_type: HeaderValue) -> Result<Response<Body>, Status> {
    let body = full(respond::to_json(document)?);
    let mut response = respond::with_type(StatusCode::OK, content_type, body);
    let an_hour = HeaderValue::from_static("public, max-age=3600");
    response.headers_mut().insert(CACHE_CONTROL, an_hour);
    Ok(response)
}
