//! The list `changes`: the last hour of the history that the API server records.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use jiff::{SignedDuration, Timestamp};
use pontoon_apiserver::history::{HistoryEntry, HistoryUpdate};
use pontoon_cache::{Cache, Key};
use pontoon_diagnosis::Sight;
use pontoon_diagnosis::words::created;
use pontoon_model::resource::{NAMESPACES, STACK_DEPLOYMENTS};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::fields::{ChangeFields, Fields};
use crate::losses::HISTORY_SECONDS;
use crate::row::{List, Row, id_of};
use crate::source::Source;
use crate::tables::Tables;

const LIFETIME: SignedDuration = SignedDuration::from_secs(HISTORY_SECONDS);
/// The pause before the history is watched again.
const RETRY: Duration = Duration::from_secs(2);

/// By their keys in the store, so the oldest is first.
pub type RecentEntries = OrdMap<String, Arc<HistoryEntry>>;

/// Keeps `recent` current. Never returns.
pub(crate) async fn follow(source: &dyn Source, recent: &watch::Sender<RecentEntries>) {
    loop {
        let mut updates = source.history(Timestamp::now() - LIFETIME);
        loop {
            let oldest = recent.borrow().get_min().map(|(key, entry)| (key.clone(), entry.at));
            let age = oldest.as_ref().map(|(_, at)| Timestamp::now().duration_since(*at));
            let left = Duration::try_from(LIFETIME - age.unwrap_or_default()).unwrap_or_default();
            let update = tokio::select! {
                update = updates.next() => update,
                () = sleep(left), if oldest.is_some() => {
                    oldest.map(|(key, _)| HistoryUpdate::Deleted(key))
                }
            };
            let Some(update) = update else { break };
            recent.send_modify(|entries| apply(entries, update));
        }
        sleep(RETRY).await;
    }
}

fn apply(entries: &mut RecentEntries, update: HistoryUpdate) {
    match update {
        HistoryUpdate::Listed(all) => {
            *entries = all.into_iter().map(|entry| (entry.key(), Arc::new(entry))).collect();
        }
        HistoryUpdate::Written(entry) => drop(entries.insert(entry.key(), Arc::from(entry))),
        HistoryUpdate::Deleted(key) => drop(entries.remove(&key)),
    }
}

/// What the rows were last computed from.
#[derive(Debug, Default)]
pub(crate) struct RecentChanges {
    entries: RecentEntries,
    /// Whether a namespace was created or deleted since.
    pub has_other_namespaces: bool,
}

impl RecentChanges {
    pub(crate) fn update(&mut self, new: RecentEntries, cache: &Cache, tables: &mut Tables) {
        let mut replace = |entry: &HistoryEntry, is_listed: bool| {
            let Some(key) = key_of(entry) else { return };
            let part = format!("{}-{},", entry.at.as_second(), entry.id);
            let is_shown = is_listed && is_in_present_namespace(entry, cache);
            let rows = Vec::from_iter(is_shown.then(|| row(entry, &key, &part)).flatten());
            tables.replace(List::Changes, &format!("{}{part}", id_of(&key)), &rows);
        };
        for difference in self.entries.diff(&new) {
            match difference {
                DiffItem::Add(_, entry) | DiffItem::Update { new: (_, entry), .. } => {
                    replace(entry, true);
                }
                DiffItem::Remove(_, entry) => replace(entry, false),
            }
        }
        if std::mem::take(&mut self.has_other_namespaces) {
            new.values().for_each(|entry| replace(entry, true));
        }
        self.entries = new;
    }
}

fn key_of(entry: &HistoryEntry) -> Option<Key> {
    let resource = entry.resource()?;
    Some(Key::new(resource, resource.namespaced.then_some(&*entry.namespace), &entry.name))
}

/// An earlier namespace with the same name may have been another team's.
fn is_in_present_namespace(entry: &HistoryEntry, cache: &Cache) -> bool {
    let found = cache.entry(&Key::new(NAMESPACES, None, &entry.namespace));
    let since = found.and_then(|namespace| created(namespace.meta()));
    entry.namespace.is_empty() || since.is_some_and(|since| since <= entry.at.as_second())
}

fn row(entry: &HistoryEntry, key: &Key, part: &str) -> Option<Arc<Row>> {
    let private = if entry.is_of_stack() { Sight::of(STACK_DEPLOYMENTS) } else { Sight::NONE };
    let text = |text: &String| (!text.is_empty()).then(|| (text.clone(), private));
    let fields = ChangeFields {
        at: entry.at.as_second(),
        user: text(&entry.user),
        commit: text(&entry.commit),
        revision: entry.revision,
        services: entry.services.clone(),
        nodes: entry.nodes.clone(),
    };
    let title = (entry.title != entry.name).then(|| entry.title.clone());
    let mut row = Row::new(List::Changes, key, &entry.what, Fields::Change(Box::new(fields)));
    let required = entry.required_resources()?.into_iter();
    row.needs = required.fold(Sight::NONE, |all, resource| all | Sight::of(resource));
    Some(row.part(part).titled(title).finish(Vec::new()))
}
