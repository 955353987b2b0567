//! Encodes a batch of changed Nodes and endpoints once for all streams.

use std::sync::Arc;

use pontoon_cache::{CacheChange, Key};
use pontoon_manager::view::ChangeBatch;

use crate::compressed::shared_lines;
use crate::encode::put_event;
use crate::{AssignedKind, AssignmentEvent, EndpointChange};

/// The events for a node that reads [`AssignmentEvent::Endpoints`] and compressed events. Its own
/// Node must not be in the batch, because it would get only what other nodes need of it.
pub(crate) fn shared_events(batch: &ChangeBatch) -> Vec<AssignmentEvent> {
    let lines = batch.shared_lines(|batch| {
        shared_lines(&Vec::from_iter(batch.with_all_slices().filter_map(|change| event(change))))
    });
    lines.iter().map(|line| AssignmentEvent::Encoded(Arc::clone(line))).collect()
}

fn event(change: &CacheChange) -> Option<AssignmentEvent> {
    if let Some(endpoints) = EndpointChange::of(change) {
        return Some(AssignmentEvent::Endpoints(Box::new(endpoints)));
    }

    let kind = AssignedKind::of(change.key.resource)?;
    let Some(entry) = &change.new else {
        let Key { namespace, name, .. } = change.key.clone();
        return Some(AssignmentEvent::Gone { kind, namespace, name });
    };
    let no_node = "";
    put_event(kind, entry, no_node)
}
