//! Who may enter a stack's tasks. A task has what its stack was granted, and so has
//! whoever enters it.

use k8s_openapi::api::core::v1::Pod;
use pontoon_apiserver::AdmissionRequest;
use pontoon_model::resource::{PODS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_model::stack_entry::named_stack;
use pontoon_model::status::Status;
use pontoon_rbac::AccessRequest;
use pontoon_stack_types::Stack;
use pontoon_stacks::one_off;

use super::{Caller, StackGuard};

/// The subresources of pods that the right to change their stack opens.
const STREAMS: [&str; 3] = ["attach", "exec", "portforward"];
const ACTION: &str = "enter the tasks of";

impl StackGuard {
    pub(super) async fn check_entry(&self, request: &AdmissionRequest<'_>) -> Result<(), Status> {
        let (subresource, name) = (request.subresource, request.name);
        let (verb, group, resource) = ("create", "", PODS.plural);
        let access = AccessRequest::Resource { verb, group, resource, subresource, name };
        let pod_name = if subresource == "proxy" { proxied_pod(name) } else { name };
        let pod = self.objects.get_as::<Pod>(request.namespace, pod_name).await?;
        if STREAMS.contains(&subresource) && !self.caller(request)?.may(&access) {
            return self.check_entry_by_stack(request, &pod).await.map(drop);
        }

        let Some(stack) = named_stack(&pod) else { return Ok(()) };
        match self.check_holds_grants(&self.caller(request)?, &stack).await {
            Err(status) if status.is_not_found() => Ok(()),
            result => result,
        }
    }

    /// Checks a user whose only right to a pod is that to change its stack, and returns the stack.
    pub(crate) async fn check_entry_by_stack(
        &self,
        request: &AdmissionRequest<'_>,
        pod: &Pod,
    ) -> Result<StackName, Status> {
        let foreign = || {
            let why = "this pod does not belong to a stack created by `pontoon deploy`";
            Status::forbidden(PODS, request.name, why)
        };
        let stack = named_stack(pod).ok_or_else(foreign)?;
        let checked = self.check_change(request, &stack).await;
        checked.map_err(|status| if status.is_not_found() { foreign() } else { status })?;

        // An administrator may have given the pod more by hand than the stack has.
        let names = self.reader.names.clone();
        let needs = one_off::needs_of_task(&stack, pod, names, &self.reader.view.read());
        self.caller(request)?.check_holds(&stack, &needs.ok_or_else(foreign)?, ACTION)?;
        Ok(stack)
    }

    /// Checks that the user of a request for a pod may change this stack.
    pub(crate) async fn check_change(
        &self,
        request: &AdmissionRequest<'_>,
        stack: &StackName,
    ) -> Result<(), Status> {
        let caller = self.caller(request)?;
        caller.require("update", STACKS.group, STACKS.plural, &stack.name)?;
        self.check_holds_grants(&caller, stack).await
    }

    async fn check_holds_grants(
        &self,
        caller: &Caller<'_>,
        name: &StackName,
    ) -> Result<(), Status> {
        let stack = self.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await?;
        self.check_parent(caller, &stack).await?;
        caller.check_holds(name, &caller.grants_of(&stack)?, ACTION)
    }
}

/// The pod in the target of a proxied request: `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`.
fn proxied_pod(target: &str) -> &str {
    target.rsplit(':').nth(1).unwrap_or(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxied_pod_is_named_without_its_scheme_and_port() {
        for target in ["web", "web:80", "https:web:443", "http:web:"] {
            assert_eq!(proxied_pod(target), "web", "{target}");
        }
    }
}
