//! The secrets, configs and networks that services refer to: by id in Docker, by name in
//! Kubernetes.

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::docker::docker_name;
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

/// The objects of the namespace `default`, where Docker's clients make theirs.
impl References for Cache {
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject> {
        InNamespace { cache: self, namespace: NAMESPACE_DEFAULT }.find(kind, target)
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

/// The objects that the services of a namespace can refer to.
#[derive(Clone, Copy)]
pub struct InNamespace<'c> {
    pub cache: &'c Cache,
    pub namespace: &'c str,
}

impl InNamespace<'_> {
    fn by_id(&self, kind: ReferenceKind, target: &str) -> Option<&CachedObject> {
        let (key, entry) = self.cache.by_uid(&id::to_uid(target)?)?;
        let is_own = key.namespace() == self.namespace;
        let is_usable = match kind {
            // Those of `default` can be shared. Services can only use networks of all nodes.
            ReferenceKind::Network => {
                (is_own || key.namespace() == NAMESPACE_DEFAULT)
                    && entry.object.field("spec.nodeName").is_empty()
            }
            ReferenceKind::Secret | ReferenceKind::Config => is_own,
        };
        (key.is(kind.resource()) && is_usable).then_some(entry)
    }

    fn by_name(&self, kind: ReferenceKind, target: &str) -> Option<&CachedObject> {
        let key = Key::new(kind.resource(), Some(self.namespace), &names::object_name(target));
        let entry = self.cache.entry(&key)?;
        let meta = entry.meta();
        (docker_name(&meta.name, Some(&meta.annotations)) == target).then_some(entry)
    }
}

impl References for InNamespace<'_> {
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject> {
        let by_id = self.by_id(kind, target).and_then(referent);
        by_id.or_else(|| referent(self.by_name(kind, target)?))
    }

    fn named(
        &self,
        kind: ReferenceKind,
        namespace: &str,
        object: &str,
    ) -> Option<ReferencedObject> {
        self.cache.named(kind, namespace, object)
    }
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
