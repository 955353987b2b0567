//! The objects in a full list that all nodes need: Nodes, Services and EndpointSlices. When a
//! manager fails, thousands of nodes ask for the same list, so the compressed one is reused until
//! there is a change that nodes need to know.

use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_manager::view::{LISTED_FOR_ALL, View};

use crate::compressed::ListCompressor;
use crate::encode::{ServedFeatures, put_event};
use crate::{AssignedKind, AssignmentEvent};

/// Makes the lists of all streams of a manager.
#[derive(Default)]
pub(crate) struct SharedList {
    compressor: ListCompressor,
    last: Mutex<Option<CompressedList>>,
}

struct CompressedList {
    /// [`View::shared_generation`] before the objects were read, and for whom they are encoded.
    made_for: (u64, ServedFeatures),
    events: Vec<AssignmentEvent>,
}

impl SharedList {
    /// The events with the objects. Subscribe to the node's changes first.
    pub(crate) fn events(
        &self,
        view: &View,
        serves: ServedFeatures,
        compress: bool,
    ) -> Vec<AssignmentEvent> {
        if !compress {
            return put_events(view, serves);
        }
        let last = || self.last.lock();
        let made_for = (view.shared_generation(), serves);
        if let Some(list) = last().as_ref().filter(|list| list.made_for == made_for) {
            return list.events.clone();
        }
        let events = self.compressor.compress(put_events(view, serves));
        *last() = Some(CompressedList { made_for, events: events.clone() });
        events
    }
}

fn put_events(view: &View, serves: ServedFeatures) -> Vec<AssignmentEvent> {
    let (cache, mut entries) = (view.read(), Vec::new());
    for resource in LISTED_FOR_ALL {
        let Some(kind) = AssignedKind::of(resource) else { continue };
        entries.extend(cache.entries(resource, None).map(|(_, entry)| (kind, Arc::clone(entry))));
    }
    drop(cache);
    let no_node = "";
    entries.iter().filter_map(|(kind, entry)| put_event(*kind, entry, no_node, serves)).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_cache::ClusterSettings;
    use pontoon_model::object::Object;
    use pontoon_model::resource;
    use pontoon_store::PROTOCOL;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_is_reused_until_a_node_changes_in_more_than_its_heartbeat() {
        let (view, list) = (View::new(ClusterSettings::default()), SharedList::default());
        let listed_after = |revision: u64, address: &str| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
            let node = json!({"metadata": {"name": "a", "uid": "u"}, "status": status});
            view.apply_written(Object::from_value(resource::NODES, node, revision).unwrap());
            match list.events(&view, ServedFeatures::of(PROTOCOL), true).as_slice() {
                [AssignmentEvent::Put { object, .. }] => Arc::clone(object),
                _ => panic!("one node is listed"),
            }
        };
        let first = listed_after(1, "192.0.2.1");
        assert!(Arc::ptr_eq(&first, &listed_after(2, "192.0.2.1")));
        assert!(listed_after(3, "192.0.2.2").get().contains("192.0.2.2"));
    }
}
