//! Serves the raft streams of other managers. A manager's certificate is not enough for a stream,
//! because the certificate outlives a demotion.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::known_nodes::KnownNodes;
use pontoon_cluster::records::{ClusterRecords, NodeRecord};
use pontoon_store::{Read, Store};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;

use super::store_threads::StoreThreads;

/// Pause between two checks whether the peer of a raft stream is still a manager.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the raft streams of managers to the store.
pub(super) struct RaftStreams {
    pub store: Store,
    pub records: ClusterRecords,
    /// The nodes' records in this manager's copy of the store.
    pub node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    /// The nodes as last listed by this manager or, while it has no leader, by another.
    pub known_nodes: watch::Receiver<Arc<KnownNodes>>,
    /// The runtime for raft streams.
    pub threads: Arc<StoreThreads>,
}

impl RaftStreams {
    /// Serves a raft stream while the peer is a manager.
    pub(super) async fn serve(
        &self,
        mut stream: TlsStream<TcpStream>,
        peer: Option<CertifiedPeer>,
    ) {
        let Some(peer) = peer.filter(|peer| peer.role == Some(NodeRole::Manager)) else {
            return tracing::warn!("refused a raft stream without a manager's certificate");
        };
        if self.is_manager(&peer).await {
            if let Err(error) = self.threads.take_over(stream.get_mut().0) {
                tracing::debug!(%error, "a raft stream stays on the daemon's threads");
            }
            let store = self.store.clone();
            let serving = async move { store.serve(Box::new(stream)).await };
            let serving = AbortOnDropHandle::new(self.threads.handle().spawn(serving.boxed()));
            tokio::select! {
                served = serving => if let Err(error) = served {
                    tracing::warn!(%error, "a raft stream ended");
                },
                () = self.wait_until_demoted(&peer) => {
                    tracing::warn!(node = peer.name, "closed the raft stream of a node that is no longer a manager");
                }
            }
        } else {
            tracing::warn!(
                node = peer.name,
                "refused a raft stream of a node that is no longer a manager"
            );
        }
    }

    /// Whether a peer with a manager's certificate is still a manager. This manager may lag behind
    /// and have no record of the peer yet. It catches up only by raft streams, so it must accept
    /// the certificate then, unless it knows that the node was removed.
    async fn is_manager(&self, peer: &CertifiedPeer) -> bool {
        match self.records.node(&peer.name, Read::Local).await {
            Ok(Some(record)) => record.matches_certificate(peer) && self.is_raft_peer(&record),
            Ok(None) => {
                let is_removed = self.records.has_tombstone(peer.node_id.unwrap_or_default()).await;
                !is_removed.unwrap_or(false)
            }
            Err(_) => true,
        }
    }

    /// Whether a node takes part in raft. A demoted manager does until its removal from the raft
    /// group is committed: its vote may be needed for that, and it may still become the leader.
    ///
    /// The record is outdated if this manager has missed the node's promotion. The other managers
    /// then list the node, see [`super::partition`].
    fn is_raft_peer(&self, record: &NodeRecord) -> bool {
        record.role == NodeRole::Manager
            || self.store.has_member(record.raft_id)
            || self.is_listed_as_manager(record)
    }

    fn is_listed_as_manager(&self, record: &NodeRecord) -> bool {
        let known_nodes = self.known_nodes.borrow();
        known_nodes
            .find(&record.name)
            .is_some_and(|(node, role)| role == NodeRole::Manager && node.node_id == record.node_id)
    }

    /// Returns when a known manager was removed, or demoted and has left the raft group. A peer
    /// that was never known here does not count, see [`Self::is_manager`].
    async fn wait_until_demoted(&self, peer: &CertifiedPeer) {
        let mut records = self.node_records.clone();
        let mut was_raft_peer = false;
        loop {
            let newest = records.borrow_and_update().clone();
            let record = newest.iter().find(|record| record.matches_certificate(peer));
            let is_raft_peer = record.is_some_and(|record| self.is_raft_peer(record));
            if was_raft_peer && !is_raft_peer {
                return;
            }
            was_raft_peer |= is_raft_peer;
            // The record of a demoted manager does not change when it leaves the raft group.
            let is_demoted = record.is_some_and(|record| record.role != NodeRole::Manager);
            if !is_demoted && records.changed().await.is_err() {
                // This manager is stopping, which ends the stream, too.
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
