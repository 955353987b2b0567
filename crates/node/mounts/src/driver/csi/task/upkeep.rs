//! Expands and measures a volume that a pod uses.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_csi::CsiError;
use pontoon_csi::messages::{CapacityRange, ExpandRequest, StatsRequest, Texts, VolumeUsage};
use pontoon_model::csi::{Expansion, ExpansionOutcome};
use tokio::time::Instant;
use tracing::debug;

use super::super::drivers::Driver;
use super::super::records::Record;
use super::super::requests::capability;
use super::super::state::{Attempts, Setback};
use super::super::volume::{ClaimSize, CsiUsage, CsiVolume};
use super::{VolumeTask, path_for};

/// How often a volume is measured, as in kubelet. Its size is looked at after each change, too.
const INTERVAL: Duration = Duration::from_secs(60);

impl VolumeTask {
    /// Does the node's part of an expansion, if the claim asks for one.
    pub(super) async fn expand(&self, volume: &CsiVolume) {
        let result = match self.wanted_size(volume) {
            Some(size) => self.try_expand(volume, size).await,
            None => Ok(()),
        };

        let now = Instant::now();
        let problem = self.with(|state| match result {
            Ok(()) => {
                state.expanding = Attempts::again_at(now + INTERVAL);
                None
            }
            Err(setback) => state.expanding.note(setback, now),
        });
        if let Some(problem) = problem {
            self.warn_of_expansion(volume, &problem);
        }
    }

    fn wanted_size(&self, volume: &CsiVolume) -> Option<ClaimSize> {
        let size = self.cluster.claim_size(&volume.pod.namespace, volume.claim.as_deref()?)?;
        let is_wanted = self.with(|state| match size.is_pending {
            true => state.size != Some(size.bytes),
            // Every node of a shared volume expands it, though only the first finds that pending.
            false => *state.size.get_or_insert(size.bytes) < size.bytes,
        });
        is_wanted.then_some(size)
    }

    async fn try_expand(&self, volume: &CsiVolume, size: ClaimSize) -> Result<(), Setback> {
        let (driver, secrets) = (self.driver()?, self.secret(volume.expand_secret.as_ref())?);
        let (outcome, result) = match self.call_expand(&driver, volume, size.bytes, secrets).await {
            Ok(()) => {
                let message =
                    format!("MountVolume.NodeExpandVolume succeeded for volume {:?}", volume.name);
                self.cluster.record(&volume.pod, false, "FileSystemResizeSuccessful", message);
                (ExpansionOutcome::Done, Ok(()))
            }
            Err(error) if error.is_infeasible() => {
                self.warn_of_expansion(volume, &error.to_string());
                (ExpansionOutcome::Infeasible(error.to_string()), Ok(()))
            }
            Err(error) => (ExpansionOutcome::Failed(error.to_string()), Err(error.into())),
        };

        if result.is_ok() {
            self.with(|state| {
                (state.size, state.measuring) = (Some(size.bytes), Attempts::default())
            });
        }
        if size.is_pending {
            let (namespace, claim) = (volume.pod.namespace.clone(), volume.claim.clone());
            let (claim, ClaimSize { uid, bytes, .. }) = (claim.unwrap_or_default(), size);
            self.cluster.report_expansion(Expansion { namespace, claim, uid, bytes, outcome });
        }
        result
    }

    async fn call_expand(
        &self,
        driver: &Driver,
        volume: &CsiVolume,
        required_bytes: i64,
        secrets: Texts,
    ) -> Result<(), CsiError> {
        let capabilities = driver.client.capabilities().await?;
        if !capabilities.expands {
            return Ok(());
        }

        let request = ExpandRequest {
            volume_id: volume.handle.clone(),
            volume_path: path_for(driver, &Record::of_pod(volume)),
            capacity_range: Some(CapacityRange { required_bytes }),
            staging_target_path: self.staging_path(driver),
            volume_capability: Some(capability(volume, capabilities)),
            secrets,
        };
        driver.client.expand(&request).await
    }

    fn warn_of_expansion(&self, volume: &CsiVolume, problem: &str) {
        let message = format!("cannot expand the volume {:?}: {problem}", volume.name);
        self.cluster.record(&volume.pod, true, "VolumeResizeFailed", message);
    }

    pub(super) async fn measure(&self, volume: &CsiVolume) {
        let usage = self.try_measure(volume).await.unwrap_or_else(|setback| {
            debug!(volume = %self.key, ?setback, "cannot measure a volume");
            None
        });
        let again = Attempts::again_at(Instant::now() + INTERVAL);
        self.with(|state| (state.usage, state.measuring) = (usage, again));
    }

    async fn try_measure(&self, volume: &CsiVolume) -> Result<Option<CsiUsage>, Setback> {
        let driver = self.driver()?;
        if !driver.client.capabilities().await?.has_stats {
            return Ok(None);
        }

        let request = StatsRequest {
            volume_id: volume.handle.clone(),
            volume_path: path_for(&driver, &Record::of_pod(volume)),
            staging_target_path: self.staging_path(&driver),
        };
        let stats = driver.client.stats(&request).await?;
        let in_unit = |unit| stats.usage.iter().find(|usage| usage.unit == unit).copied();
        let inodes = in_unit(VolumeUsage::INODES).unwrap_or_default();
        Ok(in_unit(VolumeUsage::BYTES).map(|bytes| CsiUsage {
            at: Timestamp::now(),
            bytes,
            inodes,
        }))
    }
}
