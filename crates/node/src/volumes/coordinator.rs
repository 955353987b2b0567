//! The parts that all volume operations of a manager share: finding a claim's volume and pods, and
//! copying data between nodes while the application runs, is paused, or is stopped.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::tls::Tls;
use pontoon_copy::{CopyPurpose, CopyTotals, SourceUser, VolumeCopy};
use pontoon_gossip::GossipMember;
use pontoon_manager::view::View;
use pontoon_model::volumes::{claim_names, is_provisioned_here, only_node};
use pontoon_objects::{ListOptions, Objects, VOLUMES_PROTOCOL};
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::requests::{
    ClaimName, FinishRequest, IncomingTree, PauseRequest, RetireRequest, StoredTree, TicketRequest,
    TransferRequest, VolumeData,
};
use crate::kube_api::rpc_error;

/// While the application runs, a tree is copied repeatedly until a pass is shorter than this, with
/// a maximum number of passes. That shortens the last pass, for which the application is stopped.
const SHORT_PASS: Duration = Duration::from_secs(10);
const LIVE_PASSES_MAX: usize = 4;
/// How often an application is paused before a copy gives up.
const PAUSES_MAX: usize = 3;

/// Says what an operation is doing.
pub(crate) type ReportStep = dyn Fn(String) + Send + Sync;

/// Copies and moves volumes, on any manager.
#[derive(Clone)]
pub(crate) struct VolumeCoordinator {
    pub objects: Objects,
    pub view: Arc<View>,
    pub records: ClusterRecords,
    pub tls: Tls,
    /// All nodes, as gossip sees them.
    pub gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
}

/// A claim with its volume, which is a directory on one node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ClaimedVolume {
    pub claim: ClaimName,
    pub data: VolumeData,
    pub node: String,
}

/// Where the data of a volume is: its node and its directory. `None` if this cluster does not keep
/// it on a node.
pub(super) fn location(volume: &PersistentVolume) -> Option<(&str, VolumeData)> {
    let node = only_node(volume).filter(|_| is_provisioned_here(volume))?;
    let path = Path::new(&volume.spec.as_ref()?.local.as_ref()?.path);
    let directory = path.file_name()?.to_str()?.to_owned();
    Some((node, VolumeData { volume: volume.metadata.name.clone()?, directory }))
}

impl ClaimedVolume {
    /// The description of a copy of the data that the volume has now.
    pub(super) fn new_copy(&self, purpose: CopyPurpose) -> VolumeCopy {
        let (created, id) = (Timestamp::now(), Uuid::new_v4().simple().to_string());
        VolumeCopy {
            name: format!("{}-{}", created.strftime("%Y%m%dT%H%M%SZ"), &id[..4]),
            namespace: self.claim.namespace.clone(),
            claim: self.claim.name.clone(),
            volume: Some(self.data.volume.clone()),
            purpose,
            source: self.node.clone(),
            created,
            expires: purpose.expiry(created),
            consistent: true,
            totals: CopyTotals::default(),
        }
    }
}

/// How a copy is made.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyOptions {
    pub purpose: CopyPurpose,
    /// How long the application may be paused. Zero: not at all.
    pub pause: Duration,
    /// The rate limit while the application runs, in bytes per second.
    pub rate: Option<u64>,
}

/// A tree that is copied from one node to another, or on one node.
pub(super) struct TreeTransfer<'a> {
    pub coordinator: &'a VolumeCoordinator,
    pub claim: &'a ClaimName,
    pub tree: StoredTree,
    /// The node that has the tree.
    pub source: &'a str,
    pub target: &'a str,
    pub incoming: IncomingTree,
    /// The id of the operation, see [`new_operation`].
    pub operation: &'a str,
    pub rate: Option<u64>,
    pub report: &'a ReportStep,
}

impl TreeTransfer<'_> {
    /// Copies the differences. `user` is the application that uses the tree.
    pub(super) fn run(&self, user: SourceUser) -> BoxFuture<'_, Result<CopyTotals, RpcError>> {
        Box::pin(async move {
            let (tree, reader) = (self.tree.clone(), self.target.to_owned());
            let request = TicketRequest { tree, reader, user };
            let ticket = self.coordinator.call(self.source, "ticket", &request).await?;
            let is_quiesced = user.is_quiesced();
            let request = TransferRequest {
                claim: self.claim.clone(),
                incoming: self.incoming,
                operation: self.operation.to_owned(),
                source: self.source.to_owned(),
                ticket,
                is_quiesced,
                // Do not limit the rate while an application is stopped.
                rate: self.rate.filter(|_| !is_quiesced),
            };
            self.coordinator.transfer(self.target, &request, self.report).await
        })
    }

    /// Copies the tree while an application writes to it, until few differences are left for the
    /// last pass.
    pub(super) async fn run_live(&self) -> Result<CopyTotals, RpcError> {
        (self.report)("copying the data while the application runs".to_owned());
        let mut totals = CopyTotals::default();
        for _ in 0..LIVE_PASSES_MAX {
            let started = Instant::now();
            totals = self.run(SourceUser::Running).await?;
            if started.elapsed() < SHORT_PASS {
                break;
            }
        }
        Ok(totals)
    }
}

impl VolumeCoordinator {
    /// Fails while managers of the previous version could become the leader: they would not end the
    /// hold of a manager that fails.
    pub(super) fn check_protocol(&self) -> Result<(), RpcError> {
        if self.objects.store().protocol() >= VOLUMES_PROTOCOL {
            return Ok(());
        }
        Err(RpcError::conflict(
            "volumes are served once all managers have run a version that supports them for an hour",
        ))
    }

    /// The volume of a claim.
    pub(super) fn find<'a>(
        &'a self,
        claim: &'a ClaimName,
    ) -> BoxFuture<'a, Result<ClaimedVolume, RpcError>> {
        Box::pin(async move {
            self.check_protocol()?;
            let namespace = Some(claim.namespace.as_str());
            let found = self.objects.get_as::<PersistentVolumeClaim>(namespace, &claim.name).await;
            let found = found.map_err(|status| match status.is_not_found() {
                true => RpcError::not_found(format!(
                    "claim {:?} not found; see `pontoon volume ls -A`",
                    claim.name
                )),
                false => rpc_error(status),
            })?;
            let volume =
                found.spec.and_then(|spec| spec.volume_name).filter(|name| !name.is_empty());
            let volume = volume.ok_or_else(|| {
                RpcError::conflict(format!(
                    "the claim {claim} has no volume yet: it gets one with the first pod that uses it"
                ))
            })?;
            let found = self.objects.get_as::<PersistentVolume>(None, &volume).await;
            let found = found.map_err(rpc_error)?;
            let (node, data) = location(&found).ok_or_else(|| {
                RpcError::conflict(format!(
                    "the volume {volume} of {claim} is not of the provisioner pontoon.io/local, so its data is not on the nodes"
                ))
            })?;
            Ok(ClaimedVolume { claim: claim.clone(), data, node: node.to_owned() })
        })
    }

    /// The pods that use a claim and are bound to a node, except those that have ended.
    pub(super) async fn pods_of(&self, claim: &ClaimName) -> Result<Vec<Pod>, RpcError> {
        let (namespace, options) = (Some(claim.namespace.as_str()), ListOptions::default());
        let pods = self.objects.list_as::<Pod>(namespace, &options).await;
        let mut pods = pods.map_err(rpc_error)?;
        pods.retain(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
            claim_names(pod).any(|name| name == claim.name)
                && node.is_some_and(|node| !node.is_empty())
                && !matches!(phase, Some("Succeeded" | "Failed"))
        });
        Ok(pods)
    }

    /// Copies a volume to a node, as a new copy there.
    pub(super) async fn copy(
        &self,
        volume: &ClaimedVolume,
        target: &str,
        options: CopyOptions,
        report: &ReportStep,
    ) -> Result<VolumeCopy, RpcError> {
        let operation = new_operation();
        let transfer = TreeTransfer {
            coordinator: self,
            claim: &volume.claim,
            tree: StoredTree::Volume(volume.data.clone()),
            source: &volume.node,
            target,
            incoming: IncomingTree::Copy,
            operation: &operation,
            rate: options.rate,
            report,
        };
        let copy = match options.pause.is_zero() {
            true => {
                let copy = volume.new_copy(options.purpose);
                VolumeCopy { totals: transfer.run_live().await?, consistent: false, ..copy }
            }
            false => self.copy_paused(volume, &transfer, options).await?,
        };
        if self.find(&volume.claim).await? != *volume {
            let message = format!("the volume of {} was moved or restored meanwhile", volume.claim);
            return Err(RpcError::conflict(message));
        }
        let request = FinishRequest { operation, copy: copy.clone() };
        self.call::<_, ()>(target, "finish", &request).await?;
        Ok(copy)
    }

    /// Copies a volume. The pods are paused during the last pass, so that the copy is consistent.
    async fn copy_paused(
        &self,
        volume: &ClaimedVolume,
        transfer: &TreeTransfer<'_>,
        options: CopyOptions,
    ) -> Result<VolumeCopy, RpcError> {
        let seconds = options.pause.as_secs();
        for _ in 0..PAUSES_MAX {
            transfer.run_live().await?;
            let request = PauseRequest { data: volume.data.clone(), seconds };
            let pause: String = self.call(&volume.node, "pause", &request).await?;
            let copy = volume.new_copy(options.purpose);
            let copied = transfer.run(SourceUser::Paused).await;
            // Otherwise the pause was too short. What was copied helps the next attempt.
            if self.call(&volume.node, "resume", &pause).await? {
                return Ok(VolumeCopy { totals: copied?, ..copy });
            }
        }
        Err(RpcError::conflict(format!(
            "{} changes faster than it can be copied while its pods are paused for {seconds} s; allow a longer pause",
            volume.claim
        )))
    }

    /// Turns former data of a volume into a copy.
    pub(super) async fn retire(&self, former: &ClaimedVolume) -> Result<(), RpcError> {
        let copy = former.new_copy(CopyPurpose::Former);
        let request = RetireRequest { data: former.data.clone(), copy };
        self.call(&former.node, "retire", &request).await
    }
}

/// The id of a new operation. Nodes refuse to finish a tree that another operation has changed
/// meanwhile.
pub(super) fn new_operation() -> String {
    Uuid::new_v4().simple().to_string()
}
