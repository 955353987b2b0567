//! Asks each of the other managers separately. A single answer is not proof: `--force-new-cluster`
//! or a restore may have put that manager into a cluster of its own.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::GOSSIP_PORT;
use pontoon_store::{PROTOCOL, Store, StoreRole};

use super::ClusterMember;

/// Timeout per manager.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout per manager while a user waits for `pontoon status`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl ClusterMember {
    /// Whether a manager's claim that this node was removed is credible. A worker believes any
    /// manager. A manager believes it only if no majority disagrees: that majority might be
    /// the real cluster, and need this copy of the state.
    pub(crate) async fn confirm_removal(&self) -> bool {
        let Ok(manager) = self.manager() else { return true };
        let voters = count_voters(&manager.store);
        let agreeing = self.managers_reporting_removal(TIMEOUT).await.len();
        let is_confirmed = is_confirmed(voters, agreeing);
        if !is_confirmed {
            tracing::warn!(
                voters,
                agreeing,
                "a manager reports that this one was removed, but too few others agree; if it was, run `pontoon leave --force` here"
            );
        }
        is_confirmed
    }

    /// Warns about managers that were forced into a cluster of their own (split brain) while this
    /// one still has contact with its leader.
    pub(crate) async fn split_cluster_warning(&self) -> Option<String> {
        let manager = self
            .manager()
            .ok()
            .filter(|manager| *manager.assignment_source.leader_contact.borrow())?;
        // A forced cluster starts with the removal of all other managers.
        let forced = self.managers_reporting_removal(STATUS_TIMEOUT).await;
        if forced.is_empty() || is_confirmed(count_voters(&manager.store), forced.len()) {
            return None;
        }
        let warnings = forced.iter().map(|name| {
            format!(
                "{name} was forced into a cluster of its own (`pontoon init --force-new-cluster`) beside this one: \
                 `pontoon node rm {name} --force` here and `pontoon leave --force` on {name}, then it can join again"
            )
        });
        Some(warnings.collect::<Vec<_>>().join("; "))
    }

    /// The names of the managers that report that this one was removed.
    async fn managers_reporting_removal(&self, timeout: Duration) -> Vec<String> {
        let reports_removal =
            |response: Result<(), RpcError>| response.is_err_and(|error| error.is_removed());
        self.ask_each("/v1/managers", timeout, reports_removal).await
    }

    /// The name of another manager that has a leader, if there is one.
    pub(crate) async fn leader_elsewhere(&self) -> Option<String> {
        // Without a leader, a manager refuses to serve assignments.
        let path = format!("/v1/assignments?protocol={PROTOCOL}");
        let managers = self.ask_each(&path, TIMEOUT, |response| response.is_ok()).await;
        managers.into_iter().next()
    }

    /// Sends a GET request to each of the other managers. Returns the names of those whose response
    /// passes the filter.
    async fn ask_each(
        &self,
        path: &str,
        timeout: Duration,
        filter: impl Fn(Result<(), RpcError>) -> bool,
    ) -> Vec<String> {
        let requests = self.other_managers().into_iter().map(async |other: ManagerAddress| {
            let name = other.name.clone();
            let client = self.inner.client.for_manager(other);
            let response =
                tokio::time::timeout(timeout, client.probe(Method::GET, path)).await.ok()?;
            filter(response).then_some(name)
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// The other members of the store; none on a worker.
    pub(super) fn other_managers(&self) -> Vec<ManagerAddress> {
        let Ok(manager) = self.manager() else { return Vec::new() };
        let me = self.membership().raft_id;
        let others = manager.store.members().into_iter().map(|status| status.member);
        // The client needs only the address, so the raft id can stand for the node id.
        let others = others.filter(|member| member.id != me).map(|member| ManagerAddress {
            name: member.name,
            node_id: member.id,
            address: member.address,
            gossip_port: GOSSIP_PORT,
        });
        others.collect()
    }
}

fn count_voters(store: &Store) -> usize {
    store.members().into_iter().filter(|member| member.role == StoreRole::Voter).count()
}

/// Whether the voters that do not report the removal, among them this one, are less than a
/// majority.
fn is_confirmed(voters: usize, agreeing: usize) -> bool {
    let majority = voters / 2 + 1;
    voters.saturating_sub(agreeing) < majority
}

#[cfg(test)]
mod tests {
    use super::is_confirmed;

    #[test]
    fn a_removal_is_confirmed_unless_a_majority_may_disagree() {
        // The number of voters, and of those that report the removal.
        assert!(!is_confirmed(3, 0) && !is_confirmed(3, 1) && is_confirmed(3, 2));
        assert!(!is_confirmed(5, 2) && is_confirmed(5, 3));
        assert!(!is_confirmed(2, 0) && is_confirmed(2, 1));
        assert!(!is_confirmed(1, 0));
    }
}
