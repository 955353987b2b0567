//! The ConfigMap that describes a restore. The command writes the plan, and the leader the
//! progress. It stays afterwards, so that the same command has nothing to do.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_apiserver::{Objects, Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::backup::RESTORE_SETTLED_KEY;
use pontoon_model::names::{ANNOTATION_REHEARSAL, NAMESPACE_SYSTEM, RESTORE_STATUS_NAME};
use pontoon_model::rehearsal::Rehearsal;
use pontoon_model::resource::{CONFIG_MAPS, NAMESPACES};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const PLAN_KEY: &str = "plan.json";
pub const PROGRESS_KEY: &str = "progress.json";
/// The most notes and problems in the progress, and the longest one.
const LINES_MAX: usize = 200;
const LINE_BYTES_MAX: usize = 1000;

/// What is restored, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestorePlan {
    /// The IDs of the repository, and of the snapshot with the cluster's state.
    pub repository: String,
    pub snapshot: String,
    pub time: Timestamp,
    pub rehearsal: bool,
    /// How often the command was run. Each run has the leader try everything again.
    pub attempt: u32,
    pub nodes: u32,
    pub allow_empty: bool,
    pub former_nodes: BTreeMap<String, FormerNode>,
    /// What the user has to know about the rewritten state.
    pub notes: Vec<String>,
    /// The writable paths of the former nodes that were not saved, and had not opted out.
    pub lost: Vec<String>,
    /// How to restore each volume that has a backup, but is newer than the cluster state.
    pub skipped: Vec<String>,
    /// Whether the user has chosen to continue without what is `lost` or `skipped`.
    pub accepts_loss: bool,
    /// The images that the state lists, but that couldn't be restored.
    pub missing_images: Vec<String>,
}

/// A node that was lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FormerNode {
    pub labels: BTreeMap<String, String>,
    /// The snapshot with its containers, if it has one.
    pub snapshot: Option<String>,
}

/// How far the leader has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreProgress {
    /// The attempt of the plan that this is about.
    pub attempt: u32,
    /// Whether the nodes that the attempt waits for have been ready.
    pub has_nodes: bool,
    /// Whether the attempt has done all that it can.
    pub is_settled: bool,
    /// What is being done now.
    pub step: String,
    /// The node that takes the place of each former one.
    pub heirs: BTreeMap<String, String>,
    /// The IDs of the containers that are back, and the former nodes of which all are.
    pub containers: BTreeSet<String>,
    pub finished_nodes: BTreeSet<String>,
    /// How many volumes are back.
    pub volumes: u32,
    /// What was done, in its order.
    pub notes: Vec<String>,
    /// What is not back, and why.
    pub problems: Vec<String>,
}

impl RestorePlan {
    /// A line for all data that the restore leaves out, although its owner hasn't excluded it.
    #[must_use]
    pub fn left_out(&self) -> Vec<String> {
        let describe = |path: &String| {
            format!("{path} is missing from the latest backup; copy it to the server yourself")
        };
        self.lost.iter().map(describe).chain(self.skipped.iter().cloned()).collect()
    }

    /// What the leader can't bring back, so that only the user can complete the restore.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let left_out = self.left_out().into_iter().filter(|_| !self.accepts_loss);
        let left_out = left_out.map(|line| format!("{line}. Then add --allow-empty to continue"));
        left_out.chain(self.image_problems()).collect()
    }

    /// The ConfigMap of a restore that begins.
    pub(super) fn config_map(&self) -> Value {
        let metadata = json!({
            "namespace": NAMESPACE_SYSTEM, "name": RESTORE_STATUS_NAME,
            "uid": uuid::Uuid::new_v4(), "creationTimestamp": format!("{:.0}", Timestamp::now()),
        });
        json!({"metadata": metadata, "data": {PLAN_KEY: json!(self).to_string()}})
    }

    pub(super) async fn write(&self, objects: &Objects) -> Result<(), RpcError> {
        write(objects, json!({PLAN_KEY: json!(self).to_string()})).await
    }
}

impl RestoreProgress {
    /// Whether everything is back.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_settled && self.problems.is_empty()
    }

    pub(super) fn note(&mut self, note: String) {
        add_line(&mut self.notes, note);
    }

    /// Once an attempt has settled, backups go on, whatever later attempts do.
    pub(super) async fn write(&self, objects: &Objects) -> Result<(), RpcError> {
        let mut data = json!({PROGRESS_KEY: json!(self).to_string()});
        if self.is_settled {
            data[RESTORE_SETTLED_KEY] = json!("true");
        }
        write(objects, data).await
    }
}

/// Adds a line, within the limits of an object.
pub(super) fn add_line(lines: &mut Vec<String>, mut line: String) {
    line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
    match lines.len() {
        _ if lines.contains(&line) => {}
        ..LINES_MAX => lines.push(line),
        LINES_MAX => lines.push("and more; see `pontoon volume ls -A`".to_owned()),
        _ => {}
    }
}

/// The plan and the progress of the cluster's last restore; `None` if it has had none.
pub(super) async fn read(
    objects: &Objects,
) -> Result<Option<(RestorePlan, RestoreProgress)>, RpcError> {
    match objects.get_as::<ConfigMap>(Some(NAMESPACE_SYSTEM), RESTORE_STATUS_NAME).await {
        Err(status) if status.is_not_found() => Ok(None),
        found => Ok(parse(&json!(found?.data))),
    }
}

/// Whether the cluster has come from a restore with `--rehearsal`.
pub(crate) async fn is_rehearsal(objects: &Objects) -> Result<bool, RpcError> {
    Ok(read(objects).await?.is_some_and(|(plan, _)| plan.rehearsal))
}

/// The ID of the repository that a rehearsal has come from. `None` once it is promoted, and for a
/// rehearsal of an older version.
pub(crate) async fn original_repository(objects: &Objects) -> Result<Option<String>, RpcError> {
    let Some((plan, _)) = read(objects).await? else { return Ok(None) };
    let system = objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await?;
    Ok(system.meta.annotations.contains_key(ANNOTATION_REHEARSAL).then_some(plan.repository))
}

/// Opens more outlets of a rehearsal. One that has ended, or is of an older version, has all.
pub(super) async fn allow(objects: &Objects, outlets: &[String]) -> Result<(), RpcError> {
    let system = objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await?;
    let Some(rehearsal) = Rehearsal::of(Some(&system.meta.annotations)) else { return Ok(()) };

    let annotations = json!({ANNOTATION_REHEARSAL: rehearsal.allowing(outlets).to_string()});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let options = WriteOptions::default();
    objects.patch(NAMESPACES, None, NAMESPACE_SYSTEM, &patch, WrittenPart::None, &options).await?;
    Ok(())
}

/// Reads the ConfigMap's data.
pub(super) fn parse(data: &Value) -> Option<(RestorePlan, RestoreProgress)> {
    Some((entry(data, PLAN_KEY)?, entry(data, PROGRESS_KEY).unwrap_or_default()))
}

fn entry<T: DeserializeOwned>(data: &Value, key: &str) -> Option<T> {
    serde_json::from_str(data[key].as_str()?).ok()
}

async fn write(objects: &Objects, data: Value) -> Result<(), RpcError> {
    let (patch, options) = (Patch::Merge(json!({ "data": data })), WriteOptions::default());
    let (namespace, name) = (Some(NAMESPACE_SYSTEM), RESTORE_STATUS_NAME);
    objects.patch(CONFIG_MAPS, namespace, name, &patch, WrittenPart::None, &options).await?;
    Ok(())
}
