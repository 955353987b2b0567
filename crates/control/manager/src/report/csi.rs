//! Handles what nodes report about CSI, and writes what a kubelet would: the CSINode, the topology
//! labels, `status.volumesInUse`, and the results of expansions. Each heartbeat repeats the whole
//! report, so only differences to the view are written.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
};
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, Key};
use pontoon_cluster::node_labels;
use pontoon_controllers::volumes::is_claim_used_on;
use pontoon_controllers::{EventType, object_reference};
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::csi::{
    self, DRIVERS_MAX, Expansion, ExpansionOutcome, IN_USE_MAX, NodeDriver, NodeReport,
    ReportVersion, VolumesInUse,
};
use pontoon_model::names::{ANNOTATION_CSI_NODE_IDS, ANNOTATION_VOLUMES_REPORT, MANAGER_NODE};
use pontoon_model::resource::{CSI_NODES, NODES, PERSISTENT_VOLUME_CLAIMS};
use pontoon_model::status::Status;
use pontoon_model::volumes::volume_name;
use serde_json::{Value, json};

use super::ReportHandler;
use crate::events::EventDetails;

/// The most topology labels of one driver.
const SEGMENTS_MAX: usize = 32;
/// The longest message of a driver in a claim's condition.
const MESSAGE_BYTES_MAX: usize = 1024;
const NODE_RESIZE_ERROR: &str = "NodeResizeError";
/// The conditions of a claim that end with its expansion.
const RESIZE_CONDITIONS: [&str; 4] =
    ["Resizing", "FileSystemResizePending", "ControllerResizeError", NODE_RESIZE_ERROR];

impl ReportHandler {
    /// Applies the report of a node whose status was just written. A part that the API rejects does
    /// not keep the others from being written.
    pub(super) async fn apply_csi(&self, name: &str, report: &NodeReport) -> Result<(), Status> {
        let Some(node) = self.view.read().node(name).cloned() else { return Ok(()) };

        let mut results = Vec::new();
        if let Some(patch) = report.in_use.as_ref().and_then(|in_use| in_use_patch(&node, in_use)) {
            let key = Key::new(NODES, None, name);
            results.push(self.patch(&key, patch, WrittenPart::StatusAndMetadata).await);
        }
        if let Some(drivers) = &report.drivers {
            results.push(self.apply_drivers(name, &node, drivers).await);
        }
        for expansion in report.expansions.iter().take(IN_USE_MAX) {
            results.push(self.apply_expansion(name, expansion).await);
        }

        // After a conflict, the view has the newer object by the time the node tries again.
        let is_temporary = |status: &Status| matches!(status.code, 409 | 429 | 500..);
        let mut outcome = Ok(());
        for status in results.into_iter().filter_map(Result::err) {
            if is_temporary(&status) {
                outcome = Err(Status::service_unavailable(status.message));
            } else {
                tracing::warn!(node = name, error = status.message, "dropped a report about CSI");
            }
        }
        outcome
    }

    /// Labels the node first: a provisioner that finds a CSINode expects the labels that it names.
    async fn apply_drivers(
        &self,
        name: &str,
        node: &Node,
        drivers: &[NodeDriver],
    ) -> Result<(), Status> {
        let is_bounded = |driver: &&NodeDriver| driver.topology.len() <= SEGMENTS_MAX;
        let drivers: Vec<_> = drivers.iter().filter(is_bounded).take(DRIVERS_MAX).collect();
        let (patch, refusals) = node_patch(node, &drivers);
        if let Some(patch) = patch {
            self.patch(&Key::new(NODES, None, name), patch, WrittenPart::None).await?;
        }

        let wanted: Vec<_> = drivers.into_iter().map(to_entry).collect();
        if self.write_csi_node(name, node, &wanted).await? {
            let reference = object_reference(&self.view.read(), &Key::new(NODES, None, name));
            // kubectl looks up a node's events by its name as the UID.
            let reference = ObjectReference { uid: Some(name.to_owned()), ..reference };
            for why in refusals {
                self.event(name, reference.clone(), EventType::Warning, "TopologyRefused", why);
            }
        }
        Ok(())
    }

    /// Returns whether that has changed anything. A node gets its CSINode with its first driver.
    async fn write_csi_node(
        &self,
        name: &str,
        node: &Node,
        wanted: &[CSINodeDriver],
    ) -> Result<bool, Status> {
        let owner = json!({
            "apiVersion": "v1", "kind": "Node", "name": name, "uid": node.metadata.uid,
        });
        let body = |drivers: Value| {
            let metadata = json!({ "name": name, "ownerReferences": [owner] });
            json!({ "metadata": metadata, "spec": { "drivers": drivers } })
        };

        let existing = self.view.read().get::<CSINode>(None, name).cloned();
        let Some(existing) = existing else {
            if wanted.is_empty() {
                return Ok(false);
            }
            let options = WriteOptions::by(MANAGER_NODE);
            let created = self.objects.create(CSI_NODES, None, body(json!(wanted)), &options).await;
            self.view.apply_written(created?);
            return Ok(true);
        };

        let mut owners = existing.metadata.owner_references.iter().flatten();
        let is_owned = owners.any(|owner| Some(&owner.uid) == node.metadata.uid.as_ref());
        if is_owned && existing.spec.drivers == wanted {
            return Ok(false);
        }

        // The API lets a driver come and go, but not change.
        let key = Key::new(CSI_NODES, None, name);
        let unchanged = existing.spec.drivers.iter().filter(|driver| wanted.contains(driver));
        let unchanged: Vec<_> = unchanged.collect();
        if unchanged.len() < existing.spec.drivers.len() {
            self.patch(&key, body(json!(unchanged)), WrittenPart::None).await?;
        }
        self.patch(&key, body(json!(wanted)), WrittenPart::None).await?;
        Ok(true)
    }

    async fn apply_expansion(&self, node: &str, expansion: &Expansion) -> Result<(), Status> {
        let key = Key::new(PERSISTENT_VOLUME_CLAIMS, Some(&expansion.namespace), &expansion.claim);
        let patch = expansion_patch(&self.view.read(), node, expansion, Timestamp::now());
        let Some(patch) = patch else { return Ok(()) };
        self.patch(&key, patch, WrittenPart::Status).await?;

        let (kind, reason, message) = match &expansion.outcome {
            ExpansionOutcome::Done => {
                let message = format!("node \"{node}\" has expanded the volume");
                (EventType::Normal, "FileSystemResizeSuccessful", message)
            }
            ExpansionOutcome::Failed(why) | ExpansionOutcome::Infeasible(why) => {
                (EventType::Warning, "VolumeResizeFailed", expansion_failure(node, why))
            }
        };
        let claim = object_reference(&self.view.read(), &key);
        self.event(node, claim, kind, reason, message);
        Ok(())
    }

    async fn patch(&self, key: &Key, patch: Value, part: WrittenPart) -> Result<(), Status> {
        let (patch, options) = (Patch::Merge(patch), WriteOptions::by(MANAGER_NODE));
        let namespace = key.namespace.as_deref();
        let patched =
            self.objects.patch(key.resource, namespace, &key.name, &patch, part, &options).await?;
        self.view.apply_written(patched);
        Ok(())
    }

    fn event(
        &self,
        node: &str,
        regarding: ObjectReference,
        kind: EventType,
        reason: &'static str,
        message: String,
    ) {
        let (reason, at, host) = (reason.into(), Timestamp::now(), Some(node.to_owned()));
        let details = EventDetails { kind, reason, message, at, component: "kubelet", host };
        self.recorder.record(regarding, details);
    }
}

/// The patch of `status.volumesInUse`; `None` if the Node shows this report, or a later one.
fn in_use_patch(node: &Node, in_use: &VolumesInUse) -> Option<Value> {
    let VolumesInUse { version, names } = in_use;
    let is_shown = ReportVersion::of(node).is_some_and(|shown| shown.includes(*version));
    let has_names = csi::in_use_on(node).eq(names.iter().map(String::as_str));
    let is_outdated = is_shown && ReportVersion::of(node) != Some(*version);
    // Leaving some out could detach a mounted volume. Without any, the node mounts no more.
    if is_outdated || (has_names && (is_shown || names.is_empty())) || names.len() > IN_USE_MAX {
        return None;
    }

    let is_used = !names.is_empty();
    Some(json!({
        "metadata": {
            "resourceVersion": node.metadata.resource_version,
            "annotations": { ANNOTATION_VOLUMES_REPORT: is_used.then(|| version.to_string()) },
        },
        "status": { "volumesInUse": is_used.then_some(names) },
    }))
}

/// The patch that gives the node its IDs and topology labels, and why it does not get some labels.
/// As in Kubernetes, the labels stay when a driver goes: volumes still refer to them.
fn node_patch(node: &Node, drivers: &[&NodeDriver]) -> (Option<Value>, Vec<String>) {
    let (mut labels, mut refusals) = (BTreeMap::new(), Vec::new());
    for driver in drivers {
        for (label, value) in &driver.topology {
            let current = node.metadata.labels.as_ref().and_then(|all| all.get(label));
            let refusal = match current.or(labels.get(label).copied()) {
                Some(current) if current == value => continue,
                Some(current) => Some(format!("the node has the value \"{current}\"")),
                None if node_labels::is_allowed(label) => {
                    node_labels::validation_error(label, value)
                }
                None => Some("only an administrator may set this label".to_owned()),
            };
            match refusal {
                Some(why) => refusals.push(format!(
                    "the CSI driver {} does not get its label {label}={value}: {why}",
                    driver.name
                )),
                None => _ = labels.insert(label, value),
            }
        }
    }

    let ids: BTreeMap<_, _> = drivers.iter().map(|one| (&one.name, &one.node_id)).collect();
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    let annotations = node.metadata.annotations.as_ref();
    let has_ids = annotations.and_then(|all| all.get(ANNOTATION_CSI_NODE_IDS)) == ids.as_ref();
    let patch = (!has_ids || !labels.is_empty()).then(|| {
        json!({ "metadata": { "labels": labels, "annotations": { ANNOTATION_CSI_NODE_IDS: ids } } })
    });
    (patch, refusals)
}

fn to_entry(driver: &NodeDriver) -> CSINodeDriver {
    let keys: Vec<String> = driver.topology.keys().cloned().collect();
    let count = driver.volumes_max.filter(|count| *count > 0);
    CSINodeDriver {
        name: driver.name.clone(),
        node_id: driver.node_id.clone(),
        topology_keys: (!keys.is_empty()).then_some(keys),
        allocatable: count.map(|count| VolumeNodeResources { count: Some(count) }),
    }
}

/// The patch of the claim's status. `None` if it has the result already, or if it does not wait for
/// this expansion by this node.
fn expansion_patch(
    cache: &Cache,
    node: &str,
    expansion: &Expansion,
    now: Timestamp,
) -> Option<Value> {
    let Expansion { namespace, claim: name, uid, bytes, outcome } = expansion;
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), name)?;
    let volume = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
    let is_awaited = claim.metadata.uid.as_ref() == Some(uid)
        && is_claim_used_on(cache, node, namespace, name)
        && csi::source(volume).is_some()
        && csi::are_bound(claim, volume)
        && csi::pending_expansion(claim, volume) == Some(*bytes);
    let old = claim.status.as_ref().filter(|_| is_awaited)?;

    let mut conditions = old.conditions.clone().unwrap_or_default();
    let mut status = json!({});
    match outcome {
        ExpansionOutcome::Done => {
            conditions.retain(|condition| !RESIZE_CONDITIONS.contains(&condition.type_.as_str()));
            let has_others = old.allocated_resource_statuses.as_ref().is_some_and(|a| a.len() > 1);
            status["allocatedResourceStatuses"] =
                json!(has_others.then(|| json!({"storage": null})));
            status["capacity"] = json!(volume.spec.as_ref()?.capacity);
        }
        ExpansionOutcome::Failed(why) | ExpansionOutcome::Infeasible(why) => {
            let message = Some(expansion_failure(node, why));
            if matches!(outcome, ExpansionOutcome::Infeasible(_)) {
                status["allocatedResourceStatuses"] = json!({ "storage": "NodeResizeInfeasible" });
            } else if conditions.iter().any(|condition| condition.message == message) {
                return None;
            }
            conditions.retain(|condition| condition.type_ != NODE_RESIZE_ERROR);
            conditions.push(PersistentVolumeClaimCondition {
                type_: NODE_RESIZE_ERROR.to_owned(),
                status: ConditionStatus::True.to_string(),
                last_transition_time: Some(Time(now)),
                message,
                ..PersistentVolumeClaimCondition::default()
            });
        }
    }
    status["conditions"] = json!((!conditions.is_empty()).then_some(conditions));

    let metadata = json!({ "resourceVersion": claim.metadata.resource_version });
    Some(json!({ "metadata": metadata, "status": status }))
}

fn expansion_failure(node: &str, why: &str) -> String {
    let why = &why[..why.floor_char_boundary(MESSAGE_BYTES_MAX)];
    format!("node \"{node}\" cannot expand the volume: {why}")
}

#[cfg(test)]
mod tests;
