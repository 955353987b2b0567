//! What all volume operations of a manager share: finding a claim's volume and pods, and sending
//! requests to nodes.

pub(crate) mod named;
pub(crate) mod nodes;

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::claims_used_by;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::VolumeData;
use pontoon_gossip::GossipMember;
use pontoon_manager::view::View;
use pontoon_model::pod_state::PodExt;
use pontoon_model::replicated::Replication;
use pontoon_model::volumes::{is_kept_by_node, only_node, volume_name};
pub use pontoon_operations::ReportStep;
use tokio::sync::watch;
use uuid::Uuid;

use crate::locks::LockedVolume;

/// Finds volumes and sends requests to their nodes, on any manager.
#[derive(Clone)]
pub struct VolumeCoordinator {
    pub objects: Objects,
    pub view: Arc<View>,
    pub records: ClusterRecords,
    pub dialer: NodeDialer,
    /// All nodes, as gossip sees them.
    pub gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
    /// The ID of the stored operation for which it holds volumes, if any.
    pub operation: Option<String>,
}

/// A claim with its volume, which is a directory on one node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClaimedVolume {
    pub claim: ClaimName,
    pub data: VolumeData,
    pub node: String,
}

/// Where the data of a volume is: its node and its directory. `None` if this cluster does not keep
/// it on a node.
pub(crate) fn location(volume: &PersistentVolume) -> Option<(&str, VolumeData)> {
    let node = only_node(volume).filter(|_| is_kept_by_node(volume))?;
    let path = Path::new(&volume.spec.as_ref()?.local.as_ref()?.path);
    let directory = path.file_name()?.to_str()?.to_owned();
    Some((node, VolumeData { volume: volume.metadata.name.clone()?, directory }))
}

impl VolumeCoordinator {
    /// The volume of a claim.
    pub(crate) fn find<'a>(
        &'a self,
        claim: &'a ClaimName,
    ) -> BoxFuture<'a, Result<ClaimedVolume, RpcError>> {
        Box::pin(async move {
            let namespace = Some(claim.namespace.as_str());
            let found = self.objects.get_as::<PersistentVolumeClaim>(namespace, &claim.name).await;
            let found = found.map_err(|status| match status.is_not_found() {
                true => RpcError::not_found(format!(
                    "volume {:?} not found; see `pontoon volume ls -A`",
                    claim.name
                )),
                false => RpcError::from(status),
            })?;
            let volume =
                found.spec.and_then(|spec| spec.volume_name).filter(|name| !name.is_empty());
            let volume = volume.ok_or_else(|| {
                RpcError::conflict(format!(
                    "{claim} has no data yet: the volume is created when a pod first uses it"
                ))
            })?;
            let found = self.objects.get_as::<PersistentVolume>(None, &volume).await;
            let found = found?;
            let (node, data) = location(&found).ok_or_else(|| {
                RpcError::conflict(format!(
                    "the volume {volume} of {claim} is not stored on the nodes, because it doesn't \
                     use the provisioner pontoon.io/local"
                ))
            })?;
            Ok(ClaimedVolume { claim: claim.clone(), data, node: node.to_owned() })
        })
    }

    /// The node that has a claim's volume.
    ///
    /// # Errors
    /// When the claim has no volume on a node.
    pub async fn node_of(&self, claim: &ClaimName) -> Result<String, RpcError> {
        Ok(self.find(claim).await?.node)
    }

    /// The pods that use a claim and are bound to a node, except those that have ended.
    pub(crate) async fn pods_of(&self, claim: &ClaimName) -> Result<Vec<Pod>, RpcError> {
        let (namespace, options) = (Some(claim.namespace.as_str()), ListOptions::default());
        let pods = self.objects.list_as::<Pod>(namespace, &options).await;
        let mut pods = pods?;
        let cache = self.view.read();
        pods.retain(|pod| {
            pod.node_name().is_some()
                && !pod.is_finished()
                && claims_used_by(&cache, pod).contains(&claim.name)
        });
        Ok(pods)
    }

    pub(crate) async fn check_unmoved(&self, volumes: &[ClaimedVolume]) -> Result<(), RpcError> {
        for volume in volumes {
            if self.find(&volume.claim).await? != *volume {
                let claim = &volume.claim;
                let message = format!(
                    "the volume of {claim} was moved or restored while this command was running"
                );
                return Err(RpcError::conflict(message));
            }
        }
        Ok(())
    }

    /// Whether a claim exists and has a volume.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn has_volume(&self, claim: &ClaimName) -> Result<bool, RpcError> {
        Ok(self.claim(claim).await?.is_some_and(|found| volume_name(&found).is_some()))
    }

    pub(crate) async fn claim(
        &self,
        claim: &ClaimName,
    ) -> Result<Option<PersistentVolumeClaim>, RpcError> {
        match self.objects.get_as(Some(&claim.namespace), &claim.name).await {
            Err(status) if status.is_not_found() => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    pub(crate) fn replication_of(&self, volume: &ClaimedVolume) -> Option<Replication> {
        Replication::of(self.view.read().get::<PersistentVolume>(None, &volume.data.volume)?)
    }

    /// Whether no current copy of a replicated volume responds. Only the leader's view knows which
    /// nodes are lost.
    pub(crate) fn is_unusable(&self, volume: &ClaimedVolume, with_recovery: bool) -> bool {
        let Some(mut replication) = self.replication_of(volume) else { return false };
        replication.recovery = replication.recovery.take().filter(|_| with_recovery);

        let live = self.live_nodes();
        let trouble = replication.trouble("", |node| !live.iter().any(|live| live == node));
        trouble.is_some_and(|trouble| trouble.is_unusable)
    }

    /// What a lock calls the volumes of these claims.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn lockable(&self, claims: &[ClaimName]) -> Result<Vec<LockedVolume>, RpcError> {
        let mut volumes = Vec::new();
        for claim in claims {
            volumes.push(match self.claim(claim).await? {
                Some(found) => LockedVolume::of_claim(&found),
                None => LockedVolume::named(&claim.namespace, &claim.name),
            });
        }
        Ok(volumes)
    }
}

/// The id of a new operation. Nodes refuse to finish a tree that another operation has changed
/// meanwhile.
pub(crate) fn new_operation() -> String {
    Uuid::new_v4().simple().to_string()
}
