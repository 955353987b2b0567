//! The list `moves`: the pods that have replaced those of a lost or drained node in the last hour.
//! A row goes with its pod, so the leader also records each move in the history.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_apiserver::history::HistoryEntry;
use pontoon_cache::{CachedObject, Key};
use pontoon_diagnosis::Sight;
use pontoon_diagnosis::words::created;
use pontoon_model::docker::annotation;
use pontoon_model::names::ANNOTATION_OUTAGES;
use pontoon_model::object::Meta;
use pontoon_model::resource::{DAEMON_SETS, NODES, PODS};
use serde::Deserialize;

use super::context::Context;
use crate::fields::{Fields, MoveFields, PodFields, Ref};
use crate::losses::{Departure, HISTORY_SECONDS};
use crate::problem::plurals;
use crate::row::{List, Row};

/// When a node was last lost.
pub(crate) fn last_loss(node: &Meta) -> Option<i64> {
    #[derive(Deserialize)]
    struct Outages {
        last: Timestamp,
    }
    Some(annotation::<Outages>(Some(&node.annotations), ANNOTATION_OUTAGES)?.last.as_second())
}

pub(super) fn row(
    context: &Context,
    key: &Key,
    entry: &CachedObject,
    pod: &PodFields,
    title: Option<&str>,
) -> Option<Arc<Row>> {
    let controller = entry.meta().controller().filter(|one| one.kind != DAEMON_SETS.kind)?;
    let at = created(entry.meta())?;
    let origin = context.losses.origin(&controller.uid, at)?;
    let (from, to) = (origin.node, pod.node.as_deref());
    let is_older = || {
        let found = context.cache.by_uid(&controller.uid);
        found.and_then(|(_, entry)| created(entry.meta())).is_some_and(|at| at < origin.lost_at)
    };
    if to == Some(from)
        || !(origin.was_seen || is_older())
        || context.clock.has_passed(Some(at), HISTORY_SECONDS)
    {
        return None;
    }

    let status = match to {
        Some(to) if origin.was_seen => format!("moved from {from} to {to}"),
        Some(to) => format!("started on {to} when {from} was lost"),
        None if origin.departure == Departure::Drain => {
            format!("waits for a node since {from} was drained")
        }
        None => format!("waits for a node since {from} was lost"),
    };
    let fields =
        MoveFields { at, from: from.to_owned(), to: pod.node.clone(), app: pod.app.clone() };
    let mut row = Row::new(List::Moves, key, &status, Fields::Move(Box::new(fields)));
    if !origin.was_seen {
        row.needs = row.needs | Sight::of(NODES);
    }
    Some(row.titled(title.map(str::to_owned)).finish(Vec::new()))
}

/// The entry in the history of the pod's app. `None` while the pod waits for a node.
pub(crate) fn history_entry(row: &Row) -> Option<HistoryEntry> {
    let Fields::Move(moved) = &row.fields else { return None };
    let Ref(app, title) = &moved.app;
    let entry = HistoryEntry {
        kind: app.resource.kind.to_owned(),
        namespace: row.namespace.clone(),
        name: app.name.clone(),
        title: title.as_ref().unwrap_or(&app.name).clone(),
        at: Timestamp::from_second(moved.at).ok()?,
        what: format!("{} {}", row.title.as_ref().unwrap_or(&row.name), row.status),
        nodes: vec![moved.from.clone(), moved.to.clone()?],
        needs: plurals(row.needs | Sight::of(PODS)),
        id: format!("{}-move", row.name),
        ..HistoryEntry::default()
    };
    Some(entry.bounded())
}
