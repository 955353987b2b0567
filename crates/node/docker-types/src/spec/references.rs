//! The secrets, configs and networks that services refer to: by id in Docker, by name in
//! Kubernetes.

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{CONFIG_MAPS, NETWORKS, Resource, SECRETS};

use crate::{id, names};

/// What a service can refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReferenceKind {
    Secret,
    Config,
    Network,
}

impl ReferenceKind {
    /// The name in Docker's messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Network => "network",
        }
    }

    /// The resource of the objects.
    pub fn resource(self) -> &'static Resource {
        match self {
            Self::Secret => SECRETS,
            Self::Config => CONFIG_MAPS,
            Self::Network => NETWORKS,
        }
    }
}

/// An object that a service refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferencedObject {
    /// Its Swarm id.
    pub id: String,
    /// Its name in Docker.
    pub name: String,
    /// Its name in Kubernetes.
    pub object: String,
}

/// Finds the objects to which services refer.
pub trait References {
    /// Finds an object by its full ID or its name in Docker.
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject>;

    /// Finds an object by its name in Kubernetes.
    fn named(&self, kind: ReferenceKind, namespace: &str, object: &str)
    -> Option<ReferencedObject>;
}

/// Resolves no references, for readers that do not need them.
pub(super) struct NoReferences;

impl References for NoReferences {
    fn find(&self, _: ReferenceKind, _: &str) -> Option<ReferencedObject> {
        None
    }

    fn named(&self, _: ReferenceKind, _: &str, _: &str) -> Option<ReferencedObject> {
        None
    }
}

impl References for Cache {
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject> {
        let by_id = id::to_uid(target).and_then(|uid| self.by_uid(&uid));
        let by_id = by_id.filter(|(key, _)| key.is(kind.resource()) && is_docker(key));
        // Services can only use networks that exist on all nodes.
        let is_usable = |entry: &CachedObject| {
            kind != ReferenceKind::Network || entry.object.field("spec.nodeName").is_empty()
        };
        let by_id = by_id.filter(|(_, entry)| is_usable(entry));
        by_id.and_then(|(_, entry)| referent(entry)).or_else(|| {
            let found = self.named(kind, NAMESPACE_DEFAULT, &names::object_name(target))?;
            (found.name == target).then_some(found)
        })
    }

    fn named(
        &self,
        kind: ReferenceKind,
        namespace: &str,
        object: &str,
    ) -> Option<ReferencedObject> {
        referent(self.entry(&Key::new(kind.resource(), Some(namespace), object))?)
    }
}

/// Whether the object is in the namespace of Docker's objects.
fn is_docker(key: &Key) -> bool {
    key.namespace() == NAMESPACE_DEFAULT
}

/// Describes an object, unless it is being deleted.
fn referent(entry: &CachedObject) -> Option<ReferencedObject> {
    let meta = entry.meta();
    if meta.is_terminating() {
        return None;
    }
    let (id, name) = (id::from_uid(&meta.uid)?, names::shown_name(meta));
    Some(ReferencedObject { id, name, object: meta.name.clone() })
}
