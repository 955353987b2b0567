//! Fetches a stack's repository with the credentials in its Secret.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_git::{GitCommit, GitRequest};
use pontoon_model::rehearsal::Outlet;
use pontoon_model::stack_git::{KEY_CA, KEY_KNOWN_HOSTS, KEY_PASSWORD, KEY_SSH_KEY, KEY_USERNAME};
use pontoon_stack_types::{GitSource, HostKey, Stack};
use serde_json::json;

use super::setback::Setback;
use crate::apply::handle::StackHandle;
use crate::read::checkout::Checkout;

/// Forges take any user with a token.
const USERNAME_DEFAULT: &str = "git";

/// The request for a branch, with the data of its Secret. It lacks a directory.
#[must_use]
pub fn git_request(
    git: &GitSource,
    mut data: BTreeMap<String, ByteString>,
    pinned: Option<HostKey>,
) -> GitRequest {
    let mut text =
        |key| data.remove(key).map(|value| String::from_utf8_lossy(&value.0).trim().to_owned());
    let username = text(KEY_USERNAME).unwrap_or_else(|| USERNAME_DEFAULT.to_owned());
    let pinned = pinned.filter(|pinned| pinned.url == git.url).map(|pinned| pinned.key);

    GitRequest {
        url: git.url.clone(),
        branch: git.branch.clone(),
        login: text(KEY_PASSWORD).map(|password| (username, password)),
        ca: text(KEY_CA).unwrap_or_default().into_bytes(),
        ssh_key: text(KEY_SSH_KEY).unwrap_or_default(),
        known_hosts: text(KEY_KNOWN_HOSTS).or(pinned).unwrap_or_default(),
        ..GitRequest::default()
    }
}

/// A preview has no credentials, and is fetched with those of its parent.
async fn authorized_request(handle: &StackHandle, git: &GitSource) -> Result<GitRequest, Setback> {
    let parent = handle.stack.borrow().preview().map(|preview| preview.parent.clone());
    let Some(parent) = parent else {
        let pinned = handle.stack.borrow().status.host_key.clone();
        return Ok(git_request(git, read_secret(handle, git).await?, pinned));
    };

    let parent = handle.objects().get_as::<Stack>(handle.namespace(), &parent).await;
    let Stack { spec, status, .. } = parent.map_err(Setback::of_secret)?;
    let followed = spec.git.filter(|followed| followed.url == git.url);
    let followed = followed.ok_or_else(|| {
        Setback::own("its parent stack no longer deploys from this repository".to_owned())
    })?;

    let request = git_request(git, read_secret(handle, &followed).await?, status.host_key);
    let is_private = request.login.is_some() || !request.ssh_key.is_empty();
    let has_anonymous_submodules =
        is_private && spec.previews.is_none_or(|settings| !settings.submodules);
    Ok(GitRequest { has_anonymous_submodules, ..request })
}

async fn read_secret(
    handle: &StackHandle,
    git: &GitSource,
) -> Result<BTreeMap<String, ByteString>, Setback> {
    if git.secret_name.is_empty() {
        return Ok(BTreeMap::new());
    }
    let secret = handle.objects().get_as::<Secret>(handle.namespace(), &git.secret_name).await;
    Ok(secret.map_err(Setback::of_secret)?.data.unwrap_or_default())
}

/// How much of a repository is fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Commit,
    Files,
    Branches,
}

pub(crate) async fn fetch(
    handle: &StackHandle,
    git: &GitSource,
    wanted: Wanted,
) -> Result<(GitCommit, Checkout), Setback> {
    if !handle.host.reader.may_fetch() {
        return Err(Setback { retry_in: None, ..Setback::own(Outlet::Git.refusal()) });
    }

    let request = authorized_request(handle, git).await?;
    let mut request = GitRequest {
        wants_files: wanted == Wanted::Files,
        wants_branches: wanted == Wanted::Branches,
        ..request
    };
    let checkout = Checkout::prepare(&handle.host, &mut request).map_err(Setback::own)?;
    let commit = pontoon_git::run(&request).await.map_err(|error| Setback {
        message: format!("read {}: {error}", git.url),
        retry_in: error.retry_in,
        is_of_build: false,
    })?;

    if !commit.host_key.is_empty() {
        let key = HostKey { url: git.url.clone(), key: commit.host_key.clone() };
        handle.retry(|| handle.patch_status(json!({ "hostKey": key }))).await;
        handle.wait_for(|stack| stack.status.host_key.is_some()).await;
    }
    Ok((commit, checkout))
}
