//! Keeps a store snapshot from being restored while its cluster still runs. The two clusters would
//! have the same ID, certificate authority and workers.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::sole_manager_membership;
use pontoon_cluster::records::{ClusterRecord, NodeRecord};
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::{ManagerClient, READY_PATH};
use pontoon_cluster::tls::Tls;

/// A manager that doesn't respond within this time counts as stopped.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The managers in a snapshot.
pub struct FormerManagers {
    cluster: ClusterRecord,
    pub(crate) records: Vec<NodeRecord>,
}

impl FormerManagers {
    pub(crate) fn new(cluster: ClusterRecord, mut records: Vec<NodeRecord>) -> Self {
        records.retain(|record| record.role == NodeRole::Manager);
        Self { cluster, records }
    }

    /// Asks each manager whether it has a leader, which takes a majority.
    ///
    /// # Errors
    /// When one has.
    pub async fn check_stopped(self) -> Result<(), RpcError> {
        let answers = join_all(self.records.iter().map(|record| self.has_leader(record))).await;
        for (record, has_leader) in self.records.iter().zip(answers) {
            if has_leader? {
                return Err(RpcError::conflict(format!(
                    "restore: this snapshot's cluster is still running (manager {} at {} has a \
                     quorum), so a restore would create a second cluster with the same identity. \
                     To go back to the snapshot, first stop the daemon on every manager. To \
                     replace one manager, use `pontoon join`. For a drill, use `pontoon backup \
                     restore --rehearsal`",
                    record.name, record.address
                )));
            }
        }
        Ok(())
    }

    /// Asks in that manager's own name, because other nodes may have been removed since the
    /// snapshot. TLS proves that it's the same cluster, and not another one at the same address.
    async fn has_leader(&self, record: &NodeRecord) -> Result<bool, RpcError> {
        let membership = sole_manager_membership(&self.cluster, record)?;
        let tls = Tls::new(membership.credentials).map_err(|error| RpcError::internal(&error))?;
        let client = ManagerClient::new(tls, membership.managers);
        let answer = tokio::time::timeout(TIMEOUT, client.probe(Method::GET, READY_PATH)).await;
        Ok(matches!(answer, Ok(Ok(()))))
    }
}
