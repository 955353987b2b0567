//! The custom kinds and their objects. A change only replaces a reference. The first reader of an
//! object decodes it, and the others share its row.

use std::sync::{Arc, OnceLock};

use imbl::OrdMap;
use pontoon_cache::{CacheChange, CachedObject};
use pontoon_model::resource::CUSTOM_RESOURCE_DEFINITIONS;

use crate::custom::ServedKind;
use crate::row::Row;

#[derive(Clone, Debug, Default)]
pub struct Kinds {
    /// By the names of their definitions.
    pub all: OrdMap<String, Kind>,
    /// How often anything has changed.
    pub version: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Kind {
    /// The view gets a definition and its objects in any order.
    pub served: Option<Arc<ServedKind>>,
    /// By namespace and name.
    pub objects: OrdMap<String, OrdMap<String, Arc<LazyRow>>>,
    /// That of [`Kinds`] at its last change.
    pub version: u64,
}

#[derive(Debug)]
pub struct LazyRow {
    pub entry: Arc<CachedObject>,
    row: OnceLock<Option<Arc<Row>>>,
}

impl LazyRow {
    fn new(entry: &Arc<CachedObject>) -> Arc<Self> {
        Arc::new(Self { entry: Arc::clone(entry), row: OnceLock::new() })
    }

    pub fn row(&self, served: &ServedKind) -> Option<Arc<Row>> {
        self.row.get_or_init(|| served.row_of(&self.entry)).clone()
    }
}

impl Kind {
    fn define(&mut self, served: Option<ServedKind>) {
        let both = self.served.as_ref().zip(served.as_ref());
        if !both.is_some_and(|(old, new)| old.definition.serves_like(&new.definition)) {
            let anew = |objects: &OrdMap<String, Arc<LazyRow>>| -> OrdMap<_, _> {
                objects.iter().map(|(name, old)| (name.clone(), LazyRow::new(&old.entry))).collect()
            };
            self.objects = self
                .objects
                .iter()
                .map(|(namespace, all)| (namespace.clone(), anew(all)))
                .collect();
        }
        self.served = served.map(Arc::new);
    }

    fn put(&mut self, CacheChange { key, new, .. }: &CacheChange) {
        let objects = self.objects.entry(key.namespace().to_owned()).or_default();
        match new {
            Some(entry) => objects.insert(key.name.clone(), LazyRow::new(entry)),
            None => objects.remove(&key.name),
        };
        if objects.is_empty() {
            self.objects.remove(key.namespace());
        }
    }
}

impl Kinds {
    /// Takes any change of the view.
    pub(crate) fn note(&mut self, change: &CacheChange) {
        let (key, is_definition) = (&change.key, change.key.is(CUSTOM_RESOURCE_DEFINITIONS));
        if !is_definition && !key.resource.is_custom {
            return;
        }
        let name = if is_definition { key.name.clone() } else { key.resource.qualified() };
        self.version += 1;
        let kind = self.all.entry(name.clone()).or_default();
        kind.version = self.version;
        match is_definition {
            true => kind.define(change.new.as_deref().and_then(ServedKind::of)),
            false => kind.put(change),
        }
        if kind.served.is_none() && kind.objects.is_empty() {
            self.all.remove(&name);
        }
    }

    /// How many objects were decoded.
    pub fn decoded(&self) -> usize {
        let objects = self.all.values().flat_map(|kind| kind.objects.values());
        objects.flat_map(OrdMap::values).filter(|object| object.row.get().is_some()).count()
    }
}
