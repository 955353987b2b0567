//! The specification of a service as in Docker's API. Unsupported fields are not here: `refused`
//! finds them in the request.

use std::collections::BTreeMap;

use pontoon_model::docker::{DockerPlatform, UpdateConfig};
use serde::{Deserialize, Serialize, Serializer};

use super::container::{DockerContainerSpec, is_default};

/// The specification of a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DockerServiceSpec {
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub task_template: DockerTaskSpec,
    pub mode: ServiceMode,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_config: Option<UpdateSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_config: Option<UpdateSettings>,
    /// The networks of tasks, where old clients send them. Only read.
    #[serde(skip_serializing)]
    pub networks: Vec<TaskNetwork>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint_spec: Option<EndpointSpec>,
}

/// The specification of a service's tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DockerTaskSpec {
    /// Clients crash without it.
    pub container_spec: DockerContainerSpec,
    pub resources: TaskResources,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_policy: Option<RestartSettings>,
    pub placement: PlacementSettings,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<TaskNetwork>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_driver: Option<LogDriver>,
    pub force_update: u64,
    /// `container` in a service, and absent in a task.
    #[serde(skip_serializing_if = "is_default")]
    pub runtime: String,
}

/// How many tasks a service has. One of the fields is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceMode {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicated: Option<ReplicatedMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub global: Option<GlobalMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicated_job: Option<ReplicatedJobMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub global_job: Option<GlobalMode>,
}

impl ServiceMode {
    /// The mode with this many replicas.
    pub(crate) fn replicated(replicas: u64) -> Self {
        let replicated = Some(ReplicatedMode { replicas: Some(replicas) });
        Self { replicated, ..Self::default() }
    }

    /// How many tasks a service should run at the same time; `None` for one on each node.
    pub fn tasks_at_once(&self) -> Option<u64> {
        let replicated = self.replicated.as_ref().map(|mode| mode.replicas.unwrap_or(1));
        replicated.or_else(|| Some(self.replicated_job.as_ref()?.max_concurrent.unwrap_or(1)))
    }

    pub fn is_job(&self) -> bool {
        self.replicated_job.is_some() || self.global_job.is_some()
    }

    /// Whether each node has one task.
    pub fn is_global(&self) -> bool {
        self.global.is_some() || self.global_job.is_some()
    }

    /// The name of the mode in the filter `mode`.
    pub fn name(&self) -> &'static str {
        match self {
            Self { global: Some(_), .. } => "global",
            Self { replicated_job: Some(_), .. } => "replicated-job",
            Self { global_job: Some(_), .. } => "global-job",
            _ => "replicated",
        }
    }
}

/// A number of replicas; 1 by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReplicatedMode {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u64>,
}

/// One task on each node. It has no settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalMode {}

/// A number of tasks that have to complete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReplicatedJobMode {
    /// How many run at the same time; 1 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrent: Option<u64>,
    /// The default is `max_concurrent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_completions: Option<u64>,
}

/// Limits and reservations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskResources {
    pub limits: ResourceAmounts,
    pub reservations: ResourceAmounts,
    /// How much swap a container can use in addition to its memory; -1 is unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swap_bytes: Option<i64>,
}

/// Amounts of resources; 0 for none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ResourceAmounts {
    #[serde(rename = "NanoCPUs", skip_serializing_if = "is_default")]
    pub nano_cpus: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub memory_bytes: i64,
    /// Only a limit.
    #[serde(skip_serializing_if = "is_default")]
    pub pids: i64,
    /// Only a reservation.
    #[serde(skip_serializing_if = "is_default")]
    pub generic_resources: Vec<super::GenericResource>,
}

/// The restart policy of tasks. Durations are in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RestartSettings {
    /// `any`, `on-failure` or `none`.
    #[serde(skip_serializing_if = "is_default")]
    pub condition: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<u64>,
}

/// On which nodes tasks may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PlacementSettings {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preferences: Vec<PlacementPreference>,
    #[serde(skip_serializing_if = "is_default")]
    pub max_replicas: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<DockerPlatform>,
}

/// A placement preference. Docker has only the strategy `spread`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PlacementPreference {
    pub spread: SpreadPreference,
}

/// Spreads tasks over the values of a label.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SpreadPreference {
    /// Such as `node.labels.zone`.
    pub spread_descriptor: String,
}

/// A network of tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskNetwork {
    /// The network's id. Requests may name it instead.
    pub target: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
}

/// Where the output of containers goes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LogDriver {
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// How tasks are replaced. Absent fields are zero, unlike those of [`UpdateConfig`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateSettings {
    pub parallelism: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub delay: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub failure_action: String,
    #[serde(skip_serializing_if = "is_default")]
    pub monitor: u64,
    #[serde(serialize_with = "as_in_go")]
    pub max_failure_ratio: f64,
    pub order: String,
}

impl From<UpdateConfig> for UpdateSettings {
    fn from(config: UpdateConfig) -> Self {
        let UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order } =
            config;
        Self { parallelism, delay, failure_action, monitor, max_failure_ratio, order }
    }
}

/// How a service is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSpec {
    /// `vip` or `dnsrr`.
    #[serde(skip_serializing_if = "is_default")]
    pub mode: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PublishedPort>,
}

/// A published port.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PublishedPort {
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// `tcp` or `udp`.
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: String,
    /// The port of the containers.
    #[serde(skip_serializing_if = "is_default")]
    pub target_port: u16,
    /// The port of the nodes; 0 for any.
    #[serde(skip_serializing_if = "is_default")]
    pub published_port: u16,
    /// `ingress`: of all nodes. `host`: of the nodes with a task.
    #[serde(skip_serializing_if = "is_default")]
    pub publish_mode: String,
}

/// Writes a whole number without a fraction, as Go does.
fn as_in_go<S: Serializer>(number: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    if number.fract() == 0.0 && (0.0..=1e9).contains(number) {
        return serializer.serialize_u64(*number as u64);
    }
    serializer.serialize_f64(*number)
}
