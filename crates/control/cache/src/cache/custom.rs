//! Custom kinds, which come and go while the cache lives. It has their objects as they are stored,
//! below their [unversioned](Resource::is_unversioned) resources.

use std::sync::Arc;

use pontoon_crd::{Definition, ScalePaths};
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource, ResourceRegistry};
use pontoon_routes::gateway::objects::{GROUP, Kind};

use super::{Cache, CacheChange};
use crate::entry::CachedObject;
use crate::key::Key;
use crate::relations::Relation;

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

    /// Records that the informer has delivered all objects of a custom kind. If that is new,
    /// returns a change of its definition: only now can controllers tell which objects are gone.
    pub fn mark_listed(&mut self, resource: &'static Resource) -> Option<CacheChange> {
        self.unlisted.take(resource)?;
        let (key, _) = self.definition_of(resource)?;
        let entry = self.entry(&key).cloned();
        Some(CacheChange { key, old: entry.clone(), new: entry, liveness_changed: false })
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

    /// Where a custom object has the fields of its scale, with the served version that says so.
    /// That is the version in which it is stored, or any if no webhook converts between them.
    pub fn scale_paths(&self, entry: &CachedObject) -> Option<(&str, &ScalePaths)> {
        let (_, definition) = self.definition_of(entry.object.resource)?;
        let (_, stored) = entry.object.api_version().split_once('/')?;
        let others = definition.versions.iter().filter(|_| definition.conversion.is_none());
        let mut served = definition.version(stored).into_iter().chain(others).filter(|v| v.served);
        served.find_map(|version| Some((version.name.as_str(), version.scale.as_ref()?)))
    }

    /// The key of an object of Gateway API; `None` without the definition of its kind.
    pub fn gateway_key(&self, kind: Kind, namespace: Option<&str>, name: &str) -> Option<Key> {
        Some(Key::new(self.registry.custom(GROUP, kind.plural())?, namespace, name))
    }

    /// The objects of a kind of Gateway API, in one namespace or in all.
    pub fn gateway_entries(
        &self,
        kind: Kind,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = (&Key, &Arc<CachedObject>)> {
        let resource = self.registry.custom(GROUP, kind.plural());
        resource.into_iter().flat_map(move |resource| self.entries(resource, namespace))
    }

    /// The objects of any kind with this relation.
    pub fn related_entries<'c>(
        &'c self,
        relation: &Relation,
    ) -> impl Iterator<Item = (&'c Key, &'c Arc<CachedObject>)> + use<'c> {
        let keys = self.indexes.related.get(relation).into_iter().flatten();
        keys.filter_map(move |key| Some((key, self.entry(key)?)))
    }

    /// The objects that name an owner of this kind which the cache lacks.
    pub fn dependents_of_missing(
        &self,
        kind: &'static Resource,
    ) -> impl Iterator<Item = (&Key, &Arc<CachedObject>)> {
        let missing = self.indexes.dependents.iter().filter(|(uid, _)| self.by_uid(uid).is_none());
        missing.flat_map(move |(uid, dependents)| {
            dependents.iter().filter(move |(_, dependent)| {
                dependent.meta().owner_references.iter().any(|owner| {
                    owner.uid == *uid
                        && self.registry.stored_of_kind(&owner.api_version, &owner.kind)
                            == Some(kind)
                })
            })
        })
    }
}
