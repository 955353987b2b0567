//! Another manager becomes the leader. What its informers have delivered is less than the former
//! leader knew of its own writes, and lags differently for each resource. So it lists all objects
//! before it plans anything.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::object::Object;
use pontoon_model::resource::{self, Resource};
use pontoon_scheduler::ClusterSnapshot;

use super::SimulatedWorld;

impl SimulatedWorld {
    pub(crate) fn change_leader(&mut self) {
        let mut cache = Cache::new(self.cache.settings.clone());
        cache.registry = self.cache.registry.clone();
        cache.term = self.cache.term + 1;
        for (key, object) in &self.delivered {
            let revision = object.meta.resource_version;
            cache.mark_delivered(key.resource, revision);
            // Tests change the leader so often that decoding all objects again would take long.
            let known = self.cache.entry(key).filter(|e| e.meta().resource_version == revision);
            let entry = match known {
                Some(entry) => CachedObject::clone(entry),
                None => CachedObject::read(key, object.clone()).unwrap(),
            };
            cache.insert(key.clone(), entry);
        }
        let stored = self.stored_objects();
        let lagging = self.backlog.values().filter_map(|changes| changes.front());
        for resource in lagging.map(|change| change.key.resource) {
            for change in cache.replace(resource, list(&stored, resource), self.api.revision) {
                change.unwrap();
            }
        }
        for (node, _) in self.api.list(resource::NODES) {
            if let Some(liveness) = self.cache.liveness(&node.name) {
                cache.set_liveness(&node.name, liveness);
                cache.set_expired(&node.name, self.cache.is_expired(&node.name));
            }
        }
        self.cache = cache;
        self.queues.iter_mut().for_each(BTreeSet::clear);
        self.timers.clear();
        self.snapshot = ClusterSnapshot::new();
        self.resync();
    }

    /// All objects as the API server has them: as they were delivered, and with the changes since.
    fn stored_objects(&self) -> BTreeMap<Key, Object> {
        let mut stored = self.delivered.clone();
        for change in self.backlog.values().flatten() {
            match &change.object {
                Some(object) => stored.insert(change.key.clone(), object.clone()),
                None => stored.remove(&change.key),
            };
        }
        stored
    }
}

fn list(stored: &BTreeMap<Key, Object>, resource: &'static Resource) -> Vec<Object> {
    let objects = stored.range(Key::new(resource, None, "")..);
    let objects = objects.take_while(|(key, _)| key.is(resource));
    objects.map(|(_, object)| object.clone()).collect()
}
