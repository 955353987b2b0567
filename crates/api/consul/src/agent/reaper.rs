//! What the leader does over time about checks. It marks those critical whose TTL has expired,
//! deregisters services that were critical for too long, and invalidates sessions whose node or
//! checks have failed. It also hides failed nodes, and deletes what removed nodes leave behind.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_store::{EventKind, KeyEvent, Range, Read, WatchRequest};

use super::status::StatusUpdate;
use crate::catalog::CatalogBatch;
use crate::catalog::failed_node::{RECONNECT_TIMEOUT, has_failed};
use crate::catalog::node::CatalogNode;
use crate::catalog::reaper::{GRACE_PERIOD, MissingNodes, REAP_INTERVAL};
use crate::catalog::record::{Check, CheckStatus, NODE_CHECK};
use crate::error::ApiError;
use crate::keyspace::{self, check_critical, check_ttl};
use crate::leader::retry;
use crate::server::ConsulServer;
use crate::session::{self, SessionsByNode};

impl ConsulServer {
    /// Does all this until it is dropped.
    pub(crate) fn expire_checks(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            retry("expire checks and sessions", || self.expire_due_checks()).await;
        })
    }

    /// Returns `Ok` when the store stops.
    async fn expire_due_checks(&self) -> Result<(), ApiError> {
        let store = &self.inner.store;
        let failed = |error: pontoon_store::WatchError| ApiError::Failed(error.to_string());
        let mut cluster_changes = self.inner.cluster.catalog_changes();
        let (_, revision) = self.catalog(Read::Linearizable).await?;
        let watch =
            |prefix| store.watch(WatchRequest::prefix(prefix).from(revision + 1)).map_err(failed);
        let mut lease_key_changes = watch(keyspace::CHECK_TIMES)?;
        let mut catalog_changes = watch(keyspace::CATALOG)?;
        let mut session_changes = watch(keyspace::SESSIONS)?;
        let mut sessions = SessionsByNode::default();
        sessions.add(&store.range(Range::prefix(keyspace::SESSIONS), Read::Local).await?.kvs);
        // Leases may have expired while there was no leader.
        self.expire_all_due().await?;
        let (mut missing_nodes, mut failed_nodes) = (MissingNodes::new(), BTreeSet::new());
        let mut interval = tokio::time::interval(REAP_INTERVAL);
        loop {
            cluster_changes.mark_unchanged();
            self.invalidate_unhealthy(&mut sessions).await?;
            tokio::select! {
                batch = lease_key_changes.next() => {
                    let Some(batch) = batch else { return Ok(()) };
                    self.expire_due(&batch.map_err(failed)?.events).await?;
                }
                // After each change, the sessions that it affects are checked again.
                batch = catalog_changes.next() => match batch {
                    Some(batch) => drop(batch.map_err(failed)?),
                    None => return Ok(()),
                },
                batch = session_changes.next() => match batch {
                    Some(batch) => sessions.apply(&batch.map_err(failed)?.events),
                    None => return Ok(()),
                },
                changed = cluster_changes.changed() => if changed.is_err() { return Ok(()) },
                _ = interval.tick() => {
                    self.hide_failed_nodes(Timestamp::now(), RECONNECT_TIMEOUT).await?;
                    self.start_missing_ttls().await?;
                    self.schedule_deregistrations(&mut failed_nodes).await?;
                    self.reap_removed_nodes(&mut missing_nodes, GRACE_PERIOD).await?;
                }
            }
        }
    }

    /// Handles the expired leases of all checks.
    async fn expire_all_due(&self) -> Result<(), ApiError> {
        let (catalog, _) = self.catalog(Read::Linearizable).await?;
        for entry in catalog.nodes() {
            for check in entry.checks.values() {
                self.expire_check(entry, check).await?;
            }
        }
        Ok(())
    }

    /// Handles expired leases: the store has deleted their keys.
    async fn expire_due(&self, events: &[KeyEvent]) -> Result<(), ApiError> {
        let deleted = events.iter().filter(|event| event.kind == EventKind::Delete);
        let checks: BTreeSet<_> =
            deleted.filter_map(|event| keyspace::parse_check_time(&event.kv.key)).collect();
        if checks.is_empty() {
            return Ok(());
        }
        let (catalog, _) = self.catalog(Read::Linearizable).await?;
        for (node, id) in checks {
            let entry = catalog.node(&node);
            if let Some((entry, check)) = entry.and_then(|entry| Some((entry, entry.check(&id)?))) {
                self.expire_check(entry, check).await?;
            }
        }
        Ok(())
    }

    /// Handles the leases of a check if they have expired.
    async fn expire_check(&self, entry: &CatalogNode, check: &Check) -> Result<(), ApiError> {
        let node = &entry.node.name;
        if let Some(lease) = check.ttl_lease
            && self.is_absent(check_ttl(node, &check.id)).await?
        {
            let output = ttl_output(&check.output);
            let reason = StatusUpdate::TtlExpired(lease);
            self.set_status(node, &check.id, CheckStatus::Critical, output, reason).await?;
        }
        // While a node has failed, nobody can report that its services have recovered, so they are
        // not deregistered.
        if check.critical_lease.is_some()
            && !has_failed(entry.check(NODE_CHECK))
            && self.is_absent(check_critical(node, &check.id)).await?
        {
            self.deregister_critical(node, check).await?;
        }
        Ok(())
    }

    /// Deregisters the service of a check that was critical for too long, or only the check if it
    /// is the node's.
    async fn deregister_critical(&self, node: &str, expired: &Check) -> Result<(), ApiError> {
        tracing::info!(node, service = %expired.service_id, "deregistering a service that was critical for too long");
        self.update_node(node, |catalog| {
            let mut batch = CatalogBatch::default();
            let check = catalog.node(node).and_then(|entry| entry.check(&expired.id));
            let is_still_critical =
                check.is_some_and(|check| check.critical_lease == expired.critical_lease);
            if is_still_critical {
                match expired.service_id.as_str() {
                    // The cluster's own services cannot be deregistered.
                    service if service.is_empty() || catalog.is_cluster_service(node, service) => {
                        batch.delete_check(node, &expired.id);
                    }
                    service => batch.delete_service(catalog, node, service)?,
                }
            }
            Ok((batch, ()))
        })
        .await
    }

    /// Invalidates sessions whose node or checks are missing or critical.
    async fn invalidate_unhealthy(&self, sessions: &mut SessionsByNode) -> Result<(), ApiError> {
        if sessions.is_empty() {
            return Ok(());
        }
        let (catalog, _) = self.catalog(Read::Local).await?;
        for id in sessions.unhealthy(&catalog) {
            tracing::debug!(session = %id, "invalidating a session whose node or check has failed");
            session::invalidate(&self.inner.store, id).await?;
        }
        Ok(())
    }
}

/// The output of a check whose TTL has expired, with the last one that was reported.
fn ttl_output(last_output: &str) -> String {
    match last_output {
        "" => "TTL expired".to_owned(),
        output => format!("TTL expired (last output before timeout follows): {output}"),
    }
}
