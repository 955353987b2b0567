//! What Docker's services and containers say and Kubernetes' objects have no field for. Each type
//! is the JSON value of one annotation, named by a constant of [`crate::names`], and each
//! annotation has one reader: the agent, the scheduler or a controller. Durations are in
//! nanoseconds, as in Docker's API.

mod compose;
mod copies;
mod run;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{names, registry_logins};

pub use compose::{BoundPort, ComposeSettings, Hook, VolumeUpload};
pub use copies::{CopiedEntries, CopiedEntry, CopiedKind, ExactCopy};
pub use run::{CpuQuota, RunOptions};

/// The most replicas of a Deployment with [`names::ANNOTATION_UPDATE`]. Each has a slot.
pub const REPLICAS_MAX: i32 = 100_000;

/// Further settings of a pod's container, for the agent: [`names::ANNOTATION_CONTAINER`]. They apply
/// to all of its containers but the `sidecars`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerSettings {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// A host name that is not a DNS label, or a template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// `name`, `name:group` or anything else that `runAsUser` cannot say. The names are those of
    /// the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Further groups, by name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Replaces that of the image. `None` keeps the image's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Healthcheck>,
    /// Runs an init as process 1, which reaps orphans and forwards signals.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ulimits: Vec<Ulimit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids_limit: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oom_score_adj: Option<i64>,
    /// The grace period in nanoseconds, if it is not in whole seconds. The pod has the next longer
    /// period in whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_grace_period: Option<u64>,
    /// Memory and swap together in bytes; -1 is unlimited swap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_and_swap: Option<i64>,
    /// Variables of the image that the container does not get.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unset_env: Vec<String>,
    /// Whether variables, the host name and the volumes have templates such as `{{.Task.Slot}}`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub templates: bool,
    /// Owners of the files of Secrets and ConfigMaps by volume name; without one, root.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub file_owners: BTreeMap<String, FileOwner>,
    /// The named volumes, by the name of the pod's volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, VolumeSettings>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceMapping>,
    /// The largest size in bytes and the number of the log's files, from `max-size` and `max-file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_files: Option<u32>,
    /// Whether its rotated files are compressed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub log_compress: bool,
    /// The log options that choose the details of its lines, such as `tag`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub log_details: BTreeMap<String, String>,
    /// Whether the output goes only to attached clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_log: bool,
    /// A port that the program probably opens. It is ready when it has, or has had time enough.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected_port: Option<u16>,
    #[serde(skip_serializing_if = "RunOptions::is_default")]
    pub run: RunOptions,
    /// The id of a container of `docker run`. Its node has a directory for it, with what it keeps
    /// between two runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The size of `/dev/shm` in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm_size: Option<u64>,
    /// Whether the pod has no network, not even the cluster's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_network: bool,
    /// The ports that the node publishes under numbers of its choice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub any_host_ports: Vec<TargetPort>,
    /// Whether the container is removed with its files as soon as it has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_remove: bool,
    /// The settings of further containers, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sidecars: BTreeMap<String, ContainerSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compose: Option<Box<ComposeSettings>>,
}

impl ContainerSettings {
    /// The settings of one container of the pod.
    #[must_use]
    pub fn of_container(mut self, name: &str) -> Self {
        let Some(own) = self.sidecars.remove(name) else { return self };
        Self { volumes: self.volumes, file_owners: self.file_owners, ..own }
    }
}

/// A port of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetPort {
    pub port: u16,
    /// `TCP` or `UDP`.
    pub protocol: String,
}

/// A health check, as in Docker's API. Zero means the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// `["NONE"]`, `["CMD", …]` or `["CMD-SHELL", "…"]`; empty inherits the image's test.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub test: Vec<String>,
    #[serde(skip_serializing_if = "is_zero")]
    pub interval: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub start_period: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub start_interval: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: i64,
}

/// A limit of `setrlimit`, as in Docker's API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Ulimit {
    /// Such as `nofile`.
    pub name: String,
    pub soft: i64,
    pub hard: i64,
}

/// The owner of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

/// A named volume: a directory on the node below [`names::DOCKER_VOLUMES_DIRECTORY`] in the data
/// directory, or a mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeSettings {
    /// The volume's name in Docker. Anonymous volumes have a random one.
    pub name: String,
    /// Whether a new volume stays empty, without the content of the image.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_copy: bool,
    /// The options of the driver `local`: `type`, `device` and `o`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The permissions of a file system in memory; by default 1777.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
    /// Whether programs in a file system in memory can run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exec: bool,
    /// The owner of the root directory of a file system in memory; without one, root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<FileOwner>,
    /// Further mount options of a file system in memory, such as `noatime` or `nr_inodes=1k`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mount_options: Vec<String>,
    /// Whether a path of the host that gets the host's mounts also passes those of the container
    /// on. In Kubernetes, only privileged containers can ask for that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The StorageClass that a service has named as the driver. The pod's volume is a claim then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<VolumeClass>,
    /// Set by the agent for one of a task's [`crate::docker_volumes::required_volumes`].
    #[serde(skip)]
    pub must_exist: bool,
}

/// A StorageClass as the driver of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeClass {
    pub name: String,
    /// The driver's options, such as `size`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// A device of the host in a container, as in Docker's API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DeviceMapping {
    pub path_on_host: String,
    pub path_in_container: String,
    /// Letters of `rwm`.
    pub cgroup_permissions: String,
}

impl DeviceMapping {
    /// The class of the GPUs of whichever vendor a node has, in a name such as `gpu=all`.
    pub const ANY_GPU: &str = "gpu";

    /// A device of the Container Device Interface, such as `nvidia.com/gpu=0`. Its name takes the
    /// place of a path, which a node without CDI refuses, and Pod Security forbids like any other.
    #[must_use]
    pub fn cdi(name: &str) -> Self {
        let (path_on_host, path_in_container) = (name.to_owned(), name.to_owned());
        Self { path_on_host, path_in_container, cgroup_permissions: "rwm".to_owned() }
    }

    /// Whether the text is `VENDOR/CLASS=NAME` or `gpu=NAME`.
    #[must_use]
    pub fn is_cdi_name(text: &str) -> bool {
        let is_word = |word: &str, signs: &str| {
            word.starts_with(|first: char| first.is_ascii_alphanumeric())
                && word.chars().all(|one| one.is_ascii_alphanumeric() || signs.contains(one))
        };
        let Some((kind, name)) = text.split_once('=') else { return false };
        let is_kind = match kind.split_once('/') {
            Some((vendor, class)) => is_word(vendor, "_-.") && is_word(class, "_-."),
            None => kind == Self::ANY_GPU,
        };
        is_kind && is_word(name, "_-.:")
    }
}

/// Where the tasks of a service may run, for the scheduler: [`names::ANNOTATION_PLACEMENT`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskPlacement {
    /// `node.labels.disk==ssd`; all must hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<String>,
    /// Labels such as `node.labels.zone`, over whose values the tasks are spread.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<String>,
    /// The most tasks of the service on one node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_per_node: Option<u64>,
    /// The platforms of the image; empty for any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<DockerPlatform>,
}

/// A platform, as in Docker's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DockerPlatform {
    pub architecture: String,
    #[serde(rename = "OS")]
    pub os: String,
}

/// When containers restart, for the agent and the ReplicaSet controller:
/// [`names::ANNOTATION_RESTART`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskRestartPolicy {
    pub condition: TaskRestartCondition,
    /// Before each restart; 5 s by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<u64>,
    /// `None` and 0 are unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u64>,
    /// The period over which `max_attempts` counts; 0 means without end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<u64>,
}

/// After which exits a container restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskRestartCondition {
    #[default]
    Any,
    OnFailure,
    None,
}

/// How the tasks of a service are replaced, for the Deployment and DaemonSet controllers:
/// [`names::ANNOTATION_UPDATE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpdatePolicy {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<UpdateConfig>,
}

/// The settings of an update or a rollback, as in Docker's API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateConfig {
    /// How many tasks are replaced at once; 0 for all.
    pub parallelism: u64,
    /// Between two batches.
    pub delay: u64,
    /// `pause`, `continue` or `rollback`.
    pub failure_action: String,
    /// How long after its start a task's failure counts as the update's; 0 for the default.
    pub monitor: u64,
    pub max_failure_ratio: f64,
    /// `stop-first` or `start-first`.
    pub order: String,
}

impl Default for UpdateConfig {
    /// Swarm's defaults.
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: 0,
            failure_action: "pause".to_owned(),
            monitor: 5_000_000_000,
            max_failure_ratio: 0.0,
            order: "stop-first".to_owned(),
        }
    }
}

/// The state of a service's newest update, which the controllers write:
/// [`names::ANNOTATION_UPDATE_STATUS`]. The API removes it when an update begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpdateStatus {
    pub state: UpdateState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Timestamp>,
    #[serde(default)]
    pub message: String,
    /// The hash of the pod template that the update is about. With another template, a new update
    /// begins. `None` means the present one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// Whether something else than Docker's API has begun the update, such as a changed config.
    /// What the API has recorded is an earlier version then, so that failures only pause the
    /// update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_rollback: bool,
}

/// The states of an update, as in Docker's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    Updating,
    Paused,
    Completed,
    RollbackStarted,
    RollbackPaused,
    RollbackCompleted,
}

/// The cluster's settings in Docker that no other object has: [`names::ANNOTATION_SWARM`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SwarmSettings {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The number of tasks that are kept for a slot, the present one included; 5 by default.
    /// Negative numbers keep all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_history_limit: Option<i64>,
}

/// What a service had before its newest update, for rollbacks by hand and by the controllers. It is
/// the `data` of the ControllerRevision with the name [`previous_revision`], which the workload
/// owns, but does not control. Each part replaces the object's labels, annotations and `spec`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreviousService {
    pub workload: ObjectContent,
    /// `None` if the service had no Service object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<ObjectContent>,
}

/// What users write of an object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectContent {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub spec: serde_json::Value,
}

/// The annotations that the cluster writes on workloads and Services. A rollback keeps them.
pub const OWN_ANNOTATIONS: [&str; 7] = [
    names::ANNOTATION_REVISION,
    names::ANNOTATION_LAST_APPLIED,
    names::ANNOTATION_ATTACHMENTS,
    names::ANNOTATION_CONFIG_HASH,
    names::ANNOTATION_UPDATE_STATUS,
    names::ANNOTATION_JOB_ITERATION,
    names::ANNOTATION_DOCKER_UPDATED,
];

/// The name of the ControllerRevision with a [`PreviousService`].
#[must_use]
pub fn previous_revision(workload: &str) -> String {
    format!("{workload}-previous")
}

/// The name of the Secret with the credentials for registries that clients have sent for a service.
/// Its tasks use it if it exists.
#[must_use]
pub fn registry_secret(workload: &str) -> String {
    format!("{workload}-registry")
}

/// The Secrets whose credentials a task uses if they exist: that of its service, and the logins of
/// its namespace. Other pods have none.
pub fn registry_secrets_of_pod(pod: &ObjectMeta) -> impl Iterator<Item = String> + use<> {
    let service = pod.labels.as_ref().and_then(|labels| labels.get(names::LABEL_DOCKER_SERVICE));
    let both = |service: &String| [registry_secret(service), registry_logins::SECRET.to_owned()];
    service.map(both).into_iter().flatten()
}

/// What the names of the variables begin with that hold secret parts of a task's command, health
/// check or other variables. `$(NAME)` stands for such a part.
pub const SECRET_PART_PREFIX: &str = "PONTOON_SECRET_";

/// Splits a text that begins with the reference to a secret part into its name and the rest.
#[must_use]
pub fn secret_part_at(text: &str) -> Option<(&str, &str)> {
    let inner = text.strip_prefix("$(")?;
    let digits = inner.strip_prefix(SECRET_PART_PREFIX)?.bytes().take_while(u8::is_ascii_digit);
    let (name, rest) = inner.split_at(SECRET_PART_PREFIX.len() + digits.count());
    Some((name, rest.strip_prefix(')')?))
}

/// How often a Job was changed to run again: [`names::ANNOTATION_JOB_ITERATION`].
#[must_use]
pub fn job_iteration(job: &ObjectMeta) -> u64 {
    let annotations = job.annotations.as_ref();
    let iteration = annotations.and_then(|all| all.get(names::ANNOTATION_JOB_ITERATION));
    iteration.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The value of an annotation; `None` if it is missing or cannot be read. The API validates the
/// annotations of this module when they are written.
#[must_use]
pub fn annotation<T: DeserializeOwned>(
    annotations: Option<&BTreeMap<String, String>>,
    name: &str,
) -> Option<T> {
    serde_json::from_str(annotations?.get(name)?).ok()
}

/// The name that an object has for Docker's clients, which may contain what Kubernetes refuses.
#[must_use]
pub fn docker_name<'a>(
    name: &'a str,
    annotations: Option<&'a BTreeMap<String, String>>,
) -> &'a str {
    let stored = annotations.and_then(|all| all.get(names::ANNOTATION_DOCKER_NAME));
    stored.map_or(name, String::as_str)
}

/// The slot in the name of a pod's task. `None` for the tasks of a global service and the first one
/// of a job, whose names have the ID of their node instead.
#[must_use]
pub fn task_slot(pod: &ObjectMeta) -> Option<&str> {
    let all = pod.annotations.as_ref()?;
    let slot = all.get(names::ANNOTATION_SLOT).or_else(|| all.get(names::JOB_COMPLETION_INDEX));
    slot.map(String::as_str).filter(|slot| *slot != "0")
}

/// The name of a task's first volume whose files are on its node's own disk. Those with mount
/// options are elsewhere, as on NFS, unless they name a block device.
pub fn local_volume(pod: &ObjectMeta) -> Option<String> {
    pod.labels.as_ref()?.get(names::LABEL_DOCKER_SERVICE)?;
    let settings: ContainerSettings =
        annotation(pod.annotations.as_ref(), names::ANNOTATION_CONTAINER)?;
    let is_local = |volume: &VolumeSettings| {
        let device = volume.options.get("device");
        !volume.name.is_empty()
            && volume.class.is_none()
            && device.is_none_or(|device| device.starts_with("/dev/"))
    };
    settings.volumes.into_values().find(is_local).map(|volume| volume.name)
}

/// The ID of a pod's service. `None` for a pod that an earlier version has created.
#[must_use]
pub fn service_id(pod: &ObjectMeta) -> Option<String> {
    crate::swarm_id::from_uid(pod.annotations.as_ref()?.get(names::ANNOTATION_SERVICE_UID)?)
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_settings_are_an_empty_object() {
        assert_eq!(serde_json::to_string(&ContainerSettings::default()).unwrap(), "{}");
        assert_eq!(serde_json::to_string(&TaskPlacement::default()).unwrap(), "{}");
        let read: UpdatePolicy = serde_json::from_str(r#"{"update": {"Parallelism": 2}}"#).unwrap();
        assert_eq!(read.update, Some(UpdateConfig { parallelism: 2, ..UpdateConfig::default() }));
    }
}
