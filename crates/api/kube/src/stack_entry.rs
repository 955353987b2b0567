//! Lets those who may change a stack connect to its tasks. The admission of stacks then checks that
//! the pod is the stack's, and that the user holds all that the pod has.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::resource::STACKS;
use pontoon_model::stack_entry::named_stack;
use pontoon_model::status::Status;
use pontoon_rbac::AccessRequest;

use crate::authorize::has_role_for;
use crate::call::ResourceCall;

/// Whether the user may update the stack that the request's pod names.
pub(crate) async fn is_allowed(call: &ResourceCall) -> Result<bool, Status> {
    let (namespace, name) = (call.target.namespace(), call.target.name());
    let pod = match call.shared.objects.get_as::<Pod>(namespace, name).await {
        Err(status) if status.is_not_found() => return Ok(false),
        pod => pod?,
    };
    let Some(stack) = named_stack(&pod) else { return Ok(false) };

    let (verb, group, resource) = ("update", STACKS.group, STACKS.plural);
    let request =
        AccessRequest::Resource { verb, group, resource, subresource: "", name: &stack.name };
    Ok(has_role_for(&call.shared, &call.identity, &stack.namespace, &request))
}
