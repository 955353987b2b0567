//! The objects in a full list that all nodes need: Nodes, Services and EndpointSlices. When a
//! manager fails, thousands of nodes ask for the same list. So the list is kept in
//! [buckets](crate::digests), and each is compressed once for as long as it does not change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_cache::Key;
use pontoon_manager::view::{LISTED_FOR_ALL, View};
use serde_json::value::RawValue;
use tokio::task::yield_now;

use crate::compressed::compress;
use crate::digests::{BucketDigests, bucket_of, digest_of};
use crate::encode::put_event;
use crate::{AssignedKind, AssignmentEvent};

/// How many buckets a stream compresses before it lets other tasks run.
const BUCKETS_PER_TURN: usize = 64;

/// Makes the compressed lists of all streams of a manager. No stream waits while it has the lock: on
/// a busy manager, the nodes behind it would time out, and queue again.
#[derive(Default)]
pub(crate) struct SharedList {
    list: Mutex<BucketedList>,
}

#[derive(Default)]
struct BucketedList {
    /// The list has all changes up to this generation of [`View::shared_changes_since`].
    generation: Option<u64>,
    buckets: BTreeMap<u8, ListBucket>,
    digests: BucketDigests,
}

#[derive(Default)]
struct ListBucket {
    objects: BTreeMap<Key, ListedObject>,
    /// `None` until a node needs the bucket.
    compressed: Option<Vec<AssignmentEvent>>,
}

struct ListedObject {
    kind: AssignedKind,
    json: Arc<RawValue>,
    digest: u64,
}

impl SharedList {
    /// The events for a node that has `received`. Subscribe to the node's changes first.
    pub(crate) async fn events(
        &self,
        view: &View,
        received: Option<&BucketDigests>,
    ) -> Vec<AssignmentEvent> {
        let list = &self.list;
        list.lock().catch_up(view);

        // Other streams may outdate buckets meanwhile, so the turns are limited.
        for _ in 0..usize::from(u8::MAX) / BUCKETS_PER_TURN {
            if list.lock().compress_some(received) < BUCKETS_PER_TURN {
                break;
            }
            yield_now().await;
        }
        list.lock().events(received)
    }
}

impl BucketedList {
    /// Compresses buckets that a node lacks. Returns how many.
    fn compress_some(&mut self, received: Option<&BucketDigests>) -> usize {
        let mut count = 0;
        for (number, bucket) in &mut self.buckets {
            let is_kept =
                received.is_some_and(|digests| digests.agrees_with(&self.digests, *number));
            if !is_kept && bucket.compressed.is_none() && count < BUCKETS_PER_TURN {
                bucket.events();
                count += 1;
            }
        }
        count
    }

    fn events(&mut self, received: Option<&BucketDigests>) -> Vec<AssignmentEvent> {
        let (mut kept, mut events) = (Vec::new(), Vec::new());
        for (number, bucket) in &mut self.buckets {
            if received.is_some_and(|digests| digests.agrees_with(&self.digests, *number)) {
                kept.push(*number);
            } else {
                events.extend_from_slice(bucket.events());
            }
        }

        if !kept.is_empty() {
            events.insert(0, AssignmentEvent::Kept(kept));
        }
        events
    }

    fn catch_up(&mut self, view: &View) {
        let (generation, changed) = view.shared_changes_since(self.generation);
        let changed: BTreeSet<Key> = changed.unwrap_or_else(|| {
            let listed = self.buckets.values().flat_map(|bucket| bucket.objects.keys());
            listed.cloned().chain(all_keys(view)).collect()
        });

        for key in changed {
            let event = shared_event(view, &key);
            self.set(key, event);
        }
        self.generation = Some(generation);
    }

    fn set(&mut self, key: Key, event: Option<AssignmentEvent>) {
        let number = bucket_of(key.namespace(), &key.name);
        let bucket = self.buckets.entry(number).or_default();
        let old = bucket.objects.remove(&key);

        let mut new_digest = None;
        if let Some(AssignmentEvent::Put { kind, object: json }) = event {
            let unchanged = old.as_ref().filter(|old| Arc::ptr_eq(&old.json, &json));
            let digest = unchanged.map_or_else(|| digest_of(&json), |old| old.digest);
            bucket.objects.insert(key, ListedObject { kind, json, digest });
            new_digest = Some(digest);
        }

        let old_digest = old.map(|old| old.digest);
        if old_digest != new_digest {
            self.digests.replace(number, old_digest, new_digest);
            bucket.compressed = None;
        }
    }
}

impl ListBucket {
    fn events(&mut self) -> &[AssignmentEvent] {
        let objects = self.objects.values().map(ListedObject::event);
        self.compressed.get_or_insert_with(|| compress(&Vec::from_iter(objects)))
    }
}

impl ListedObject {
    fn event(&self) -> AssignmentEvent {
        AssignmentEvent::Put { kind: self.kind, object: Arc::clone(&self.json) }
    }
}

/// The list for a node that does not decompress.
pub(crate) fn plain_events(view: &View) -> Vec<AssignmentEvent> {
    all_keys(view).iter().filter_map(|key| shared_event(view, key)).collect()
}

fn all_keys(view: &View) -> Vec<Key> {
    let cache = view.read();
    let entries = LISTED_FOR_ALL.into_iter().flat_map(|resource| cache.entries(resource, None));
    entries.map(|(key, _)| key.clone()).collect()
}

/// The event with an object, if it exists.
fn shared_event(view: &View, key: &Key) -> Option<AssignmentEvent> {
    let entry = view.read().entry(key).cloned()?;
    let no_node = "";
    put_event(AssignedKind::of(key.resource)?, &entry, no_node)
}

#[cfg(test)]
mod tests {
    use pontoon_cache::ClusterSettings;
    use pontoon_model::object::Object;
    use pontoon_model::resource;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_stream_that_is_not_polled_does_not_block_another() {
        let (view, list) = (View::new(ClusterSettings::default()), SharedList::default());
        for revision in 1..=300 {
            let node =
                json!({"metadata": {"name": format!("n{revision}"), "uid": revision.to_string()}});
            view.apply_written(Object::from_value(resource::NODES, node, revision).unwrap());
        }
        let events = || list.events(&view, None);

        let mut stalled = std::pin::pin!(events());
        assert!(futures::poll!(&mut stalled).is_pending());

        let other = tokio::time::timeout(std::time::Duration::from_secs(60), events()).await;
        assert_eq!(other.expect("the list is not locked").len(), stalled.await.len());
    }

    #[tokio::test]
    async fn a_bucket_is_reused_until_a_node_changes_in_more_than_its_heartbeat() {
        let (view, list) = (View::new(ClusterSettings::default()), SharedList::default());
        let listed_after = async |revision: u64, address: &str| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
            let node = json!({"metadata": {"name": "a", "uid": "u"}, "status": status});
            view.apply_written(Object::from_value(resource::NODES, node, revision).unwrap());
            match list.events(&view, None).await.as_slice() {
                [AssignmentEvent::Put { object, .. }] => Arc::clone(object),
                _ => panic!("one node is listed"),
            }
        };

        let first = listed_after(1, "192.0.2.1").await;
        assert!(Arc::ptr_eq(&first, &listed_after(2, "192.0.2.1").await));
        assert!(listed_after(3, "192.0.2.2").await.get().contains("192.0.2.2"));
    }
}
