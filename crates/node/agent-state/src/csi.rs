//! A node's side of its contract with the managers about CSI: what it reports, and when it may
//! mount an attached volume. [`pontoon_model::csi`] explains why that is safe.
//!
//! Before the node stages a volume that [needs an attachment](csi::needs_attachment), it calls
//! [`CsiReports::use_volume`], and waits until [`CsiReports::attachment`] succeeds. After it has
//! unstaged the volume, or has given up before staging it, it calls [`CsiReports::release_volume`].

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use pontoon_model::csi::{
    self, Expansion, NodeDriver, NodeReport, ReportVersion, VolumeId, VolumesInUse,
};
use thiserror::Error;
use tokio::sync::watch;

use crate::Assignments;

/// Why an attached volume may not be mounted yet. New assignments end all of these.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum NotAttached {
    #[error("no attachment was requested yet; another node may still have the volume")]
    NotRequested,
    #[error("waiting for the driver to attach the volume; check that its attacher is running")]
    Attaching,
    #[error("the driver cannot attach the volume: {0}")]
    Failed(String),
    #[error("waiting for the driver to finish an earlier detachment of the volume")]
    Detaching,
    #[error("waiting for the managers to record that the node uses the volume")]
    NotConfirmed,
}

/// What the node has to say about CSI. The agent sends all of it with the node's status: at once
/// after a change, and again with each heartbeat.
#[derive(Debug)]
pub struct CsiReports(watch::Sender<CsiState>);

/// The content of [`CsiReports`].
#[derive(Debug, Default)]
pub struct CsiState {
    drivers: Option<Vec<NodeDriver>>,
    /// Whether `in_use` has the volumes from before the daemon's start.
    is_recovered: bool,
    version: ReportVersion,
    /// Each volume, with the version of the report that has added it.
    in_use: BTreeMap<String, ReportVersion>,
    /// By the uid of the claim.
    expansions: BTreeMap<String, Expansion>,
}

impl CsiState {
    #[must_use]
    pub fn report(&self) -> NodeReport {
        let in_use =
            || VolumesInUse { version: self.version, names: self.in_use.keys().cloned().collect() };
        NodeReport {
            drivers: self.drivers.clone(),
            in_use: self.is_recovered.then(in_use),
            expansions: self.expansions.values().cloned().collect(),
        }
    }
}

impl Default for CsiReports {
    fn default() -> Self {
        let session = Timestamp::now().as_microsecond().unsigned_abs();
        let version = ReportVersion { session, count: 0 };
        Self(watch::Sender::new(CsiState { version, ..CsiState::default() }))
    }
}

impl CsiReports {
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<CsiState> {
        self.0.subscribe()
    }

    /// Sets all registered drivers. Until the first call, the managers keep those that they know.
    pub fn set_drivers(&self, mut drivers: Vec<NodeDriver>) {
        drivers.sort_by(|a, b| a.name.cmp(&b.name));
        self.0.send_if_modified(|state| state.drivers.replace(drivers) != state.drivers);
    }

    /// Says that [`CsiReports::use_volume`] was called for all volumes that are mounted from before
    /// the daemon's start, if any. Until then, the managers keep those that they know in use, and
    /// confirm no others.
    pub fn mark_recovered(&self) {
        self.0.send_if_modified(|state| !std::mem::replace(&mut state.is_recovered, true));
    }

    /// Keeps the managers from detaching the volume, unless they fence the node. A second call
    /// changes nothing.
    pub fn use_volume(&self, volume: VolumeId<'_>) {
        let name = volume.to_string();
        self.0.send_if_modified(|state| {
            if state.in_use.contains_key(&name) {
                return false;
            }
            state.version.count += 1;
            state.in_use.insert(name, state.version);
            true
        });
    }

    /// Lets the managers detach the volume, of which nothing is staged or published any more.
    pub fn release_volume(&self, volume: VolumeId<'_>) {
        self.0.send_if_modified(|state| {
            let was_used = state.in_use.remove(&volume.to_string()).is_some();
            state.version.count += u64::from(was_used);
            was_used
        });
    }

    /// The attachment of a volume that the node may mount now. Its `status.attachmentMetadata` is
    /// the driver's publish context.
    ///
    /// # Errors
    /// While the volume is not attached, or the managers could still detach it.
    pub fn attachment<'a>(
        &self,
        assignments: &'a Assignments,
        volume: VolumeId<'_>,
    ) -> Result<&'a Arc<VolumeAttachment>, NotAttached> {
        let node = assignments.node.as_deref().ok_or(NotAttached::NotConfirmed)?;
        let name = volume.attachment_name(node.metadata.name.as_deref().unwrap_or_default());
        let attachment = assignments.attachments.get(&(String::new(), name));
        let attachment = attachment.ok_or(NotAttached::NotRequested)?;
        if attachment.metadata.deletion_timestamp.is_some() {
            return Err(NotAttached::Detaching);
        }
        if !csi::is_attached(attachment) {
            let error = csi::attach_error(attachment).map(str::to_owned);
            return Err(error.map_or(NotAttached::Attaching, NotAttached::Failed));
        }

        // The lists alone may be those of an earlier use, which has ended since.
        let name = volume.to_string();
        let added = self.0.borrow().in_use.get(&name).copied();
        let is_current =
            ReportVersion::of(node).zip(added).is_some_and(|(shown, added)| shown.includes(added));
        let is_confirmed = is_current
            && csi::in_use_on(node).any(|used| used == name)
            && csi::attached_to(node).any(|attached| attached == name);
        if is_confirmed { Ok(attachment) } else { Err(NotAttached::NotConfirmed) }
    }

    /// Reports the result of an expansion, in the place of an earlier one of the same claim.
    pub fn set_expansion(&self, expansion: Expansion) {
        self.0.send_if_modified(|state| {
            let old = state.expansions.insert(expansion.uid.clone(), expansion.clone());
            old != Some(expansion)
        });
    }

    /// Forgets the results that are in their claims by now, or whose claims the node does not use
    /// any more. The agent calls this before each report.
    pub fn forget_written(&self, assignments: &Assignments) {
        let is_pending = |expansion: &Expansion| {
            let key = (expansion.namespace.clone(), expansion.claim.clone());
            let claim = assignments.claims.get(&key)?;
            let volume = pontoon_model::volumes::volume_name(claim)?;
            let volume = assignments.volumes.get(&(String::new(), volume.to_owned()))?;
            Some(csi::pending_expansion(claim, volume)? == expansion.bytes)
        };
        self.0.send_if_modified(|state| {
            state.expansions.retain(|_, expansion| is_pending(expansion) == Some(true));
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_VOLUMES_REPORT;
    use serde_json::{Value, json};

    use super::*;

    const VOLUME: VolumeId<'static> = VolumeId { driver: "d", handle: "h" };

    /// The assignments after a manager has written the newest report.
    fn written(reports: &CsiReports, status: &Value, listed: &[VolumeId<'_>]) -> Assignments {
        let VolumesInUse { version, names } = reports.subscribe().borrow().report().in_use.unwrap();
        let listed = listed.iter().map(|id| json!({"name": id.to_string(), "devicePath": ""}));
        let node = json!({
            "metadata": {"name": "n", "annotations": {ANNOTATION_VOLUMES_REPORT: version.to_string()}},
            "status": {"volumesInUse": names, "volumesAttached": Vec::from_iter(listed)},
        });
        let node = Some(Arc::new(serde_json::from_value(node).unwrap()));
        let mut assignments = Assignments { node, ..Assignments::default() };

        let attachment = Arc::new(serde_json::from_value(json!({"status": status})).unwrap());
        assignments.attachments.insert((String::new(), VOLUME.attachment_name("n")), attachment);
        assignments
    }

    #[test]
    fn a_volume_is_mounted_only_after_the_managers_have_confirmed_this_use() {
        let reports = CsiReports::default();
        reports.use_volume(VOLUME);
        assert_eq!(reports.subscribe().borrow().report().in_use, None, "others may be mounted");
        reports.mark_recovered();
        let check = |assignments: &Assignments| reports.attachment(assignments, VOLUME).map(drop);

        let failed = json!({"attached": false, "attachError": {"message": "full"}});
        assert_eq!(
            check(&written(&reports, &failed, &[])),
            Err(NotAttached::Failed("full".into()))
        );
        let attached = json!({"attached": true});
        assert_eq!(check(&written(&reports, &attached, &[])), Err(NotAttached::NotConfirmed));
        let first_use = written(&reports, &attached, &[VOLUME]);
        assert_eq!(check(&first_use), Ok(()));

        // The managers may have seen the release, and may be detaching the volume.
        reports.release_volume(VOLUME);
        reports.use_volume(VOLUME);
        assert_eq!(check(&first_use), Err(NotAttached::NotConfirmed));
        assert_eq!(check(&written(&reports, &attached, &[VOLUME])), Ok(()));
    }
}
