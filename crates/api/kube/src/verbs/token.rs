//! The subresource `token` of service accounts, which `kubectl create token` creates.

use http::{Response, StatusCode};
use jiff::Timestamp;
use pontoon_apiserver::Operation;
use pontoon_http::Body;
use pontoon_model::object::timestamp;
use pontoon_model::status::Status;
use pontoon_model::validate::{self, token_lifetime_fault};
use pontoon_tokens::ISSUER;
use serde_json::{Value, json};

use crate::accept;
use crate::call::ResourceCall;
use crate::options::{self, GroupKind, invalid_option};
use crate::respond;
use crate::token_request::{self, BoundReference, IssuedToken};

const API_VERSION: &str = "authentication.k8s.io/v1";
const KIND: &str = "TokenRequest";
const TOKEN_REQUEST: GroupKind = ("authentication.k8s.io", KIND);
/// The lifetime of a token whose client does not ask for one, in seconds.
const DEFAULT_LIFETIME: i64 = 3600;

pub(super) async fn create(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::document_format(&call.headers)?;
    // Nothing is stored, so a dry run is the same, except to webhooks.
    let dry_run = options::write(options::CREATE_OPTIONS, &call.query)?.dry_run;
    let body = call.decode_body().await?.value;
    let (namespace, account) = (call.target.namespace().unwrap_or_default(), call.target.name());
    check(&body, namespace, account)?;
    let body = call.admit(Operation::Create, body, dry_run).await?;
    // A webhook may have changed it.
    check(&body, namespace, account)?;
    let spec = &body["spec"];
    let requested_seconds = spec["expirationSeconds"].as_i64().unwrap_or(DEFAULT_LIFETIME);
    if let Some(why) = token_lifetime_fault(requested_seconds) {
        return Err(invalid_option(TOKEN_REQUEST, "spec.expirationSeconds", |errors, at| {
            errors.invalid(at, requested_seconds, why);
        }));
    }
    let audiences = spec["audiences"].as_array().into_iter().flatten();
    let mut audiences: Vec<String> =
        audiences.filter_map(|audience| audience.as_str().map(str::to_owned)).collect();
    if audiences.is_empty() {
        audiences.push(ISSUER.to_owned());
    }
    let bound_to = bound_reference(&spec["boundObjectRef"]);
    let node = call.identity.node_name();
    let (objects, subject) = (call.objects(), (namespace, account));
    let claims = token_request::claims(objects, subject, bound_to.as_ref(), node).await?;
    let token = token_request::sign(&call.shared, claims, audiences.clone(), requested_seconds)?;
    let IssuedToken { token, issued, seconds } = token;
    let time = |seconds: i64| timestamp(Timestamp::from_second(seconds).unwrap_or_default());
    let mut spec = json!({"audiences": audiences, "expirationSeconds": seconds});
    if bound_to.is_some() {
        spec["boundObjectRef"] = body["spec"]["boundObjectRef"].clone();
    }
    let response = json!({
        "kind": KIND,
        "apiVersion": API_VERSION,
        "metadata": {"name": account, "namespace": namespace, "creationTimestamp": time(issued)},
        "spec": spec,
        "status": {
            "token": token,
            "expirationTimestamp": time(issued.saturating_add(seconds)),
        },
    });
    let response = respond::value(StatusCode::CREATED, &response, format)?;
    let shortened = (seconds < requested_seconds).then(|| {
        format!(
            "requested expiration of {requested_seconds} seconds shortened to {seconds} seconds"
        )
    });
    Ok(respond::with_warnings(response, shortened.as_slice()))
}

/// Checks that the body is a TokenRequest for this service account.
fn check(body: &Value, namespace: &str, account: &str) -> Result<(), Status> {
    let is_absent_or = |pointer: &str, expected: &str| {
        let given = body.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        given.is_empty() || given == expected
    };
    let has_kind = is_absent_or("/kind", KIND) && is_absent_or("/apiVersion", API_VERSION);
    if !body.is_object() || !has_kind {
        let message = format!("the object provided is not a {KIND} of {API_VERSION}");
        return Err(Status::bad_request(message));
    }
    validate::create_only(KIND, body).map_err(|error| Status::bad_request(error.to_string()))?;
    for (field, expected) in [("name", account), ("namespace", namespace)] {
        if !is_absent_or(&format!("/metadata/{field}"), expected) {
            let why = format!("must match the service account {field} if specified");
            return Err(invalid_option(
                TOKEN_REQUEST,
                &format!("metadata.{field}"),
                |errors, at| {
                    errors.invalid(at, &body["metadata"][field], &why);
                },
            ));
        }
    }
    let attestations = body.pointer("/spec/attestations").and_then(Value::as_object);
    if attestations.is_some_and(|attestations| !attestations.is_empty()) {
        return Err(invalid_option(TOKEN_REQUEST, "spec.attestations", |errors, at| {
            errors.forbidden(at, "this cluster does not support the field yet");
        }));
    }
    Ok(())
}

/// The object to which the client wants the token to be bound.
fn bound_reference(reference: &Value) -> Option<BoundReference> {
    let text = |field: &str| reference[field].as_str().unwrap_or_default().to_owned();
    reference.is_object().then(|| BoundReference {
        api_version: text("apiVersion"),
        kind: text("kind"),
        name: text("name"),
        uid: text("uid"),
    })
}
