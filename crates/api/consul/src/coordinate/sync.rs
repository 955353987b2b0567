//! The leader stores the coordinates of cluster nodes after significant changes.

use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_gossip::Coordinate;
use pontoon_store::{Read, Txn};

use super::put;
use crate::catalog::state::Catalog;
use crate::error::ApiError;
use crate::leader::retry;
use crate::server::ConsulServer;

/// How often the leader compares coordinates.
const SYNC_INTERVAL: Duration = Duration::from_secs(15);
/// The usual jitter of round-trip times.
const JITTER: Duration = Duration::from_micros(500);
/// The limit on nodes in one transaction.
const BATCH_SIZE: usize = 128;

impl ConsulServer {
    /// Stores the coordinates of cluster nodes until it is dropped.
    pub(crate) fn sync_coordinates(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            retry("store network coordinates", async || {
                let mut interval = tokio::time::interval(SYNC_INTERVAL);
                loop {
                    interval.tick().await;
                    self.write_coordinates().await?;
                }
            })
            .await;
        })
    }

    /// Stores the coordinates that have changed significantly.
    pub(crate) async fn write_coordinates(&self) -> Result<(), ApiError> {
        let measured = self.inner.cluster.coordinates().await;
        let (catalog, _) = self.catalog(Read::Local).await?;
        let changed: Vec<_> =
            measured.iter().filter(|(node, latest)| has_changed(&catalog, node, latest)).collect();
        for batch in changed.chunks(BATCH_SIZE) {
            let mut txn = Txn::new();
            for (node, latest) in batch {
                txn = txn.then(put(node, latest)?);
            }
            self.inner.store.txn(txn).await?;
        }
        Ok(())
    }
}

/// Whether a coordinate has changed significantly: by more than the jitter plus a tenth of the
/// distance from the origin.
fn has_changed(catalog: &Catalog, node: &str, latest: &Coordinate) -> bool {
    let is_cluster_node = catalog.node(node).is_some_and(|existing| existing.is_cluster_node);
    let threshold = JITTER + latest.round_trip(&Coordinate::default()) / 10;
    let stored = catalog.coordinate(node);
    is_cluster_node && stored.is_none_or(|stored| latest.moved_since(stored) > threshold)
}
