//! The parts that all volume operations of a manager share: finding a claim's volume and pods, and
//! copying data between nodes while the application runs, is paused, or is stopped.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_apiserver::{ListOptions, Objects, VOLUMES_PROTOCOL};
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::volumes::claims_used_by;
use pontoon_gossip::GossipMember;
use pontoon_manager::view::View;
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::{is_kept_by_node, only_node};
pub use pontoon_operations::ReportStep;
use pontoon_tree::{CopyTotals, SourceUser};
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use crate::copy_rules::{CopyPurpose, VolumeCopy};
use crate::requests::{
    ClaimName, FinishRequest, IncomingTree, PauseRequest, RetireRequest, StoredTree, TicketRequest,
    TransferRequest, VolumeData,
};

/// While the application runs, a tree is copied repeatedly until a pass is shorter than this, with
/// a maximum number of passes. That shortens the last pass, for which the application is stopped.
const SHORT_PASS: Duration = Duration::from_secs(10);
const LIVE_PASSES_MAX: usize = 4;
/// How often an application is paused before a copy gives up.
const PAUSES_MAX: usize = 3;

/// Copies and moves volumes, on any manager.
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

/// The descriptions of copies of the data that these volumes have now. They have one name, and each
/// lists the other claims.
pub(crate) fn new_copies(volumes: &[ClaimedVolume], purpose: CopyPurpose) -> Vec<VolumeCopy> {
    let (created, id) = (Timestamp::now(), Uuid::new_v4().simple().to_string());
    let describe = |volume: &ClaimedVolume| {
        let others = volumes.iter().filter(|other| other.claim != volume.claim);
        VolumeCopy {
            name: format!("{}-{}", created.strftime("%Y%m%dT%H%M%SZ"), &id[..4]),
            namespace: volume.claim.namespace.clone(),
            claim: volume.claim.name.clone(),
            volume: Some(volume.data.volume.clone()),
            set: others.map(|other| other.claim.name.clone()).collect(),
            purpose,
            source: volume.node.clone(),
            created,
            expires: purpose.expiry(created),
            consistent: true,
            totals: CopyTotals::default(),
        }
    };
    volumes.iter().map(describe).collect()
}

/// How a copy is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyOptions {
    pub purpose: CopyPurpose,
    /// How long the application may be paused. Zero: not at all.
    pub pause: Duration,
    /// The rate limit while the application runs, in bytes per second.
    pub rate: Option<u64>,
}

/// A tree that is copied from one node to another, or on one node.
pub(crate) struct TreeTransfer<'a> {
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

/// Revokes a ticket when its pass ends, because the node keeps a directory open for it.
struct IssuedTicket<'a> {
    transfer: &'a TreeTransfer<'a>,
    ticket: String,
}

impl Drop for IssuedTicket<'_> {
    fn drop(&mut self) {
        let coordinator = self.transfer.coordinator.clone();
        let (node, ticket) = (self.transfer.source.to_owned(), std::mem::take(&mut self.ticket));
        // A paused application must not wait for this. If it fails, the ticket expires.
        tokio::spawn(async move {
            let result: Result<(), _> = coordinator.call(&node, "revoke-ticket", &ticket).await;
            if let Err(error) = result {
                tracing::debug!(node, error = error.message, "cannot revoke a ticket");
            }
        });
    }
}

impl TreeTransfer<'_> {
    /// Copies the differences. `user` is the application that uses the tree.
    pub(crate) fn run(&self, user: SourceUser) -> BoxFuture<'_, Result<CopyTotals, RpcError>> {
        Box::pin(async move {
            let (tree, reader) = (self.tree.clone(), self.target.to_owned());
            let request = TicketRequest { tree, reader, user };
            let ticket: String = self.coordinator.call(self.source, "ticket", &request).await?;
            let _issued = IssuedTicket { transfer: self, ticket: ticket.clone() };
            let is_quiesced = user.is_quiesced();
            let request = TransferRequest {
                claim: self.claim.clone(),
                incoming: self.incoming,
                operation: self.operation.to_owned(),
                volume: match &self.tree {
                    StoredTree::Volume(data) if self.incoming == IncomingTree::Replicated => {
                        Some(data.volume.clone())
                    }
                    _ => None,
                },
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
    pub(crate) async fn run_live(&self) -> Result<CopyTotals, RpcError> {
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
    pub(crate) fn check_protocol(&self) -> Result<(), RpcError> {
        if self.objects.store().protocol() >= VOLUMES_PROTOCOL {
            return Ok(());
        }
        Err(RpcError::conflict(
            "volume commands are not available yet; upgrade any older managers, wait an hour, and \
             try again",
        ))
    }

    /// The volume of a claim.
    pub(crate) fn find<'a>(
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
                false => RpcError::from(status),
            })?;
            let volume =
                found.spec.and_then(|spec| spec.volume_name).filter(|name| !name.is_empty());
            let volume = volume.ok_or_else(|| {
                RpcError::conflict(format!(
                    "the claim {claim} has no volume yet: the volume is created when a pod first \
                     uses the claim"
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

    /// Copies volumes of one node to another, as new copies of the same moment. Returns the first.
    pub(crate) async fn copy(
        &self,
        volumes: &[ClaimedVolume],
        target: &str,
        options: CopyOptions,
        report: &ReportStep,
    ) -> Result<VolumeCopy, RpcError> {
        let operation = new_operation();
        let transfers = volumes.iter().map(|volume| TreeTransfer {
            coordinator: self,
            claim: &volume.claim,
            tree: StoredTree::Volume(volume.data.clone()),
            source: &volume.node,
            target,
            incoming: IncomingTree::Copy,
            operation: &operation,
            rate: options.rate,
            report,
        });
        let transfers: Vec<TreeTransfer<'_>> = transfers.collect();
        let mut copies = if options.pause.is_zero() {
            let mut copies = new_copies(volumes, options.purpose);
            for (copy, transfer) in copies.iter_mut().zip(&transfers) {
                (copy.totals, copy.consistent) = (transfer.run_live().await?, false);
            }
            copies
        } else {
            self.copy_paused(volumes, &transfers, options).await?
        };
        self.check_unmoved(volumes).await?;
        for copy in &copies {
            let request = FinishRequest { operation: operation.clone(), copy: copy.clone() };
            self.call::<_, ()>(target, "finish", &request).await?;
        }
        Ok(copies.swap_remove(0))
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

    /// Ends a pause on a node. Returns whether it has held until now.
    ///
    /// # Errors
    /// When the node does not respond.
    pub async fn resume(&self, node: &str, pause: &str) -> Result<bool, RpcError> {
        self.call(node, "resume", &pause).await
    }

    /// Copies volumes. Their pods are paused during the last pass, so that the copies are
    /// consistent, each in itself and with the others.
    pub(crate) async fn copy_paused(
        &self,
        volumes: &[ClaimedVolume],
        transfers: &[TreeTransfer<'_>],
        options: CopyOptions,
    ) -> Result<Vec<VolumeCopy>, RpcError> {
        let (first, others) = volumes.split_first().expect("a set has a volume");
        let others = others.iter().map(|volume| volume.data.clone()).collect();
        let seconds = options.pause.as_secs();
        let request = PauseRequest { data: first.data.clone(), others, seconds };
        for _ in 0..PAUSES_MAX {
            for transfer in transfers {
                transfer.run_live().await?;
            }
            let pause: String = self.call(&first.node, "pause", &request).await?;
            let copies = new_copies(volumes, options.purpose);
            let passes = transfers.iter().map(|transfer| transfer.run(SourceUser::Paused));
            let copied = join_all(passes).await;
            // Otherwise the pause was too short. What was copied helps the next attempt.
            if self.resume(&first.node, &pause).await? {
                let with_totals = copies
                    .into_iter()
                    .zip(copied)
                    .map(|(copy, totals)| totals.map(|totals| VolumeCopy { totals, ..copy }));
                return with_totals.collect();
            }
        }
        Err(RpcError::conflict(format!(
            "{} is changing too fast to be copied during a pause of {seconds} s; allow a longer \
             pause",
            first.claim
        )))
    }

    /// Turns former data of volumes into copies. That of a replicated one stays in its images.
    pub(crate) async fn retire(
        &self,
        formers: &[ClaimedVolume],
    ) -> Result<Vec<VolumeCopy>, RpcError> {
        let formers = Vec::from_iter(formers.iter().filter(|it| !it.data.is_replicated()).cloned());
        let copies = new_copies(&formers, CopyPurpose::Former);
        for (former, copy) in formers.iter().zip(&copies) {
            let request = RetireRequest { data: former.data.clone(), copy: copy.clone() };
            self.call::<_, ()>(&former.node, "retire", &request).await?;
        }
        Ok(copies)
    }
}

/// The id of a new operation. Nodes refuse to finish a tree that another operation has changed
/// meanwhile.
pub(crate) fn new_operation() -> String {
    Uuid::new_v4().simple().to_string()
}
