//! Copies volumes into the claims of another application, on their own node. Those claims get their
//! volumes first, so data in place always has a PersistentVolume whose deletion removes it.

use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::names::ANNOTATION_SELECTED_NODE;
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_model::volumes::{requested_size, volume_name};
use pontoon_units::format_size;
use serde_json::json;
use tokio::time::Instant;

use crate::coordinator::{
    ClaimedVolume, CopyOptions, ReportStep, TreeTransfer, VolumeCoordinator, new_operation,
};
use crate::copy_rules::CopyPurpose;
use crate::directories::PARTIAL_VOLUME;
use crate::migration::Measurement;
use crate::requests::{ClaimName, IncomingTree, StoredTree};

/// How long a claim may take to get its volume, and how often that is checked.
const BINDING_TIMEOUT: Duration = Duration::from_secs(30);
const BINDING_INTERVAL: Duration = Duration::from_millis(100);

/// A volume whose data another claim is to get.
#[derive(Clone, Debug)]
pub struct Original {
    volume: ClaimedVolume,
    pub bytes: u64,
    /// The free bytes that copies may use on its node.
    free_bytes: u64,
}

impl Original {
    #[must_use]
    pub fn node(&self) -> &str {
        &self.volume.node
    }
}

impl VolumeCoordinator {
    /// Finds and measures the volume of a claim.
    pub async fn original(&self, claim: &ClaimName) -> Result<Original, RpcError> {
        let volume = self.find(claim).await?;
        if let Some(why) = self.why_no_copy(&volume.node) {
            return Err(RpcError::conflict(why));
        }

        let Measurement { bytes, free_bytes, .. } =
            self.call(&volume.node, "measure", &vec![volume.data.clone()]).await?;
        Ok(Original { volume, bytes, free_bytes })
    }

    /// Gives each claim the data of its original, and erases what the claim had. The originals are
    /// on one node, and are copied in one pause.
    pub async fn duplicate(
        &self,
        pairs: &[(Original, ClaimName)],
        pause: Duration,
        report: &ReportStep,
    ) -> Result<(), RpcError> {
        let Some((first, _)) = pairs.first() else { return Ok(()) };
        let node = first.node();
        check_room(first, pairs.iter().map(|(original, _)| original.bytes).sum())?;
        let mut targets = Vec::new();
        for (_, claim) in pairs {
            targets.push(self.provision_on(claim, node).await?);
        }

        let operation = new_operation();
        let originals = Vec::from_iter(pairs.iter().map(|(original, _)| original.volume.clone()));
        let transfers = Vec::from_iter(pairs.iter().map(|(original, claim)| TreeTransfer {
            coordinator: self,
            claim,
            tree: StoredTree::Volume(original.volume.data.clone()),
            source: node,
            target: node,
            incoming: IncomingTree::Volume,
            operation: &operation,
            rate: None,
            report,
        }));
        let options = CopyOptions { purpose: CopyPurpose::Backup, pause, rate: None };
        self.copy_paused(&originals, &transfers, options).await?;
        self.check_unmoved(&originals).await?;

        let holds = self.stop_application(&targets, &drop).await?;
        let placed = self.replace(&targets, node, &operation).await;
        self.end_holds(&holds, placed).await?;
        for former in self.retire_now(&targets).await {
            self.remove_copy(&ClaimName::of(&former), node, &former.name).await?;
        }
        Ok(())
    }

    /// Lets a claim get its volume on this node, although no pod uses it.
    async fn provision_on(&self, name: &ClaimName, node: &str) -> Result<ClaimedVolume, RpcError> {
        let annotations = json!({ANNOTATION_SELECTED_NODE: node});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let (claims, namespace) = (PERSISTENT_VOLUME_CLAIMS, Some(name.namespace.as_str()));
        let (part, options) = (WrittenPart::None, WriteOptions::default());
        self.objects.patch(claims, namespace, &name.name, &patch, part, &options).await?;

        let deadline = Instant::now() + BINDING_TIMEOUT;
        loop {
            let claim: PersistentVolumeClaim = self.objects.get_as(namespace, &name.name).await?;
            if volume_name(&claim).is_some() {
                return self.find(name).await;
            }
            if Instant::now() > deadline {
                let size = format_size(requested_size(&claim).unsigned_abs());
                return Err(RpcError::conflict(format!(
                    "timed out waiting for node {node} to create a {size} volume for {name}; see \
                     `pontoon problems`"
                )));
            }
            tokio::time::sleep(BINDING_INTERVAL).await;
        }
    }

    /// Removes the copies of a claim's present volume, and an unfinished duplicate for the claim.
    /// What a node that is down has of those expires later.
    pub async fn remove_copies(&self, claim: &ClaimName) {
        let Ok(ClaimedVolume { data, node, .. }) = self.find(claim).await else { return };
        let copies = self.all_copies().await.into_iter();
        let own = copies.filter(|(_, copy)| copy.volume.as_ref() == Some(&data.volume));
        let mut names = Vec::from_iter(own.map(|(node, copy)| (node, copy.name)));
        if self.live_nodes().contains(&node) {
            names.push((node, PARTIAL_VOLUME.to_owned()));
        }

        for (node, name) in names {
            if let Err(error) = self.remove_copy(claim, &node, &name).await {
                tracing::warn!(%claim, error = error.message, "a copy stays until it expires");
            }
        }
    }
}

/// As much as the duplicates take stays free for the originals. The room of deleted volumes does
/// not count: no undo is given up for a duplicate.
fn check_room(original: &Original, bytes: u64) -> Result<(), RpcError> {
    let needed = bytes.saturating_mul(2);
    if needed < original.free_bytes {
        return Ok(());
    }
    let [needed, free] = [needed, original.free_bytes].map(format_size);
    Err(RpcError::conflict(format!(
        "node {} needs {needed} of free disk space (twice the size of the data), but has {free}",
        original.node()
    )))
}
