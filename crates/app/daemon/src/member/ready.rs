//! What this node waits for before it counts as ready.

use pontoon_cluster::readiness::NodeReadiness;

use super::ClusterMember;

impl ClusterMember {
    /// This node's readiness: it is a full member, all its pods are ready, and a manager has caught
    /// up with the leader.
    pub(crate) fn readiness(&self) -> NodeReadiness {
        let mut waits_for = self.agent().waits_for();
        waits_for.extend(self.problem());
        if !*self.inner.joined.borrow() {
            waits_for.push("this node hasn't loaded the cluster's state yet".to_owned());
        }
        if let Some(manager) = &self.inner.manager
            && !*manager.assignment_source.leader_contact.borrow()
        {
            let lags_behind = || "this manager has not caught up with the leader yet".to_owned();
            waits_for.push(manager.quorum.problem().unwrap_or_else(lags_behind));
        }
        NodeReadiness {
            ready: waits_for.is_empty(),
            waits_for,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: self.inner.config.protocol,
        }
    }
}
