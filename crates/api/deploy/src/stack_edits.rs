//! `/pontoon/v1/stack-edits`: changes an existing stack for the dashboard, as its user.
//!
//! A request without `reviewed` is a dry run, and gets a [`Review`]. A request with that review's
//! digest is only written if a new review has the same digest.

mod edit;
mod review;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use pontoon_apiserver::{AdmissionNotes, Objects};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::Body;
use pontoon_model::resource::{STACK_DEPLOYMENTS, STACKS};
use pontoon_model::stack::LABEL_STACK;
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_stack_edits::{EditContext, StackEdit};
use pontoon_stack_types::plan::{ANNOTATION_ACCEPT, ANNOTATION_PLAN};
use pontoon_stack_types::{Stack, StackDeployment};
use pontoon_stacks::{off_runtime, read_history};
use serde::Deserialize;

use self::edit::{Edit, Edited};
use self::review::Review;
use crate::projects::stack_of;
use crate::stack_api::StackApi;

pub(crate) const STACK_EDITS_PATH: &str = "/pontoon/v1/stack-edits";
/// The leader writes the status meanwhile.
const ATTEMPTS: usize = 20;

pub(crate) struct StackEdits {
    pub kube: Arc<dyn KubernetesApi>,
    pub objects: Objects,
}

#[derive(Deserialize)]
struct EditRequest {
    edit: Edit,
    /// A unique ID. A second request with the same ID changes nothing.
    request: String,
    /// The digest of the review that the user has seen.
    reviewed: Option<String>,
    /// The IDs of the destructive changes that the user accepts.
    #[serde(default)]
    accepted: Vec<String>,
}

/// An edit of one state of a stack's specification.
struct Proposal {
    base: Stack,
    edited: Stack,
    review: Review,
}

impl MountedApi for StackEdits {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let mut notes = AdmissionNotes::default();
            let review = self.handle(user, request, &mut notes).await;
            let mut response = review.map_or_else(RpcError::into_response, |review| json(&review));
            response.extensions_mut().insert(notes);
            response
        })
    }
}

impl StackEdits {
    async fn handle(
        &self,
        user: Identity,
        request: Request<Body>,
        notes: &mut AdmissionNotes,
    ) -> Result<Review, RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        let (head, body) = request.into_parts();
        if head.method != Method::POST {
            return Err(RpcError::new(StatusCode::METHOD_NOT_ALLOWED, "use POST"));
        }
        let name = stack_of(&head.uri)?;
        if let Some(why) = (STACKS.validate_name)(&name.name).first() {
            return Err(RpcError::bad_request(format!("the name of a stack {why}")));
        }
        notes.audit.insert(LABEL_STACK.to_owned(), format!("{}/{}", name.namespace, name.name));

        let request: EditRequest = read_json(body).await?;
        if request.request.is_empty() {
            return Err(RpcError::bad_request("`request` must not be empty"));
        }
        let api = StackApi { kube: Arc::clone(&self.kube), user, name };
        authorize(&api, &request.edit)?;
        self.edit(&api, &request).await
    }

    async fn edit(&self, api: &StackApi, request: &EditRequest) -> Result<Review, RpcError> {
        let name = &api.name.name;
        let mut earlier: Option<Proposal> = None;
        for _ in 0..ATTEMPTS {
            let stack = api.get().await?;
            if stack.metadata.deletion_timestamp.is_some() {
                return Err(RpcError::conflict(format!("{name} is being removed")));
            }

            // A review takes time, so it isn't repeated if only the status has changed.
            let proposal = match earlier.take().and_then(|earlier| earlier.moved_to(&stack)) {
                Some(proposal) => proposal,
                None => {
                    let history = read_history(&self.objects, &stack).await?;
                    if request.reviewed.is_some() && has_request(&stack, &history, &request.request)
                    {
                        return Ok(Review::default());
                    }
                    let Some(proposal) = propose(api, request, stack, history).await? else {
                        continue;
                    };
                    proposal
                }
            };
            let Some(reviewed) = &request.reviewed else { return Ok(proposal.review) };
            // An edit that deploys nothing leaves no request behind, but it has no second effect.
            if proposal.edited.spec == proposal.base.spec {
                return Ok(proposal.review);
            }

            let accepted = proposal.review.confirm(name, reviewed, &request.accepted)?;
            let mut edited = proposal.edited.clone();
            let annotations = edited.metadata.annotations.get_or_insert_default();
            annotations.remove(ANNOTATION_ACCEPT);
            annotations.extend(accepted.map(|ids| (ANNOTATION_ACCEPT.to_owned(), ids)));
            match api.write(&edited, false).await {
                Ok(_) => return Ok(proposal.review),
                Err(status) if status.is_conflict() => earlier = Some(proposal),
                Err(status) => return Err(status.into()),
            }
        }
        Err(RpcError::conflict(format!("someone else is changing {name}; try again")))
    }
}

/// The write is authorized like any other. This comes before the work that prepares it.
fn authorize(api: &StackApi, edit: &Edit) -> Result<(), RpcError> {
    let require = |verb: &str, resource: &str, name: &str| {
        let access =
            AccessRequest::Resource { verb, group: STACKS.group, resource, subresource: "", name };
        let namespace = &api.name.namespace;
        api.kube.allows(&api.user, namespace, &access).then_some(()).ok_or_else(|| {
            let user = &api.user.user;
            RpcError::forbidden(format!(
                "{user} cannot {verb} {resource} in the namespace {namespace}"
            ))
        })
    };
    require("update", STACKS.plural, &api.name.name)?;
    match edit {
        Edit::Shared(StackEdit::RollBack { .. }) => require("list", STACK_DEPLOYMENTS.plural, ""),
        _ => Ok(()),
    }
}

/// Whether a request has already been written.
fn has_request(stack: &Stack, history: &[StackDeployment], request: &str) -> bool {
    stack.spec.request == request
        || stack.spec.git.as_ref().is_some_and(|git| git.request == request)
        || history.iter().any(|deployment| deployment.spec.request == request)
}

/// Applies the edit, and has admission plan it. `None` if the stack has changed meanwhile.
async fn propose(
    api: &StackApi,
    request: &EditRequest,
    base: Stack,
    history: Vec<StackDeployment>,
) -> Result<Option<Proposal>, RpcError> {
    let edit = request.edit.clone();
    let id = request.request.clone();
    let stack = base.clone();
    let apply = move || Ok(edit.apply(stack, EditContext { request: &id, history: &history }));
    let edited = off_runtime(apply).await.map_err(RpcError::unavailable)?;
    let edited: Edited = edited.map_err(|why| RpcError::bad_request(why.to_string()))?;

    let planned = match api.write(&edited.stack, true).await {
        Err(status) if status.is_conflict() => return Ok(None),
        planned => planned?,
    };
    let plan = planned.metadata.annotations.and_then(|mut all| all.remove(ANNOTATION_PLAN));
    let plan = plan.as_deref().map(serde_json::from_str).transpose();
    let review = Review::new(&base, &edited, plan.map_err(|error| RpcError::internal(&error))?);
    Ok(Some(Proposal { base, edited: edited.stack, review }))
}

impl Proposal {
    /// The same proposal for a newer state of the stack, if that differs only in its status.
    fn moved_to(mut self, stack: &Stack) -> Option<Self> {
        let version = &stack.metadata.resource_version;
        self.base.metadata.resource_version.clone_from(version);
        self.base.metadata.managed_fields.clone_from(&stack.metadata.managed_fields);
        self.edited.metadata.resource_version.clone_from(version);
        self.edited.metadata.managed_fields.clone_from(&stack.metadata.managed_fields);
        // The end of a deployment changes which version an edit starts from.
        let is_same = (&self.base.metadata, &self.base.spec) == (&stack.metadata, &stack.spec)
            && (self.base.status.phase, self.base.status.current)
                == (stack.status.phase, stack.status.current);
        is_same.then_some(self)
    }
}
