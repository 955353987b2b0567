//! Fetches a stack's repository with the credentials in its Secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_git::{GitCommit, GitRequest};
use pontoon_image::Scratch;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::stack::{GitSource, HostKey};
use serde_json::json;

use super::setback::Setback;
use crate::keeper::Keeper;

/// The keys in the Secret of a repository.
pub const KEY_USERNAME: &str = "username";
pub const KEY_PASSWORD: &str = "password";
pub const KEY_CA: &str = "ca.crt";
pub const KEY_SSH_KEY: &str = "ssh-privatekey";
/// Without it, the first key that the server shows is the only one that is accepted.
pub const KEY_KNOWN_HOSTS: &str = "known_hosts";
/// Forges take any user with a token.
const USERNAME_DEFAULT: &str = "git";

/// A directory that is deleted off the runtime's threads.
pub(super) struct Checkout {
    directory: Option<Scratch>,
    pub files: PathBuf,
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if let (Some(directory), Ok(runtime)) =
            (self.directory.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn_blocking(move || drop(directory));
        }
    }
}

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

pub(super) async fn fetch(
    keeper: &Keeper,
    git: &GitSource,
    wants_files: bool,
) -> Result<(GitCommit, Checkout), Setback> {
    if !keeper.host.reader.may_fetch() {
        return Err(Setback { retry_in: None, ..Setback::own(Outlet::Git.refusal()) });
    }

    let data = match git.secret_name.as_str() {
        "" => Default::default(),
        name => {
            let secret = keeper.objects().get_as::<Secret>(keeper.namespace(), name).await;
            secret.map_err(Setback::of_secret)?.data.unwrap_or_default()
        }
    };
    let pinned = keeper.stack.borrow().status.host_key.clone();

    let directory = keeper.host.images.images().store.scratch();
    let directory = directory.map_err(|why| Setback::own(why.to_string()))?;
    let request = GitRequest {
        directory: directory.path().canonicalize().map_err(|why| Setback::own(why.to_string()))?,
        wants_files,
        ..git_request(git, data, pinned)
    };
    let checkout = Checkout { directory: Some(directory), files: request.work_tree() };
    let commit = pontoon_git::run(&request).await.map_err(|error| Setback {
        message: format!("read {}: {error}", git.url),
        retry_in: error.retry_in,
        is_of_build: false,
    })?;

    if !commit.host_key.is_empty() {
        let key = HostKey { url: git.url.clone(), key: commit.host_key.clone() };
        keeper.retry(|| keeper.patch_status(json!({ "hostKey": key }))).await;
        keeper.wait_for(|stack| stack.status.host_key.is_some()).await;
    }
    Ok((commit, checkout))
}
