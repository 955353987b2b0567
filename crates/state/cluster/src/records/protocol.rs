//! The protocol version that managers must support. It is raised on condition that no node's record
//! has changed, and a node becomes a manager on condition that the version has not changed. So
//! whichever comes second fails, and no manager gets a state that it cannot read.

use pontoon_store::{Compare, CompareOp, Operand, Put, Range, Read, Txn};

use super::{ClusterRecords, NODES_PREFIX, NodeRecord, encode};
use crate::rpc::RpcError;

/// Holds the version that managers must support. It is written first; then the store switches to
/// this version ([`ClusterRecords::protocol`]).
const REQUIRED_PROTOCOL_KEY: &str = "/pontoon/protocol";

impl ClusterRecords {
    /// The protocol version that managers must support, and the precondition that it has not been
    /// raised since.
    pub(super) async fn required_protocol(&self) -> Result<(u32, Compare), RpcError> {
        let found = self.get::<u32>(REQUIRED_PROTOCOL_KEY.into(), Read::Linearizable).await?;
        let (required, revision) = found.unwrap_or_default();
        let precondition = Compare::unchanged(REQUIRED_PROTOCOL_KEY, revision);
        Ok((required.max(self.protocol()), precondition))
    }

    /// Raises the protocol version to the newest that all managers support. `common_version` finds
    /// it in the nodes' records; `None` if it is not known. Returns false if there is no newer one,
    /// or a node's record has changed meanwhile.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn raise_protocol(
        &self,
        common_version: impl Fn(&[NodeRecord]) -> Option<u32>,
    ) -> Result<bool, RpcError> {
        let (nodes, nodes_are_unchanged) = self.nodes_and_condition().await?;
        let Some(version) = common_version(&nodes).filter(|version| *version > self.protocol())
        else {
            return Ok(false);
        };
        let txn = Txn::new()
            .when(nodes_are_unchanged)
            .then(Put::new(REQUIRED_PROTOCOL_KEY, encode(&version)));
        let succeeded = self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded;
        Ok(succeeded && self.store.upgrade(version).await)
    }

    /// All nodes' records, and a compare that fails once one is added or changed.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn nodes_and_condition(&self) -> Result<(Vec<NodeRecord>, Compare), RpcError> {
        let nodes = self.nodes_with_revisions(Read::Linearizable).await?;
        let newest_revision = nodes.iter().map(|(_, revision)| *revision).max().unwrap_or_default();
        let Range { key, end, .. } = Range::prefix(NODES_PREFIX);
        // All have a modification revision below this one.
        let operand = Operand::Mod(newest_revision + 1);
        let are_unchanged = Compare { key, end, op: CompareOp::Less, operand };
        Ok((nodes.into_iter().map(|(node, _)| node).collect(), are_unchanged))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_store::{OLDEST_PROTOCOL, PROTOCOL, StoreConfig, StoreRole};
    use tokio::runtime::Handle;

    use super::*;
    use crate::identity::NodeRole;
    use crate::testing;

    fn node(number: u8, role: NodeRole) -> NodeRecord {
        NodeRecord {
            node_id: number.into(),
            raft_id: number.into(),
            address: [192, 0, 2, number].into(),
            ..testing::node_record(&format!("n{number}"), role)
        }
    }

    /// The version check of a node that supports only the oldest protocol version, for
    /// [`ClusterRecords::add_node`] and [`ClusterRecords::promote`].
    fn check_outdated_node(required: u32) -> Result<(), RpcError> {
        if required == OLDEST_PROTOCOL { Ok(()) } else { Err(RpcError::conflict("too old")) }
    }

    /// Runs a future to its end in a synchronous callback.
    fn block_on<T>(work: impl Future<Output = T>) -> T {
        tokio::task::block_in_place(|| Handle::current().block_on(work))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_outdated_manager_cannot_join_while_the_version_is_raised() {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig { protocol: OLDEST_PROTOCOL, ..StoreConfig::new(dir.path(), 1) };
        let store = testing::store(config).await;
        let records = ClusterRecords::new(store.clone());
        records.add_node(&node(1, NodeRole::Manager), check_outdated_node).await.unwrap();
        records.add_node(&node(2, NodeRole::Worker), check_outdated_node).await.unwrap();

        // While the leader compares the managers' versions, a manager joins, or a worker becomes
        // one. So the version is not raised.
        let add_manager = |_: &[NodeRecord]| {
            block_on(records.add_node(&node(3, NodeRole::Manager), check_outdated_node)).unwrap();
            Some(PROTOCOL)
        };
        assert!(!records.raise_protocol(add_manager).await.unwrap());
        let promote_worker = |_: &[NodeRecord]| {
            block_on(records.promote("n2", StoreRole::Voter, check_outdated_node)).unwrap();
            Some(PROTOCOL)
        };
        assert!(!records.raise_protocol(promote_worker).await.unwrap());
        assert_eq!(records.required_protocol().await.unwrap().0, OLDEST_PROTOCOL);

        // The version is raised after a node was checked and before its record is written. So the
        // node is checked again, and refused.
        let raise_after_check = |required| {
            if required == OLDEST_PROTOCOL {
                assert!(block_on(records.raise_protocol(|_| Some(PROTOCOL))).unwrap());
            }
            check_outdated_node(required)
        };
        let error =
            records.add_node(&node(4, NodeRole::Manager), raise_after_check).await.unwrap_err();
        assert_eq!(error.message, "too old");
        let error = records.promote("n1", StoreRole::Voter, check_outdated_node).await.unwrap_err();
        assert_eq!(error.message, "too old");
        assert_eq!(records.nodes(Read::Linearizable).await.unwrap().len(), 3);
        store.shutdown().await;
    }
}
