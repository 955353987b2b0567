//! Custom kinds, which come and go while the cache lives. It has their objects as they are stored,
//! below their [unversioned](Resource::is_unversioned) resources.

use std::sync::Arc;

use pontoon_crd::Definition;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource, ResourceRegistry};

use super::{Cache, CacheChange};
use crate::entry::CachedObject;
use crate::key::Key;

impl Cache {
    /// Sets the served resources, and removes the objects of the custom kinds that are gone. New
    /// kinds are unlisted until [`Cache::mark_listed`].
    pub fn set_registry(&mut self, registry: ResourceRegistry) -> Vec<CacheChange> {
        let old = std::mem::replace(&mut self.registry, registry.clone());
        let mut changes = Vec::new();
        for gone in old.stored().filter(|r| r.is_custom && !registry.has_custom(r)) {
            let keys: Vec<Key> = self.entries(gone, None).map(|(key, _)| key.clone()).collect();
            changes.extend(keys.into_iter().filter_map(|key| self.delete(key, u64::MAX)));
            self.entries.remove(gone);
            self.delivered.remove(gone);
            self.listed.remove(gone);
            self.unlisted.remove(gone);
        }
        self.unlisted.extend(registry.stored().filter(|r| r.is_custom && !old.has_custom(r)));
        changes
    }

    /// Records that the informer has delivered all objects of a custom kind.
    pub fn mark_listed(&mut self, resource: &'static Resource) {
        self.unlisted.remove(resource);
    }

    /// Whether the informer of a resource has delivered its objects, if it is a custom one.
    pub fn is_listed(&self, resource: &'static Resource) -> bool {
        !resource.is_custom
            || (self.registry.has_custom(resource) && !self.unlisted.contains(resource))
    }

    /// Whether the objects of a custom kind may be missing.
    pub fn has_unlisted_kinds(&self) -> bool {
        !self.unlisted.is_empty()
    }

    /// The CustomResourceDefinition of a custom resource, with its key.
    pub fn definition_of(&self, resource: &Resource) -> Option<(Key, &Arc<Definition>)> {
        let name = resource.is_custom.then(|| resource.qualified())?;
        let key = Key::new(CUSTOM_RESOURCE_DEFINITIONS, None, &name);
        let definition = self.entry(&key)?.definition()?;
        Some((key, definition))
    }

    /// The objects of which the cache lacks an owner, each with that owner's uid.
    pub fn missing_owners(&self) -> impl Iterator<Item = (&str, &Arc<CachedObject>)> {
        let missing = self.indexes.dependents.iter().filter(|(uid, _)| self.by_uid(uid).is_none());
        missing
            .flat_map(|(uid, dependents)| dependents.values().map(move |one| (uid.as_str(), one)))
    }
}
