//! Admission of stacks. The leader builds and reads Secrets for a stack that follows a repository,
//! so whoever sets that up must be allowed to do so, too.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_apiserver::{AdmissionPlugin, AdmissionRequest, BuiltInMutation, Operation};
use pontoon_model::resource::{Resource, SECRETS, STACKS};
use pontoon_model::stack::{ANNOTATION_CHANGED_BY, RESOURCE_BUILDS, STACKS_PROTOCOL};
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::authorize::{self, AccessDecision, Attributes};
use crate::server::ServerContext;

pub(crate) struct StackGuard(pub Arc<ServerContext>);

impl AdmissionPlugin for StackGuard {
    fn intercepts(&self, _: &Resource, subresource: &str, operation: Operation) -> bool {
        subresource.is_empty() && matches!(operation, Operation::Create | Operation::Update)
    }

    /// Records who changes the specification, whatever the client says.
    fn mutate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        stack: Option<&'a mut Value>,
        _: &'a dyn BuiltInMutation,
    ) -> BoxFuture<'a, Result<(), Status>> {
        if let Some(stack) = stack {
            let unchanged = request.old.filter(|old| old["spec"] == stack["spec"]);
            let earlier =
                unchanged.map(|old| &old["metadata"]["annotations"][ANNOTATION_CHANGED_BY]);
            let user = earlier.and_then(Value::as_str).unwrap_or(&request.user.user);
            stack["metadata"]["annotations"][ANNOTATION_CHANGED_BY] = json!(user);
        }
        Box::pin(async { Ok(()) })
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        stack: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if self.0.objects.store().protocol() < STACKS_PROTOCOL {
                let why = "stacks are served once all managers have run a version that supports \
                           them for an hour";
                return Err(Status::forbidden(STACKS, request.name, why));
            }

            let git = |stack: Option<&'a Value>| stack.map_or(&Value::Null, |s| &s["spec"]["git"]);
            let (old, new) = (git(request.old), git(stack));
            if new.is_null() || new == old {
                return Ok(());
            }
            self.require(request, "create", (STACKS.group, RESOURCE_BUILDS), request.name).await?;

            let is_same_use = ["url", "secretName"].iter().all(|field| old[field] == new[field]);
            match new["secretName"].as_str().filter(|_| !is_same_use) {
                Some(name) => self.require(request, "get", ("", SECRETS.plural), name).await,
                None => Ok(()),
            }
        })
    }
}

impl StackGuard {
    async fn require(
        &self,
        request: &AdmissionRequest<'_>,
        verb: &str,
        (group, resource): (&str, &str),
        name: &str,
    ) -> Result<(), Status> {
        let namespace = request.namespace.unwrap_or_default();
        let attributes =
            Attributes { group, resource, namespace, name, ..Attributes::of_verb(verb) };
        match authorize::authorize(&self.0, request.user, &attributes).await {
            AccessDecision::Allowed => Ok(()),
            _ => Err(authorize::denial(request.user, &attributes, None, "")),
        }
    }
}
