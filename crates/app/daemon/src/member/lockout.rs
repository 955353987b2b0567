//! Finds nodes that were off while the cluster's certificate authority (CA) was replaced. They and
//! the other nodes do not trust each other's certificates, so both sides find only that the other
//! does not respond.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::time::Duration;

use futures::future::join_all;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rotation::REJOIN_ADVICE;
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_diagnosis::node::Conditions;
use pontoon_model::node_state::NodeExt;

use super::ClusterMember;
use super::manager::Manager;

/// Timeout per node.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout per node while a user waits for `pontoon status` or `pontoon node ls`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of nodes that are checked, all at the same time.
const NODES_MAX: usize = 64;

impl ClusterMember {
    /// Finds out which of the other managers have another CA, for [`Quorum::problem`]. For a
    /// manager without contact to the leader.
    ///
    /// [`Quorum::problem`]: pontoon_cluster::quorum::Quorum::problem
    pub(crate) async fn check_ca_of_managers(&self) {
        let Ok(manager) = self.manager() else { return };
        let this_manager = self.membership().raft_id;
        let raft_members = manager.store.members().into_iter().map(|status| status.member);
        let others = raft_members.filter(|member| member.id != this_manager);
        let mut others: Vec<_> = others.map(|member| (member.name, member.address)).collect();
        if others.is_empty() {
            // A manager that was never in the raft group knows the others from its join.
            let managers = self.inner.client.managers().into_iter();
            others = managers.map(|manager| (manager.name, manager.address)).collect();
        }

        let names = others.iter().map(|(name, _)| name.clone()).collect();
        let dialer = NodeDialer::new(&self.inner.tls, AddressSource::Managers(others.into()));
        let untrusted = self.with_other_ca(&dialer, names, TIMEOUT).await;
        manager.quorum.set_untrusted(Some(untrusted));
    }

    /// The nodes that a manager in contact with the leader finds outside of its
    /// cluster, although they should be in it.
    pub(crate) async fn outsiders(&self) -> Conditions {
        let (split, locked_out) =
            tokio::join!(self.split_cluster_warning(), self.locked_out_warning());

        let mut conditions = Conditions::default();
        conditions.add(ConditionKind::ClusterSplit, split);
        conditions.add(ConditionKind::NodesLockedOut, locked_out);
        conditions
    }

    /// Warns about nodes that were off while the CA was replaced.
    async fn locked_out_warning(&self) -> Option<String> {
        // Without contact, this manager may be the one that was off.
        let manager = self
            .manager()
            .ok()
            .filter(|manager| *manager.assignment_source.leader_contact.borrow())?;
        let locked_out =
            self.with_other_ca(&manager.dialer, self.dead_nodes(manager), STATUS_TIMEOUT).await;
        (!locked_out.is_empty()).then(|| {
            format!(
                "these nodes were off while the certificate authority was replaced, and cannot return: {}; {REJOIN_ADVICE}",
                locked_out.join(", ")
            )
        })
    }

    /// The nodes that gossip does not see alive or that the leader has lost.
    pub(super) fn dead_nodes(&self, manager: &Manager) -> Vec<String> {
        let gossip_members = self.gossip().members();
        let gossip_members = gossip_members.borrow();
        let cache = manager.view.read();
        let is_lost = |name: &str| cache.node(name).is_some_and(|node| node.is_recorded_lost());
        let alive = gossip_members.iter().filter(|member| is_alive(member));
        let alive: HashSet<&String> = alive.map(|member| &member.name).collect();
        let is_dead = |record: &&NodeRecord| is_lost(&record.name) || !alive.contains(&record.name);
        let records = manager.assignment_source.node_records.borrow();
        let dead = records.iter().filter(is_dead);
        dead.map(|record| record.name.clone()).collect()
    }

    /// The names of those nodes of this cluster that have a certificate of another CA.
    async fn with_other_ca(
        &self,
        dialer: &NodeDialer,
        nodes: Vec<String>,
        timeout: Duration,
    ) -> Vec<String> {
        let cluster = self.membership().cluster;
        let checks = nodes.into_iter().take(NODES_MAX).map(async |name: String| {
            let check = async {
                loop {
                    match dialer.has_other_ca(&name, &cluster).await {
                        // A busy machine may need more than one attempt.
                        Err(error) if error.kind() == ErrorKind::TimedOut => {}
                        result => return result.unwrap_or(false),
                    }
                }
            };
            let has_other_ca = tokio::time::timeout(timeout, check).await.unwrap_or(false);
            has_other_ca.then_some(name)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }
}
