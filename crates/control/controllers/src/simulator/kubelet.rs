//! The simulated nodes: they start pods and stop terminating ones, each in one step, and keep the
//! volumes on their disks. Pods of the images `succeeds` and `fails` end by themselves.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::Key;
use pontoon_model::names::CONDITION_NODE_RESPONDING;
use pontoon_model::object::{Object, timestamp};
use pontoon_model::volumes::{self, VolumeState};
use serde_json::{Value, json};

use super::api::SimulatedApi;
use crate::{PatchedPart, Propagation};

/// The exit code of a container that was killed.
const KILLED: i32 = 137;

/// What a node does with a pod next.
pub(super) enum KubeletStep {
    Start(Key),
    /// The containers end by themselves, in this phase.
    End(Key, &'static str),
    /// Stops a terminating pod and deletes it. One with finalizers is only marked as finished, and
    /// deleted in another step when it has none any more.
    Stop(Key),
    /// Creates, resizes or removes a volume, and reports its state.
    Volume(Key, VolumeState),
}

pub(super) fn is_unbound(pod: &Value) -> bool {
    pod["spec"]["nodeName"].is_null() && pod["metadata"]["deletionTimestamp"].is_null()
}

/// Whether the pod is ready and not terminating.
pub(super) fn is_ready(pod: &Value) -> bool {
    let conditions = || pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["metadata"]["deletionTimestamp"].is_null()
        && conditions().any(|c| c["type"] == "Ready" && c["status"] == "True")
        && conditions().all(|c| c["type"] != CONDITION_NODE_RESPONDING)
}

/// The next step for a pod; `None` if there is nothing to do or the node is down.
pub(super) fn next_step(
    key: &Key,
    pod: &Value,
    down_nodes: &BTreeSet<String>,
) -> Option<KubeletStep> {
    let node = pod["spec"]["nodeName"].as_str()?;
    if down_nodes.contains(node) {
        None
    } else if !pod["metadata"]["deletionTimestamp"].is_null() {
        // The pod was stopped, but others have yet to remove their finalizers.
        let must_wait = has_finalizers(pod) && is_finished(pod);
        (!must_wait).then(|| KubeletStep::Stop(key.clone()))
    } else {
        let image = pod["spec"]["containers"][0]["image"].as_str().unwrap_or_default();
        match pod["status"]["phase"].as_str().unwrap_or("Pending") {
            // Tests use this image for pods that never become ready.
            "Pending" if image == "broken" => None,
            "Pending" => Some(KubeletStep::Start(key.clone())),
            "Running" if image == "succeeds" => Some(KubeletStep::End(key.clone(), "Succeeded")),
            "Running" if image == "fails" => Some(KubeletStep::End(key.clone(), "Failed")),
            _ => None,
        }
    }
}

/// The next step for a volume; `None` if its node has reported what it should be.
pub(super) fn next_volume_step(
    key: &Key,
    volume: &Value,
    down_nodes: &BTreeSet<String>,
) -> Option<KubeletStep> {
    let size = volume["spec"]["capacity"]["storage"].as_str().map(str::to_owned);
    let volume: PersistentVolume = serde_json::from_value(volume.clone()).unwrap();
    let node = volumes::only_node(&volume).filter(|node| !down_nodes.contains(*node));
    if node.is_none() || !volumes::is_provisioned_here(&volume) {
        return None;
    }
    let old = VolumeState::of(&volume);
    let state = if volumes::must_be_removed(&volume) {
        VolumeState { removed: true, ..VolumeState::default() }
    } else if volume.metadata.deletion_timestamp.is_none() {
        VolumeState { size, ..VolumeState::default() }
    } else {
        return None;
    };
    (state != old).then(|| KubeletStep::Volume(key.clone(), state))
}

fn is_finished(pod: &Value) -> bool {
    pod["status"]["phase"] == "Succeeded" || pod["status"]["phase"] == "Failed"
}

fn has_finalizers(pod: &Value) -> bool {
    pod["metadata"]["finalizers"].as_array().is_some_and(|f| !f.is_empty())
}

impl KubeletStep {
    pub(super) fn run(self, now: Timestamp, api: &mut SimulatedApi) -> Vec<(Key, Option<Object>)> {
        match self {
            Self::Stop(key) if has_finalizers(&api.objects[&key]) => {
                end(now, &key, "Failed", KILLED, api)
            }
            Self::End(key, phase) => end(now, &key, phase, i32::from(phase == "Failed"), api),
            Self::Stop(key) => api.delete_at_once(now, &key, Propagation::Background),
            Self::Volume(key, state) => {
                let patch = json!({"metadata": {"annotations": state.annotations()}});
                api.patch(&key, PatchedPart::Whole, &patch).unwrap()
            }
            Self::Start(key) => {
                let since = timestamp(now);
                let condition = |kind: &str| json!({"type": kind, "status": "True", "lastTransitionTime": since});
                // No test needs unique addresses.
                let address = format!("10.244.0.{}", api.revision % 250 + 1);
                let status = json!({
                    "phase": "Running",
                    "podIP": address,
                    "conditions": [condition("Ready"), condition("ContainersReady")],
                });
                api.patch(&key, PatchedPart::Status, &json!({"status": status})).unwrap()
            }
        }
    }
}

/// Ends the pod in this phase. It is not ready any more.
fn end(
    now: Timestamp,
    key: &Key,
    phase: &str,
    exit_code: i32,
    api: &mut SimulatedApi,
) -> Vec<(Key, Option<Object>)> {
    let terminated = json!({"exitCode": exit_code, "finishedAt": timestamp(now)});
    let container = json!({"name": "c", "image": "i", "imageID": "i", "ready": false,
                           "restartCount": 0, "state": {"terminated": terminated}});
    let conditions = api.objects[key]["status"]["conditions"].as_array().into_iter().flatten();
    let kept = conditions.filter(|c| c["type"] == "DisruptionTarget");
    let conditions: Vec<Value> = kept.cloned().collect();
    let status =
        json!({"phase": phase, "conditions": conditions, "containerStatuses": [container]});
    api.patch(key, PatchedPart::Status, &json!({"status": status})).unwrap()
}
