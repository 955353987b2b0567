//! Finds the stack that a [`StackChoice`] means: that of `--stack`, or else that of the project in
//! the current directory.

use std::path::Path;

use anyhow::{Context, bail};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;

use super::namespace_choice::{STACK_OPTION_ADVICE, choose_stack, read_stack_name};
use super::project;
use super::resolver::directory_stack;
use super::stack::client::StackClient;
use crate::cli::StackChoice;
use crate::client::pin::has_compose_files;
use crate::client::{DaemonClient, is_refusal};
use crate::output;

/// The stack that a command is for.
#[derive(Clone)]
pub struct StackScope {
    pub stack: StackName,
    /// Whether the name comes from the directory alone.
    pub is_implied: bool,
}

/// For a command that needs a stack. The stack may not exist.
///
/// # Errors
/// If the project can't be read, or the namespace is ambiguous.
pub async fn require(client: &DaemonClient, choice: &StackChoice) -> anyhow::Result<StackScope> {
    let name = choice.stack.clone();
    let stack = choose_stack(client, &choice.namespace, name, STACK_OPTION_ADVICE).await?;
    Ok(StackScope { stack, is_implied: choice.stack.is_none() })
}

/// For a command that also works without a stack. The stack of `--stack` may not exist, but the
/// directory only counts if its project is deployed.
///
/// # Errors
/// If the project can't be read, or the namespace is ambiguous.
pub async fn find(
    client: &DaemonClient,
    choice: &StackChoice,
) -> anyhow::Result<Option<StackScope>> {
    if choice.stack.is_some() {
        return require(client, choice).await.map(Some);
    }

    let mut deployed = deployed_project(client, choice).await?;
    if let [own, other] = &deployed[..] {
        bail!(
            "the stack {} could be in your context's namespace {own} or in {other}; add `-n {own}` \
             or `-n {other}`",
            own.name,
            own = own.namespace,
            other = other.namespace,
        );
    }
    Ok(deployed.pop().map(|stack| StackScope { stack, is_implied: true }))
}

/// Like [`find`], for a list. If the directory has chosen the stack, says so, and that the command
/// `everything`, such as `ps -A`, lists the rest. A project that can't be read is ignored.
///
/// # Errors
/// If the namespace of `--stack` is ambiguous.
pub async fn for_list(
    client: &DaemonClient,
    choice: &StackChoice,
    everything: &str,
) -> anyhow::Result<Option<StackName>> {
    if choice.stack.is_some() {
        return Ok(Some(require(client, choice).await?.stack));
    }

    let stack = deployed_project(client, choice).await.unwrap_or_default().into_iter().next();
    if let Some(stack) = &stack {
        output::note(&format!(
            "showing this directory's stack, {}; run `pontoon {everything}{}` to see everything",
            stack.argument(),
            choice.cluster.advice()
        ));
    }
    Ok(stack)
}

/// The stacks with the project's name in the namespaces that the command could mean, with the
/// context's namespace first. Outside of a project, this sends no request.
async fn deployed_project(
    client: &DaemonClient,
    choice: &StackChoice,
) -> anyhow::Result<Vec<StackName>> {
    let Some(name) = project_name(client, choice).await? else { return Ok(Vec::new()) };
    let namespaces = match choice.namespace.given.as_deref() {
        Some(given) => vec![given],
        None => client.context_namespace().into_iter().chain([NAMESPACE_DEFAULT]).collect(),
    };

    let mut deployed = Vec::new();
    for namespace in namespaces {
        let stack = StackClient { cluster: client, namespace, name: &name };
        match stack.find_whole().await {
            Err(error) if is_refusal(&error) => {}
            found => deployed.extend(found?.map(|_| stack.id())),
        }
    }
    Ok(deployed)
}

/// `None` outside of a project, and for a user who may not have a Compose file read.
pub(super) async fn project_name(
    client: &DaemonClient,
    choice: &StackChoice,
) -> anyhow::Result<Option<String>> {
    if !has_compose_files(Path::new(".")) {
        let namespace = choice.namespace.given.as_deref().unwrap_or(NAMESPACE_DEFAULT);
        return Ok(directory_stack(client, namespace).await?.filter(|name| !name.is_empty()));
    }

    let read = async |namespace: &str| project::current_stack(client, namespace).await;
    match read_stack_name(client, &choice.namespace, read).await {
        Err(error) if is_refusal(&error) => Ok(None),
        name => name.map(Some).context("can't find this directory's stack; add --stack NAME"),
    }
}
