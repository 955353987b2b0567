//! The changes that are appended to the cache on disk. They are events of the assignment stream.

use std::sync::Arc;

use pontoon_agent_state::{Assignments, ObjectMap, old_and_new};
use pontoon_codec::Codec;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::snapshot::{cached_node, cached_service, cached_slice};
use crate::follow::{AssignmentReceiver, NodeUpdate};
use crate::{AssignedKind, AssignmentEvent, NodeListChange};

/// Whether a change needs a new snapshot, above all because a Secret must leave the disk.
pub(super) fn needs_snapshot(old: &Assignments, new: &Assignments) -> bool {
    let mut secrets = old.ingress_secrets.diff(&new.ingress_secrets).map(old_and_new);
    let has_outdated_secret = secrets
        .any(|(_, old, new)| old.is_some_and(|old| new.is_none_or(|new| old.data != new.data)));
    has_outdated_secret || old.has_routes() != new.has_routes()
}

/// The events that turn the cached part of `old` into that of `new`, unless [`needs_snapshot`].
pub(super) fn changes(old: &Assignments, new: &Assignments) -> Vec<AssignmentEvent> {
    let mut batch = JournalBatch::default();
    for (name, old, new) in old.nodes.diff(&new.nodes).map(old_and_new) {
        let states = [old, new].map(|node| Some(cached_node(node?).to_json_text()));
        batch.add(AssignedKind::Node, ("", name), states);
    }
    batch.add_map(AssignedKind::Service, &old.services, &new.services, |service| {
        cached_service(service).to_json_text()
    });
    batch.add_map(AssignedKind::Slice, &old.slices, &new.slices, |slice| {
        cached_slice(slice).to_json_text()
    });
    if old.system != new.system {
        let states = [old, new].map(|all| all.system.as_deref().map(Codec::to_json_text));
        batch.add(AssignedKind::Namespace, ("", ""), states);
    }

    if new.has_routes() {
        let (old_secrets, new_secrets) = (&old.ingress_secrets, &new.ingress_secrets);
        batch.add_map(AssignedKind::IngressSecret, old_secrets, new_secrets, Codec::to_json_text);
        batch.add_map(AssignedKind::Ingress, &old.ingresses, &new.ingresses, Codec::to_json_text);
        batch.add_map(AssignedKind::Gateway, &old.gateways, &new.gateways, plain_json);
    }

    if old.tunnel != new.tunnel {
        let names = old.tunnel.keys().chain(new.tunnel.keys());
        let changed = names.filter(|name| old.tunnel.get(*name) != new.tunnel.get(*name));
        let tunnel = changed.map(|name| (name.clone(), new.tunnel.get(name).cloned())).collect();
        let change = NodeListChange { tunnel, ..NodeListChange::default() };
        batch.0.push(AssignmentEvent::NodesChanged(change));
    }
    batch.0
}

/// Applies lines of changes up to the first that a crash has torn. Also returns the changes of DNS
/// records among them.
pub(super) fn replay<'a>(
    snapshot: Assignments,
    this_node: &str,
    lines: impl Iterator<Item = &'a [u8]>,
) -> (Assignments, Vec<Arc<RawValue>>) {
    let (mut receiver, mut dns_changes) =
        (AssignmentReceiver::new(this_node, snapshot), Vec::new());
    let batches = lines.map_while(|line| serde_json::from_slice::<Vec<AssignmentEvent>>(line).ok());
    for event in batches.flatten() {
        if let Some(NodeUpdate::DnsChange(change)) = receiver.apply(event) {
            dns_changes.push(change);
        }
    }
    (Assignments::clone(&receiver.assignments().borrow()), dns_changes)
}

#[derive(Default)]
struct JournalBatch(Vec<AssignmentEvent>);

impl JournalBatch {
    fn add_map<K: PartialEq>(
        &mut self,
        kind: AssignedKind,
        old: &ObjectMap<K>,
        new: &ObjectMap<K>,
        encode: fn(&K) -> Box<RawValue>,
    ) {
        for ((namespace, name), old, new) in old.diff(new).map(old_and_new) {
            let states = [old, new].map(|state| state.map(|object| encode(object)));
            self.add(kind, (namespace, name), states);
        }
    }

    fn add(
        &mut self,
        kind: AssignedKind,
        (namespace, name): (&str, &str),
        [old, new]: [Option<Box<RawValue>>; 2],
    ) {
        match new {
            Some(new) if old.is_some_and(|old| old.get() == new.get()) => {}
            Some(new) => self.0.push(AssignmentEvent::Put { kind, object: new.into() }),
            None => {
                let (namespace, name) = (Some(namespace.to_owned()), name.to_owned());
                self.0.push(AssignmentEvent::Gone { kind, namespace, name });
            }
        }
    }
}

fn plain_json(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("plain data becomes JSON")
}
