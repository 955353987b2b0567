//! Deploys a pasted file, an image or a template for a client that only sends its input, such as
//! the dashboard. A request without `reviewed` is a dry run, which returns what the user has to
//! review. The same request with that review's digest writes the stack.

mod source;

use std::collections::BTreeMap;

use http::StatusCode;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::read_env_file;
use pontoon_image::Digest;
use pontoon_model::stack::StackName;
use pontoon_stack_types::plan::{
    ANNOTATION_ACCEPT, ANNOTATION_PLAN, DeploymentPlan, DestructiveChange,
};
use pontoon_stack_types::{ImageRequest, Stack};
use pontoon_stacks::off_runtime;
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::source::{DeploySource, Draft, FILE};
use super::caller::Caller;
use crate::stack_api::StackApi;

pub(super) const KIND: &str = "deploy";
/// The leader writes the status meanwhile.
pub(super) const ATTEMPTS: u32 = 20;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DeployRequest {
    source: DeploySource,
    /// The stack's variables, in the format of `.env`.
    #[serde(default)]
    env_file: String,
    /// Any text. The same request is only deployed once.
    request: String,
    /// The digest of the review that the user has seen.
    reviewed: Option<String>,
    /// The IDs of the plan's destructive changes that the user accepts.
    #[serde(default)]
    accepted: Vec<String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeployReview {
    plan: DeploymentPlan,
    files: Vec<ReplacedFile>,
    notes: Vec<String>,
    /// The grants that a template asks for. Each is also among the plan's destructive changes.
    grants: Vec<String>,
    /// How many services a file or an image has.
    services: usize,
    digest: String,
}

#[derive(Serialize)]
struct ReplacedFile {
    path: &'static str,
    before: String,
    after: String,
}

impl DeployReview {
    fn new(present: &Stack, draft: &Draft, mut plan: DeploymentPlan) -> Self {
        plan.destructive_changes.extend(draft.grants.iter().map(|grant| consent_to(grant)));
        let texts = present.spec.version.files.get(FILE).zip(draft.version.files.get(FILE));
        let files = Vec::from_iter(texts.map(|(before, after)| ReplacedFile {
            path: FILE,
            before: before.clone(),
            after: after.clone(),
        }));

        // The details of a plan also change by themselves, as when a tag gets a new image.
        let changes = Vec::from_iter(plan.changes.iter().map(|it| (it.action, it.kind, &it.name)));
        let losses = Vec::from_iter(plan.destructive_changes.iter().map(|it| &it.id));
        let seen = json!([present.metadata.uid, files, draft.notes, changes, losses]);
        let digest = Digest::of(seen.to_string().as_bytes()).to_string();
        Self {
            plan,
            files,
            notes: draft.notes.clone(),
            grants: draft.grants.clone(),
            services: draft.services,
            digest,
        }
    }

    fn check(&self, reviewed: &str, accepted: &[String]) -> Result<(), RpcError> {
        if reviewed != self.digest {
            return Err(RpcError::conflict("The plan has changed. Review it, then deploy again."));
        }
        let mut all = self.plan.destructive_changes.iter();
        match all.find(|change| change.is_conflict || !accepted.contains(&change.id)) {
            Some(change) => Err(RpcError::forbidden(change.message.clone())),
            None => Ok(()),
        }
    }
}

fn consent_to(grant: &str) -> DestructiveChange {
    let message = format!(
        "This template needs access outside its stack: `{grant}`. Only deploy it if you trust the \
         template."
    );
    DestructiveChange::new(format!("grant {}", grant.replace(',', " ")), message)
}

pub(super) async fn deploy(
    caller: &Caller,
    request: DeployRequest,
) -> Result<DeployReview, RpcError> {
    if request.request.is_empty() {
        return Err(RpcError::bad_request("the request has no ID"));
    }
    let api = &caller.api();
    let variables = read_variables(&request.env_file).await?;

    for _ in 0..ATTEMPTS {
        let present = find(api).await?.unwrap_or_default();
        if request.reviewed.is_some() && present.spec.request == request.request {
            return Ok(DeployReview::default());
        }
        let draft = request.source.draft(caller, &present, variables.clone()).await?;
        if let Some(review) = submit(api, &request, &present, &draft).await? {
            return Ok(review);
        }
    }
    Err(RpcError::conflict(format!("someone else is changing {}; try again", caller.stack.name)))
}

/// Plans the draft, and writes it if the user has reviewed that. `None` if the stack has changed.
async fn submit(
    api: &StackApi,
    request: &DeployRequest,
    present: &Stack,
    draft: &Draft,
) -> Result<Option<DeployReview>, RpcError> {
    let mut stack = present.clone();
    stack.metadata.name = Some(api.name.name.clone());
    let spec = &mut stack.spec;
    spec.version = draft.version.clone();
    spec.request.clone_from(&request.request);
    spec.rollback_to = None;
    spec.images = Some(ImageRequest::resolve_all(&request.request));
    if !draft.grants.is_empty() {
        spec.grants.get_or_insert_default().extend(draft.grants.iter().cloned());
    }

    let planned = match api.write(&stack, true).await {
        Err(status) if status.code == StatusCode::CONFLICT => return Ok(None),
        planned => planned?,
    };
    let plan = planned.metadata.annotations.and_then(|mut all| all.remove(ANNOTATION_PLAN));
    let plan = plan.as_deref().map(serde_json::from_str).transpose();
    let plan = plan.map_err(|why| RpcError::internal(&why))?.unwrap_or_default();
    let review = DeployReview::new(present, draft, plan);
    let Some(reviewed) = &request.reviewed else { return Ok(Some(review)) };

    review.check(reviewed, &request.accepted)?;
    let ids = Vec::from_iter(review.plan.destructive_changes.iter().map(|it| it.id.as_str()));
    if !ids.is_empty() {
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_ACCEPT.to_owned(), ids.join(","));
    }
    match api.write(&stack, false).await {
        Err(status) if status.code == StatusCode::CONFLICT => Ok(None),
        written => Ok(written.map(|_| Some(review))?),
    }
}

pub(super) async fn find(api: &StackApi) -> Result<Option<Stack>, RpcError> {
    match api.get().await {
        Err(status) if status.is_not_found() => Ok(None),
        Ok(stack) if stack.metadata.deletion_timestamp.is_some() => {
            Err(RpcError::bad_request(format!("The stack {} is being removed.", api.name.name)))
        }
        stack => Ok(Some(stack?)),
    }
}

pub(super) fn already_exists(stack: &StackName) -> RpcError {
    RpcError::bad_request(format!("The stack {} already exists. Choose another name.", stack.name))
}

pub(super) async fn read_variables(text: &str) -> Result<BTreeMap<String, String>, RpcError> {
    let text = text.to_owned();
    let read = move || read_env_file(text.as_bytes()).map_err(|why| why.to_string());
    let invalid = |why| RpcError::bad_request(format!("the environment variables: {why}"));
    off_runtime(read).await.map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn review(before: &str, grants: &[&str]) -> DeployReview {
        let mut present = Stack::default();
        present.spec.version.files.insert(FILE.to_owned(), before.to_owned());
        let grants = grants.iter().map(|grant| (*grant).to_owned()).collect();
        let mut draft = Draft { grants, ..Draft::default() };
        draft.version.files.insert(FILE.to_owned(), "mine".to_owned());
        DeployReview::new(&present, &draft, DeploymentPlan::default())
    }

    #[test]
    fn a_file_that_the_user_has_not_seen_is_not_replaced() {
        let seen = review("old", &[]).digest;
        assert!(review("old", &[]).check(&seen, &[]).is_ok());
        assert_eq!(review("theirs", &[]).check(&seen, &[]).unwrap_err().status, 409);
    }

    #[test]
    fn each_grant_of_a_template_needs_consent() {
        let review = review("", &["host-path=/a,b", "capability=NET_ADMIN"]);
        let ids = Vec::from_iter(review.plan.destructive_changes.iter().map(|it| it.id.clone()));
        assert!(review.check(&review.digest, &ids).is_ok());

        let refusal = review.check(&review.digest, &ids[..1]).unwrap_err();
        assert!(refusal.message.contains("capability=NET_ADMIN"), "{}", refusal.message);
    }

    #[tokio::test]
    async fn variables_are_read_like_an_env_file() {
        let variables = read_variables("WORKERS=4 # per core\nQ=\"a\\nb\"\n").await.unwrap();
        assert_eq!(json!(variables), json!({"WORKERS": "4", "Q": "a\nb"}));
        assert!(read_variables("PASSWORD=pa$sword").await.is_err());
    }
}
