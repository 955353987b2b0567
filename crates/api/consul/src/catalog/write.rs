//! Writes to the catalog, with optimistic concurrency: a commit is conditional on the records of
//! the node, and retried after a conflict.

use std::collections::BTreeMap;

use bytes::Bytes;
use pontoon_store::{Compare, DeleteRange, Op, Put, Read, Store, Txn, WriteError};
use serde::Serialize;

use super::node::CatalogNode;
use super::record::{Check, ConsulNode, ServiceInstance};
use super::state::Catalog;
use crate::call::ConsulCall;
use crate::cas_retry::CasRetry;
use crate::error::ApiError;
use crate::keyspace;
use crate::server::ConsulServer;

/// The limit on the checks of a node: servers run those of their own node, and return a service's
/// checks with every instance.
pub(crate) const CHECKS_MAX: usize = 4096;

/// A record to write.
pub(crate) enum CatalogPut {
    Node(ConsulNode),
    /// A service with its node's name.
    Service(String, ServiceInstance),
    /// A check with its node's name.
    Check(String, Check),
}

/// Writes to the records of a node.
#[derive(Default)]
pub(crate) struct CatalogBatch {
    ops: Vec<Op>,
    /// The leases that written and deleted checks have afterwards, by the check's key.
    new_leases: BTreeMap<Bytes, CheckLeases>,
    /// How many checks are added to the node.
    new_checks: usize,
}

/// The TTL lease and the deregistration lease of a check, if it has them.
type CheckLeases = [Option<i64>; 2];

fn leases(check: &Check) -> CheckLeases {
    [check.ttl_lease, check.critical_lease]
}

impl CatalogBatch {
    /// Writes a record, unless it is unchanged.
    pub(crate) fn put(&mut self, catalog: &Catalog, put: CatalogPut) -> Result<(), ApiError> {
        let (key, value) = match put {
            CatalogPut::Node(node) => {
                if !changes_node(catalog, &node) {
                    return Ok(());
                }
                (keyspace::catalog_node(&node.name), encode(&node)?)
            }
            CatalogPut::Service(node, service) => {
                if catalog.is_cluster_service(&node, &service.id) {
                    return Err(ApiError::Failed(cluster_owned("service", &service.id)));
                }
                let existing = catalog.node(&node).and_then(|entry| entry.service(&service.id));
                if existing.is_some_and(|existing| is_unchanged(existing, &service)) {
                    return Ok(());
                }
                (keyspace::catalog_service(&node, &service.id), encode(&service)?)
            }
            CatalogPut::Check(node, check) => {
                if catalog.is_cluster_check(&node, &check.id) {
                    return Err(ApiError::Failed(cluster_owned("check", &check.id)));
                }
                let existing = catalog.node(&node).and_then(|entry| entry.check(&check.id));
                if existing.is_some_and(|existing| is_unchanged(existing, &check)) {
                    return Ok(());
                }
                if existing.is_none() {
                    self.new_checks += 1;
                    enforce_check_limit(catalog.node(&node), self.new_checks)?;
                }
                let key = keyspace::catalog_check(&node, &check.id);
                self.new_leases.insert(key.clone(), leases(&check));
                (key, encode(&check)?)
            }
        };
        self.op(Put::new(key, value));
        Ok(())
    }

    /// Adds a write to any key of the node.
    pub(crate) fn op(&mut self, op: impl Into<Op>) {
        self.ops.push(op.into());
    }

    pub(crate) fn delete_check(&mut self, node: &str, check: &str) {
        let key = keyspace::catalog_check(node, check);
        self.new_leases.insert(key.clone(), CheckLeases::default());
        self.op(DeleteRange::key(key));
        self.op(DeleteRange::key(keyspace::check_ttl(node, check)));
        self.op(DeleteRange::key(keyspace::check_critical(node, check)));
    }

    /// Deletes a service with its checks.
    pub(crate) fn delete_service(
        &mut self,
        catalog: &Catalog,
        node: &str,
        service: &str,
    ) -> Result<(), ApiError> {
        if catalog.is_cluster_service(node, service) {
            return Err(ApiError::Failed(cluster_owned("service", service)));
        }
        self.op(DeleteRange::key(keyspace::catalog_service(node, service)));
        let checks = catalog.node(node).into_iter().flat_map(|entry| entry.checks.values());
        for check in checks.filter(|check| check.service_id.eq_ignore_ascii_case(service)) {
            self.delete_check(node, &check.id);
        }
        Ok(())
    }

    /// Deletes a node with its services and checks. Of a cluster node, only what clients registered
    /// is deleted.
    pub(crate) fn delete_node(&mut self, node: &str) {
        self.op(DeleteRange::key(keyspace::catalog_node(node)));
        self.op(DeleteRange::key(keyspace::coordinate(node)));
        for prefix in keyspace::node_prefixes(node) {
            self.op(DeleteRange::prefix(prefix));
        }
    }

    /// The leases that the node's checks no longer use after these writes.
    fn unused_leases(&self, entry: &CatalogNode) -> Vec<i64> {
        let unused = |check: &Check| {
            let key = keyspace::catalog_check(&entry.node.name, &check.id);
            // None if the check is not written.
            let new_leases = self.new_leases.get(&key).copied();
            let old_leases = leases(check).into_iter().flatten();
            old_leases
                .filter(move |lease| new_leases.is_some_and(|new| !new.contains(&Some(*lease))))
        };
        entry.checks.values().flat_map(|check| unused(check)).collect()
    }
}

/// Enforces the limit on the checks of a node, to which `new_checks` are added. `node` is none if
/// it does not exist yet.
pub(super) fn enforce_check_limit(
    node: Option<&CatalogNode>,
    new_checks: usize,
) -> Result<(), ApiError> {
    if node.map_or(0, |node| node.checks.len()) + new_checks <= CHECKS_MAX {
        return Ok(());
    }
    Err(ApiError::Failed(format!(
        "a node can have at most {CHECKS_MAX} checks; register the service on another node, or deregister some"
    )))
}

/// Revokes unused leases; if that fails, they expire.
pub(crate) async fn revoke_leases(store: &Store, leases: impl IntoIterator<Item = i64>) {
    for lease in leases {
        match store.lease_revoke(lease).await {
            Ok(()) | Err(WriteError::LeaseNotFound { .. }) => {}
            Err(error) => tracing::debug!(%error, lease, "cannot revoke an unused lease"),
        }
    }
}

/// The error message for writes to the cluster's own nodes, services and checks.
pub(super) fn cluster_owned(what: &str, name: &str) -> String {
    format!("{what} {name:?} belongs to the cluster and cannot be changed; use another name")
}

/// Whether registering `node` would change its record. Cluster nodes have none, and cannot be
/// changed.
pub(super) fn changes_node(catalog: &Catalog, node: &ConsulNode) -> bool {
    !catalog
        .node(&node.name)
        .is_some_and(|existing| existing.is_cluster_node || is_unchanged(&existing.node, node))
}

/// Whether a record would stay the same.
pub(super) fn is_unchanged<T: Serialize>(existing: &T, new: &T) -> bool {
    // The encoding omits indexes.
    matches!((serde_json::to_vec(existing), serde_json::to_vec(new)), (Ok(a), Ok(b)) if a == b)
}

pub(super) fn encode(record: &impl Serialize) -> Result<Bytes, ApiError> {
    let bytes = serde_json::to_vec(record);
    bytes.map(Bytes::from).map_err(|error| ApiError::Failed(format!("write the catalog: {error}")))
}

impl ConsulCall {
    /// Like [`ConsulServer::update_node`], within the client's quota.
    pub(crate) async fn update_node<T>(
        &self,
        node: &str,
        decide: impl Fn(&Catalog) -> Result<(CatalogBatch, T), ApiError>,
    ) -> Result<T, ApiError> {
        self.server.update_node_for(Some(self), node, decide).await
    }
}

impl ConsulServer {
    /// Updates the records of a node: commits the writes that `decide` returns, and starts over if
    /// the records have changed in between. `decide` also returns the result of this function.
    pub(crate) async fn update_node<T>(
        &self,
        node: &str,
        decide: impl Fn(&Catalog) -> Result<(CatalogBatch, T), ApiError>,
    ) -> Result<T, ApiError> {
        self.update_node_for(None, node, decide).await
    }

    async fn update_node_for<T>(
        &self,
        call: Option<&ConsulCall>,
        node: &str,
        decide: impl Fn(&Catalog) -> Result<(CatalogBatch, T), ApiError>,
    ) -> Result<T, ApiError> {
        let mut retry = CasRetry::new();
        loop {
            let (catalog, revision) = self.catalog(Read::Linearizable).await?;
            let (batch, outcome) = decide(&catalog)?;
            if batch.ops.is_empty() {
                return Ok(outcome);
            }
            let unused_leases = catalog.node(node).map(|entry| batch.unused_leases(entry));
            let node_index = catalog.registration_index(node);
            let mut txn =
                Txn::new().when(Compare::unchanged(keyspace::catalog_node(node), node_index));
            for prefix in keyspace::node_prefixes(node) {
                txn = txn.when(keyspace::unchanged_since(prefix, revision));
            }
            txn.success = batch.ops;
            if let Some(call) = call {
                call.check_quota(&txn).await?;
            }
            if self.inner.store.txn(txn).await?.succeeded {
                revoke_leases(&self.inner.store, unused_leases.into_iter().flatten()).await;
                return Ok(outcome);
            }
            retry.back_off("this node").await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_per_node_are_limited() {
        let new_node = None;
        assert_eq!(enforce_check_limit(new_node, CHECKS_MAX), Ok(()));
        assert!(enforce_check_limit(new_node, CHECKS_MAX + 1).is_err());
        let check = |id: usize| Check { id: id.to_string(), ..Check::default() };
        let checks = (0..CHECKS_MAX).map(check).collect();
        let full_node = CatalogNode { checks, ..CatalogNode::default() };
        assert!(enforce_check_limit(Some(&full_node), 1).is_err());
    }
}
