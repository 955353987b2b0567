//! The cluster's range of pod addresses, which limits the number of nodes.

use ipnet::Ipv4Net;
use pontoon_model::names::NODE_SUBNET_PREFIX;
use pontoon_store::{Range, Read};

use super::{CLUSTER_KEY, ClusterRecord, ClusterRecords, NODES_PREFIX, encode};
use crate::rpc::{RpcError, RpcReason};

impl ClusterRecords {
    /// Checks that a part of the range is left for another node.
    ///
    /// # Errors
    /// When the range is full, or the store cannot be read.
    pub async fn check_room(&self, cluster: &ClusterRecord) -> Result<(), RpcError> {
        let range = cluster.cluster_cidr;
        let capacity = 1_u64 << NODE_SUBNET_PREFIX.saturating_sub(range.prefix_len());
        let request = Range { count_only: true, ..Range::prefix(NODES_PREFIX) };
        let nodes = self.store.range(request, Read::Local).await;
        if nodes.map_err(|error| RpcError::internal(&error))?.count < capacity {
            return Ok(());
        }

        let wider = range.supernet().unwrap_or(range);
        Err(RpcError::conflict(format!(
            "join: the cluster's range of pods, {range}, has no /{NODE_SUBNET_PREFIX} left for \
             this node; remove a node with `pontoon node rm`, or widen the range with `pontoon \
             settings set cluster-cidr={wider}`, which cannot be undone"
        ))
        .with_reason(RpcReason::JoinRefused))
    }

    /// Records a wider range for the nodes that will join. Any other range changes nothing.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn widen_pod_range(&self, range: Ipv4Net) -> Result<(), RpcError> {
        loop {
            let found = self.get::<ClusterRecord>(CLUSTER_KEY.into(), Read::Linearizable).await?;
            let (mut cluster, revision) =
                found.ok_or_else(|| RpcError::unavailable("the cluster is being created"))?;
            if range == cluster.cluster_cidr || !range.contains(&cluster.cluster_cidr) {
                return Ok(());
            }

            cluster.cluster_cidr = range;
            if self.compare_and_swap(CLUSTER_KEY.into(), revision, encode(&cluster)).await? {
                return Ok(());
            }
        }
    }
}
