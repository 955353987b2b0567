//! What a command acts on, and how to look for it in a namespace.

use std::fmt;

use pontoon_admin_types::data::volumes::{DeletedList, VolumeList};
use pontoon_admin_types::services::registries::LoginList;
use pontoon_http::percent::encode;
use pontoon_image_name::{Keychain, RegistryCredentials};
use pontoon_model::registry_logins::LOGINS_PATH;

use crate::client::{DaemonClient, is_not_found, is_refusal};
use crate::command::entry::pod_path;
use crate::command::resolver::{Application, items};
use crate::command::stack::client::{API, StackClient};
use crate::output::text;

#[derive(Clone, Copy)]
pub(in crate::command) enum Subject<'s> {
    /// Whatever the namespace has, for a command that only lists it.
    Listing,
    Stack(&'s str),
    AllStacks,
    /// A pod, workload, service or stack, by any name that the resolver accepts.
    Application(&'s str),
    /// Existing or deleted volumes. Without names, the command is for the whole cluster.
    Volumes(&'s [String]),
    /// A deleted volume that is about to be erased, or all of them.
    Erasure(Option<&'s str>),
    /// The credentials for a registry.
    Registry(&'s str),
}

/// A subject that a namespace has.
#[derive(Default)]
pub(super) struct Found {
    /// The full names of the services and volumes, such as `shop_web`.
    parts: Vec<String>,
}

impl Found {
    /// `None` if there are no parts.
    fn of_parts(parts: Vec<String>) -> Option<Self> {
        (!parts.is_empty()).then_some(Self { parts })
    }

    /// Whether another namespace has a stack that the subject could be a part of.
    pub(super) async fn has_stack_in(
        &self,
        client: &DaemonClient,
        namespace: &str,
    ) -> anyhow::Result<bool> {
        if self.parts.is_empty() {
            return Ok(false);
        }
        let stacks = unless_hidden(stack_names(client, namespace).await)?;
        Ok(stacks.iter().any(|stack| self.parts.iter().any(|part| is_part_of(part, stack))))
    }
}

impl<'s> Subject<'s> {
    pub(in crate::command) fn stack_or_listing(name: Option<&'s str>) -> Self {
        name.map_or(Self::Listing, Self::Stack)
    }

    /// False if the command's namespace has no effect. `NAMESPACE/NAME` and the path of a bind
    /// mount mean the same volume in every namespace.
    pub(super) fn has_namespace(self) -> bool {
        match self {
            Self::Volumes(names) => names.iter().any(|name| !name.contains('/')),
            _ => true,
        }
    }

    /// `None` if the namespace lacks the subject, or the user may not look there.
    pub(super) async fn find(
        self,
        client: &DaemonClient,
        namespace: &str,
    ) -> anyhow::Result<Option<Found>> {
        let whole = |exists: bool| exists.then(Found::default);
        unless_hidden(match self {
            Self::Listing => Ok(None),
            Self::Stack(name) => {
                let stack = StackClient { cluster: client, namespace, name }.find().await;
                stack.map(|stack| whole(stack.is_some()))
            }
            Self::AllStacks => {
                stack_names(client, namespace).await.map(|names| whole(!names.is_empty()))
            }
            Self::Application(name) => find_application(client, namespace, name).await,
            Self::Volumes(names) => find_volumes(client, namespace, names).await,
            Self::Erasure(typed) => deleted_volumes(client, namespace).await.map(|names| {
                let is_meant = |name: &String| typed.is_none_or(|it| without_node(it) == name);
                whole(names.iter().any(is_meant))
            }),
            Self::Registry(registry) => has_login(client, namespace, registry).await.map(whole),
        })
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listing => f.write_str("anything to list"),
            Self::Stack(name) => write!(f, "the stack {name}"),
            Self::AllStacks => f.write_str("the stacks"),
            Self::Application(name) => f.write_str(name),
            Self::Volumes([name]) => write!(f, "the volume {name}"),
            Self::Volumes(names) => write!(f, "the volumes {}", names.join(", ")),
            Self::Erasure(Some(name)) => write!(f, "the deleted volume {name}"),
            Self::Erasure(None) => f.write_str("the deleted volumes"),
            Self::Registry(registry) => write!(f, "the credentials for {registry}"),
        }
    }
}

/// A namespace that is missing, or that the user may not read, has nothing. Any other error leaves
/// the question open.
fn unless_hidden<T: Default>(result: anyhow::Result<T>) -> anyhow::Result<T> {
    match result {
        Err(error) if is_refusal(&error) || is_not_found(&error) => Ok(T::default()),
        result => result,
    }
}

fn is_part_of(name: &str, stack: &str) -> bool {
    name.strip_prefix(stack).is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

fn without_node(volume: &str) -> &str {
    volume.split_once('@').map_or(volume, |(name, _)| name)
}

async fn stack_names(client: &DaemonClient, namespace: &str) -> anyhow::Result<Vec<String>> {
    let list = client.get(&format!("{API}/namespaces/{}/stacks", encode(namespace))).await?;
    Ok(items(&list["items"]).map(|stack| text(&stack["metadata"]["name"])).collect())
}

async fn find_application(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Found>> {
    let pod = name.strip_prefix("pod/").unwrap_or(name);
    if unless_hidden(client.get(&pod_path(namespace, pod)).await.map(|_| true))? {
        return Ok(Some(Found::default()));
    }
    Ok(Found::of_parts(Application::candidates(client, namespace, name).await?))
}

async fn find_volumes(
    client: &DaemonClient,
    namespace: &str,
    typed: &[String],
) -> anyhow::Result<Option<Found>> {
    let is_meant = |name: &String| typed.iter().any(|typed| without_node(typed) == name);
    let path = format!("/pontoon/v1/volumes?namespace={}", encode(namespace));
    let existing = client.get_as::<VolumeList>(&path).await?.known.volumes;

    let mut names = deleted_volumes(client, namespace).await?;
    names.retain(is_meant);
    for volume in existing {
        if is_meant(&volume.claim) || volume.name.as_ref().is_some_and(is_meant) {
            names.push(volume.name.unwrap_or(volume.claim));
        }
    }
    Ok(Found::of_parts(names))
}

async fn deleted_volumes(client: &DaemonClient, namespace: &str) -> anyhow::Result<Vec<String>> {
    let path = format!("/pontoon/v1/volumes/deleted?namespace={}", encode(namespace));
    let deleted = client.get_as::<DeletedList>(&path).await?.known.deleted;
    Ok(deleted.into_iter().map(|volume| volume.name).collect())
}

async fn has_login(client: &DaemonClient, namespace: &str, typed: &str) -> anyhow::Result<bool> {
    let path = format!("{LOGINS_PATH}{}", encode(namespace));
    let logins = client.get_as::<LoginList>(&path).await?.known.logins;
    Ok(logins.iter().any(|login| covers(typed, &login.registry)))
}

/// Whether a registry, however it's spelled, includes a stored `HOST[/PATH]`.
fn covers(typed: &str, stored: &str) -> bool {
    let mut keychain = Keychain::default();
    keychain.add(typed, RegistryCredentials { username: String::new(), password: String::new() });
    let (host, path) = stored.split_once('/').unwrap_or((stored, ""));
    !keychain.matching(host, path).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stacks_parts_have_its_name_and_an_underscore() {
        assert!(is_part_of("shop", "shop") && is_part_of("shop_web", "shop"));
        assert!(!is_part_of("shop-admin_web", "shop") && !is_part_of("shop", "shop_web"));
    }

    #[test]
    fn a_volume_with_a_slash_needs_no_namespace() {
        let needs = |names: &[&str]| {
            let names = Vec::from_iter(names.iter().map(ToString::to_string));
            Subject::Volumes(&names).has_namespace()
        };
        assert!(needs(&["db@a"]) && needs(&["/srv/photos", "db"]));
        assert!(!needs(&[]) && !needs(&["/srv/photos", "shop/db"]));
    }

    #[test]
    fn a_registry_is_found_by_any_spelling() {
        assert!(covers("https://index.docker.io/v1/", "docker.io"));
        assert!(covers("GHCR.io", "ghcr.io") && covers("ghcr.io/team", "ghcr.io/team"));
        assert!(!covers("ghcr.io/team", "ghcr.io/other") && !covers("quay.io", "ghcr.io"));
    }
}
