//! Decides which namespace a command is for. docs/reference/client.md has the rule for users.
//!
//! `--namespace` comes first, then the context's namespace, then `default`. A user can have a role
//! in both of the last two, so a command that names something looks for it in both, and never picks
//! one of two namesakes.

mod subject;

use anyhow::{Context, bail};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;

pub(super) use self::subject::Subject;
use super::project;
use crate::cli::{NamespaceChoice, NamespaceOptions};
use crate::client::{DaemonClient, is_refusal};
use crate::output;

pub(super) const STACK_OPTION_ADVICE: &str =
    "run this in your project's directory, or add --stack NAME";

/// Where the user can see a command's subject.
#[derive(Clone, Copy)]
enum Location {
    /// In the context's namespace, or nowhere yet.
    NotInDefault,
    OnlyInDefault,
    InBoth,
}

/// The namespace in which a command acts on `subject`. Says so if the context has decided.
pub(super) async fn choose(
    client: &DaemonClient,
    choice: &NamespaceChoice,
    subject: Subject<'_>,
) -> anyhow::Result<String> {
    if let Some(given) = &choice.given {
        return Ok(given.clone());
    }
    let Some(own) = client.context_namespace().filter(|_| subject.has_namespace()) else {
        return Ok(NAMESPACE_DEFAULT.to_owned());
    };

    client.announce();
    let location = locate(client, own, subject).await.with_context(|| {
        format!("can't tell which namespace to use; add `-n {own}` or `-n {NAMESPACE_DEFAULT}`")
    })?;
    let namespace = decide(own, subject, location)?;
    output::note(&match namespace == own {
        true => format!("namespace: {own}"),
        false => format!("namespace: {namespace} ({own} doesn't have {subject})"),
    });
    Ok(namespace.to_owned())
}

async fn locate(
    client: &DaemonClient,
    own: &str,
    subject: Subject<'_>,
) -> anyhow::Result<Location> {
    let Some(found) = subject.find(client, NAMESPACE_DEFAULT).await? else {
        return Ok(Location::NotInDefault);
    };
    // Staging may lack a service or a volume that the same stack has in production.
    let is_in_own =
        subject.find(client, own).await?.is_some() || found.has_stack_in(client, own).await?;
    Ok(if is_in_own { Location::InBoth } else { Location::OnlyInDefault })
}

fn decide<'n>(own: &'n str, subject: Subject<'_>, location: Location) -> anyhow::Result<&'n str> {
    let advice = format!("add `-n {own}` or `-n {NAMESPACE_DEFAULT}`");
    match location {
        Location::NotInDefault => Ok(own),
        Location::OnlyInDefault
            if matches!(subject, Subject::Erasure(_) | Subject::Registry(_)) =>
        {
            bail!(
                "your context selects the namespace {own}, but only {NAMESPACE_DEFAULT} has \
             {subject}; {advice}"
            )
        }
        Location::OnlyInDefault => Ok(NAMESPACE_DEFAULT),
        Location::InBoth => bail!(
            "{subject} could be in your context's namespace {own} or in {NAMESPACE_DEFAULT}; \
             {advice}"
        ),
    }
}

/// Like [`choose`], for a command with `--all-namespaces`. `None` means all.
pub(super) async fn choose_scope(
    client: &DaemonClient,
    options: &NamespaceOptions,
    subject: Subject<'_>,
) -> anyhow::Result<Option<String>> {
    match options.all_namespaces {
        true => Ok(None),
        false => choose(client, &options.namespace, subject).await.map(Some),
    }
}

/// The stack with this name, or else that of the working directory. It may not exist. `advice`
/// says how to name a stack.
pub(super) async fn choose_stack(
    client: &DaemonClient,
    choice: &NamespaceChoice,
    name: Option<String>,
    advice: &'static str,
) -> anyhow::Result<StackName> {
    let name = match name {
        Some(name) => name,
        None => {
            let read = async |namespace: &str| project::current_stack(client, namespace).await;
            read_stack_name(client, choice, read).await.context(advice)?
        }
    };
    let namespace = choose(client, choice, Subject::Stack(&name)).await?;
    Ok(StackName { namespace, name })
}

/// Asks a manager for a project's name before its namespace is chosen. The name is the same in
/// every namespace, but the request needs one in which the user has a role.
pub(super) async fn read_stack_name(
    client: &DaemonClient,
    choice: &NamespaceChoice,
    mut read: impl AsyncFnMut(&str) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let (None, Some(own)) = (&choice.given, client.context_namespace()) else {
        return read(choice.given.as_deref().unwrap_or(NAMESPACE_DEFAULT)).await;
    };
    match read(own).await {
        Err(refusal) if is_refusal(&refusal) => {
            let name = read(NAMESPACE_DEFAULT).await;
            name.map_err(|error| if is_refusal(&error) { refusal } else { error })
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_is_in_the_contexts_namespace_unless_default_has_it() {
        let chosen = |location| decide("staging", Subject::Stack("shop"), location);

        assert_eq!(chosen(Location::NotInDefault).unwrap(), "staging");
        assert_eq!(chosen(Location::OnlyInDefault).unwrap(), "default");
        let error = chosen(Location::InBoth).unwrap_err().to_string();
        assert!(error.starts_with("the stack shop could be in"), "{error}");
        assert!(error.ends_with("add `-n staging` or `-n default`"), "{error}");
    }

    #[test]
    fn no_volume_or_login_is_lost_outside_of_the_contexts_namespace() {
        let volumes = [None, Some("shop_db")].map(Subject::Erasure);
        for subject in volumes.into_iter().chain([Subject::Registry("ghcr.io")]) {
            let chosen = |location| decide("staging", subject, location).ok();

            assert_eq!(chosen(Location::NotInDefault), Some("staging"));
            assert_eq!([Location::OnlyInDefault, Location::InBoth].map(chosen), [None, None]);
        }
    }
}
