//! Chooses the node for a volume's data, and checks that the volume's pods can run there.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_controllers::volumes::{pods_using_claim, record_on, records_volumes, why_pods_avoid};
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_model::docker_volumes::{VolumeUse, is_container, is_record_name, recorded_name};
use pontoon_model::pod_state::PodExt;

use crate::coordinator::named::user_name;
use crate::coordinator::{ClaimedVolume, VolumeCoordinator};
use crate::sets;
use crate::standbys::check_has_no_standby;

/// Chooses and checks the node that gets a volume.
#[derive(Clone, Copy)]
pub(crate) struct Placement<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Placement<'a> {
    #[must_use]
    pub(crate) fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Fails if the application could not start on the node that is to get its volume.
    pub(crate) fn check_target(self, volume: &ClaimedVolume, node: &str) -> Result<(), RpcError> {
        check_has_no_standby(self.coordinator, volume)?;
        self.check_named_target(volume, node)?;
        let cache = self.coordinator.view.read();
        let spec = cache.get::<Node>(None, node).and_then(|node| node.spec.as_ref());
        if spec.and_then(|spec| spec.unschedulable) == Some(true) {
            return Err(RpcError::conflict(format!(
                "node {node} is cordoned, so the pods of the volume could not start there; see `pontoon node activate`"
            )));
        }
        if node != volume.node && is_out_of_service(&cache, node) {
            return Err(RpcError::conflict(format!(
                "node {node} is out of service; to use it again, run `pontoon node activate {node}`"
            )));
        }
        let claim = &volume.claim;
        let obstacle = |node: &str| why_pods_avoid(&cache, node, &claim.namespace, &claim.name);
        match obstacle(node) {
            None => Ok(()),
            // No other node is better, so the pods have to be changed after the restore.
            Some(_)
                if is_out_of_service(&cache, &volume.node)
                    && self
                        .coordinator
                        .live_nodes()
                        .iter()
                        .all(|node| obstacle(node).is_some()) =>
            {
                Ok(())
            }
            Some(why) => Err(RpcError::conflict(format!(
                "the pods of {claim} could not start on node {node}: {why}; choose another node, or change the node or the pods first"
            ))),
        }
    }

    /// Fails if a named volume cannot go from its node to another.
    fn check_named_target(self, volume: &ClaimedVolume, target: &str) -> Result<(), RpcError> {
        let is_alive = self.coordinator.live_nodes().contains(&volume.node);
        let cache = self.coordinator.view.read();
        let record = cache.get::<PersistentVolume>(None, &volume.data.volume);
        let name = record.and_then(|record| recorded_name(record));
        let (Some(record), Some(name), false) = (record, name, volume.node == target) else {
            return Ok(());
        };

        let running = pods_using_claim(&cache, &volume.claim.namespace, &volume.claim.name);
        let running = running.iter().filter(|pod| is_container(pod) && !pod.is_finished());
        let mut containers =
            running.map(|pod| user_name(pod)).chain(VolumeUse::of(record).containers);
        let why = if let Some(container) = containers.next().filter(|_| is_alive) {
            format!(
                "the volume is in use by the container {container}, which can't leave node {}; \
                 remove the container first, or run it as a service",
                volume.node
            )
        } else if record_on(&cache, target, name).is_some() {
            format!(
                "{target} already has a volume with this name, which may hold other data; save that \
                 with `pontoon volume export {name}@{target}` before you remove it"
            )
        } else if !records_volumes(&cache, target) {
            format!("{target} has not reported its volumes yet")
        } else {
            return Ok(());
        };
        Err(RpcError::conflict(format!("the volume {name} cannot go to node {target}: {why}")))
    }

    /// The live node that has a named volume among these. A restore leaves it there: the next
    /// `docker run` would not look for it elsewhere.
    fn node_of_named(self, volumes: &[ClaimedVolume]) -> Option<String> {
        let named = volumes.iter().find(|volume| is_record_name(&volume.data.volume))?;
        Some(named.node.clone()).filter(|node| self.coordinator.live_nodes().contains(node))
    }

    /// The node that gets the volumes: the one that was asked for, else the one with the other
    /// volumes of their pods, else the one with the copies if the pods can run there, else another.
    pub(crate) async fn choose_target(
        self,
        volumes: &[ClaimedVolume],
        asked: Option<&str>,
        source: &str,
    ) -> Result<String, RpcError> {
        let check = |node: &str| {
            volumes.iter().try_for_each(|volume| self.check_target(volume, node))?;
            Ok(node.to_owned())
        };
        let beside = self.node_of_named(volumes).or_else(|| self.node_of_other_claims(volumes));
        let first_choice = check(asked.or(beside.as_deref()).unwrap_or(source));
        if first_choice.is_ok() || asked.is_some() {
            return first_choice;
        }
        let own = Some(volumes[0].node.clone())
            .filter(|node| self.coordinator.live_nodes().contains(node));
        let mut others = own.into_iter().chain(self.node_with_most_space(&volumes[0]).await);
        others.find_map(|node| check(&node).ok()).map_or(first_choice, Ok)
    }

    /// The volume's node if that is alive, and else the best other one.
    pub(crate) async fn home_of(self, volume: &ClaimedVolume) -> Result<String, RpcError> {
        if self.coordinator.live_nodes().contains(&volume.node) {
            return Ok(volume.node.clone());
        }
        let other = self.node_with_most_space(volume).await;
        other.ok_or_else(|| {
            RpcError::unavailable("no other node is responding; see `pontoon node ls`")
        })
    }

    /// The live node that has another volume of the pods of these. They can run nowhere else.
    pub(crate) fn node_of_other_claims(self, volumes: &[ClaimedVolume]) -> Option<String> {
        let live = self.coordinator.live_nodes();
        let is_other = |name: &String| volumes.iter().all(|volume| volume.claim.name != *name);
        let others = sets::nodes_of_other_claims(&self.coordinator.view.read(), &volumes[0].claim);
        others
            .into_iter()
            .find(|(name, node)| is_other(name) && live.contains(node))
            .map(|(_, node)| node)
    }

    /// The other node with the most free space; if possible one on which the volume's pods can run.
    pub(crate) async fn node_with_most_space(self, volume: &ClaimedVolume) -> Option<String> {
        let stored = self.coordinator.stored_volumes().await.into_iter();
        let others = stored.filter(|(node, _)| *node != volume.node);
        let rank = |(node, stored): &(String, StoredVolumes)| {
            (self.check_target(volume, node).is_ok(), stored.free_bytes)
        };
        others.max_by_key(rank).map(|(node, _)| node)
    }
}
