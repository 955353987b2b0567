//! Counts the entries of the maps that live as long as the daemon, for the leak check. A map is
//! named after its type.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

static MAPS: Mutex<Vec<(&str, Arc<dyn Source>)>> = Mutex::new(Vec::new());

/// A map, or a struct of several.
pub trait Entries: Send + 'static {
    fn entries(&self) -> usize;
}

impl<K: Send + 'static, V: Send + 'static> Entries for HashMap<K, V> {
    fn entries(&self) -> usize {
        self.len()
    }
}

impl<K: Send + 'static, V: Send + 'static> Entries for BTreeMap<K, V> {
    fn entries(&self) -> usize {
        self.len()
    }
}

impl<K: Send + 'static> Entries for BTreeSet<K> {
    fn entries(&self) -> usize {
        self.len()
    }
}

/// A mutex around a map whose entries are counted.
#[derive(Debug)]
pub struct Counted<M>(Arc<Mutex<M>>);

impl<M: Entries> Counted<M> {
    pub fn new(map: M) -> Self {
        let map = Arc::new(Mutex::new(map));
        register(type_name::<M>(), Arc::new(Arc::downgrade(&map)));
        Self(map)
    }

    pub fn lock(&self) -> MutexGuard<'_, M> {
        self.0.lock()
    }
}

impl<M: Entries + Default> Default for Counted<M> {
    fn default() -> Self {
        Self::new(M::default())
    }
}

/// A channel with an empty map whose entries are counted. It always has a receiver.
#[must_use]
pub fn counted_channel<M: Entries + Default + Sync>() -> watch::Sender<M> {
    let (sender, receiver) = watch::channel(M::default());
    register(type_name::<M>(), Arc::new(receiver));
    sender
}

/// The number of entries in all maps of each type.
#[must_use]
pub fn entries_by_type() -> BTreeMap<&'static str, usize> {
    // The list is unlocked before any map is locked, so the two cannot deadlock.
    let maps = MAPS.lock().clone();
    let mut counts = BTreeMap::new();
    for (name, source) in maps.iter().filter(|(_, source)| source.has_owner()) {
        *counts.entry(*name).or_default() += source.count();
    }
    counts
}

fn register(name: &'static str, source: Arc<dyn Source>) {
    let mut maps = MAPS.lock();
    maps.retain(|(_, source)| source.has_owner());
    maps.push((name, source));
}

trait Source: Send + Sync {
    fn has_owner(&self) -> bool;
    fn count(&self) -> usize;
}

impl<M: Entries> Source for Weak<Mutex<M>> {
    fn has_owner(&self) -> bool {
        self.strong_count() > 0
    }

    fn count(&self) -> usize {
        self.upgrade().map_or(0, |map| map.lock().entries())
    }
}

impl<M: Entries + Sync> Source for watch::Receiver<M> {
    fn has_owner(&self) -> bool {
        self.has_changed().is_ok()
    }

    fn count(&self) -> usize {
        self.borrow().entries()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_of_one_type_are_added_up_while_they_have_an_owner() {
        let count = || entries_by_type().get(type_name::<BTreeSet<u8>>()).copied();
        let (locked, watched) = (Counted::new(BTreeSet::from([1_u8])), counted_channel());
        locked.lock().insert(2);
        watched.send_replace(BTreeSet::from([1_u8]));
        assert_eq!(count(), Some(3));

        drop(locked);
        assert_eq!(count(), Some(1));
        drop(watched);
        assert_eq!(count(), None);
    }
}
