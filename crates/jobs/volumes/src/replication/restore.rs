//! What the restore of a replicated volume adds: its data cannot be renamed, neither into its copies
//! nor out of them.

use std::slice::from_ref;
use std::time::Duration;

use pontoon_data_wire::{ClaimName, CopyPurpose};

use super::{FormerData, ReplicatedVolumes};
use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator};
use crate::snapshots::{CopyOptions, Snapshots};

/// The pods are stopped, so the pause only notices one that starts nevertheless.
const PAUSE: Duration = Duration::from_secs(20);

impl ReplicatedVolumes<'_> {
    /// Copies the data that a restore is about to replace, so that the restore can be undone.
    /// Returns why that has failed, which does not stop a restore: the images are kept, too.
    pub(crate) async fn copy_replicated(
        self,
        volumes: &[ClaimedVolume],
        report: &ReportStep,
    ) -> Option<String> {
        let options = CopyOptions { purpose: CopyPurpose::Former, pause: PAUSE, rate: None };
        let mut warning = None;
        for volume in volumes.iter().filter(|it| it.data.is_replicated()) {
            let why = match self.is_unusable(volume, true) {
                true => Some("no current copy is available".to_owned()),
                false => {
                    let copied = Snapshots::new(self.coordinator)
                        .copy(from_ref(volume), &volume.node, options, report)
                        .await;
                    copied.err().map(|error| error.message)
                }
            };

            let name = self.coordinator.shown(&volume.claim);
            let describe = |why| {
                format!(
                    "could not take a snapshot of {name} before the restore: {why}. The previous \
                     data now exists only in the disk images in `.retired`"
                )
            };
            warning = why.map(describe).or(warning);
        }
        warning
    }

    /// Restored data is in a local volume at first. Returns why a volume that was replicated stays
    /// so.
    pub(crate) async fn replicate_again(
        self,
        formers: &[ClaimedVolume],
        report: &ReportStep,
    ) -> Option<String> {
        let replicated = formers.iter().filter(|former| former.data.is_replicated());
        let claims = replicated.map(|former| &former.claim).collect();
        self.replicate_claims(claims, report).await
    }

    pub(crate) async fn replicate_claims(
        self,
        claims: Vec<&ClaimName>,
        report: &ReportStep,
    ) -> Option<String> {
        let mut warning = None;
        // This moves the data a second time, which the restore's own ID doesn't allow.
        let operation = self.coordinator.operation.as_ref().map(|id| format!("{id}/replicate"));
        let volumes = VolumeCoordinator { operation, ..self.coordinator.clone() };
        for claim in claims {
            // The local volume's data would pass for the data that was replaced.
            if let Err(error) = ReplicatedVolumes::new(&volumes)
                .convert(claim, true, FormerData::Deleted, report)
                .await
            {
                let (name, why) = (self.coordinator.shown(claim), error.message);
                warning = Some(format!(
                    "{name} has only one copy, because replication failed: {why}. To try again, \
                     run `pontoon volume replicate {name}`"
                ));
            }
        }
        warning
    }
}
