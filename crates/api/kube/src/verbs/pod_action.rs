//! The pod subresources `binding` and `eviction`.

use http::{Response, StatusCode};
use pontoon_apiserver::{EvictOptions, PodBinding};
use pontoon_http::Body;
use pontoon_model::resource::{NODES, PODS};
use pontoon_model::status::Status;
use pontoon_rbac::AccessRequest;
use serde_json::Value;

use crate::authorize::has_role_for;
use crate::call::ResourceCall;
use crate::options::{self, CREATE_OPTIONS};
use crate::query::KubeQuery;
use crate::respond;

pub(super) async fn bind(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let binding = call.decode_body().await?.value;
    let text = |pointer: &str| binding.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let name = call.target.name.as_deref().unwrap_or_else(|| text("/metadata/name"));
    check_kind(&binding, "Binding", &["v1"], name)?;
    if name.is_empty() || name.contains('/') {
        return Err(Status::bad_request("metadata.name must be the name of a pod"));
    }
    let (node, kind) = (text("/target/name"), text("/target/kind"));
    if !matches!(kind, "" | "Node") {
        return Err(options::invalid_option(("", "Binding"), "target.kind", |errors, at| {
            errors.not_supported(at, kind, &["Node"]);
        }));
    }
    if node.is_empty() {
        return Err(options::invalid_option(("", "Binding"), "target.name", |errors, at| {
            errors.required(at, "");
        }));
    }
    let uid = Some(text("/metadata/uid")).filter(|uid| !uid.is_empty());
    let namespace = call.target.namespace().unwrap_or_default();
    let dry_run = options::write(CREATE_OPTIONS, &call.query)?.dry_run;
    let binding = PodBinding { node, uid, metadata: &binding["metadata"] };
    call.objects().create_binding(namespace, name, &binding, dry_run).await?;
    created_status(name)
}

pub(super) async fn evict(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let mut eviction = call.decode_body().await?.value;
    check_kind(&eviction, "Eviction", &["policy/v1", "policy/v1beta1"], call.target.name())?;
    let options_body = eviction
        .get_mut("deleteOptions")
        .map(Value::take)
        .filter(|options_body| !options_body.is_null());
    let mut options = options::delete(options_body, &KubeQuery::default())?;
    options.dry_run |= options::write(CREATE_OPTIONS, &call.query)?.dry_run;
    let options = EvictOptions { delete: options, ..EvictOptions::default() };
    let namespace = call.target.namespace().unwrap_or_default();
    let evicted = call.objects().evict(namespace, call.target.name(), &options).await?;
    if !options.delete.dry_run && may_drain(&call, &evicted.field("spec.nodeName")) {
        call.objects().record_drain(&evicted).await;
    }
    created_status(call.target.name())
}

/// A user who only evicts their own pod from a cordoned node hasn't drained it.
fn may_drain(call: &ResourceCall, node: &str) -> bool {
    let (group, resource) = (NODES.group, NODES.plural);
    let request =
        AccessRequest::Resource { verb: "patch", group, resource, subresource: "", name: node };
    call.identity.is_master() || has_role_for(&call.shared, &call.identity, "", &request)
}

/// The response to a binding or eviction: 201 with a success Status, which has no details.
fn created_status(name: &str) -> Result<Response<Body>, Status> {
    let no_uid = "";
    let status = Status { details: None, code: 201, ..Status::success(PODS, name, no_uid) };
    Ok(respond::json_bytes(StatusCode::CREATED, respond::to_json(&status)?))
}

/// Checks that the body is of this kind in one of the versions, and about the pod with this name.
fn check_kind(body: &Value, kind: &str, versions: &[&str], name: &str) -> Result<(), Status> {
    let is_absent_or = |pointer: &str, expected: &str| {
        let given = body.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        given.is_empty() || given == expected
    };
    let has_kind = is_absent_or("/kind", kind)
        && versions.iter().any(|version| is_absent_or("/apiVersion", version));
    if !body.is_object() || !has_kind {
        return Err(Status::bad_request(format!(
            "the object provided is not a {kind} of {}",
            versions[0]
        )));
    }
    if !is_absent_or("/metadata/name", name) {
        return Err(Status::bad_request("name in URL does not match name in the object"));
    }
    Ok(())
}
