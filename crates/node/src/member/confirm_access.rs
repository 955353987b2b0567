//! Waits until the managers enforce a change of who has access: a command that revokes a
//! certificate must not return while a manager still accepts it.

use futures::future::join_all;
use http::{Method, StatusCode};
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_gossip::GossipStatus;
use tokio::time::{sleep, timeout};

use super::ClusterMember;
use super::access::{PATH, PAUSE, TIMEOUT};

impl ClusterMember {
    /// Waits until the managers enforce all that was written so far. Returns a warning about those
    /// that did not confirm it. One that is known to be down is not asked.
    pub(crate) async fn wait_until_access_is_enforced(&self) -> Option<String> {
        let access = &self.manager().ok()?.access;
        let members = self.gossip().members().borrow().clone();
        let is_down = |name: &str| {
            members.iter().any(|known| known.name == name && known.status == GossipStatus::Failed)
        };
        let others = self.other_managers().into_iter().filter(|other| !is_down(&other.name));
        let others = others.map(async |other| {
            let name = other.name.clone();
            (name, timeout(TIMEOUT, self.confirms_access(other)).await.unwrap_or(false))
        });
        let (own, others) = tokio::join!(access.catch_up(), join_all(others));
        let all = [(self.membership().node, own.is_ok())].into_iter().chain(others);
        let behind: Vec<String> =
            all.filter(|(_, is_done)| !is_done).map(|(name, _)| name).collect();
        (!behind.is_empty()).then(|| {
            format!(
                "the change is stored, but these managers have not confirmed that they enforce it yet: {}; \
                 see `pontoon node ls`",
                behind.join(", ")
            )
        })
    }

    /// Asks a manager until it confirms. A change of the CAs closes connections, so errors are
    /// retried. Returns false if its version does not know the request.
    async fn confirms_access(&self, manager: ManagerAddress) -> bool {
        let client = self.inner.client.for_manager(manager);
        loop {
            match client.probe(Method::GET, PATH).await {
                Ok(()) => return true,
                Err(error) if error.status == StatusCode::NOT_FOUND => return false,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }
}
