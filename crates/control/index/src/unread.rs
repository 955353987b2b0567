//! The changes that wait for the next round of the index. In a large cluster a round and the rest
//! after it take many seconds. A change holds two versions of its object, and that of a pod can
//! take 50 KB, so the changes keep only the versions that the index needs.

use std::collections::HashMap;
use std::sync::Arc;

use pontoon_cache::{CacheChange, Key};
use pontoon_model::resource::{
    DEPLOYMENTS, ENDPOINT_SLICES, ENDPOINTS, PODS, REPLICA_SETS, Resource,
};

/// The kinds that change whenever a pod does. Which rows they outdate depends only on their
/// identity, labels, annotations and owners, and on what never changes.
const FREQUENT: [&Resource; 5] = [PODS, REPLICA_SETS, DEPLOYMENTS, ENDPOINTS, ENDPOINT_SLICES];

#[derive(Default)]
pub(crate) struct UnreadChanges {
    changes: Vec<Arc<CacheChange>>,
    /// Where the last change of each object of a [`FREQUENT`] kind is.
    positions: HashMap<Key, usize>,
}

impl UnreadChanges {
    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Adds the next change of the view.
    pub(crate) fn push(&mut self, change: Arc<CacheChange>) {
        if !FREQUENT.contains(&change.key.resource) {
            return self.changes.push(change);
        }
        if !keeps_metadata(&change) {
            return self.append(change);
        }

        let mut merged = Arc::unwrap_or_clone(change);
        merged.old.clone_from(&merged.new);
        let Some(&position) = self.positions.get(&merged.key) else {
            return self.append(Arc::new(merged));
        };
        let earlier = &mut self.changes[position];
        if !keeps_metadata(earlier) {
            merged.old.clone_from(&earlier.old);
        }
        *earlier = Arc::new(merged);
    }

    fn append(&mut self, change: Arc<CacheChange>) {
        self.positions.insert(change.key.clone(), self.changes.len());
        self.changes.push(change);
    }

    pub(crate) fn take(&mut self) -> Vec<Arc<CacheChange>> {
        std::mem::take(self).changes
    }
}

/// Whether both versions exist, and outdate the same rows.
fn keeps_metadata(change: &CacheChange) -> bool {
    let [old, new] = [&change.old, &change.new].map(|state| {
        let meta = state.as_ref()?.meta();
        Some((&meta.uid, &meta.labels, &meta.annotations, &meta.owner_references))
    });
    old.is_some() && old == new
}

#[cfg(test)]
mod tests {
    use pontoon_cache::Cache;
    use pontoon_model::object::Object;
    use pontoon_model::resource::NODES;
    use serde_json::json;

    use super::*;

    /// Writes versions of one object with these labels, from revision 1 on; `None` deletes it.
    /// Returns the old and new revisions in the changes after the first `read` ones.
    fn unread_after(
        resource: &'static Resource,
        labels: &[Option<&str>],
        read: usize,
    ) -> Vec<[Option<u64>; 2]> {
        let (mut cache, mut unread) = (Cache::default(), UnreadChanges::default());
        for (index, label) in labels.iter().enumerate() {
            let object = label.map(|label| {
                let meta = json!({"name": "a", "uid": "u", "labels": {"app": label}});
                Object::from_value(resource, json!({"metadata": meta}), index as u64 + 1).unwrap()
            });
            if index == read {
                unread.take();
            }
            unread.push(Arc::new(cache.apply(resource, None, "a", object).unwrap().unwrap()));
        }
        let revisions = |change: Arc<CacheChange>| {
            [&change.old, &change.new].map(|state| Some(state.as_ref()?.meta().resource_version))
        };
        unread.take().into_iter().map(revisions).collect()
    }

    #[test]
    fn changes_of_the_status_keep_only_the_newest_version() {
        let labels = [Some("web"); 100];

        assert_eq!(unread_after(PODS, &labels, 0), [[None, Some(100)]]);
        assert_eq!(unread_after(PODS, &labels, 10), [[Some(100), Some(100)]]);
        assert_eq!(unread_after(NODES, &labels, 10).len(), 90, "their status outdates other rows");
    }

    #[test]
    fn changes_of_the_metadata_stay() {
        let labels = [Some("a"), Some("b"), Some("b"), Some("a"), None, Some("a"), Some("a")];

        assert_eq!(
            unread_after(PODS, &labels, 1),
            [[Some(1), Some(3)], [Some(3), Some(4)], [Some(4), None], [None, Some(7)]]
        );
    }
}
