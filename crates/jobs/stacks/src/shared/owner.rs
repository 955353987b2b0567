//! The owner reference by which objects belong to a stack.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pontoon_model::resource::STACKS;
use pontoon_stack_types::Stack;

pub(crate) fn owner_reference(stack: &Stack) -> OwnerReference {
    OwnerReference {
        api_version: STACKS.api_version(),
        kind: STACKS.kind.to_owned(),
        name: stack.full_name().name,
        uid: stack.metadata.uid.clone().unwrap_or_default(),
        ..OwnerReference::default()
    }
}

/// Whether an object belongs to this very stack, and not to an earlier one of its name.
pub(crate) fn is_owned_by(object: &ObjectMeta, stack: &Stack) -> bool {
    let mut owners = object.owner_references.iter().flatten();
    owners.any(|owner| Some(&owner.uid) == stack.metadata.uid.as_ref())
}
