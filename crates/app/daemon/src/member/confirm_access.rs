//! Waits until the managers enforce a change of who has access: a command that revokes a
//! certificate must not return while a manager still accepts it.

use futures::future::join_all;
use http::Method;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_gossip::{GossipMember, GossipStatus};
use tokio::time::{sleep, timeout};

use super::ClusterMember;
use super::access::{PATH, PAUSE, TIMEOUT};

/// What the warning says of a manager that takes too long.
const BEHIND: &str = "has not confirmed it in time";

impl ClusterMember {
    /// Waits until the managers enforce all that was written so far. Returns a warning about those
    /// that did not confirm it.
    pub(crate) async fn wait_until_access_is_enforced(&self) -> Option<String> {
        let access = &self.manager().ok()?.access;
        let own = async { (self.membership().node, access.catch_up().await.map_err(|_| BEHIND)) };
        let others = self.other_managers().into_iter();
        let others = others.map(async |other| (other.name.clone(), self.confirm(other).await));
        let (own, others) = tokio::join!(own, join_all(others));
        let unconfirmed: Vec<String> = [own]
            .into_iter()
            .chain(others)
            .filter_map(|(name, result)| Some(format!("{name} {}", result.err()?)))
            .collect();
        (!unconfirmed.is_empty()).then(|| {
            let unconfirmed = unconfirmed.join(", ");
            format!("{unconfirmed}; a manager enforces the change only once it has caught up with the others")
        })
    }

    /// Asks a manager until it confirms, or says why it did not. A change of the CAs closes
    /// connections, so errors are retried.
    async fn confirm(&self, manager: ManagerAddress) -> Result<(), &'static str> {
        let is_down = |known: &GossipMember| {
            known.name == manager.name && known.status == GossipStatus::Failed
        };
        if self.gossip().members().borrow().iter().any(is_down) {
            return Err("is unreachable");
        }
        let client = self.inner.client.for_manager(manager);
        let confirmed = timeout(TIMEOUT, async {
            while client.probe(Method::GET, PATH).await.is_err() {
                sleep(PAUSE).await;
            }
        });
        confirmed.await.map_err(|_| BEHIND)
    }
}
