//! Takes, finds and deletes the snapshots of volumes that nodes keep.

// Local volumes are copied as directory trees, because that needs no storage system or kernel
// module, and ext4 has no snapshots. The wire format is our own, to preserve hard links, holes and
// extended attributes in bounded memory. All of a pod's volumes are copied in one pause and
// restored in one transaction, so a database never starts with data and log from different moments.
// The store doesn't record which snapshots exist. The leader asks the nodes, so the answer is right
// after a disk replacement or a restore. An unneeded snapshot expires a week after that is noticed,
// whatever its age, because the claim may have been deleted by mistake.

pub(crate) mod choice;
mod daily;
pub(crate) mod health;
pub(crate) mod manual;
pub(crate) mod rules;
pub(crate) mod schedules;

use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use pontoon_admin_types::data::variant_name;
use pontoon_admin_types::data::volumes::{FileTotals, VolumeSnapshot};
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_data_wire::requests::{
    FinishRequest, IncomingTree, PARTIAL_VOLUME, PauseRequest, RemoveRequest, RetireRequest,
    StoredTree,
};
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};
use pontoon_operations::ReportStep;
use pontoon_tree::{CopyTotals, SourceUser};
use uuid::Uuid;

use crate::coordinator::{ClaimedVolume, VolumeCoordinator, new_operation};
use crate::transfer::TreeTransfer;

/// How often an application is paused before a copy gives up.
const PAUSES_MAX: usize = 3;

/// How a copy is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyOptions {
    pub purpose: CopyPurpose,
    /// How long the application may be paused. Zero: not at all.
    pub pause: Duration,
    /// The rate limit while the application runs, in bytes per second.
    pub rate: Option<u64>,
    /// See [`VolumeCopy::is_automatic`].
    pub is_automatic: bool,
}

/// Takes, finds and deletes snapshots.
#[derive(Clone, Copy)]
pub struct Snapshots<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> Snapshots<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Copies volumes of one node to another, as new copies of the same moment. Returns the first.
    pub(crate) async fn copy(
        self,
        volumes: &[ClaimedVolume],
        target: &str,
        options: CopyOptions,
        report: &ReportStep,
    ) -> Result<VolumeCopy, RpcError> {
        let operation = new_operation();
        let transfers = volumes.iter().map(|volume| TreeTransfer {
            coordinator: self.coordinator,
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
        self.coordinator.check_unmoved(volumes).await?;
        for copy in &mut copies {
            copy.is_automatic = options.is_automatic;
            let request = FinishRequest { operation: operation.clone(), copy: copy.clone() };
            self.coordinator.call::<_, ()>(target, "finish", &request).await?;
        }
        Ok(copies.swap_remove(0))
    }

    /// Copies volumes. Their pods are paused during the last pass, so that the copies are
    /// consistent, each in itself and with the others.
    pub(crate) async fn copy_paused(
        self,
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
            let pause: String = self.coordinator.call(&first.node, "pause", &request).await?;
            let copies = new_copies(volumes, options.purpose);
            let passes = transfers.iter().map(|transfer| transfer.run(SourceUser::Paused));
            let copied = join_all(passes).await;
            // Otherwise the pause was too short. What was copied helps the next attempt.
            if self.coordinator.resume(&first.node, &pause).await? {
                let with_totals = copies
                    .into_iter()
                    .zip(copied)
                    .map(|(copy, totals)| totals.map(|totals| VolumeCopy { totals, ..copy }));
                return with_totals.collect();
            }
        }
        let message = format!(
            "{} is changing too fast to be copied during a pause of {seconds} s; allow a longer \
             pause",
            first.claim
        );
        Err(RpcError::conflict(message).with_reason(RpcReason::PauseTooShort))
    }

    /// Turns former data of volumes into copies. That of a replicated one stays in its images.
    pub(crate) async fn retire(
        self,
        formers: &[ClaimedVolume],
        is_moved: bool,
    ) -> Result<Vec<VolumeCopy>, RpcError> {
        let formers = Vec::from_iter(formers.iter().filter(|it| !it.data.is_replicated()).cloned());
        let copies = new_copies(&formers, CopyPurpose::Former).into_iter();
        let copies = Vec::from_iter(copies.map(|copy| VolumeCopy { is_moved, ..copy }));
        for (former, copy) in formers.iter().zip(&copies) {
            let request = RetireRequest { data: former.data.clone(), copy: copy.clone() };
            self.coordinator.call::<_, ()>(&former.node, "retire", &request).await?;
        }
        Ok(copies)
    }

    /// Makes the data that volumes had until now copies, and returns those. If their node is off,
    /// the leader does that later.
    pub(crate) async fn retire_now(
        self,
        formers: &[ClaimedVolume],
        is_moved: bool,
    ) -> Vec<VolumeCopy> {
        if !formers.iter().all(|former| self.coordinator.live_nodes().contains(&former.node)) {
            return Vec::new();
        }
        self.retire(formers, is_moved).await.unwrap_or_else(|error| {
            tracing::info!(error = error.message, "the former data of a volume is not a copy yet");
            Vec::new()
        })
    }

    /// The copies on all nodes that answer, each after its node.
    pub async fn all_copies(self) -> Vec<(String, VolumeCopy)> {
        let mut all = Vec::new();
        for (node, stored) in self.coordinator.stored_volumes().await {
            all.extend(stored.copies.into_iter().map(|copy| (node.clone(), copy)));
        }
        all
    }

    /// Deletes a copy.
    pub async fn remove_copy(
        self,
        claim: &ClaimName,
        node: &str,
        copy: &str,
    ) -> Result<(), RpcError> {
        let request = RemoveRequest { claim: claim.clone(), copy: copy.to_owned() };
        self.coordinator.call(node, "remove", &request).await
    }

    /// Removes the copies of a claim's present volume, and an unfinished duplicate for the claim.
    /// What a node that is down has of those expires later.
    pub async fn remove_copies(self, claim: &ClaimName) {
        let Ok(ClaimedVolume { data, node, .. }) = self.coordinator.find(claim).await else {
            return;
        };
        let copies = self.all_copies().await.into_iter();
        let own = copies.filter(|(_, copy)| copy.volume.as_ref() == Some(&data.volume));
        let mut names = Vec::from_iter(own.map(|(node, copy)| (node, copy.name)));
        if self.coordinator.live_nodes().contains(&node) {
            names.push((node, PARTIAL_VOLUME.to_owned()));
        }

        for (node, name) in names {
            if let Err(error) = self.remove_copy(claim, &node, &name).await {
                tracing::warn!(%claim, error = error.message, "a copy stays until it expires");
            }
        }
    }

    /// Why a snapshot can't be taken on this node now.
    pub(crate) fn why_no_copy(self, node: &str) -> Option<String> {
        let is_alive = self.coordinator.live_nodes().iter().any(|live| live == node);
        (!is_alive).then(|| format!("its node {node} does not respond"))
    }
}

/// The descriptions of copies of the data that these volumes have now. They have one name, and each
/// lists the other claims.
fn new_copies(volumes: &[ClaimedVolume], purpose: CopyPurpose) -> Vec<VolumeCopy> {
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
            is_moved: false,
            is_automatic: false,
            source: volume.node.clone(),
            created,
            expires: purpose.expiry(created),
            consistent: true,
            totals: CopyTotals::default(),
        }
    };
    volumes.iter().map(describe).collect()
}

pub(crate) fn describe_copy(copy: VolumeCopy, node: String) -> VolumeSnapshot {
    VolumeSnapshot {
        name: copy.name,
        node,
        namespace: copy.namespace,
        claim: copy.claim,
        volume: copy.volume,
        set: copy.set,
        purpose: variant_name(copy.purpose),
        source: copy.source,
        created: copy.created,
        expires: copy.expires,
        consistent: copy.consistent,
        totals: describe_totals(copy.totals),
        warning: None,
    }
}

pub(crate) fn describe_totals(
    CopyTotals { files, bytes, has_hard_links }: CopyTotals,
) -> FileTotals {
    FileTotals { files, bytes, has_hard_links }
}
