//! What one tab has got so far, and the line that brings it up to date.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use pontoon_diagnosis::State;
use pontoon_index::row::{List, Row};
use pontoon_index::tables::Tables;
use pontoon_manager::view::View;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::kinds;
use super::query::Query;
use super::samples::Wishes;
use super::shared_snapshot::{REST_FACTOR, SharedSnapshot, Versions};
use super::sight::Access;
use super::source::Managers;
use super::summary::{self, Cluster};
use super::window::{self, Scene, Window};
use crate::endpoint::Permissions;

/// The most bytes of all rows in a line.
const ROWS_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default, Serialize)]
pub(super) struct Line {
    pub at: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Cluster>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub results: BTreeMap<String, Delta>,
}

#[derive(Debug, Serialize)]
pub(super) struct Delta {
    total: usize,
    counts: BTreeMap<State, usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ids: Option<Vec<Arc<str>>>,
    rows: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The rows of `fit`, which take long to compute.
#[derive(Default)]
struct Fit {
    rows: Vec<Arc<Row>>,
    /// The versions of the tables when they were computed, and when they may be again.
    computed: Option<(Versions, Instant)>,
    version: u64,
}

struct Subscription {
    query: Query,
    /// The window or error that the tab has, and the versions of what it was selected from.
    sent: Option<(Window, Option<String>, [u64; 6])>,
    fit: Fit,
}

pub(super) struct Tab {
    subscriptions: BTreeMap<String, Subscription>,
    cluster: Option<Cluster>,
    /// What all windows were selected with.
    seen_with: Option<(Access, Managers)>,
}

impl Tab {
    pub(super) fn new(queries: BTreeMap<String, Query>) -> Self {
        let subscribe =
            |(name, query)| (name, Subscription { query, sent: None, fit: Fit::default() });
        let subscriptions = queries.into_iter().map(subscribe).collect();
        Self { subscriptions, cluster: None, seen_with: None }
    }

    /// Asks what the user may list.
    pub(super) fn access(&self, permissions: &dyn Permissions, tables: &Tables) -> Access {
        let access = Access::of(permissions, tables.namespaces.iter());
        let queries = self.subscriptions.values().map(|one| &one.query);
        let custom = kinds::reach(&tables.kinds, queries, permissions, &access, &tables.namespaces);
        Access { custom, ..access }
    }

    /// Computes the rows of `fit` again, if they may have changed and have rested.
    pub(super) fn update_fit(&mut self, scene: Scene<'_>, view: &View, snapshot: &SharedSnapshot) {
        let tables = scene.tables;
        let versions = [tables.generation, tables.version(List::Pods), tables.version(List::Nodes)];
        for Subscription { query, fit, .. } in self.subscriptions.values_mut() {
            let Some(pod) = query.of.as_ref().filter(|_| query.list == List::Fit) else { continue };
            let is_due =
                fit.computed.is_none_or(|(old, due)| old != versions && Instant::now() >= due);
            if is_due && window::check_permissions(query, scene.access).is_ok() {
                let start = Instant::now();
                let (rows, of_versions) = snapshot.rows(view, pod, versions);
                fit.rows = rows;
                fit.computed = Some((of_versions, start + start.elapsed() * REST_FACTOR));
                fit.version += 1;
            }
        }
    }

    /// The line with all that has changed; `None` if nothing has.
    pub(super) fn update(&mut self, scene: Scene<'_>, now: i64) -> Option<Line> {
        let seen_with = self.seen_with.as_ref();
        let is_same = seen_with.is_some_and(|(a, m)| a == scene.access && m == scene.managers);
        if !is_same {
            self.seen_with = Some((scene.access.clone(), scene.managers.clone()));
        }
        let mut line = Line { at: now, ..Line::default() };
        let cluster = Some(summary::cluster(scene));
        if cluster != self.cluster {
            line.cluster.clone_from(&cluster);
            self.cluster = cluster;
        }
        let mut room = ROWS_BYTES_MAX;
        for (name, subscription) in &mut self.subscriptions {
            line.results.extend(
                subscription.update(scene, is_same, &mut room).map(|delta| (name.clone(), delta)),
            );
        }
        (line.cluster.is_some() || !line.results.is_empty()).then_some(line)
    }

    /// Adds the samples that its windows show.
    pub(super) fn wish(&self, wishes: &mut Wishes) {
        for Subscription { query, sent, .. } in self.subscriptions.values() {
            let Some((window, ..)) = sent else { continue };
            wishes.nodes.extend(window.nodes.iter().cloned());
            wishes.copies |= query.list == List::Volumes && !window.rows.is_empty();
        }
    }
}

/// Encodes rows, if the line has room for all of them.
fn encode<'r>(
    rows: impl Iterator<Item = &'r Arc<Row>>,
    room: &mut usize,
) -> Result<Vec<Box<RawValue>>, String> {
    let (mut encoded, mut left) = (Vec::new(), *room);
    for row in rows {
        let json = to_raw_value(row).expect("rows become JSON");
        left = left.checked_sub(json.get().len()).ok_or("The rows are too large; ask for fewer")?;
        encoded.push(json);
    }
    *room = left;
    Ok(encoded)
}

impl Subscription {
    /// `is_same` says whether the user's permissions and the managers are. `room` is what is left
    /// of the line.
    fn update(&mut self, scene: Scene<'_>, is_same: bool, room: &mut usize) -> Option<Delta> {
        let (tables, query) = (scene.tables, &self.query);
        let stacks = query.top_level.then_some(&List::Stacks);
        let lists = window::sources(&query.list).iter().chain(stacks);
        let lists = lists.map(|list| tables.version(*list)).sum();
        let [kinds, custom] = kinds::version_for(&tables.kinds, query);
        let versions =
            [tables.generation, lists, kinds, custom, scene.samples.version, self.fit.version];
        if is_same && self.sent.as_ref().is_some_and(|(.., sent)| *sent == versions) {
            return None;
        }
        let selected = match tables.generation {
            0 => Err("The manager is still reading the cluster".to_owned()),
            _ => window::check_permissions(query, scene.access)
                .and_then(|()| window::window(scene, query, &self.fit.rows)),
        };
        let old = self.sent.take();
        let old_rows = old.as_ref().map(|(old, ..)| &old.rows);
        let known: HashMap<&str, &Arc<Row>> =
            old_rows.into_iter().flatten().map(|r| (&*r.id, r)).collect();
        let is_known = |row: &Arc<Row>| {
            known.get(&*row.id).is_some_and(|old| Arc::ptr_eq(old, row) || *old == row)
        };
        let encoded = selected
            .and_then(|new| Ok((encode(new.rows.iter().filter(|row| !is_known(row)), room)?, new)));
        let (rows, new, error) = match encoded {
            Ok((rows, new)) => (rows, new, None),
            Err(error) => (Vec::new(), Window::default(), Some(error)),
        };
        let ids = |rows: &Vec<Arc<Row>>| Vec::from_iter(rows.iter().map(|row| Arc::clone(&row.id)));
        let delta = Delta {
            total: new.total,
            counts: new.counts.clone(),
            ids: Some(ids(&new.rows)).filter(|new| old_rows.is_none_or(|old| ids(old) != *new)),
            rows,
            error: error.clone(),
        };
        let has_same_sums = old.as_ref().is_some_and(|(old, old_error, _)| {
            (old.total, &old.counts, old_error) == (new.total, &new.counts, &error)
        });
        self.sent = Some((new, error, versions));
        (!has_same_sums || delta.ids.is_some() || !delta.rows.is_empty()).then_some(delta)
    }
}
