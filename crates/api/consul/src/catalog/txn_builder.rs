//! The catalog in a transaction: the state that was read, the changes so far, and the resulting
//! writes and conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pontoon_store::{Compare, DeleteRange, Op, Put, Txn};

use super::node::CatalogNode;
use super::record::{Check, ConsulNode, ServiceInstance};
use super::state::Catalog;
use super::write::{encode, enforce_check_limit, is_unchanged};
use crate::entry::PENDING;
use crate::keyspace::{self, catalog_check, catalog_node, catalog_service};
use crate::op::outcome::OpError;

/// Collects the changes of a transaction to the catalog.
pub(crate) struct CatalogTxnBuilder {
    catalog: Arc<Catalog>,
    /// The revision of the state that was read.
    revision: u64,
    /// The nodes that were read, by name in lower case, with the changes so far; `None` for a
    /// missing or deleted one.
    nodes: BTreeMap<String, Option<CatalogNode>>,
    /// Deleted nodes, whose services and checks are deleted as well.
    deleted_nodes: BTreeSet<String>,
    /// The modify index of each record that was read; 0 for missing ones.
    read_indexes: BTreeMap<Bytes, u64>,
    /// New values of records; none deletes one.
    writes: BTreeMap<Bytes, Option<Bytes>>,
}

impl CatalogTxnBuilder {
    pub(crate) fn new(catalog: Arc<Catalog>, revision: u64) -> CatalogTxnBuilder {
        CatalogTxnBuilder {
            catalog,
            revision,
            nodes: BTreeMap::new(),
            deleted_nodes: BTreeSet::new(),
            read_indexes: BTreeMap::new(),
            writes: BTreeMap::new(),
        }
    }

    /// The state that was read, without the changes.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog)
    }

    /// A node with the changes so far.
    pub(crate) fn node(&mut self, name: &str) -> Option<&CatalogNode> {
        let catalog = &self.catalog;
        let lookup = || catalog.node(name).cloned();
        self.nodes.entry(name.to_ascii_lowercase()).or_insert_with(lookup).as_ref()
    }

    /// The name of the node with this id.
    pub(crate) fn node_name_by_id(&self, id: &str) -> Option<String> {
        // Nodes with changes come first: the transaction may have set their id.
        let with_changes = self.nodes.values().flatten();
        let stored = self.catalog.nodes();
        let has_id = |entry: &&CatalogNode| entry.node.id.eq_ignore_ascii_case(id);
        let found = with_changes.chain(stored).find(has_id);
        found.map(|entry| entry.node.name.clone())
    }

    /// A service with the changes so far. The commit is conditional on it.
    pub(crate) fn service(&mut self, node: &str, id: &str) -> Option<&ServiceInstance> {
        let existing = self.catalog.node(node).and_then(|entry| entry.service(id));
        if !self.catalog.is_cluster_service(node, id) {
            let index = existing.map_or(0, |service| service.modify_index);
            self.read_indexes.insert(catalog_service(node, id), index);
        }
        self.node(node).and_then(|entry| entry.service(id))
    }

    /// A check with the changes so far. The commit is conditional on it.
    pub(crate) fn check(&mut self, node: &str, id: &str) -> Option<&Check> {
        let existing = self.catalog.node(node).and_then(|entry| entry.check(id));
        // The status of an alias check is derived from its target, which may change in between.
        // Only the check's own record counts.
        if !self.catalog.is_cluster_check(node, id) {
            let index = existing.map_or(0, |check| check.modify_index);
            self.read_indexes.insert(catalog_check(node, id), index);
        }
        self.node(node).and_then(|entry| entry.check(id))
    }

    /// Writes a node, and returns its new state.
    pub(crate) fn put_node(&mut self, mut node: ConsulNode) -> Result<ConsulNode, OpError> {
        let existing = self.node(&node.name);
        if existing.is_some_and(|existing| existing.is_cluster_node) {
            return Err(cluster_owned("node", &node.name));
        }
        if let Some(existing) = existing.filter(|existing| is_unchanged(&existing.node, &node)) {
            return Ok(existing.node.clone());
        }
        node.create_index = existing.map_or(PENDING, |entry| entry.node.create_index);
        node.modify_index = PENDING;
        self.writes.insert(catalog_node(&node.name), Some(encode(&node)?));
        let slot = self.nodes.entry(node.name.to_ascii_lowercase()).or_default();
        slot.get_or_insert_default().node = node.clone();
        Ok(node)
    }

    /// Writes a service of an existing node, and returns its new state.
    pub(crate) fn put_service(
        &mut self,
        node: &str,
        mut service: ServiceInstance,
    ) -> Result<ServiceInstance, OpError> {
        if self.catalog.is_cluster_service(node, &service.id) {
            return Err(cluster_owned("service", &service.id));
        }
        let existing = self.service(node, &service.id);
        if let Some(existing) = existing.filter(|existing| is_unchanged(*existing, &service)) {
            return Ok(existing.clone());
        }
        service.create_index = existing.map_or(PENDING, |existing| existing.create_index);
        service.modify_index = PENDING;
        self.writes.insert(catalog_service(node, &service.id), Some(encode(&service)?));
        if let Some(Some(entry)) = self.nodes.get_mut(&node.to_ascii_lowercase()) {
            entry.services.insert(service.id.to_ascii_lowercase(), Arc::new(service.clone()));
        }
        Ok(service)
    }

    /// Writes a check of an existing node, and returns its new state.
    pub(crate) fn put_check(&mut self, node: &str, mut check: Check) -> Result<Check, OpError> {
        if self.catalog.is_cluster_check(node, &check.id) {
            return Err(cluster_owned("check", &check.id));
        }
        let existing = self.check(node, &check.id);
        if let Some(existing) = existing.filter(|existing| is_unchanged(*existing, &check)) {
            return Ok(existing.clone());
        }
        let is_new = existing.is_none();
        check.create_index = existing.map_or(PENDING, |existing| existing.create_index);
        check.modify_index = PENDING;
        if is_new {
            let new_checks = 1;
            enforce_check_limit(self.node(node), new_checks)?;
        }
        self.writes.insert(catalog_check(node, &check.id), Some(encode(&check)?));
        if let Some(Some(entry)) = self.nodes.get_mut(&node.to_ascii_lowercase()) {
            entry.checks.insert(Arc::new(check.clone()));
        }
        Ok(check)
    }

    /// Deletes a node with its services and checks.
    pub(crate) fn delete_node(&mut self, name: &str) -> Result<(), OpError> {
        if self.node(name).is_some_and(|existing| existing.is_cluster_node) {
            return Err(cluster_owned("node", name));
        }
        let prefixes = keyspace::node_prefixes(name);
        self.writes.retain(|key, _| !prefixes.iter().any(|prefix| key.starts_with(prefix)));
        self.writes.insert(catalog_node(name), None);
        self.writes.insert(keyspace::coordinate(name), None);
        self.deleted_nodes.insert(name.to_ascii_lowercase());
        self.nodes.insert(name.to_ascii_lowercase(), None);
        Ok(())
    }

    /// Deletes a service with its checks.
    pub(crate) fn delete_service(&mut self, node: &str, id: &str) -> Result<(), OpError> {
        if self.catalog.is_cluster_service(node, id) {
            return Err(cluster_owned("service", id));
        }
        let Some(entry) = self.node(node) else { return Ok(()) };
        let is_of_service = |check: &&Arc<Check>| check.service_id.eq_ignore_ascii_case(id);
        let checks: Vec<_> =
            entry.checks.values().filter(is_of_service).map(|check| check.id.clone()).collect();
        for check in checks {
            self.delete_check(node, &check)?;
        }
        self.writes.insert(catalog_service(node, id), None);
        if let Some(Some(entry)) = self.nodes.get_mut(&node.to_ascii_lowercase()) {
            entry.services.remove(&id.to_ascii_lowercase());
        }
        Ok(())
    }

    /// Deletes a check.
    pub(crate) fn delete_check(&mut self, node: &str, id: &str) -> Result<(), OpError> {
        if self.catalog.is_cluster_check(node, id) {
            return Err(cluster_owned("check", id));
        }
        if let Some(Some(entry)) = self.nodes.get_mut(&node.to_ascii_lowercase()) {
            entry.checks.remove(&id.to_ascii_lowercase());
        }
        for key in
            [catalog_check, keyspace::check_ttl, keyspace::check_critical].map(|key| key(node, id))
        {
            self.writes.insert(key, None);
        }
        Ok(())
    }

    /// Whether there are writes.
    pub(crate) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Adds the conditions and writes to the store's transaction.
    pub(crate) fn add_to(&self, txn: &mut Txn) {
        // No record of a node that was read may have changed.
        for name in self.nodes.keys() {
            let index = self.catalog.registration_index(name);
            txn.compare.push(Compare::unchanged(catalog_node(name), index));
            let prefixes = keyspace::node_prefixes(name).into_iter();
            txn.compare
                .extend(prefixes.map(|prefix| keyspace::unchanged_since(prefix, self.revision)));
        }
        let read_indexes = self.read_indexes.iter();
        txn.compare
            .extend(read_indexes.map(|(key, index)| Compare::unchanged(key.clone(), *index)));
        let mut writes = self.writes.clone();
        for name in &self.deleted_nodes {
            self.delete_records(name, &mut writes, txn);
        }
        for (key, value) in writes {
            txn.success.push(match value {
                Some(value) => Put::new(key, value).into(),
                None => DeleteRange::key(key).into(),
            });
        }
    }

    /// Deletes the services and checks of a node: as ranges, or one by one if some are written
    /// again, because a transaction can write each key only once. The latter adds them to `writes`.
    fn delete_records(
        &self,
        name: &str,
        writes: &mut BTreeMap<Bytes, Option<Bytes>>,
        txn: &mut Txn,
    ) {
        let prefixes = keyspace::node_prefixes(name);
        let is_on_node = |key: &Bytes| prefixes.iter().any(|prefix| key.starts_with(prefix));
        if !writes.iter().any(|(key, value)| value.is_some() && is_on_node(key)) {
            writes.retain(|key, _| !is_on_node(key));
            txn.success.extend(prefixes.map(|prefix| Op::from(DeleteRange::prefix(prefix))));
            return;
        }
        let Some(stored) = self.catalog.node(name) else { return };
        let services = stored.services.keys().map(|id| catalog_service(name, id));
        let checks = stored.checks.keys().map(|id| catalog_check(name, id));
        for key in services.chain(checks) {
            writes.entry(key).or_insert(None);
        }
    }
}

/// The error for writes to the cluster's own nodes, services and checks.
fn cluster_owned(what: &str, name: &str) -> OpError {
    OpError::Failed(super::write::cluster_owned(what, name))
}
