//! The verbs `create`, `update`, `patch`, `delete` and `deletecollection`.

use http::{Response, StatusCode};
use pontoon_apiserver::{
    Configuration, FieldValidation, Patch, WriteOptions, WrittenPart, strict_decoding_error,
};
use pontoon_audit::CreatedName;
use pontoon_http::Body;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::{quantity, unsupported, validate};
use serde_json::Value;

use super::read;
use crate::accept;
use crate::authorize::{self, AccessDecision, Attributes};
use crate::call::ResourceCall;
use crate::content::{self, APPLY, BodyFormat, DecodedBody, JSON_PATCH, STRATEGIC_PATCH};
use crate::foreign;
use crate::options::{self, CREATE_OPTIONS, PATCH_OPTIONS, UPDATE_OPTIONS};
use crate::path::RequestInfo;
use crate::respond::{self, with_warnings};
use crate::shape::fits_schema;

/// The maximum number of operations in a JSON patch.
const MAX_OPERATIONS: usize = 10_000;

pub(super) async fn create(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::object_format(&call.headers)?;
    let mut options = write_options(&call)?;
    let mut decoded = call.decode_body().await?;
    check_matches_path(&call.target, &decoded.value)?;
    let mut warnings = check_fields(call.target.resource, &mut decoded, &mut options)?;
    let RequestInfo { resource, namespace, .. } = &call.target;
    foreign::check_new(resource)?;
    warnings.extend(unsupported::warnings(resource, &decoded.value));
    let object =
        call.objects().create(resource, namespace.as_deref(), decoded.value, &options).await?;
    warnings.extend(foreign_warnings(&call, &object, &options).await);
    let response = read::object_response(StatusCode::CREATED, &object, format, &call)?;
    let mut response = with_warnings(response, &warnings);
    response.extensions_mut().insert(CreatedName(object.meta.name.clone()));
    Ok(response)
}

pub(super) async fn update(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::object_format(&call.headers)?;
    let mut options = write_options(&call)?;
    let mut decoded = call.decode_body().await?;
    check_matches_path(&call.target, &decoded.value)?;
    let mut warnings = check_fields(call.target.resource, &mut decoded, &mut options)?;
    let RequestInfo { resource, namespace, .. } = &call.target;
    let (name, sub) = (call.target.name(), sub(&call));
    if sub == WrittenPart::None {
        warnings.extend(unsupported::warnings(resource, &decoded.value));
    }
    let (code, object) = if sub == WrittenPart::None && resource.created_by_update {
        update_or_create(&call, decoded.value, &options).await?
    } else {
        let namespace = namespace.as_deref();
        let objects = call.objects();
        let updated = objects.update(resource, namespace, name, decoded.value, sub, &options);
        (StatusCode::OK, updated.await?)
    };
    if sub == WrittenPart::None {
        warnings.extend(foreign_warnings(&call, &object, &options).await);
    }
    Ok(with_warnings(read::object_response(code, &object, format, &call)?, &warnings))
}

/// The server records their events as itself, since the client may not be allowed to.
pub(super) async fn foreign_warnings(
    call: &ResourceCall,
    object: &Object,
    options: &WriteOptions,
) -> Vec<String> {
    let (shared, resource) = (&call.shared, call.target.resource);
    foreign::warnings(&shared.objects, resource, object, options.dry_run, &shared.traefik).await
}

/// Replaces an object, or creates it if it does not exist.
async fn update_or_create(
    call: &ResourceCall,
    body: Value,
    options: &WriteOptions,
) -> Result<(StatusCode, Object), Status> {
    let (objects, target) = (call.objects(), &call.target);
    let (resource, namespace, name) = (target.resource, target.namespace(), target.name());
    let update =
        || objects.update(resource, namespace, name, body.clone(), WrittenPart::None, options);
    let create = || objects.create_updated(resource, namespace, name, body.clone(), options);
    write_or_create(call, update, create).await
}

pub(super) async fn patch(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::object_format(&call.headers)?;
    let mut options = write_options(&call)?;
    let sent_patch = read_patch(&mut call).await?;
    let mut warnings = check_patch(call.target.resource, &sent_patch, &mut options)?;
    let patch = (sent_patch.into_patch)(sent_patch.decoded.value);
    let (target, sub) = (&call.target, sub(&call));
    let (code, object) = match &patch {
        Patch::Apply(configuration) if sub == WrittenPart::None => {
            apply(&call, &patch, configuration, &options).await?
        }
        patch => {
            let (namespace, name) = (target.namespace(), target.name());
            let objects = call.objects();
            let patched =
                objects.patch(target.resource, namespace, name, patch, sub, &options).await?;
            (StatusCode::OK, patched)
        }
    };
    if sub == WrittenPart::None
        && unsupported::may_warn(target.resource)
        && let Ok((value, _)) = object.value_and_managed_fields()
    {
        warnings.extend(unsupported::warnings(target.resource, &value));
    }
    if sub == WrittenPart::None {
        warnings.extend(foreign_warnings(&call, &object, &options).await);
    }
    Ok(with_warnings(read::object_response(code, &object, format, &call)?, &warnings))
}

/// Applies the configuration of a patch to an object, which is created if it does not exist.
async fn apply(
    call: &ResourceCall,
    patch: &Patch,
    configuration: &Configuration,
    options: &WriteOptions,
) -> Result<(StatusCode, Object), Status> {
    let (objects, target) = (call.objects(), &call.target);
    check_matches_path(target, &configuration.value)?;
    let (resource, namespace, name) = (target.resource, target.namespace(), target.name());
    let apply = || objects.patch(resource, namespace, name, patch, WrittenPart::None, options);
    let create = || objects.create_applied(resource, namespace, name, configuration, options);
    write_or_create(call, apply, create).await
}

/// Carries out a write, or creates the object if it does not exist and the client may do that.
async fn write_or_create<W, C>(
    call: &ResourceCall,
    write: impl Fn() -> W + Send + Sync,
    create: impl Fn() -> C + Send + Sync,
) -> Result<(StatusCode, Object), Status>
where
    W: Future<Output = Result<Object, Status>> + Send,
    C: Future<Output = Result<Object, Status>> + Send,
{
    match write().await {
        Err(status) if status.is_not_found() => {}
        result => return result.map(|written| (StatusCode::OK, written)),
    }
    check_may_create(call).await?;
    foreign::check_new(call.target.resource)?;
    match create().await {
        // Another client was quicker.
        Err(status) if status.is_already_exists() => {
            write().await.map(|written| (StatusCode::OK, written))
        }
        result => result.map(|created| (StatusCode::CREATED, created)),
    }
}

/// 403 unless the client may also create the object that it patches.
async fn check_may_create(call: &ResourceCall) -> Result<(), Status> {
    let attributes = Attributes { verb: "create", ..call.attributes() };
    let decision = authorize::authorize(&call.shared, &call.identity, &attributes).await;
    if matches!(decision, AccessDecision::Allowed) {
        return Ok(());
    }
    let reason = if let AccessDecision::Denied(reason) = decision { reason } else { String::new() };
    let resource = Some(call.target.resource);
    Err(authorize::denial(&call.identity, &attributes, resource, &reason))
}

pub(super) async fn delete(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let body = call.decode_optional_body().await?;
    let options = options::delete(body, &call.query)?;
    let RequestInfo { resource, namespace, .. } = &call.target;
    let name = call.target.name();
    let format = accept::object_format(&call.headers)?;
    let object = call.objects().delete(resource, namespace.as_deref(), name, &options).await?;
    if object.meta.is_terminating() || resource.returns_deleted {
        return read::object_response(StatusCode::OK, &object, format, &call);
    }
    Ok(respond::status(&Status::success(resource, name, &object.meta.uid)))
}

pub(super) async fn delete_collection(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let format = accept::object_format(&call.headers)?;
    let body = call.decode_optional_body().await?;
    let options = options::delete(body, &call.query)?;
    let resource = call.target.resource;
    let selection = options::list(resource, &call.query)?;
    let list = call
        .objects()
        .delete_collection(resource, call.target.namespace(), &selection, &options)
        .await?;
    read::list_response(list, format, &call)
}

/// A patch as the client sent it.
pub(super) struct SentPatch {
    pub(super) decoded: DecodedBody,
    /// Converts the decoded body to the patch type.
    pub(super) into_patch: fn(Value) -> Patch,
    /// Whether the patch has the structure of the object, unlike a JSON patch.
    is_partial_object: bool,
    is_apply: bool,
}

/// Decodes the patch by its content type; 415 for one that is not supported.
pub(super) async fn read_patch(call: &mut ResourceCall) -> Result<SentPatch, Status> {
    let media_type = content::media_type(&call.headers);
    content::check_patch_type(call.target.resource, &media_type)?;
    let into_patch: fn(Value) -> Patch = match media_type.as_str() {
        JSON_PATCH => Patch::Json,
        STRATEGIC_PATCH => Patch::Strategic,
        APPLY if call.query.flag("force") => {
            |value| Patch::Apply(Configuration { value, force: true })
        }
        APPLY => |value| Patch::Apply(Configuration { value, force: false }),
        _ => Patch::Merge,
    };
    let is_apply = media_type == APPLY;
    if is_apply && call.query.get("fieldManager").is_none_or(str::is_empty) {
        return Err(options::invalid_option(PATCH_OPTIONS, "fieldManager", |errors, at| {
            errors.required(at, "is required for apply patch");
        }));
    }
    if !is_apply && call.query.get("force").is_some() {
        return Err(options::invalid_option(PATCH_OPTIONS, "force", |errors, at| {
            errors.forbidden(at, "may not be specified for non-apply patch");
        }));
    }
    let bytes = content::read(call.take_body()).await?;
    let format = if is_apply { BodyFormat::Yaml } else { BodyFormat::Json };
    let mut decoded = content::decode(format, &bytes)?;
    if is_apply && !call.target.resource.is_custom {
        pontoon_model::defaults::replace_null_entries(call.target.resource, &mut decoded.value);
    }
    content::base64_lines::join(call.target.resource, &mut decoded.value);
    if decoded.value.as_array().is_some_and(|operations| operations.len() > MAX_OPERATIONS) {
        return Err(Status::too_large(format!(
            "the allowed maximum operations in a JSON patch is {MAX_OPERATIONS}"
        )));
    }
    let is_partial_object = media_type != JSON_PATCH;
    Ok(SentPatch { decoded, into_patch, is_partial_object, is_apply })
}

/// The options of a write. A client without `fieldManager` is known by its program.
pub(super) fn write_options(call: &ResourceCall) -> Result<WriteOptions, Status> {
    let kind = match call.verb {
        "update" => UPDATE_OPTIONS,
        "patch" => PATCH_OPTIONS,
        _ => CREATE_OPTIONS,
    };
    let mut options = options::write(kind, &call.query)?;
    options.field_manager.get_or_insert_with(|| options::manager_by_agent(&call.headers));
    Ok(options)
}

/// The part of the object that the request writes.
fn sub(call: &ResourceCall) -> WrittenPart {
    match call.target.subresource() {
        // Nodes must not change labels, which scheduling and selectors trust.
        "status" if call.identity.node_name().is_some() && !call.identity.is_master() => {
            WrittenPart::Status
        }
        "status" => WrittenPart::StatusAndMetadata,
        "approval" => WrittenPart::Approval,
        "finalize" => WrittenPart::Finalize,
        "ephemeralcontainers" => WrittenPart::EphemeralContainers,
        "resize" => WrittenPart::Resize,
        _ => WrittenPart::None,
    }
}

/// Checks that kind, namespace and name in the body match the path.
pub(super) fn check_matches_path(target: &RequestInfo, body: &Value) -> Result<(), Status> {
    let Value::Object(_) = body else {
        return Err(Status::bad_request("the body of the request must be an object"));
    };
    let resource = target.resource;
    let given = |path: &[&str]| {
        let value = path.iter().fold(body, |value, field| &value[field]);
        value.as_str().filter(|text| !text.is_empty())
    };
    if let Some(version) = given(&["apiVersion"]).filter(|v| *v != resource.api_version()) {
        return Err(Status::bad_request(format!(
            "the API version in the data ({version}) does not match the expected API version ({})",
            resource.api_version()
        )));
    }
    if let Some(kind) = given(&["kind"]).filter(|kind| *kind != resource.kind) {
        return Err(Status::bad_request(format!(
            "the kind in the data ({kind}) does not match the expected kind ({})",
            resource.kind
        )));
    }
    let namespace = given(&["metadata", "namespace"]);
    if resource.namespaced && namespace.is_some_and(|given| Some(given) != target.namespace()) {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    match (given(&["metadata", "name"]), target.name.as_deref()) {
        (Some(given), Some(name)) if given != name => Err(Status::bad_request(format!(
            "the name of the object ({given}) does not match the name on the URL ({name})"
        ))),
        _ => Ok(()),
    }
}

/// Field validation of a body: depending on `fieldValidation`, unknown and duplicate fields are
/// errors, warnings or ignored. Sets the option to `Ignore`, so that `Objects` does not check the
/// fields again. Those of a custom resource it finds itself, while it prunes.
fn check_fields(
    resource: &'static Resource,
    decoded: &mut DecodedBody,
    options: &mut WriteOptions,
) -> Result<Vec<String>, Status> {
    if resource.is_custom {
        options.decoding_errors = decoded.strict_errors(&[]);
        return Ok(Vec::new());
    }
    let validation = std::mem::replace(&mut options.field_validation, FieldValidation::Ignore);
    if validation == FieldValidation::Ignore {
        return Ok(Vec::new());
    }
    if fits_schema(resource, &decoded.value) {
        return reject_or_warn(resource, validation, decoded.strict_errors(&[]));
    }
    // Quantities may be numbers, which their type does not allow.
    quantity::canonicalize(resource, &mut decoded.value, None);
    let unknown = validate::unknown_fields(resource, &decoded.value)
        .map_err(|wrong| Status::bad_request(wrong.to_string()))?;
    reject_or_warn(resource, validation, decoded.strict_errors(&unknown))
}

/// [`check_fields`] for a patch. Of a JSON patch only duplicate fields are found here; `Objects`
/// checks the fields of the patched object.
fn check_patch(
    resource: &'static Resource,
    sent_patch: &SentPatch,
    options: &mut WriteOptions,
) -> Result<Vec<String>, Status> {
    let validation = options.field_validation;
    if sent_patch.is_apply && validation == FieldValidation::Strict {
        sent_patch.decoded.check_keys_as_yaml()?;
    }
    if resource.is_custom {
        options.decoding_errors = sent_patch.decoded.strict_errors(&[]);
        return Ok(Vec::new());
    }
    let mut unknown = Vec::new();
    if sent_patch.is_partial_object
        && (validation != FieldValidation::Ignore || sent_patch.is_apply)
    {
        options.field_validation = FieldValidation::Ignore;
        if fits_schema(resource, &sent_patch.decoded.value) {
            return reject_or_warn(resource, validation, sent_patch.decoded.strict_errors(&[]));
        }
        let mut object = sent_patch.decoded.value.clone();
        quantity::canonicalize(resource, &mut object, None);
        // A partial object may lack the field that determines a value's type: then the whole object
        // is checked.
        unknown = validate::unknown_fields(resource, &object).unwrap_or_default();
        // Directives such as `$patch` belong to the patch.
        unknown.retain(|field| !field.split('.').any(|part| part.starts_with('$')));
        if let Some(field) = unknown.first().filter(|_| sent_patch.is_apply) {
            // As in Kubernetes, with any field validation: nobody could own the field.
            return Err(Status::bad_request(format!(
                "failed to create typed patch object ({}, Kind={}): .{field}: field not declared in schema",
                resource.api_version(),
                resource.kind
            )));
        }
    }
    reject_or_warn(resource, validation, sent_patch.decoded.strict_errors(&unknown))
}

/// Fails with the errors, or returns them as warnings.
fn reject_or_warn(
    resource: &'static Resource,
    validation: FieldValidation,
    errors: Vec<String>,
) -> Result<Vec<String>, Status> {
    match validation {
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Strict if !errors.is_empty() => {
            Err(strict_decoding_error(resource, &errors))
        }
        FieldValidation::Strict | FieldValidation::Warn => Ok(errors),
    }
}
