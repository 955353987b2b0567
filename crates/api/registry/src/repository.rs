//! A repository as one user sees it: its names, its permissions, and what belongs to it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use pontoon_cluster::identity::NodeRole;
use pontoon_distribution::records::{ImageRecords, SharedImage};
use pontoon_image::{BlobPin, Digest, ImageReference, ImageStore};
use pontoon_model::image_namespace::repository_namespace;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::RESOURCE_IMAGES;
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_store::Read;

use crate::Registry;
use crate::error::{RegistryError, RegistryResult};
use crate::shares::{Pusher, check_new_name};

#[derive(Clone, Copy)]
pub(crate) struct Repository<'r> {
    pub registry: &'r Registry,
    pub user: &'r Identity,
    /// As the client has written it, with its port.
    pub host: &'r str,
    pub name: &'r str,
}

impl<'r> Repository<'r> {
    pub(crate) fn new(
        registry: &'r Registry,
        user: &'r Identity,
        host: &'r str,
        name: &'r str,
    ) -> RegistryResult<Self> {
        let parsed = format!("{host}/{name}").parse::<ImageReference>().ok();
        if parsed.is_none_or(|parsed| parsed.repository() != name) {
            return Err(RegistryError::invalid("NAME_INVALID", "the name is invalid"));
        }
        Ok(Self { registry, user, host, name })
    }

    pub(crate) fn store(&self) -> &'r ImageStore {
        &self.registry.node.images().store
    }

    pub(crate) fn pusher(&self) -> Pusher<'r> {
        Pusher { namespace: repository_namespace(self.name), user: &self.user.user }
    }

    /// Refuses a new tag if the namespace has its share of the cluster's names for images.
    pub(crate) async fn check_room_for(&self, tag: &ImageReference) -> RegistryResult<()> {
        let records = ImageRecords(self.registry.manager.store.clone());
        let images = records.with_prefix("", Read::Local).await?;
        let names = Vec::from_iter(images.into_iter().map(|image| image.reference));
        check_new_name(tag, &names, self.registry.port)
    }

    /// Roles in the namespace `shop` apply to the repositories below `shop/`.
    pub(crate) fn authorize(&self, verb: &str) -> RegistryResult<()> {
        let Self { user, name, .. } = *self;
        let namespace = repository_namespace(name);
        let (group, resource) = (STACKS.group, RESOURCE_IMAGES);
        let request = AccessRequest::Resource { verb, group, resource, subresource: "", name };
        if self.registry.manager.kube.allows(user, namespace, &request) {
            return Ok(());
        }
        Err(RegistryError::denied(format!(
            "{} cannot {verb} {resource}.{group} {name:?} in the namespace {namespace:?}",
            user.user
        )))
    }

    /// Refuses a push to another host than a manager. The cluster's images take precedence over
    /// those of all registries, so such a name could replace any image.
    pub(crate) fn check_host(&self) -> RegistryResult<()> {
        let hosts = hosts(self.registry);
        if hosts.iter().any(|host| host == self.host) {
            return Ok(());
        }
        Err(RegistryError::denied(format!("push to one of {}", hosts.join(", "))))
    }

    /// The tagged images under all names of the registry, the client's own first.
    pub(crate) async fn images(&self) -> RegistryResult<Vec<SharedImage>> {
        let mut images = with_prefix(self.registry, &format!("{}:", self.name)).await?;
        images.sort_by_key(|image| image.reference.registry() != Some(self.host));
        Ok(images)
    }

    /// Pins a blob that this node has, if it was pushed here lately or a tag refers to it. The store
    /// also has the blobs of other repositories, which a digest alone must not reveal.
    pub(crate) async fn find_blob(&self, digest: Digest) -> RegistryResult<Option<BlobPin>> {
        let pin = self.store().pin_blob(digest);
        if self.registry.uploads.holds(self.name, digest) {
            return Ok(Some(pin));
        }
        let roots: BTreeSet<Digest> = self.images().await?.iter().map(|one| one.digest).collect();
        let is_reachable = self.store().is_reachable(digest, Vec::from_iter(roots)).await?;
        Ok(is_reachable.then_some(pin))
    }
}

/// The names of the repositories that a user may read.
pub(crate) async fn catalog(
    registry: &Registry,
    user: &Identity,
) -> RegistryResult<BTreeSet<String>> {
    let images = with_prefix(registry, "").await?;
    let names = images.iter().map(|image| image.reference.repository());
    let is_allowed =
        |name: &&str| Repository { registry, user, host: "", name }.authorize("get").is_ok();
    Ok(names.filter(is_allowed).map(str::to_owned).collect())
}

async fn with_prefix(registry: &Registry, prefix: &str) -> RegistryResult<Vec<SharedImage>> {
    let (records, mut images) = (ImageRecords(registry.manager.store.clone()), Vec::new());
    // After the first read, this manager has what was pushed to the others.
    let mut read = Read::Linearizable;
    for host in hosts(registry) {
        images.extend(records.with_prefix(&format!("{host}/{prefix}"), read).await?);
        read = Read::Local;
    }
    Ok(images)
}

/// The names and addresses in the managers' certificates, with the port.
fn hosts(registry: &Registry) -> Vec<String> {
    let (records, port) = (registry.manager.node_records.borrow().clone(), registry.port);
    let managers = records.iter().filter(|record| record.role == NodeRole::Manager);
    let own = managers.flat_map(|record| {
        [SocketAddr::new(record.address, port).to_string(), format!("{}:{port}", record.name)]
    });
    own.chain(["localhost", "127.0.0.1"].map(|name| format!("{name}:{port}"))).collect()
}
