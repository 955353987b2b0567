//! Where a standby can run, and whether the managers could promote it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, StandbyObstacle};
use pontoon_controllers::volumes::{claim_fits_seat, has_room_for_copy, nodes_meeting};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{LABEL_ARCH, LABEL_ZONE};
use pontoon_model::node_state::NodeExt;
use pontoon_model::placement_constraint::PlacementConstraint;
use pontoon_store::StoreRole;
use pontoon_volumes::LostNodes;

use crate::DatabaseHost;

/// What the choice needs to know about a node.
#[derive(Clone, Debug, Default)]
struct NodeFacts {
    is_alive: bool,
    /// Whether it is ready, and neither paused nor tainted.
    takes_pods: bool,
    meets_constraints: bool,
    /// Whether it can't reserve the size of the database's claim.
    is_full: bool,
    is_voter: bool,
    architecture: Option<String>,
    zone: Option<String>,
    pods: usize,
}

/// The nodes of the cluster, by name.
#[derive(Debug)]
pub(crate) struct StandbyNodes(BTreeMap<String, NodeFacts>);

impl DatabaseHost {
    /// Fails if no node could have a copy of the database's volume. A placement constraint that
    /// names a node can't be meant for a second server.
    pub(crate) fn standby_nodes(
        &self,
        namespace: &str,
        database: &DatabaseService,
        spec: &AppService,
    ) -> Result<StandbyNodes, RpcError> {
        let lost = LostNodes::new(&self.stacks.volumes);
        let members = self.store().members();
        let voters = members.iter().filter(|status| status.role == StoreRole::Voter);
        let voters = Vec::from_iter(voters.map(|status| status.member.name.as_str()));

        let constraints = &spec.placement.constraints;
        let shared = Vec::from_iter(constraints.iter().filter(|it| !names_a_node(it)).cloned());
        let cache = self.stacks.view.read();
        let data = spec.mounts().find(|mount| mount.target == database.data.path);
        let claim =
            data.filter(|it| it.storage_class().is_some()).map(|it| object_name(&it.source));
        if claim.as_ref().is_some_and(|claim| !claim_fits_seat(&cache, namespace, claim)) {
            let why = StandbyObstacle::Storage;
            let message = format!("{} can't have a standby, because {why}", database.name);
            return Err(RpcError::conflict(message));
        }

        let allowed = nodes_meeting(&cache, &shared);
        let nodes = cache.list::<Node>(None).filter_map(|node| {
            let name = node.metadata.name.clone()?;
            let label = |key: &str| node.metadata.labels.as_ref()?.get(key).cloned();
            let facts = NodeFacts {
                is_alive: lost.is_alive(&name),
                takes_pods: takes_pods(node),
                meets_constraints: allowed.contains(&name),
                is_full: claim.iter().any(|it| !has_room_for_copy(&cache, node, namespace, it)),
                is_voter: voters.contains(&name.as_str()),
                architecture: label(LABEL_ARCH),
                zone: label(LABEL_ZONE),
                pods: cache.pods_on(&name).count(),
            };
            Some((name, facts))
        });
        Ok(StandbyNodes(nodes.collect()))
    }
}

fn names_a_node(constraint: &str) -> bool {
    PlacementConstraint::parse(constraint).is_ok_and(
        |PlacementConstraint { key, is_equal, .. }| {
            is_equal
                && ["node.hostname", "node.id"].iter().any(|name| key.eq_ignore_ascii_case(name))
        },
    )
}

fn takes_pods(node: &Node) -> bool {
    let is_paused = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    let is_tainted = node.effective_taints().iter().any(|it| it.effect != "PreferNoSchedule");
    node.is_ready() && !is_paused && !is_tainted
}

impl StandbyNodes {
    /// Completes "the node …".
    fn unfit(&self, primary: &str, name: &str) -> Option<&'static str> {
        let Some(node) = self.0.get(name) else { return Some("doesn't exist") };
        let is_foreign = self.0.get(primary).is_some_and(|it| it.architecture != node.architecture);
        let refusals = [
            (name == primary, "runs the primary"),
            (!node.is_alive, "doesn't respond"),
            (!node.takes_pods, "takes no new containers"),
            (node.is_full, "lacks the capacity for a volume as large as the database's"),
            (is_foreign, "has another CPU architecture than the primary's"),
        ];
        refusals.into_iter().find(|(holds, _)| *holds).map(|(_, why)| why)
    }

    /// Checks a user's choice, which overrides the placement constraints.
    pub(crate) fn check(&self, primary: &str, name: &str) -> Result<(), RpcError> {
        self.unfit(primary, name).map_or(Ok(()), |why| {
            Err(RpcError::conflict(format!(
                "node {name} {why}, so it can't run the standby; choose another from `pontoon \
                 node ls`"
            )))
        })
    }

    /// Takes one of `preferred` if it fits. Otherwise, a node whose loss the managers survive comes
    /// first, then one in another zone, and then the one with the fewest pods.
    pub(crate) fn choose(&self, primary: &str, preferred: &[String]) -> Result<String, RpcError> {
        let zone = self.0.get(primary).and_then(|node| node.zone.as_ref());
        let fitting = self.0.iter().filter(|(name, node)| {
            (node.meets_constraints || preferred.contains(name))
                && self.unfit(primary, name).is_none()
        });
        let best = fitting.min_by_key(|(name, node)| {
            let is_same_zone = node.zone.as_ref() == zone;
            (!preferred.contains(name), !self.has_quorum_without(name), is_same_zone, node.pods)
        });
        best.map(|(name, _)| name.clone()).ok_or_else(|| {
            RpcError::conflict(format!(
                "a standby needs a second node that is ready, has the same CPU architecture as \
                 {primary} and capacity for the volume, and meets the database's placement \
                 constraints; see `pontoon node ls`"
            ))
        })
    }

    /// Whether the managers that respond now would still be a majority.
    pub(crate) fn has_quorum_without(&self, lost: &str) -> bool {
        let voters = || self.0.iter().filter(|(_, node)| node.is_voter);
        let left = voters().filter(|(name, node)| node.is_alive && *name != lost).count();
        left > voters().count() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has its name, whether it is a manager, and its number of pods.
    fn cluster(nodes: &[(&str, bool, usize)]) -> StandbyNodes {
        let node = |&(name, is_voter, pods): &(&str, bool, usize)| {
            let facts = NodeFacts {
                is_alive: true,
                takes_pods: true,
                meets_constraints: true,
                is_voter,
                pods,
                ..NodeFacts::default()
            };
            (name.to_owned(), facts)
        };
        StandbyNodes(nodes.iter().map(node).collect())
    }

    #[test]
    fn the_only_manager_is_the_last_choice() {
        let nodes = cluster(&[("a", true, 0), ("b", false, 0), ("c", false, 9), ("d", false, 5)]);

        assert_eq!(nodes.choose("b", &[]).unwrap(), "d");
        assert_eq!(nodes.choose("b", &["b".to_owned(), "c".to_owned()]).unwrap(), "c");
        assert!(nodes.check("b", "b").is_err() && nodes.check("b", "e").is_err());
        assert!(cluster(&[("a", true, 0)]).choose("a", &[]).is_err());
    }

    #[test]
    fn a_node_without_capacity_for_the_claim_is_refused() {
        let mut nodes = cluster(&[("a", true, 0), ("b", true, 0), ("c", true, 9)]);
        nodes.0.get_mut("b").unwrap().is_full = true;

        assert_eq!(nodes.choose("a", &[]).unwrap(), "c");
        assert!(nodes.check("a", "b").unwrap_err().message.contains("lacks the capacity"));
    }

    #[test]
    fn a_manager_that_is_down_does_not_count_for_the_quorum() {
        let mut nodes = cluster(&[("a", true, 0), ("b", true, 0), ("c", true, 0)]);
        assert!(nodes.has_quorum_without("a"));

        nodes.0.get_mut("c").unwrap().is_alive = false;

        assert!(!nodes.has_quorum_without("a"));
        assert!(!cluster(&[("a", true, 0), ("b", true, 0)]).has_quorum_without("a"));
    }
}
