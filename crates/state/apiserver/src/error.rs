//! Converts errors of the store and of `pontoon_model` to a `Status`, Kubernetes' error response.

use pontoon_model::managed_fields::ApplyError;
use pontoon_model::object::BadObject;
use pontoon_model::patch::PatchError;
use pontoon_model::resource::Resource;
use pontoon_model::selector::BadSelector;
use pontoon_model::status::{Status, StatusCause};
use pontoon_model::validate::{FieldError, FieldErrorType, WrongType};
use pontoon_store::{ReadError, WriteError};

/// The message for a list of a revision that the store no longer has.
pub(crate) const EXPIRED: &str = "The resourceVersion for the provided list is too old.";

pub(crate) fn write_error(error: &WriteError) -> Status {
    match error {
        WriteError::TooLarge { .. } => Status::too_large(error.to_string()),
        WriteError::Timeout { .. } | WriteError::ResponseLost => Status::timeout(error.to_string()),
        WriteError::Overloaded { .. } => {
            let retry_after_seconds = 1;
            Status::too_many_requests(error.to_string(), retry_after_seconds)
        }
        WriteError::NoLeader { .. }
        | WriteError::DiskFull { .. }
        | WriteError::NotInCluster
        | WriteError::Stopped => Status::service_unavailable(error.to_string()),
        // Clients know this code and these words from kube-apiserver on etcd.
        WriteError::QuotaExceeded { .. } => Status::internal(format!("etcdserver: mvcc: {error}")),
        _ => Status::internal(error.to_string()),
    }
}

pub(crate) fn read_error(error: &ReadError) -> Status {
    match error {
        ReadError::Compacted { .. } => Status::gone(EXPIRED),
        ReadError::Future { asked, revision } => {
            Status::too_large_resource_version(*asked, *revision)
        }
        ReadError::TooLarge { .. } => Status::too_large(error.to_string()),
        ReadError::NoLeader { .. }
        | ReadError::NotInCluster
        | ReadError::Stopped
        | ReadError::DiskFull { .. } => Status::service_unavailable(error.to_string()),
    }
}

pub(crate) fn object_error(error: &BadObject) -> Status {
    Status::internal(error.to_string())
}

pub(crate) fn type_error(error: &WrongType) -> Status {
    Status::bad_request(error.to_string())
}

/// The error for an object that a plugin has spoilt. It is not the client's fault.
pub(crate) fn mutation_error(why: &Status) -> Status {
    Status::internal(format!("after mutating admission: {}", why.message))
}

pub(crate) fn selector_error(error: &BadSelector) -> Status {
    Status::bad_request(error.to_string())
}

pub(crate) fn patch_error(error: &PatchError) -> Status {
    match error {
        PatchError::Syntax(_) => Status::bad_request(error.to_string()),
        PatchError::Apply(_) => Status::unprocessable(error.to_string()),
        PatchError::TooLarge { .. } => Status::too_large(error.to_string()),
    }
}

pub(crate) fn apply_error(resource: &Resource, error: ApplyError) -> Status {
    match error {
        ApplyError::Malformed(why) => Status::bad_request(format!(
            "failed to create typed patch object ({}, Kind={}): {why}",
            resource.api_version(),
            resource.kind
        )),
        ApplyError::Conflict { message, causes } => Status::apply_conflict(message, causes),
    }
}

/// Fails with 422, and a cause for each error, unless there are none.
pub(crate) fn reject_invalid(
    resource: &Resource,
    name: &str,
    errors: Vec<FieldError>,
) -> Result<(), Status> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(Status::invalid(resource, name, errors.into_iter().map(StatusCause::from).collect()))
}

/// The error for an invalid value that admission found.
pub(crate) fn invalid_value(field: &str, value: &str, why: &str) -> FieldError {
    let detail = format!("Invalid value: {value}: {why}");
    FieldError { field: field.to_owned(), reason: FieldErrorType::Invalid, detail }
}

/// The error for a write whose kind got another definition meanwhile.
pub(crate) fn redefined() -> Status {
    Status::service_unavailable(
        "the custom resource definition changed during the write; try again",
    )
}
