//! Hides cluster nodes that have failed for days: the leader stores since when they have failed,
//! and then that they are hidden.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use pontoon_store::{DeleteRange, Put, Read, Txn};

use super::failed_node::{FailedNode, has_failed};
use crate::error::ApiError;
use crate::keyspace;
use crate::server::ConsulServer;

impl ConsulServer {
    /// Records which nodes have failed, and hides them after `timeout`. The leader runs this.
    pub(crate) async fn hide_failed_nodes(
        &self,
        now: Timestamp,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let (catalog, _) = self.catalog(Read::Local).await?;
        for (cluster_node, stored) in catalog.cluster_nodes() {
            let name = &cluster_node.node.name;
            let key = keyspace::failed_node(name);
            let is_overdue =
                |failed: &FailedNode| now.duration_since(failed.since).unsigned_abs() >= timeout;
            let change = match (has_failed(&cluster_node.checks), stored) {
                (false, None) => continue,
                // The node is alive again.
                (false, Some(_)) => Txn::new().then(DeleteRange::key(key)),
                (true, None) => put(key, FailedNode { since: now, is_hidden: false })?,
                (true, Some(failed)) if !failed.is_hidden && is_overdue(&failed) => {
                    tracing::info!(
                        node = name,
                        "hiding a node from the catalog that has failed for days"
                    );
                    put(key, FailedNode { is_hidden: true, ..failed })?
                }
                (true, Some(_)) => continue,
            };
            self.inner.store.with_allowance(pontoon_store::Allowance::Reserve).txn(change).await?;
        }
        Ok(())
    }
}

/// The transaction that stores the record of a failed node.
fn put(key: Bytes, failed: FailedNode) -> Result<Txn, ApiError> {
    let value = serde_json::to_vec(&failed).map_err(|error| ApiError::Failed(error.to_string()))?;
    Ok(Txn::new().then(Put::new(key, Bytes::from(value))))
}
