//! Tests of the rows and the stream, on a view without a store.

mod backups;
mod causes;
mod changes;
mod custom;
mod nodes;
mod objects;
mod paths;
mod permissions;
mod properties;
mod stacks;
mod streams;
mod swarm;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_apiserver::history::HistoryEntry;
use pontoon_cache::{CacheChange, ClusterSettings};
use pontoon_diagnosis::warnings::Warning;
use pontoon_index::feed::{self, Inbox};
use pontoon_index::index::Index;
use pontoon_index::recent_changes::RecentEntries;
use pontoon_manager::view::View;
use pontoon_model::object::Object;
use pontoon_model::resource::{self, Resource};
use serde_json::{Value, json};
use tokio::sync::broadcast;

use super::samples::Samples;
use super::shared_snapshot::SharedSnapshot;
use super::tab::Tab;
use super::window::Scene;
use super::{Managers, query};
use crate::endpoint::{Action, Permissions};
use objects::NOW;

fn resource_of(kind: &str) -> &'static Resource {
    resource::ALL.iter().copied().find(|resource| resource.kind == kind).unwrap()
}

fn everything(_: &Action<'_>) -> bool {
    true
}

/// A view, and an index that follows it.
struct Cluster {
    view: Arc<View>,
    changes: broadcast::Receiver<Arc<CacheChange>>,
    index: Index,
    revision: u64,
    warnings: Vec<Warning>,
    history: RecentEntries,
    now: i64,
}

impl Cluster {
    fn of(objects: impl IntoIterator<Item = Value>) -> Self {
        let view = View::new(ClusterSettings::default());
        let (changes, index) = (view.subscribe(), Index::default());
        let (warnings, history) = (Vec::new(), RecentEntries::default());
        let mut cluster = Self { view, changes, index, revision: 0, warnings, history, now: NOW };
        let namespaces = ["shop", "bank"].map(objects::namespace);
        namespaces.into_iter().chain(objects).for_each(|object| cluster.put(object));
        cluster.changes = cluster.view.subscribe();
        cluster.index = cluster.fresh_index();
        cluster
    }

    /// Writes an object or an event. The index does not know it before [`Cluster::settle`].
    fn put(&mut self, object: Value) {
        if object["kind"] == "Event" {
            let warning = Warning::read(object.to_string().as_bytes(), NOW).unwrap();
            self.warnings.push(warning.clone());
            return self.index.note_warning(warning);
        }
        self.revision += 1;
        let resource = resource_of(object["kind"].as_str().unwrap());
        let object = Object::from_value(resource, object, self.revision).unwrap();
        let meta = Arc::clone(&object.meta);
        let (namespace, name) = (meta.namespace.as_deref(), meta.name.as_str());
        self.view.change(|cache| cache.apply(resource, namespace, name, Some(object)).unwrap());
    }

    /// Adds an entry to the history of the namespace `shop`, and settles.
    fn record(&mut self, age: i64, entry: Value) {
        self.revision += 1;
        let defaults =
            json!({"namespace": "shop", "title": entry["name"], "at": objects::ago(age)});
        let entry = serde_json::from_value(objects::with(defaults, entry)).unwrap();
        let entry =
            HistoryEntry { id: self.revision.to_string(), revision: self.revision, ..entry };
        self.history.insert(entry.key(), Arc::new(entry));
        self.settle();
    }

    fn delete(&mut self, object: &Value) {
        let (resource, meta) = (resource_of(object["kind"].as_str().unwrap()), &object["metadata"]);
        let (namespace, name) = (meta["namespace"].as_str(), meta["name"].as_str().unwrap());
        self.view.change(|cache| cache.apply(resource, namespace, name, None).unwrap());
    }

    /// Applies at most so many of the view's changes.
    fn catch_up(&mut self, most: usize) {
        let changes = std::iter::from_fn(|| self.changes.try_recv().ok()).take(most).collect();
        let inbox = Inbox { changes, history: self.history.clone(), ..Inbox::default() };
        feed::apply(&mut self.index, &self.view, inbox, self.now);
    }

    fn settle(&mut self) {
        self.catch_up(usize::MAX);
    }

    fn fresh_index(&self) -> Index {
        let changes = Vec::from_iter(self.view.read().changes().into_iter().map(Arc::new));
        let mut index = Index::default();
        index.restart(&changes);
        let (warnings, history) = (self.warnings.clone(), self.history.clone());
        let inbox = Inbox { changes, warnings, history, ..Inbox::default() };
        feed::apply(&mut index, &self.view, inbox, self.now);
        index
    }

    /// The next line of a tab; null if it has no news.
    fn line(&self, tab: &mut Tab, permissions: &dyn Permissions) -> Value {
        let tables = &self.index.tables;
        let access = tab.access(permissions, tables);
        let (samples, managers) = (Samples::default(), Managers::default());
        let scene = Scene { tables, access: &access, samples: &samples, managers: &managers };
        tab.update_fit(scene, &self.view, &SharedSnapshot::default());
        json!(tab.update(scene, self.now))
    }

    fn result(&self, query: Value, permissions: &dyn Permissions) -> Value {
        self.line(&mut tab(json!({"q": query})), permissions)["results"]["q"].take()
    }

    /// These fields of each row that an administrator gets, separated by ` | `.
    fn show(&self, query: Value, fields: &[&str]) -> Vec<String> {
        show(&self.result(query, &everything), fields)
    }
}

fn show(result: &Value, fields: &[&str]) -> Vec<String> {
    assert!(result["error"].is_null(), "{result}");
    let cell = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let row = |row: &Value| {
        let cells = fields.iter().filter_map(|field| row.pointer(&format!("/{field}")));
        Vec::from_iter(cells.map(cell)).join(" | ")
    };
    result["rows"].as_array().unwrap().iter().map(row).collect()
}

fn tab(queries: Value) -> Tab {
    Tab::new(query::parse(json!({"queries": queries}).to_string().as_bytes()).unwrap())
}

/// What a browser makes of the results of one query.
#[derive(Debug, Default, PartialEq)]
struct Client {
    sums: Value,
    ids: Vec<String>,
    rows: BTreeMap<String, Value>,
}

impl Client {
    fn apply(&mut self, result: &Value) {
        if result.is_null() {
            return;
        }
        self.sums = json!([result["total"], result["counts"], result["error"]]);
        if !result["ids"].is_null() {
            self.ids = serde_json::from_value(result["ids"].clone()).unwrap();
        }
        for row in result["rows"].as_array().unwrap() {
            self.rows.insert(row["id"].as_str().unwrap().to_owned(), row.clone());
        }
        self.rows.retain(|id, _| self.ids.contains(id));
        assert_eq!(self.rows.len(), self.ids.len());
    }
}
