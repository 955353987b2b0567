//! Admission of `Network`s, and of the pods and Services that join them. The addresses of these
//! members are allocations: each has a key in the store, so that no two members get the same one.

mod deletion;
mod member;
mod range;
mod subnet;

use pontoon_model::names::{LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE};
use pontoon_model::resource::Resource;
use pontoon_model::status::{Status, StatusCause};
use serde_json::Value;

use crate::storage::Storage;

pub(crate) use deletion::{finalizer_of_network, no_members};
pub(crate) use member::{
    attachments_of, join_networks, keep_attachments, leave_ended, strip_attachments,
};
pub(crate) use range::allocate_to_network;

/// The first protocol version in which managers and nodes serve `Network`s, node ports outside of
/// the usual range, and Docker's API.
pub const DOCKER_PROTOCOL: u32 = 6;

/// The field with the requested networks of a pod or Service, for errors.
pub(crate) const FIELD: &str = "metadata.annotations[k8s.v1.cni.cncf.io/networks]";

/// Whether the object belongs to a service or a container of Docker. Managers of former versions
/// ignore its annotations, and never remove the finalizer of its pods.
pub(crate) fn is_of_docker(object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    [LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE].iter().any(|label| !labels[*label].is_null())
}

/// Rejects objects that managers of the previous version could not handle. `what` is plural.
pub(crate) fn check_docker_protocol(
    storage: &Storage,
    resource: &'static Resource,
    name: &str,
    what: &str,
) -> Result<(), Status> {
    if storage.protocol() >= DOCKER_PROTOCOL {
        return Ok(());
    }
    let why = format!(
        "{what} are served once all managers have run a version that supports them for an hour"
    );
    Err(Status::forbidden(resource, name, &why))
}

/// A 403 with a cause, by which programs can distinguish the errors.
fn refused(resource: &Resource, name: &str, field: &str, reason: &str, why: &str) -> Status {
    let mut status = Status::forbidden(resource, name, why);
    if let Some(details) = &mut status.details {
        details.causes.push(StatusCause {
            reason: reason.to_owned(),
            message: why.to_owned(),
            field: field.to_owned(),
        });
    }
    status
}
