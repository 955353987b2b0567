//! Validation of API objects, with Kubernetes' error messages. The rules of a kind are in its file
//! in `kinds`; the modules here are the parts that kinds share, above all the pod specification.

pub(crate) mod autoscaler;
pub(crate) mod claim_template;
mod container;
mod create_only;
pub(crate) mod csi;
pub(crate) mod data;
mod decode;
pub(crate) mod definition_shape;
pub(crate) mod devices;
mod docker;
mod ephemeral;
mod error_list;
mod job_policies;
pub(crate) mod job_spec;
pub(crate) mod meta;
pub mod name;
mod path;
pub(crate) mod persistent_volume;
pub(crate) mod pod_spec;
pub(crate) mod probe;
pub(crate) mod rbac;
mod resize;
mod resources;
pub(crate) mod scheduling;
mod shape;
mod status;
mod type_error;
mod unknown_fields;
mod volume;
pub(crate) mod volume_claim;
pub(crate) mod workload;

use serde_json::Value;

use crate::object::TypedSlot;
use crate::resource::{PODS, Resource};
use crate::status::StatusCause;

pub(crate) use container::PROTOCOLS;
pub use create_only::create_only;
pub(crate) use decode::text_of;
pub use decode::{BadValue, read, read_with};
pub use error_list::ErrorList;
pub use path::{FieldPath, SPEC};
pub use pod_spec::MAX_GRACE_SECONDS;
pub(crate) use resources::{check_container_amounts, check_quantity};
pub(crate) use unknown_fields::unknown_members;
pub use volume::token_lifetime_fault;
pub use workload::check_label_selector as label_selector;

pub(crate) const ADDRESS_RULE: &str =
    "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";

/// The type of a [`FieldError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldErrorType {
    Required,
    Invalid,
    NotSupported,
    Duplicate,
    Forbidden,
    TooLong,
    TooMany,
    TypeInvalid,
    NotFound,
}

impl FieldErrorType {
    /// The type in a Status.
    pub fn code(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::NotFound => "FieldValueNotFound",
        }
    }
}

/// A validation error: its field (`spec.containers[0].name`), type and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    pub field: String,
    pub reason: FieldErrorType,
    /// As in Kubernetes: `Invalid value: "A": must be …`.
    pub detail: String,
}

impl From<FieldError> for StatusCause {
    fn from(error: FieldError) -> Self {
        let reason = error.reason.code().to_owned();
        StatusCause { reason, message: error.detail, field: error.field }
    }
}

/// An object cannot be decoded as its kind: a field has the wrong type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} in version \"{version}\" cannot be handled as a {kind}: {reason}")]
pub struct WrongType {
    pub kind: &'static str,
    pub version: &'static str,
    pub reason: String,
}

/// Validates a new object after defaulting, unsupported fields included. Returns an error for each
/// invalid field, and nothing for a valid object.
pub fn create(resource: &Resource, object: &Value) -> Result<Vec<FieldError>, WrongType> {
    create_typed(resource, object).map(|(errors, _)| errors)
}

/// [`create`], which also returns what it has decoded.
pub fn create_typed(
    resource: &Resource,
    object: &Value,
) -> Result<(Vec<FieldError>, TypedSlot), WrongType> {
    let mut errors = ErrorList::default();
    let typed = resource
        .strategy
        .validate(resource, object, &mut errors)
        .map_err(|e| wrong_type(resource, e))?;
    ephemeral::reject(resource, object, &mut errors);
    crate::unsupported::check(resource, object, &mut errors);
    Ok((errors.list, typed))
}

/// The same for an update, which must not change immutable fields either.
pub fn update(resource: &Resource, new: &Value, old: &Value) -> Result<Vec<FieldError>, WrongType> {
    let mut errors = ErrorList::default();
    resource
        .strategy
        .validate_update(resource, new, old, &mut errors)
        .map_err(|e| wrong_type(resource, e))?;
    // A rule that is newer than the object must not prevent other changes, or its deletion.
    let mut old_errors = ErrorList::default();
    if !errors.list.is_empty() && resource.strategy.validate(resource, old, &mut old_errors).is_ok()
    {
        errors.remove_all(&old_errors);
    }
    // What an earlier version accepted may stay, as long as `spec` is not changed, or the
    // `template` of a PodTemplate.
    if ["spec", "template"].iter().any(|field| new.get(field) != old.get(field)) {
        // Those of a pod cannot be changed here, either, but may be there.
        if !resource.has_ephemeral_containers() {
            ephemeral::reject(resource, new, &mut errors);
        }
        crate::unsupported::check(resource, new, &mut errors);
    }
    Ok(errors.list)
}

/// Validates an update of a pod that changes only its ephemeral containers.
pub fn ephemeral_containers(new: &Value, old: &Value) -> Result<Vec<FieldError>, WrongType> {
    let mut errors = ErrorList::default();
    ephemeral::check_update(new, old, &mut errors).map_err(|e| wrong_type(PODS, e))?;
    crate::unsupported::check(PODS, new, &mut errors);
    Ok(errors.list)
}

/// Validates an update of a pod that changes only the resources of its containers.
pub fn resize(new: &Value, old: &Value) -> Result<Vec<FieldError>, WrongType> {
    let mut errors = ErrorList::default();
    resize::check_update(new, old, &mut errors).map_err(|e| wrong_type(PODS, e))?;
    crate::unsupported::check(PODS, new, &mut errors);
    Ok(errors.list)
}

/// Validates only the types and the metadata of an update, for a write to `/status`.
pub fn metadata(
    resource: &Resource,
    new: &Value,
    old: &Value,
) -> Result<Vec<FieldError>, WrongType> {
    let mut errors = ErrorList::default();
    resource
        .strategy
        .validate_metadata(resource, new, old, &mut errors)
        .map_err(|e| wrong_type(resource, e))?;
    Ok(errors.list)
}

/// Validates a client's write to the status of a built-in kind.
pub fn status(resource: &Resource, new: &Value, old: &Value) -> Result<Vec<FieldError>, WrongType> {
    Ok(metadata(resource, new, old)?.into_iter().chain(status::new_errors(new, old)).collect())
}

/// Validates only the types, for a status that the cluster itself writes.
pub fn types(resource: &Resource, object: &Value) -> Result<(), WrongType> {
    resource.strategy.validate_types(object).map_err(|e| wrong_type(resource, e))
}

/// The paths of unknown fields in an object.
pub fn unknown_fields(resource: &Resource, object: &Value) -> Result<Vec<String>, WrongType> {
    resource.strategy.unknown_fields(object).map_err(|e| wrong_type(resource, e))
}

fn wrong_type(resource: &Resource, BadValue(reason): BadValue) -> WrongType {
    WrongType { kind: resource.kind, version: resource.version, reason }
}

#[cfg(test)]
mod tests;
