//! `pontoon deploy --git`: has a stack follow a branch.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use http::Method;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_codec::Codec;
use pontoon_model::resource::STACKS;
use pontoon_model::stack_git::{
    KEY_CA, KEY_KNOWN_HOSTS, KEY_PASSWORD, KEY_SSH_KEY, KEY_USERNAME, KEY_WEBHOOK, webhook_path,
};
use pontoon_stack_types::plan::{ACCEPT_ALL, DeploymentPlan};
use pontoon_stack_types::requests::{CommitOrder, GitCheck, ONLY_FOR_APPS};
use pontoon_stack_types::{AppSettings, GitSource, Stack, StackSpec, StackVersion};
use serde_json::{Value, json};

use super::commits::CommitReview;
use super::{NAMESPACES, apply_options, settings};
use crate::cli::{AppOptions, DeployOptions, GitOptions, KeptOption};
use crate::client::{Whole, is_not_found};
use crate::command::project::{self, SharedFiles};
use crate::command::stack::client::{StackClient, new_request};
use crate::command::stack::plan::{Deployer, accept};
use crate::output;

const NEEDS_EDIT: &str = "saving Git credentials requires permission to create Secrets; if you \
    don't have it, ask a user with the edit role to run this command";

type SecretData = BTreeMap<String, ByteString>;

/// `None` after a dry run.
pub(super) async fn follow(
    deployer: Deployer<'_>,
    options: &DeployOptions,
    url: &str,
) -> anyhow::Result<Option<Stack>> {
    let (client, given) = (deployer.client, &options.repository);
    let present = client.find_whole().await?.unwrap_or_default();
    let git = source(&present.known.spec, options, url)?;
    let credentials = credentials(given)?;
    CommitReview::new(deployer, options).check_repository(&git).await?;
    let edit = |spec: &mut StackSpec| {
        if options.reset.contains(&KeptOption::Shell) {
            spec.version.environment.clear();
        }
        apply_options(spec, options);
    };

    let commit = NextCommit { deployer, present: &present, git: &git, credentials: &credentials };
    commit.check_credentials().await?;
    let Some(accepted) = commit.review(edit).await? else { return Ok(None) };
    let change = |stack: &mut Stack| {
        edit(&mut stack.spec);
        accept(stack, &accepted);
    };
    let stack = write(client, git, &credentials, change).await?;

    if let Some(secret) = credentials.get(KEY_WEBHOOK) {
        let path = webhook_path(&client.id());
        output::note(&format!(
            "webhook: https://HOST{path}, where HOST is your dashboard's domain, or a manager \
             with port 6443"
        ));
        if given.webhook {
            output::note(&format!("secret of the webhook: {}", String::from_utf8_lossy(&secret.0)));
        }
    }
    Ok(Some(stack))
}

/// The settings of the repository after the options.
fn source(present: &StackSpec, options: &DeployOptions, url: &str) -> anyhow::Result<GitSource> {
    // The credentials of one repository are not sent to another.
    let same = present.git.clone().filter(|git| git.url == url).unwrap_or_default();
    let mut git = GitSource { url: url.to_owned(), request: new_request(), ..same };
    settings::update_git(&mut git, present.version.app.clone(), options);

    let has_compose_file = present.version.has_source()
        && present.version.app.is_none()
        && !git.app.as_ref().is_some_and(AppSettings::names_source);
    ensure!(!has_compose_file || options.app == AppOptions::default(), ONLY_FOR_APPS);
    // The manager would refuse to send the token, but only after it has been saved.
    ensure!(
        options.repository.git_token_file.is_none() || !url.starts_with("http://"),
        "credentials are sent only to a URL with https://; change the URL, or leave out \
         --git-token-file"
    );
    let has_key = !git.secret_name.is_empty() || options.repository.git_key_file.is_some();
    ensure!(
        git.ssh_authority().is_none() || has_key,
        "{url} uses SSH; pass a private key with --git-key-file"
    );
    Ok(git)
}

/// The commit that the leader is about to be asked for.
pub(in crate::command) struct NextCommit<'n> {
    pub deployer: Deployer<'n>,
    pub present: &'n Whole<Stack>,
    pub git: &'n GitSource,
    /// Those that are not in the repository's Secret yet.
    pub credentials: &'n SecretData,
}

impl NextCommit<'_> {
    /// Returns the destructive changes that the user accepts; `None` after a dry run.
    ///
    /// The leader plans each commit. But by then the stack follows the new branch, and has the new
    /// variables. So the command looks first if that branch might take a running stack over.
    pub(in crate::command) async fn review(
        &self,
        edit: impl Fn(&mut StackSpec),
    ) -> anyhow::Result<Option<String>> {
        let (deployer, present, git) = (self.deployer, &self.present.known, self.git);
        if deployer.options.dry_run {
            let plan = self.plan(edit).await?;
            deployer.show(plan.as_ref())?;
            return deployer.consent(&plan.unwrap_or_default()).map(|_| None);
        }

        let is_followed = present.spec.git.as_ref().is_some_and(|old| {
            (&old.url, &old.branch, &old.directory) == (&git.url, &git.branch, &git.directory)
        });
        if deployer.options.yes {
            // Whoever has read why a commit waits accepts that, and not what a later push brings.
            let known = present
                .status
                .git
                .iter()
                .filter(|_| is_followed)
                .flat_map(|git| &git.destructive_changes);
            let ids = Vec::from_iter(known.map(|destructive| destructive.id.as_str())).join(",");
            return Ok(Some(if ids.is_empty() { ACCEPT_ALL.to_owned() } else { ids }));
        }
        if is_followed || present.status.current == 0 {
            return Ok(Some(String::new()));
        }
        let plan = self.plan(edit).await.unwrap_or_else(|why| {
            output::note(&format!(
                "warning: could not check the commit now: {why:#}. The cluster will check the \
                 commit during the deploy"
            ));
            None
        });
        deployer.show(plan.as_ref().filter(|plan| !plan.destructive_changes.is_empty()))?;
        deployer.consent(&plan.unwrap_or_default()).map(Some)
    }

    /// Has the manager fetch, build and plan the commit.
    async fn plan(&self, edit: impl Fn(&mut StackSpec)) -> anyhow::Result<Option<DeploymentPlan>> {
        let (client, mut stack) = (self.deployer.client, self.present.known.clone());
        edit(&mut stack.spec);
        stack.spec.git = Some(self.git.clone());
        let order = CommitOrder {
            spec: self.present.edited(&stack)["spec"].take(),
            credentials: self.all_credentials().await?,
            host_key: stack.status.host_key,
        };
        client.cluster.announce();
        let version = SharedFiles::none(client.cluster).order(&client.id(), &order).await?;
        let version = Whole::<StackVersion>::new(version)?;

        let change = |stack: &mut Stack| {
            let spec = &mut stack.spec;
            spec.version = StackVersion { stopped: spec.version.stopped, ..version.known.clone() };
            (spec.request, spec.rollback_to) = (new_request(), None);
            edit(spec);
            Ok(())
        };
        client.plan(None, Some(&version), change).await
    }

    /// Has the manager try credentials that would replace the stored ones, which may still work.
    async fn check_credentials(&self) -> anyhow::Result<()> {
        let mut given = self.credentials.clone();
        given.remove(KEY_WEBHOOK);
        if given.is_empty() || self.git.secret_name.is_empty() {
            return Ok(());
        }
        let mut credentials = self.stored_credentials().await?;
        if given.iter().all(|(key, value)| credentials.get(key) == Some(value)) {
            return Ok(());
        }

        credentials.extend(given);
        let host_key = self.present.known.status.host_key.clone();
        let check = GitCheck { git: self.git.clone(), credentials, host_key };
        let client = self.deployer.client;
        let path = project::path(GitCheck::KIND, &client.id());
        match client.cluster.post(&path, &json!(check)).await {
            // A manager of the previous release can't check them.
            Err(error) if is_not_found(&error) => Ok(()),
            checked => checked.map(drop).context("the new credentials weren't saved"),
        }
    }

    async fn all_credentials(&self) -> anyhow::Result<SecretData> {
        let mut data = self.stored_credentials().await?;
        data.extend(self.credentials.clone());
        Ok(data)
    }

    async fn stored_credentials(&self) -> anyhow::Result<SecretData> {
        let client = self.deployer.client;
        let name = &self.git.secret_name;
        if name.is_empty() {
            return Ok(SecretData::new());
        }
        let secret = client.cluster.get(&format!("{}/{name}", secrets_path(client))).await;
        let secret = secret.context("read the repository's credentials")?;
        Ok(Secret::from_json_value(&secret)?.data.unwrap_or_default())
    }
}

fn secrets_path(client: StackClient<'_>) -> String {
    format!("{NAMESPACES}/{}/secrets", client.namespace)
}

/// Writes the repository's Secret, and the stack with this source.
async fn write(
    client: StackClient<'_>,
    mut git: GitSource,
    credentials: &SecretData,
    change: impl Fn(&mut Stack),
) -> anyhow::Result<Stack> {
    let is_new = git.secret_name.is_empty() && !credentials.is_empty();
    if is_new {
        git.secret_name = format!("{}-git-{:.6}", client.name.replace('_', "-"), git.request);
    }
    let path = format!("{}/{}", secrets_path(client), git.secret_name);
    let secret = json!({"metadata": {"name": git.secret_name}, "data": credentials});
    if is_new {
        client.cluster.post(&secrets_path(client), &secret).await.context(NEEDS_EDIT)?;
    } else if !credentials.is_empty() {
        client.cluster.merge(&path, &secret).await?;
    }

    let follow = |stack: &mut Stack| {
        stack.spec.git = Some(git.clone());
        change(stack);
        Ok(())
    };
    let stack = client.change(follow).await;

    if is_new {
        match &stack {
            Ok(stack) => drop(client.cluster.merge(&path, &owned_by(stack)).await?),
            Err(_) => drop(client.cluster.call(Method::DELETE, &path, None).await),
        }
    }
    stack
}

/// The patch by which an object is deleted together with a stack.
fn owned_by(stack: &Stack) -> Value {
    let (name, uid) = (&stack.metadata.name, &stack.metadata.uid);
    let owner =
        json!({"apiVersion": STACKS.api_version(), "kind": STACKS.kind, "name": name, "uid": uid});
    json!({"metadata": {"ownerReferences": [owner]}})
}

/// What the options add to the repository's Secret.
fn credentials(options: &GitOptions) -> anyhow::Result<SecretData> {
    let read = |path: &PathBuf| -> anyhow::Result<String> {
        let action = || format!("read {}", path.display());
        let mut content = Vec::new();
        match path == Path::new("-") {
            true => std::io::stdin().read_to_end(&mut content).with_context(action)?,
            false => {
                let file = std::fs::File::open(path);
                file.and_then(|mut file| file.read_to_end(&mut content)).with_context(action)?
            }
        };
        Ok(pontoon_text::decode(&content).with_context(action)?.into_owned())
    };
    let generated = options.webhook.then(|| new_request() + &new_request());
    let values = [
        (KEY_USERNAME, options.git_user.clone()),
        (KEY_PASSWORD, options.git_token_file.as_ref().map(read).transpose()?),
        (KEY_CA, options.git_ca.as_ref().map(read).transpose()?),
        (KEY_SSH_KEY, options.git_key_file.as_ref().map(read).transpose()?),
        (KEY_KNOWN_HOSTS, options.git_known_hosts.as_ref().map(read).transpose()?),
        (KEY_WEBHOOK, options.webhook_secret_file.as_ref().map(read).transpose()?.or(generated)),
    ];
    Ok(values
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), ByteString(value?.into_bytes()))))
        .collect())
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn a_token_for_plain_http_is_refused_before_it_is_saved() {
        let is_accepted = |url: &str, rest: &[&str]| {
            let command = DeployOptions::augment_args(Command::new("deploy"));
            let words = ["deploy", "--git", url].into_iter().chain(rest.iter().copied());
            let matches = command.try_get_matches_from(words).unwrap();
            let options = DeployOptions::from_arg_matches(&matches).unwrap();
            source(&StackSpec::default(), &options, url).is_ok()
        };
        let token = ["--git-token-file", "token.txt"];

        assert!(!is_accepted("http://git.test/shop", &token));
        assert!(is_accepted("http://git.test/shop", &[]));
        assert!(is_accepted("https://git.test/shop", &token));
    }
}
