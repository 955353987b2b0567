//! Finds the nodes that are lost, and resets the connections to their pods.

use imbl::OrdSet;
use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::Node;
use pontoon_agent_state::Assignments;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::node_state::NodeExt;
use pontoon_model::node_state::internal_address;
use tracing::debug;

use super::{AppliedState, ServiceUpdater};
use crate::node_set::NodeSet;
use crate::pod_network::PodNetworkError;
use crate::topology::pod_range;

impl ServiceUpdater {
    /// Resets the connections through Services to pods on lost nodes. Otherwise their clients would
    /// wait until they time out. Pods that only terminate finish their connections.
    pub(super) async fn reset_connections(
        &self,
        assignments: &Assignments,
        applied: &mut AppliedState,
    ) -> Result<(), PodNetworkError> {
        let unreachable =
            lost_ranges(&mut applied.lost_ranges, assignments, &self.config.node_name);
        if applied.unreachable != unreachable {
            let ranges = unreachable.iter().copied().map(IpNet::V4).collect();
            let reset = self.service_rules.set_unreachable(ranges).await?;
            debug!(?unreachable, reset, "the lost nodes have changed");
            applied.unreachable = unreachable;
        }
        Ok(())
    }
}

/// The addresses of the lost nodes and the ranges of their pods. `name` is the name of this node,
/// which is not lost for itself.
pub(crate) fn lost_ranges(
    known: &mut NodeSet<Ipv4Net>,
    assignments: &Assignments,
    name: &str,
) -> OrdSet<Ipv4Net> {
    known.update(&assignments.nodes, |other, node| {
        let ranges = || [internal_address(node).map(Ipv4Net::from), pod_range(node)];
        (other != name && is_lost(node)).then(ranges).into_iter().flatten().flatten()
    })
}

/// Whether the managers have found that the whole machine does not respond. If only its daemon is
/// down, `Ready` is `False`, and the pods keep running.
pub(crate) fn is_lost(node: &Node) -> bool {
    node.ready_condition().is_some_and(ConditionExt::is_unknown)
}
