//! A service and its containers. Deployments store these types, so only add fields to them.

use std::collections::BTreeMap;

use pontoon_model::docker::{BoundPort, ComposeSettings, DeviceMapping};
use pontoon_model::stack_volumes::VolumeGroup;
use serde::{Deserialize, Serialize};

use super::routes::Routes;
use crate::names::Labels;
use crate::spec::{
    DockerContainerSpec, EndpointSpec, LogDriver, PlacementSettings, RestartSettings,
    SecretDirectory, ServiceMode, TaskMount, TaskNetwork, TaskResources, UpdateSettings,
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppService {
    /// The name in Docker, such as `shop_web`.
    pub name: String,
    /// The labels that don't stand for a field.
    pub labels: Labels,
    pub container: AppContainer,
    /// More containers in each task, which share the network of the first one.
    pub sidecars: Vec<AppContainer>,
    pub mode: ServiceMode,
    pub placement: PlacementSettings,
    pub restart_policy: Option<RestartSettings>,
    pub update_config: Option<UpdateSettings>,
    pub rollback_config: Option<UpdateSettings>,
    /// Changing this number replaces the tasks.
    pub force_update: u64,
    pub networks: Vec<TaskNetwork>,
    pub endpoint: EndpointSpec,
    pub routes: Routes,
    pub options: ServiceOptions,
    pub marks: StackMarks,
    /// How a client wrote the labels that hold JSON, by their canonical text. The client reads back
    /// its own text until the value changes.
    #[serde(skip)]
    pub spellings: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AppContainer {
    /// A sidecar's name in Docker. The first container has the name of its service instead.
    pub name: String,
    pub config: DockerContainerSpec,
    pub resources: TaskResources,
    pub log_driver: Option<LogDriver>,
    pub privileged: bool,
    pub devices: Vec<DeviceMapping>,
    /// The Kubernetes name of a Secret whose keys are more environment variables.
    pub variables_secret: Option<String>,
    pub directories: Vec<SecretDirectory>,
    /// Set if its stack has Compose semantics.
    pub compose: Option<Box<ComposeSettings>>,
}

/// The settings of a service that Swarm doesn't have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceOptions {
    /// When a job runs, as in cron.
    pub schedule: Option<String>,
    pub time_zone: Option<String>,
    /// Whether tasks are replaced when their secrets or configs change, which is the default.
    pub restarts_on_change: Option<bool>,
    /// Whether a task waits for a lost node that has its volumes, which is the default.
    pub waits_for_node: Option<bool>,
    /// The bounds and targets of the autoscaler.
    pub autoscale: Option<String>,
    /// The port at which a task must accept connections before it counts as running; 0 for none.
    pub ready_port: Option<u16>,
    /// A ready port that a task may never open, so the wait for it has a limit.
    pub expected_port: Option<u16>,
    /// How long a task may finish its requests before it gets its stop signal.
    pub drain_timeout: Option<String>,
}

/// What a stack notes on its services. Changing it replaces no task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StackMarks {
    /// The image as the file names it, before it was pinned to a digest.
    pub image: Option<String>,
    /// The deployment that ran this job. An update would run it again, so each writes it once.
    pub deployment: Option<u32>,
    /// The service whose pre-deploy command this job runs.
    pub step_of: Option<String>,
    pub volume_group: Option<VolumeGroup>,
}

impl AppService {
    /// The first container, and then the sidecars.
    pub fn containers(&self) -> impl Iterator<Item = &AppContainer> {
        std::iter::once(&self.container).chain(&self.sidecars)
    }

    pub fn containers_mut(&mut self) -> impl Iterator<Item = &mut AppContainer> {
        std::iter::once(&mut self.container).chain(&mut self.sidecars)
    }

    /// The configuration of each container, in the same order.
    pub fn configs(&self) -> impl Iterator<Item = &DockerContainerSpec> {
        self.containers().map(|container| &container.config)
    }

    /// The mounts of all containers.
    pub fn mounts(&self) -> impl Iterator<Item = &TaskMount> {
        self.configs().flat_map(|config| &config.mounts)
    }

    /// The ports that are published on one address of the task's node.
    pub fn bound_ports(&self) -> impl Iterator<Item = &BoundPort> {
        self.container.compose.iter().flat_map(|compose| &compose.bound_ports)
    }

    /// The container of another stack whose network it shares.
    pub fn network_owner(&self) -> Option<&str> {
        self.container.compose.as_ref()?.network_of.as_deref()
    }

    /// Whether its settings let all its tasks run on one node.
    pub fn fits_one_node(&self) -> bool {
        let spreads = self.endpoint.ports.iter().any(|port| port.publish_mode == "host")
            || self.bound_ports().next().is_some()
            || self.uses_host_network()
            || !self.placement.preferences.is_empty();
        let most = match self.placement.max_replicas {
            _ if spreads => 1,
            0 => u64::MAX,
            most => most,
        };
        self.mode.tasks_at_once().is_some_and(|tasks| tasks <= most)
    }

    pub fn is_job(&self) -> bool {
        self.mode.is_job()
    }

    pub fn is_scheduled(&self) -> bool {
        self.options.schedule.is_some()
    }

    pub fn is_step(&self) -> bool {
        self.marks.step_of.is_some()
    }

    pub fn has_health_check(&self) -> bool {
        let check = self.container.config.healthcheck.as_ref();
        check.and_then(|check| check.test.first()).is_some_and(|kind| kind != "NONE")
    }

    pub fn uses_host_network(&self) -> bool {
        let host = crate::networks::builtin::HOST;
        self.networks.iter().any(|network| host.is_swarm(&network.target))
    }

    /// `any`, `on-failure` or `none`.
    pub fn restart_condition(&self) -> &str {
        let condition = self.restart_policy.as_ref().map(|policy| policy.condition.as_str());
        condition.filter(|condition| !condition.is_empty()).unwrap_or("any")
    }
}

impl AppContainer {
    /// Whether it mounts a secret or a config.
    pub fn has_files(&self) -> bool {
        !self.config.secrets.is_empty() || !self.config.configs.is_empty()
    }
}
