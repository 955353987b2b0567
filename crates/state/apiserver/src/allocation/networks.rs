//! Admission of `Network`s, and of the pods and Services that join them. The addresses of these
//! members are allocations: each has a key in the store, so that no two members get the same one.

mod deletion;
mod member;
mod range;
mod subnet;

use pontoon_model::resource::Resource;
use pontoon_model::status::{Status, StatusCause};

pub(crate) use deletion::{finalizer_of_network, no_members};
pub(crate) use member::{
    attachments_of, join_networks, keep_attachments, leave_ended, strip_attachments,
};
pub(crate) use range::allocate_to_network;

/// The field with the requested networks of a pod or Service, for errors.
pub(crate) const FIELD: &str = "metadata.annotations[k8s.v1.cni.cncf.io/networks]";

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
