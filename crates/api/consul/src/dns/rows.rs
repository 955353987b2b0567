//! The data for DNS as rows: the part of the catalog that the anonymous token can read, and the
//! results of prepared queries. Managers send the rows to workers, and then their changes.

mod encoded;

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use imbl::OrdMap;
use pontoon_discovery::services::old_and_new;
use serde::{Deserialize, Serialize};

pub(crate) use self::encoded::EncodedRows;
use super::queries::{DnsQueries, PermittedQuery};
use crate::catalog::node::CatalogNode;
use crate::catalog::record::{CheckStatus, ConsulNode, ServiceInstance, StringMap};
use crate::catalog::state::{Catalog, worst_status};
use crate::permission::{Authorizer, Permission};
use crate::prepared::PreparedQuery;

/// The limit on instances of a prepared query: more do not fit into a response.
const INSTANCES_MAX: usize = 4_096;

/// All rows. Cheap to clone: the map is persistent (`imbl`), and copies share unchanged parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Arc<DnsRow>>", into = "Vec<Arc<DnsRow>>")]
pub struct DnsRows {
    rows: OrdMap<RowKey, Arc<DnsRow>>,
}

/// A change of the rows. Changes are sent in batches, which take effect as a whole when the last
/// one has arrived.
#[derive(Debug, Serialize, Deserialize)]
pub struct DnsRowChange(RowChange);

#[derive(Debug, Serialize, Deserialize)]
enum RowChange {
    /// A new set of rows begins: discard all previous ones.
    Begin,
    /// A new or changed row.
    Put(Arc<DnsRow>),
    /// The row with this key was removed.
    Gone(RowKey),
    /// The last change of a batch.
    Complete,
}

/// The key of a row, in lower case. Nodes sort before services, and services before queries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum RowKey {
    /// The name of a node.
    Node(String),
    /// The name of its node, and the id of a service.
    Service(String, String),
    /// [`QueryRow::id`].
    Query(String),
}

/// A node, a service or a prepared query.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum DnsRow {
    /// A node. Managers are servers.
    Node {
        node: ConsulNode,
        is_server: bool,
    },
    /// An instance of a service on the node with this name, and its worst status.
    Service {
        node: String,
        service: ServiceInstance,
        health: CheckStatus,
    },
    Query(QueryRow),
}

/// The result of a prepared query.
///
/// The answer of a template depends on the queried name, so its row contains the template itself,
/// and nodes evaluate it. They select from the services that the anonymous token can read. For a
/// template with its own token, further rows have what that token can read: one for each service,
/// so that the change of a service is small.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryRow {
    /// The query's id. For a service of a template, `/` and the service's name follow.
    pub(super) id: String,
    /// The query's name.
    pub(super) name: String,
    /// The TTL of DNS responses.
    pub(super) ttl_seconds: u32,
    /// Whether the instances are sorted by distance.
    pub(super) is_sorted: bool,
    /// The node and the id of each instance.
    pub(super) instances: Vec<(String, String)>,
    /// If the instances are sorted: how many are nearer than each of them. Managers of an earlier
    /// version do not send this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) ranks: Vec<usize>,
    /// The query, if the row is that of a template.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) template: Option<Box<PreparedQuery>>,
    /// For a query with its own token: the rows of the instances that only this token can read,
    /// with their nodes. Only this query returns them. `None` for a query without a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hidden: Option<DnsRows>,
}

/// What the rows are derived from.
pub(super) struct RowSources<'s> {
    pub(super) catalog: &'s Catalog,
    pub(super) queries: &'s DnsQueries,
    /// The permissions of the anonymous token.
    pub(super) authz: &'s dyn Authorizer,
    /// The names of the servers.
    pub(super) servers: &'s [String],
    /// The local node, from which distances are measured.
    pub(super) local_node: &'s str,
}

impl DnsRow {
    fn key(&self) -> RowKey {
        match self {
            DnsRow::Node { node, .. } => RowKey::Node(node.name.to_ascii_lowercase()),
            DnsRow::Service { node, service, .. } => RowKey::service(node, &service.id),
            DnsRow::Query(query) => RowKey::Query(query.id.clone()),
        }
    }
}

impl QueryRow {
    /// The rank by distance of the instance at this position. Instances with the same rank are
    /// shuffled for each response.
    pub(super) fn rank(&self, position: usize) -> usize {
        let default = if self.is_sorted { position } else { 0 };
        self.ranks.get(position).copied().unwrap_or(default)
    }

    /// Whether the row is neither a template nor for one service of a template.
    pub(super) fn is_whole_query(&self) -> bool {
        self.template.is_none() && !self.id.contains('/')
    }
}

impl RowKey {
    fn service(node: &str, id: &str) -> RowKey {
        RowKey::Service(node.to_ascii_lowercase(), id.to_ascii_lowercase())
    }
}

impl From<Vec<Arc<DnsRow>>> for DnsRows {
    fn from(rows: Vec<Arc<DnsRow>>) -> DnsRows {
        DnsRows { rows: rows.into_iter().map(|row| (row.key(), row)).collect() }
    }
}

impl From<DnsRows> for Vec<Arc<DnsRow>> {
    fn from(rows: DnsRows) -> Vec<Arc<DnsRow>> {
        rows.rows.values().cloned().collect()
    }
}

impl DnsRows {
    /// Computes all rows.
    pub(super) fn of(sources: &RowSources<'_>) -> DnsRows {
        let mut rows = DnsRows::default();
        rows.update(&Catalog::default(), &DnsQueries::default(), sources);
        rows
    }

    /// Updates rows that were derived from the catalog `before` and from `queries_before`.
    /// Permissions and servers must be unchanged. The cost depends on what has changed.
    pub(super) fn update(
        &mut self,
        before: &Catalog,
        queries_before: &DnsQueries,
        sources: &RowSources<'_>,
    ) {
        let empty = CatalogNode::default();
        for (name, old, new) in before.nodes.diff(&sources.catalog.nodes).map(old_and_new) {
            let is_readable =
                |entry: &&CatalogNode| sources.authz.allows(Permission::NodeRead(&entry.node.name));
            let new = new.map(AsRef::as_ref).filter(is_readable);
            let node = new.map(|entry| node_row(entry, sources));
            let node_has_changed = self.set(RowKey::Node(name.clone()), node);
            let (old, new) = (old.map_or(&empty, AsRef::as_ref), new.unwrap_or(&empty));
            for id in changed_services(old, new, node_has_changed) {
                let service = new
                    .services
                    .get(&id)
                    .filter(|service| sources.authz.allows(Permission::ServiceRead(&service.name)));
                let row = service.map(|service| service_row(new, service));
                self.set(RowKey::Service(name.clone(), id), row);
            }
        }
        self.update_queries(before, queries_before, sources);
    }

    /// Updates the rows of the prepared queries that have changed, or whose instances have.
    fn update_queries(
        &mut self,
        before: &Catalog,
        queries_before: &DnsQueries,
        sources: &RowSources<'_>,
    ) {
        let queries = sources.queries;
        let mut outdated = queries.affected(before, sources.catalog);
        for (id, _, new) in queries_before.by_id.diff(&queries.by_id).map(old_and_new) {
            // The rows for the services of a template follow its own.
            let rows = self.rows.range(RowKey::Query(id.clone())..).map(|(key, _)| key);
            let of_query = |key: &&RowKey| matches!(key, RowKey::Query(row) if row.starts_with(id));
            for key in rows.take_while(of_query).cloned().collect::<Vec<_>>() {
                self.rows.remove(&key);
            }
            let Some(permitted) = new else { continue };
            if permitted.query.is_template() {
                self.set(RowKey::Query(id.clone()), Some(template_row(&permitted.query, sources)));
            }
            let services = permitted.services(sources.catalog).into_iter();
            outdated.extend(services.map(|service| (id.clone(), service)));
        }
        for (id, service) in outdated {
            if let Some(permitted) = queries.by_id.get(&id) {
                let (id, row) = result_row(permitted, &service, sources);
                self.set(RowKey::Query(id), row.map(DnsRow::Query));
            }
        }
    }

    /// Sets a row, or removes it if `row` is none. Returns whether that changed anything.
    fn set(&mut self, key: RowKey, row: Option<DnsRow>) -> bool {
        if self.rows.get(&key).map(AsRef::as_ref) == row.as_ref() {
            return false;
        }
        match row {
            Some(row) => drop(self.rows.insert(key, Arc::new(row))),
            None => drop(self.rows.remove(&key)),
        }
        true
    }

    /// The same rows, sharing unchanged parts with `before`.
    pub(super) fn sharing(&self, before: &DnsRows) -> DnsRows {
        let mut shared = before.clone();
        for (key, _, new) in before.rows.diff(&self.rows).map(old_and_new) {
            match new {
                Some(row) => drop(shared.rows.insert(key.clone(), Arc::clone(row))),
                None => drop(shared.rows.remove(key)),
            }
        }
        shared
    }

    /// The changes since `before`; without it, all rows as a new set.
    #[must_use]
    pub fn since(&self, before: Option<&DnsRows>) -> Vec<DnsRowChange> {
        let mut changes = Vec::new();
        if before.is_none() {
            changes.push(RowChange::Begin);
        }
        let nothing = DnsRows::default();
        for (key, _, new) in before.unwrap_or(&nothing).rows.diff(&self.rows).map(old_and_new) {
            changes.push(match new {
                Some(row) => RowChange::Put(Arc::clone(row)),
                None => RowChange::Gone(key.clone()),
            });
        }
        if !changes.is_empty() {
            changes.push(RowChange::Complete);
        }
        changes.into_iter().map(DnsRowChange).collect()
    }

    /// Applies a change. Returns whether it was the last of a batch.
    pub fn apply(&mut self, DnsRowChange(change): DnsRowChange) -> bool {
        match change {
            RowChange::Begin => drop(mem::take(&mut self.rows)),
            RowChange::Put(row) => drop(self.rows.insert(row.key(), row)),
            RowChange::Gone(key) => drop(self.rows.remove(&key)),
            RowChange::Complete => return true,
        }
        false
    }

    /// The rows that differ, each with its old and new state.
    pub(super) fn changes<'r>(
        &'r self,
        new: &'r DnsRows,
    ) -> impl Iterator<Item = (&'r RowKey, Option<&'r DnsRow>, Option<&'r DnsRow>)> {
        let changes = self.rows.diff(&new.rows).map(old_and_new);
        changes.map(|(key, old, new)| (key, old.map(AsRef::as_ref), new.map(AsRef::as_ref)))
    }

    pub(super) fn get(&self, key: &RowKey) -> Option<&DnsRow> {
        self.rows.get(key).map(AsRef::as_ref)
    }

    /// The keys of the services on a node.
    pub(super) fn services_on(&self, node: &str) -> impl Iterator<Item = &RowKey> {
        let rows = self.rows.range(RowKey::Service(node.to_owned(), String::new())..);
        let keys = rows.map(|(key, _)| key);
        keys.take_while(move |key| matches!(key, RowKey::Service(its_node, _) if its_node == node))
    }

    /// The row with this id.
    pub(super) fn query(&self, id: &str) -> Option<&QueryRow> {
        match self.rows.get(&RowKey::Query(id.to_owned())).map(AsRef::as_ref) {
            Some(DnsRow::Query(query)) => Some(query),
            _ => None,
        }
    }

    pub(super) fn node(&self, name: &str) -> Option<&ConsulNode> {
        match self.rows.get(&RowKey::Node(name.to_ascii_lowercase())).map(AsRef::as_ref) {
            Some(DnsRow::Node { node, .. }) => Some(node),
            _ => None,
        }
    }

    /// An instance with its worst status.
    pub(super) fn service(&self, node: &str, id: &str) -> Option<(&ServiceInstance, CheckStatus)> {
        match self.rows.get(&RowKey::service(node, id)).map(AsRef::as_ref) {
            Some(DnsRow::Service { service, health, .. }) => Some((service, *health)),
            _ => None,
        }
    }
}

/// The ids of the services whose rows may differ between two states of a node.
fn changed_services(
    old: &CatalogNode,
    new: &CatalogNode,
    node_has_changed: bool,
) -> BTreeSet<String> {
    let checks = old.checks.changes(&new.checks);
    let checks = checks.flat_map(|(old, new)| old.into_iter().chain(new));
    let mut ids: BTreeSet<_> = checks.map(|check| check.service_id.to_ascii_lowercase()).collect();
    // A check of the node counts for all services on it.
    if ids.remove("") || node_has_changed {
        ids.extend(old.services.keys().chain(new.services.keys()).cloned());
    } else {
        ids.extend(old.services.diff(&new.services).map(|item| old_and_new(item).0.clone()));
    }
    ids
}

/// The row of a node, without fields that DNS does not use.
fn node_row(entry: &CatalogNode, sources: &RowSources<'_>) -> DnsRow {
    let node =
        ConsulNode { id: String::new(), create_index: 0, modify_index: 0, ..entry.node.clone() };
    DnsRow::Node { is_server: sources.servers.contains(&node.name), node }
}

/// The row of a service, without fields that DNS does not use.
fn service_row(entry: &CatalogNode, service: &ServiceInstance) -> DnsRow {
    let health = worst_status(entry.checks_of(service));
    let meta = StringMap::new();
    let service = ServiceInstance { meta, create_index: 0, modify_index: 0, ..service.clone() };
    DnsRow::Service { node: entry.node.name.clone(), service, health }
}

/// The row of a template itself, without instances.
fn template_row(query: &PreparedQuery, sources: &RowSources<'_>) -> DnsRow {
    // Nodes need the template, but must not learn the token.
    let template = Some(Box::new(query.without_token()));
    DnsRow::Query(QueryRow { template, ..query_row(query, query.id_text(), Vec::new(), sources) })
}

/// The ID of a prepared query's row, and the row with the selected instances. A template has a row
/// for each service: this returns that of `service`, or `None` if no instance is visible.
fn result_row(
    PermittedQuery { query, authz }: &PermittedQuery,
    service: &str,
    sources: &RowSources<'_>,
) -> (String, Option<QueryRow>) {
    let id = query.id_text();
    if query.is_template() {
        let id = format!("{id}/{service}");
        let instances = selectable_instances(service, sources.catalog, &**authz);
        let is_empty = instances.is_empty();
        let row = query_row(query, id.clone(), instances, sources);
        return (id, (!is_empty).then_some(row));
    }
    let instances = query.instances(sources.catalog, &**authz, sources.local_node);
    let mut ranks = query.ranks(&instances, sources.catalog, sources.local_node);
    ranks.truncate(INSTANCES_MAX);
    let row = QueryRow { ranks, ..query_row(query, id.clone(), instances, sources) };
    (id, Some(row))
}

/// A row with this id for a query, or for a service of a template, with these instances.
fn query_row(
    query: &PreparedQuery,
    id: String,
    mut instances: Vec<(&CatalogNode, &ServiceInstance)>,
    sources: &RowSources<'_>,
) -> QueryRow {
    instances.truncate(INSTANCES_MAX);
    let has_token = !query.token().is_empty();
    let hidden = instances.iter().filter(|instance| !is_readable(sources.authz, instance));
    let hidden =
        hidden.flat_map(|(entry, service)| [node_row(entry, sources), service_row(entry, service)]);
    let hidden = has_token.then(|| DnsRows::from(hidden.map(Arc::new).collect::<Vec<_>>()));
    let instance_key = |(entry, service): (&CatalogNode, &ServiceInstance)| {
        (entry.node.name.clone(), service.id.clone())
    };
    QueryRow {
        id,
        name: query.name().to_ascii_lowercase(),
        ttl_seconds: query.ttl_seconds(),
        is_sorted: query.sorts_by_distance(),
        instances: instances.into_iter().map(instance_key).collect(),
        ranks: Vec::new(),
        template: None,
        hidden,
    }
}

fn is_readable(
    authz: &dyn Authorizer,
    (entry, service): &(&CatalogNode, &ServiceInstance),
) -> bool {
    authz.allows(Permission::NodeRead(&entry.node.name))
        && authz.allows(Permission::ServiceRead(&service.name))
}

/// The readable instances of a service that a template may select: those that are not critical.
fn selectable_instances<'c>(
    service: &str,
    catalog: &'c Catalog,
    authz: &dyn Authorizer,
) -> Vec<(&'c CatalogNode, &'c ServiceInstance)> {
    let is_selectable = |instance: &(&CatalogNode, &ServiceInstance)| {
        let (entry, service) = instance;
        worst_status(entry.checks_of(service)) != CheckStatus::Critical
            && is_readable(authz, instance)
    };
    catalog.instances(service).filter(is_selectable).collect()
}

#[cfg(test)]
impl DnsRows {
    /// Updates the rows from one catalog with prepared queries to another. The anonymous token can
    /// read all services except `c`, and others can read everything.
    pub(crate) fn follow(
        &mut self,
        before: (&Catalog, &[PreparedQuery]),
        now: (&Catalog, &[PreparedQuery]),
    ) {
        struct AllButC;
        impl Authorizer for AllButC {
            fn allows(&self, permission: Permission<'_>) -> bool {
                permission != Permission::ServiceRead("c")
            }
        }
        let local_node = "one";
        let permitted = |query: &PreparedQuery| {
            let authz: Arc<dyn Authorizer> = match query.token() {
                "" => Arc::new(AllButC),
                _ => Arc::new(crate::permission::ManageAll),
            };
            PermittedQuery { query: query.clone(), authz }
        };
        let [queries_before, queries] = [before.1, now.1]
            .map(|queries| DnsQueries::new(queries.iter().map(permitted), local_node));
        let (catalog, queries, authz) = (now.0, &queries, &AllButC);
        let sources = RowSources { catalog, queries, authz, servers: &[], local_node };
        self.update(before.0, &queries_before, &sources);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn service(id: &str, port: u16) -> Arc<DnsRow> {
        let service = ServiceInstance { id: id.to_owned(), port, ..ServiceInstance::default() };
        Arc::new(DnsRow::Service { node: "N".to_owned(), service, health: CheckStatus::Passing })
    }

    /// Encodes the changes since `before`, or all rows if it is none, and applies them to a
    /// receiver. Returns the number of changes.
    fn send_changes(receiver: &mut DnsRows, now: &DnsRows, before: Option<&DnsRows>) -> usize {
        let changes = now.since(before);
        let count = changes.len();
        for (at, change) in changes.into_iter().enumerate() {
            let encoded = serde_json::to_vec(&change).unwrap();
            let is_complete = receiver.apply(serde_json::from_slice(&encoded).unwrap());
            assert_eq!(is_complete, at + 1 == count);
        }
        count
    }

    #[test]
    fn changes_reproduce_the_rows() {
        let first = DnsRows::from(vec![service("a", 1), service("b", 1), service("c", 1)]);
        let second = DnsRows::from(vec![service("a", 1), service("B", 2), service("d", 1)]);
        // The receiver has rows of an earlier connection, which the new set replaces.
        let mut receiver = DnsRows::from(vec![service("old", 1)]);
        let new_set = None;
        let sent = send_changes(&mut receiver, &first, new_set);
        assert_eq!(sent, 5, "three rows between `Begin` and `Complete`");
        assert_eq!(receiver, first);
        assert_eq!(
            send_changes(&mut receiver, &second, Some(&first)),
            4,
            "c is removed, B and d are set, and then `Complete`"
        );
        assert_eq!(receiver, second);
        assert_eq!(send_changes(&mut receiver, &second, Some(&second)), 0);
        let encoded = serde_json::to_vec(&receiver).unwrap();
        assert_eq!(serde_json::from_slice::<DnsRows>(&encoded).unwrap(), second);
        let nothing = DnsRows::default();
        let sent = send_changes(&mut receiver, &nothing, new_set);
        assert_eq!(sent, 2, "an empty set is sent as well");
        assert_eq!(receiver, nothing);
    }

    #[test]
    fn unchanged_rows_are_shared() {
        let before = DnsRows::from(vec![service("a", 1), service("b", 1)]);
        let now = DnsRows::from(vec![service("a", 1), service("b", 2)]).sharing(&before);
        let is_shared = |id| {
            let key = RowKey::service("n", id);
            Arc::ptr_eq(&before.rows[&key], &now.rows[&key])
        };
        assert!(is_shared("a") && !is_shared("b"));
    }
}
