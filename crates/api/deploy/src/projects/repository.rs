//! Has a stack follow a Git branch, as `pontoon deploy --git` does. The manager reads the branch
//! before it stores anything, so that a mistake can't replace settings that work.

use std::collections::BTreeMap;
use std::path::Path;

use http::{Method, StatusCode};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_cluster::rpc::RpcError;
use pontoon_codec::Codec;
use pontoon_compose::{ProjectOptions, has_compose_file, ignored_compose_file};
use pontoon_git::GitRequest;
use pontoon_model::resource::STACKS;
use pontoon_model::stack_git::{KEY_CA, KEY_KNOWN_HOSTS, KEY_PASSWORD, KEY_SSH_KEY, KEY_USERNAME};
use pontoon_model::status::Status;
use pontoon_stack_types::plan::ANNOTATION_ACCEPT;
use pontoon_stack_types::requests::GitCheck;
use pontoon_stack_types::{AppSettings, GitSource, Stack, StackVersion};
use pontoon_stacks::{Checkout, SourceTree, git_request};
use serde::Deserialize;
use serde_json::json;

use super::caller::Caller;
use super::deploy::{ATTEMPTS, already_exists, find, read_variables};
use crate::stack_api::StackApi;

pub(super) const KIND: &str = "follow";

type SecretData = BTreeMap<String, ByteString>;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(super) struct FollowRequest {
    url: String,
    branch: String,
    directory: String,
    credentials: Credentials,
    /// Without this, the request changes the repository of an existing stack.
    new_stack: Option<NewStack>,
    /// The settings that the form opened with, to detect a concurrent change.
    seen: Option<GitSource>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct NewStack {
    /// The options for a repository without a Compose file.
    app: AppSettings,
    env_file: String,
}

/// An empty field keeps its stored value.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Credentials {
    username: String,
    password: String,
    ca: String,
    key: String,
    known_hosts: String,
}

impl Credentials {
    fn data(&self) -> SecretData {
        let all = [
            (KEY_USERNAME, &self.username),
            (KEY_PASSWORD, &self.password),
            (KEY_CA, &self.ca),
            (KEY_SSH_KEY, &self.key),
            (KEY_KNOWN_HOSTS, &self.known_hosts),
        ];
        let given = all.into_iter().filter(|(_, value)| !value.is_empty());
        given.map(|(key, value)| (key.to_owned(), ByteString(value.clone().into_bytes()))).collect()
    }
}

impl FollowRequest {
    /// Whether the stack follows something that the user has neither seen nor asked for.
    fn is_outdated(&self, present: &Stack) -> bool {
        let (Some(seen), Some(git)) = (&self.seen, &present.spec.git) else { return false };
        let followed = [&git.url, &git.branch, &git.directory];
        followed != [&seen.url, &seen.branch, &seen.directory]
            && followed != [&self.url, &self.branch, &self.directory]
    }

    /// The stack's repository settings after this request.
    fn source(&self, present: &Stack) -> GitSource {
        let earlier = present.spec.git.clone().unwrap_or_default();
        let mut given = self.new_stack.as_ref().map(|new| new.app.clone());
        given.iter_mut().flat_map(|app| &mut app.hosts).for_each(|it| it.make_ascii_lowercase());
        let app = given.filter(|app| *app != AppSettings::default()).or(earlier.app.clone());
        // The credentials of one repository are not sent to another.
        let same = if earlier.url == self.url { earlier } else { GitSource::default() };
        GitSource {
            url: self.url.clone(),
            branch: self.branch.clone(),
            directory: self.directory.clone(),
            request: uuid::Uuid::new_v4().simple().to_string(),
            app: app.or_else(|| present.spec.version.app.clone()),
            ..same
        }
    }
}

pub(super) async fn check(caller: &Caller, check: GitCheck) -> Result<(), RpcError> {
    caller.fetch(git_request(&check.git, check.credentials, check.host_key)).await.map(drop)
}

pub(super) async fn follow(caller: &Caller, request: FollowRequest) -> Result<(), RpcError> {
    let api = &caller.api();
    let present = match (find(api).await?, &request.new_stack) {
        (Some(_), Some(_)) => return Err(already_exists(&caller.stack)),
        (Some(stack), None) => stack,
        (None, None) => return Err(RpcError::not_found("someone has removed the stack")),
        (None, Some(new)) => {
            let mut stack = Stack::default();
            stack.metadata.name = Some(caller.stack.name.clone());
            stack.spec.version.variables = read_variables(&new.env_file).await?;
            stack
        }
    };

    if request.is_outdated(&present) {
        return Err(RpcError::conflict(
            "someone else has just changed the repository, so nothing was saved; cancel, and open \
             the form again",
        ));
    }
    let git = request.source(&present);
    let given = request.credentials.data();
    // What admission refuses must not get as far as the Secret.
    write_stack(api, present.clone(), &git, true).await?;
    try_branch(caller, &present, &git, &given).await?;
    save(api, present, git, &given).await
}

fn secrets_path(api: &StackApi) -> String {
    format!("/api/v1/namespaces/{}/secrets", api.name.namespace)
}

/// Fails if the leader couldn't read the branch, or would refuse the options of a new stack.
async fn try_branch(
    caller: &Caller,
    present: &Stack,
    git: &GitSource,
    given: &SecretData,
) -> Result<(), RpcError> {
    let mut credentials = SecretData::new();
    if !git.secret_name.is_empty() {
        let api = caller.api();
        let path = format!("{}/{}", secrets_path(&api), git.secret_name);
        let stored = match api.call(Method::GET, &path, None).await {
            // A deployer may change the branch, but not read the credentials.
            Err(status) if status.code == StatusCode::FORBIDDEN && given.is_empty() => {
                return Ok(());
            }
            stored => Secret::from_json_value(&stored?),
        };
        credentials = stored.map_err(|why| RpcError::internal(&why))?.data.unwrap_or_default();
    }
    credentials.extend(given.clone());

    let wants_files = present.metadata.uid.is_none() && git.app.is_some();
    let request = git_request(git, credentials, present.status.host_key.clone());
    let (_, checkout) = caller.fetch(GitRequest { wants_files, ..request }).await?;
    if wants_files && is_compose_project(git, &checkout).await? {
        return Err(RpcError::bad_request(
            "This repository has a Compose file, which sets its own domains and ports. Leave \
             Domain and Port empty. After the deploy, you can add a domain in the Domains tab.",
        ));
    }
    Ok(())
}

/// Whether the first commit is deployed from a Compose file, in place of the options for an app.
async fn is_compose_project(git: &GitSource, checkout: &Checkout) -> Result<bool, RpcError> {
    let directory = Path::new("/").join(&git.directory).components().collect();
    let options = ProjectOptions { directory, ..ProjectOptions::default() };
    let settings = StackVersion { app: git.app.clone(), ..StackVersion::default() };
    let tree = SourceTree::Confined(checkout.files.clone());
    let found = tree.load(&options, move |options, tree| {
        let is_ignored = ignored_compose_file(options, tree, &settings).is_some();
        Ok(!is_ignored && has_compose_file(options, tree).map_err(|why| why.to_string())?)
    });
    found.await.map_err(RpcError::bad_request)
}

/// Writes the repository's Secret, which the stack owns, and the stack.
async fn save(
    api: &StackApi,
    present: Stack,
    mut git: GitSource,
    given: &SecretData,
) -> Result<(), RpcError> {
    let is_new = git.secret_name.is_empty() && !given.is_empty();
    if is_new {
        git.secret_name = format!("{}-git-{:.6}", api.name.name.replace('_', "-"), git.request);
    }
    let path = format!("{}/{}", secrets_path(api), git.secret_name);
    let secret = json!({"metadata": {"name": git.secret_name}, "data": given});
    if is_new {
        api.call(Method::POST, &secrets_path(api), Some(&secret)).await?;
    } else if !given.is_empty() {
        api.call(Method::PATCH, &path, Some(&secret)).await?;
    }

    let written = write_stack(api, present, &git, false).await;
    if is_new {
        match &written {
            Ok(stack) => {
                let owner = json!({
                    "apiVersion": STACKS.api_version(), "kind": STACKS.kind,
                    "name": stack.metadata.name, "uid": stack.metadata.uid,
                });
                let patch = json!({"metadata": {"ownerReferences": [owner]}});
                api.call(Method::PATCH, &path, Some(&patch)).await?;
            }
            // After a server error, the stack may have been written all the same.
            Err(error) if error.status >= StatusCode::INTERNAL_SERVER_ERROR.as_u16() => {}
            Err(_) => drop(api.call(Method::DELETE, &path, None).await),
        }
    }
    written.map(drop)
}

/// Only the repository changes, so other people's changes to the stack stay.
async fn write_stack(
    api: &StackApi,
    mut stack: Stack,
    git: &GitSource,
    is_dry_run: bool,
) -> Result<Stack, RpcError> {
    let seen = (stack.metadata.uid.clone(), stack.spec.git.clone());
    for _ in 0..ATTEMPTS {
        stack.spec.git = Some(git.clone());
        // The consent to an earlier commit doesn't count for this one.
        stack.metadata.annotations.get_or_insert_default().remove(ANNOTATION_ACCEPT);
        match api.write(&stack, is_dry_run).await {
            Err(Status { code, .. }) if code == StatusCode::CONFLICT => {}
            written => return Ok(written?),
        }
        stack = api.get().await?;
        if (&stack.metadata.uid, &stack.spec.git) != (&seen.0, &seen.1) {
            break;
        }
    }
    Err(RpcError::conflict(format!("someone else has just changed {}; try again", api.name.name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_does_not_undo_a_change_that_its_user_has_not_seen() {
        let on = |branch: &str| GitSource { branch: branch.to_owned(), ..GitSource::default() };
        let request = FollowRequest {
            branch: "mine".to_owned(),
            seen: Some(on("old")),
            ..FollowRequest::default()
        };
        for (branch, is_outdated) in [("old", false), ("mine", false), ("theirs", true)] {
            let mut stack = Stack::default();
            stack.spec.git = Some(on(branch));
            assert_eq!(request.is_outdated(&stack), is_outdated, "{branch}");
        }
    }

    #[test]
    fn stored_credentials_only_go_to_their_own_repository() {
        let mut stack = Stack::default();
        stack.spec.git = Some(GitSource {
            url: "https://git.test/shop".to_owned(),
            secret_name: "shop-git".to_owned(),
            app: Some(AppSettings { port: Some(80), ..AppSettings::default() }),
            ..GitSource::default()
        });
        let after = |url: &str| {
            FollowRequest { url: url.to_owned(), ..FollowRequest::default() }.source(&stack)
        };

        assert_eq!(after("https://git.test/shop").secret_name, "shop-git");
        let moved = after("https://other.test/shop");
        assert_eq!(moved.secret_name, "");
        assert_eq!(moved.app.unwrap().port, Some(80));
    }
}
