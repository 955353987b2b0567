//! Finds the volume that a `volume` or `backup` command names. The client knows the stack and the
//! namespace, and a manager says what the name means there.

use std::fmt;

use pontoon_admin_types::data::volumes::{ResolvedVolume, short_name};
use pontoon_http::percent::encode;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cli::StackChoice;
use crate::client::{DaemonClient, Whole, is_not_found, is_refusal};
use crate::command::namespace_choice::{self, Subject};
use crate::command::stack_scope::{self, StackScope};
use crate::command::transfer::{run_operation, with_options};
use crate::output::{self, UsageError};

/// A request's parameters. Those without a value are left out.
pub(in crate::command) type Parameters<'p> = [(&'p str, Option<String>)];

pub(in crate::command) fn flag(is_set: bool) -> Option<String> {
    is_set.then(|| "true".to_owned())
}

/// What a command works on, besides existing volumes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::command) enum Lookup {
    Volumes,
    Backups,
    Erasure,
}

/// What has decided which volume a name means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    CommandLine,
    Directory,
    /// Outside of a project, only one stack has a volume with this short name.
    OnlyMatch,
}

/// A volume, and the daemon that is asked about it.
pub(in crate::command) struct ChosenVolume<'c> {
    pub client: &'c DaemonClient,
    pub namespace: String,
    /// The full name, such as `shop_data`.
    pub name: String,
    /// The claim, if the volume is known to exist.
    pub claim: Option<String>,
    /// The stack in which the user has typed a short name.
    stack: Option<String>,
    pub(super) origin: Origin,
}

impl fmt::Display for ChosenVolume<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.stack.as_ref().and_then(|stack| short_name(&self.name, stack)) {
            Some(short) => f.write_str(short),
            None if self.namespace == NAMESPACE_DEFAULT || self.name.starts_with('/') => {
                f.write_str(&self.name)
            }
            None => write!(f, "{}/{}", self.namespace, self.name),
        }
    }
}

impl<'c> ChosenVolume<'c> {
    /// A volume whose full name is known.
    pub(in crate::command) fn exact(
        client: &'c DaemonClient,
        namespace: String,
        name: String,
    ) -> Self {
        Self { client, namespace, name, claim: None, stack: None, origin: Origin::CommandLine }
    }

    /// The volume that a command names.
    pub(in crate::command) async fn choose(
        client: &'c DaemonClient,
        choice: &StackChoice,
        typed: &str,
        lookup: Lookup,
    ) -> anyhow::Result<Self> {
        if typed.starts_with('/') {
            let namespace = choice.namespace.given.as_deref().unwrap_or(NAMESPACE_DEFAULT);
            return Ok(Self::exact(client, namespace.to_owned(), typed.to_owned()));
        }
        let request = NameRequest { client, lookup };
        if let Some((namespace, name)) = typed.split_once('/') {
            return request.in_own_namespace(choice, namespace, name).await;
        }

        // A full name also works in a project that can't be read.
        let (scope, failure) = match stack_scope::find(client, choice).await {
            Err(error) if choice.stack.is_none() => (None, Some(error)),
            scope => (scope?, None),
        };
        let mut outside_stack = None;
        if let Some(scope) = &scope {
            let found = request.send(&scope.stack.namespace, typed, Some(scope)).await?;
            if found.stack.is_some() || !scope.is_implied {
                return Ok(found);
            }
            outside_stack = Some(found);
        }

        let names = [typed.to_owned()];
        let subject = match lookup {
            Lookup::Erasure => Subject::Erasure(Some(typed)),
            Lookup::Volumes | Lookup::Backups => Subject::Volumes(&names),
        };
        let namespace = namespace_choice::choose(client, &choice.namespace, subject).await?;
        match outside_stack {
            Some(found) if found.namespace == namespace => return Ok(found),
            // In a project, a short name never means another stack's volume.
            Some(_) => return Ok(Self::exact(client, namespace, typed.to_owned())),
            None => {}
        }

        // Nor does it in a project that isn't deployed, whose own volumes may still exist.
        let project = match failure {
            None => stack_scope::project_name(client, choice).await?,
            Some(_) => None,
        };
        let scope = project
            .map(|name| StackScope { stack: StackName::new(&namespace, &name), is_implied: true });
        let found = request.send(&namespace, typed, scope.as_ref()).await?;
        if found.origin == Origin::OnlyMatch {
            failure.map_or(Ok(()), Err)?;
            output::note(&format!("volume: {}", found.name));
        }
        Ok(found)
    }

    /// The path of a request about the volume.
    pub(super) fn path(&self, action: &str, parameters: &Parameters<'_>) -> String {
        let (namespace, name) = (encode(&self.namespace), encode(&self.name));
        with_options(format!("/pontoon/v1/volumes/{namespace}/{name}/{action}"), parameters)
    }

    /// Runs a long operation on the volume.
    pub(in crate::command) async fn work<T: Serialize + DeserializeOwned>(
        &self,
        action: &str,
        parameters: &Parameters<'_>,
    ) -> anyhow::Result<Whole<T>> {
        match run_operation(self.client, &self.path(action, parameters), String::new()).await {
            Err(error) if matches!(action, "snapshot" | "remove-snapshot") => {
                Err(self.client.explain_old_manager(error).await)
            }
            result => result,
        }
    }

    /// The name of another volume, in the form in which this one is shown.
    pub(super) fn beside<'n>(&self, other: &'n str) -> &'n str {
        self.stack.as_ref().and_then(|stack| short_name(other, stack)).unwrap_or(other)
    }
}

#[derive(Clone, Copy)]
struct NameRequest<'c> {
    client: &'c DaemonClient,
    lookup: Lookup,
}

impl<'c> NameRequest<'c> {
    /// `NAMESPACE/NAME` is never a short name, so it settles any ambiguity.
    async fn in_own_namespace(
        self,
        choice: &StackChoice,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<ChosenVolume<'c>> {
        if let Some(given) = choice.namespace.given.as_ref().filter(|given| *given != namespace) {
            let message = format!("{namespace}/{name} is not in the namespace {given}; remove -n");
            return Err(UsageError(message).into());
        }
        let exact = ChosenVolume::exact(self.client, namespace.to_owned(), name.to_owned());
        let found = self.send(namespace, name, None).await.ok();
        Ok(found.filter(|found| found.origin == Origin::CommandLine).unwrap_or(exact))
    }

    async fn send(
        self,
        namespace: &str,
        typed: &str,
        scope: Option<&StackScope>,
    ) -> anyhow::Result<ChosenVolume<'c>> {
        let stack = |is_implied: bool| {
            scope.filter(|scope| scope.is_implied == is_implied).map(|it| it.stack.name.clone())
        };
        let parameters = [
            ("namespace", Some(namespace.to_owned())),
            ("name", Some(typed.to_owned())),
            ("stack", stack(false)),
            ("project", stack(true)),
            ("backups", flag(self.lookup == Lookup::Backups)),
        ];
        let path = with_options("/pontoon/v1/volumes/resolve".to_owned(), &parameters);
        let found = match self.client.get_as::<ResolvedVolume>(&path).await {
            // The manager is of the previous release, or the user may not list volumes.
            Err(error) if is_not_found(&error) || is_refusal(&error) => {
                unlisted(typed, stack(false))
            }
            found => found?.known,
        };

        let origin = match (&found.stack, scope) {
            (Some(_), None) => Origin::OnlyMatch,
            (Some(_), Some(scope)) if scope.is_implied => Origin::Directory,
            _ => Origin::CommandLine,
        };
        Ok(ChosenVolume {
            client: self.client,
            namespace: namespace.to_owned(),
            name: found.name,
            claim: found.claim,
            stack: found.stack.filter(|_| scope.is_some()),
            origin,
        })
    }
}

/// Without a list of volumes, only `--stack` makes a name a short one.
fn unlisted(typed: &str, stack: Option<String>) -> ResolvedVolume {
    let stack = stack.filter(|stack| short_name(typed, stack).is_none());
    let name = stack.as_ref().map_or_else(|| typed.to_owned(), |stack| format!("{stack}_{typed}"));
    ResolvedVolume { name, claim: None, stack }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_name_stays_in_the_named_stack() {
        let name = |typed, stack: Option<&str>| unlisted(typed, stack.map(str::to_owned)).name;
        assert_eq!(name("data", Some("shop")), "shop_data");
        assert_eq!(name("shop_data", Some("shop")), "shop_data");
        assert_eq!(name("data", None), "data");
    }
}
