//! Stops the application of a volume while its data is replaced or moved. Its controller creates
//! the pods again, and they wait for a node until the volume is not held any more.

mod switch;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_apiserver::{DeleteOptions, EvictOptions};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::docker_volumes::is_container;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use tokio::time::Instant;

pub(crate) use self::switch::{FormerData, NewData};
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator};
use crate::hold::{VolumeHold, VolumeLocation};
use crate::lost_nodes::LostNodes;
use crate::standbys::check_has_no_standby;

/// How long an application may take to stop, and how often that is checked.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
pub(crate) const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// When the scheduler certainly knows of a new hold.
pub(crate) const HOLD_KNOWN_AFTER: Duration = Duration::from_secs(1);

/// Stops a volume's pods, switches the volume to new data, and lets the pods start again.
#[derive(Clone, Copy)]
pub(crate) struct Cutover<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Cutover<'a> {
    pub(crate) fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Fails if the application could not be stopped, or would not start again.
    pub(crate) async fn check_application(self, volume: &ClaimedVolume) -> Result<(), RpcError> {
        let ClaimedVolume { claim, node, .. } = volume;
        check_has_no_standby(self.coordinator, volume)?;
        // Its pods may be deleted by now, and still run there.
        LostNodes::new(self.coordinator).check_stopped(node, &claim.to_string())?;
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

    /// Whether a node has the taint of [`LostNodes::declare_off`].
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
                holds.push(VolumeHold::take(self.coordinator, &volume.data).await?);
            }
            let held = Instant::now();
            for volume in volumes {
                self.evict_pods(volume).await?;
            }
            tokio::time::sleep_until(held + HOLD_KNOWN_AFTER).await;
            // The scheduler may have placed a pod before it knew of the hold.
            for volume in volumes {
                self.evict_pods(volume).await?;
            }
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
            let is_off = LostNodes::new(self.coordinator).is_off(&volume.node);
            pods.retain(|pod| !(is_off && is_container(pod)));
            let Some(first) = pods.first() else { return Ok(had_pods) };
            had_pods = true;
            if started.elapsed() > STOP_TIMEOUT {
                let pod = first.metadata.name.as_deref().unwrap_or_default();
                let message = format!("the pod {pod} has not stopped within 10 minutes");
                return Err(RpcError::unavailable(message));
            }
            for pod in pods.iter().filter(|pod| !is_container(pod)) {
                // On a node that is off, the pod does not run anyway.
                self.evict(pod, is_off).await?;
            }
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        }
    }

    /// Asks a pod to stop, unless it is stopping already.
    pub(crate) async fn evict(self, pod: &Pod, overrides_budget: bool) -> Result<(), RpcError> {
        let metadata = &pod.metadata;
        if metadata.deletion_timestamp.is_some() {
            return Ok(());
        }

        let [namespace, name] =
            [&metadata.namespace, &metadata.name].map(|text| text.as_deref().unwrap_or_default());
        let delete = DeleteOptions { uid: metadata.uid.clone(), ..DeleteOptions::default() };
        let options = EvictOptions { delete, overrides_budget, ..EvictOptions::default() };
        match self.coordinator.objects.evict(namespace, name, &options).await {
            Err(status) if !status.is_not_found() && !status.is_conflict() => Err(status.into()),
            _ => Ok(()),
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
}
