//! The `scale` subresource.

use http::{Response, StatusCode};
use pontoon_apiserver::WrittenPart;
use pontoon_http::Body;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::accept::{self, ResponseFormat};
use crate::call::ResourceCall;
use crate::respond;

use super::write;

pub(super) async fn get(call: ResourceCall) -> Result<Response<Body>, Status> {
    let target = &call.target;
    let namespace = target.namespace().unwrap_or_default();
    let scale = call.objects().scale(target.resource, namespace, target.name()).await?;
    respond::value(StatusCode::OK, &scale, accept::document_format(&call.headers)?)
}

pub(super) async fn update(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::document_format(&call.headers)?;
    let options = write::write_options(&call)?;
    let scale = call.decode_body().await?.value;
    check_is_scale(&scale, call.target.name())?;
    let target = &call.target;
    let (namespace, name) = (target.namespace(), target.name());
    let scaled = call
        .objects()
        .update(target.resource, namespace, name, scale, WrittenPart::Scale, &options)
        .await?;
    scale_response(&call, &scaled, format)
}

pub(super) async fn patch(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::document_format(&call.headers)?;
    let options = write::write_options(&call)?;
    let scale_patch = write::read_patch(&mut call).await?;
    let patch = (scale_patch.into_patch)(scale_patch.decoded.value);
    let target = &call.target;
    let (namespace, name) = (target.namespace(), target.name());
    let scaled = call
        .objects()
        .patch(target.resource, namespace, name, &patch, WrittenPart::Scale, &options)
        .await?;
    scale_response(&call, &scaled, format)
}

/// The Scale of the object that a write has returned, which a dry run has not stored.
fn scale_response(
    call: &ResourceCall,
    scaled: &Object,
    format: ResponseFormat,
) -> Result<Response<Body>, Status> {
    respond::value(StatusCode::OK, &call.objects().scale_of(scaled)?, format)
}

fn check_is_scale(body: &Value, name: &str) -> Result<(), Status> {
    let text = |pointer: &str| body.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let is_scale = matches!(text("/kind"), "" | "Scale")
        && matches!(text("/apiVersion"), "" | "autoscaling/v1");
    if !is_scale {
        return Err(Status::bad_request("the object provided is not a Scale of autoscaling/v1"));
    }
    match text("/metadata/name") {
        "" => Ok(()),
        given if given == name => Ok(()),
        given => Err(Status::bad_request(format!(
            "the name of the object ({given}) does not match the name on the URL ({name})"
        ))),
    }
}
