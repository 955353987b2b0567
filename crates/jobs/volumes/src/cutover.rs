//! Stops the application of a volume while its data is replaced or moved. Its controller creates
//! the pods again, and they wait for a node until the volume is not held any more.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Taint};
use pontoon_apiserver::{DeleteOptions, EvictOptions};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::PlaceRequest;
use pontoon_model::docker_volumes::is_container;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use pontoon_model::status::Status;
use tokio::time::Instant;

use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator};
use crate::hold::{VolumeHold, VolumeLocation};

/// How long an application may take to stop, and how often that is checked.
const STOP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// When the scheduler certainly knows of a new hold.
const HOLD_KNOWN_AFTER: Duration = Duration::from_secs(1);

/// Stops a volume's pods, switches the volume to new data, and lets the pods start again.
#[derive(Clone, Copy)]
pub struct Cutover<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Cutover<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Fails if the application could not be stopped, or would not start again.
    pub(crate) async fn check_application(self, volume: &ClaimedVolume) -> Result<(), RpcError> {
        let ClaimedVolume { claim, node, .. } = volume;
        let is_off = is_out_of_service(&self.coordinator.view.read(), node);
        // Its pods may be deleted by now, and still run there.
        if !is_off && !self.coordinator.live_nodes().contains(node) {
            return Err(RpcError::conflict(format!(
                "node {node} is not responding, and its pods may still be writing to {claim}; if \
                 {node} is switched off, restore the volume with --node-is-off"
            )));
        }
        let pods = self.coordinator.pods_of(claim).await?;
        // A node stops and starts its containers of `docker run` itself, when it sees the hold.
        let alone = pods.iter().filter(|pod| !is_container(pod)).find(|pod| {
            let mut owners = pod.metadata.owner_references.iter().flatten();
            !owners.any(|owner| owner.controller == Some(true))
        });
        match alone.and_then(|pod| pod.metadata.name.as_ref()) {
            None => Ok(()),
            Some(pod) => Err(RpcError::conflict(format!(
                "the pod {pod} uses {claim}, but has no controller to restart it; delete the pod \
                 first, and recreate it afterwards"
            ))),
        }
    }

    /// Declares that nothing runs any more on the node that has the claim's volume, as an
    /// administrator can with `kubectl taint`.
    pub async fn declare_node_off(self, claim: &ClaimName) -> Result<(), RpcError> {
        let ClaimedVolume { node, .. } = self.coordinator.find(claim).await?;
        if self.coordinator.live_nodes().contains(&node) {
            return Err(RpcError::conflict(format!(
                "node {node} still responds, so you can't use --node-is-off"
            )));
        }
        // Until the cache knows it, too.
        while !is_out_of_service(&self.coordinator.view.read(), &node) {
            self.add_off_taint(&node).await?;
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn add_off_taint(self, name: &str) -> Result<(), Status> {
        let mut node = match self.coordinator.objects.get_as::<Node>(None, name).await {
            Err(status) if status.is_not_found() => return Ok(()),
            node => node?,
        };
        let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
        if taints.iter().any(|taint| taint.key == TAINT_OUT_OF_SERVICE) {
            return Ok(());
        }
        taints.push(Taint {
            key: TAINT_OUT_OF_SERVICE.to_owned(),
            value: Some("nodeshutdown".to_owned()),
            effect: "NoExecute".to_owned(),
            time_added: None,
        });
        match self.coordinator.objects.update_as(&node).await {
            // Another manager has changed the node meanwhile. The caller tries again.
            Err(status) if status.is_conflict() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Whether a node has the taint of [`Self::declare_node_off`].
    pub(crate) fn has_off_taint(self, node: &str) -> bool {
        let cache = self.coordinator.view.read();
        let node = cache.get::<Node>(None, node).and_then(|node| node.spec.as_ref());
        let mut taints = node.into_iter().flat_map(|spec| spec.taints.iter().flatten());
        taints.any(|taint| taint.key == TAINT_OUT_OF_SERVICE)
    }

    /// Stops the pods of these volumes, and keeps new ones from starting. If that fails, the
    /// application continues.
    pub(crate) async fn stop_application(
        self,
        volumes: &[ClaimedVolume],
        report: &ReportStep,
    ) -> Result<Vec<VolumeHold>, RpcError> {
        let mut holds = Vec::new();
        let stop = async {
            for volume in volumes {
                self.check_application(volume).await?;
            }
            report("stopping the application".to_owned());
            for volume in volumes {
                holds.push(match &self.coordinator.operation {
                    Some(id) => {
                        VolumeHold::take_for(&self.coordinator.objects, &volume.data, id).await?
                    }
                    None => VolumeHold::take(&self.coordinator.objects, &volume.data).await?,
                });
            }
            let held = Instant::now();
            for volume in volumes {
                self.evict_pods(volume).await?;
            }
            tokio::time::sleep_until(held + HOLD_KNOWN_AFTER).await;
            Ok(())
        };
        if let Err(error) = stop.await {
            if let Err(status) = VolumeHold::release(&holds, &[]).await {
                tracing::warn!(error = status.message, "cannot end a volume's hold");
            }
            return Err(error);
        }
        Ok(holds)
    }

    /// Evicts the volume's pods until none is left. Returns whether there was one.
    pub(crate) async fn evict_pods(self, volume: &ClaimedVolume) -> Result<bool, RpcError> {
        let (started, mut had_pods) = (Instant::now(), false);
        loop {
            let mut pods = self.coordinator.pods_of(&volume.claim).await?;
            // Only its node removes the mirror of a container.
            let is_off = is_out_of_service(&self.coordinator.view.read(), &volume.node);
            pods.retain(|pod| !(is_off && is_container(pod)));
            let Some(first) = pods.first() else { return Ok(had_pods) };
            had_pods = true;
            if started.elapsed() > STOP_TIMEOUT {
                let pod = first.metadata.name.as_deref().unwrap_or_default();
                let message = format!("the pod {pod} has not stopped within 10 minutes");
                return Err(RpcError::unavailable(message));
            }
            for pod in &pods {
                if pod.metadata.deletion_timestamp.is_some() || is_container(pod) {
                    continue;
                }
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let delete =
                    DeleteOptions { uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
                // On a node that is off, the pod does not run anyway.
                let overrides_budget = is_off;
                let options = EvictOptions { delete, overrides_budget, ..EvictOptions::default() };
                match self.coordinator.objects.evict(&volume.claim.namespace, name, &options).await
                {
                    Err(status) if !status.is_not_found() && !status.is_conflict() => {
                        return Err(RpcError::from(status));
                    }
                    _ => {}
                }
            }
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        }
    }

    /// Lets the application start, with its data at the new place or, after an error, as it was.
    pub(crate) async fn end_holds(
        self,
        holds: &[VolumeHold],
        placed: Result<Vec<VolumeLocation>, RpcError>,
    ) -> Result<(), RpcError> {
        let released = VolumeHold::release(holds, placed.as_deref().unwrap_or_default()).await;
        placed.and(released.map_err(RpcError::from))
    }

    /// Replaces the data of volumes whose application is stopped.
    pub(crate) async fn replace(
        self,
        volumes: &[ClaimedVolume],
        node: &str,
        operation: &str,
    ) -> Result<Vec<VolumeLocation>, RpcError> {
        let mut locations = Vec::new();
        for volume in volumes {
            // The scheduler may have placed a pod before it knew of the hold.
            self.evict_pods(volume).await?;
            locations.push(self.place(volume, node, operation.to_owned()).await?);
        }
        Ok(locations)
    }

    /// Moves the incoming tree on a node to its final path. The tree becomes the volume's data when
    /// the hold ends with this location.
    pub(crate) async fn place(
        self,
        volume: &ClaimedVolume,
        node: &str,
        operation: String,
    ) -> Result<VolumeLocation, RpcError> {
        let (claim, volume) = (volume.claim.clone(), volume.data.volume.clone());
        let request = PlaceRequest { claim, operation, volume, replicated: false };
        let path = self.coordinator.call(node, "place", &request).await?;
        Ok(VolumeLocation { node: node.to_owned(), path })
    }
}
