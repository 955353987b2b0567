//! The status of a `TokenReview`, with which other servers ask whose token they were given.

use pontoon_model::status::Status;
use pontoon_tokens::ISSUER;
use serde_json::{Value, json};

use crate::authenticate::{Authenticated, authenticate};
use crate::review::user_info;
use crate::server::ServerContext;

/// Reviews the token in the specification.
pub(crate) async fn status(shared: &ServerContext, spec: &Value) -> Result<Value, Status> {
    let token = spec.get("token").and_then(Value::as_str).unwrap_or_default();
    if token.is_empty() {
        let message = "token is required for TokenReview in authentication";
        return Err(Status::bad_request(message));
    }
    let audiences = spec.get("audiences").and_then(Value::as_array).into_iter().flatten();
    let mut audiences: Vec<&str> = audiences.filter_map(Value::as_str).collect();
    if audiences.is_empty() {
        audiences.push(ISSUER);
    }
    let Authenticated { identity, audiences } =
        match authenticate(shared, token, &audiences).await? {
            Ok(user) => user,
            Err(why) => return Ok(json!({"user": {}, "error": why})),
        };
    Ok(json!({
        "authenticated": true,
        "user": user_info(&identity),
        "audiences": audiences,
    }))
}
