//! The request that created a container. It is stored in the form in which `docker inspect` returns
//! it, with the defaults of the image and of Docker.

use std::collections::BTreeMap;

use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::Labels;
use pontoon_docker_types::spec::{DeviceRequest, LogDriver, TaskMount};
use pontoon_go_compat::json as go_json;
use pontoon_model::docker::{DeviceMapping, Healthcheck, Ulimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// The request of one container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerRequest {
    /// `Config` in Docker's API.
    pub config: Value,
    /// `HostConfig`.
    pub host: Value,
    /// The container's endpoint settings in each network, by the name or ID that the client gave.
    pub endpoints: BTreeMap<String, Value>,
    /// Whether the container has since been disconnected from the network in `NetworkMode`.
    pub has_left: bool,
}

/// The program of a container, with the defaults of its image.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerConfig {
    pub hostname: String,
    pub domainname: String,
    pub user: String,
    pub attach_stdin: bool,
    pub attach_stdout: bool,
    pub attach_stderr: bool,
    pub tty: bool,
    pub open_stdin: bool,
    pub stdin_once: bool,
    pub env: Vec<String>,
    #[serde(deserialize_with = "words")]
    pub cmd: Vec<String>,
    #[serde(deserialize_with = "words")]
    pub entrypoint: Vec<String>,
    pub image: String,
    pub volumes: BTreeMap<String, Value>,
    pub working_dir: String,
    pub labels: Labels,
    pub stop_signal: String,
    /// In seconds.
    pub stop_timeout: Option<i64>,
    pub healthcheck: Option<Healthcheck>,
    pub exposed_ports: BTreeMap<String, Value>,
    pub network_disabled: bool,
    pub mac_address: String,
}

/// The settings of a container that depend on its host: resources, mounts, ports and privileges.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostConfig {
    pub binds: Vec<String>,
    pub mounts: Vec<TaskMount>,
    pub tmpfs: BTreeMap<String, String>,
    pub volumes_from: Vec<String>,
    pub log_config: LogConfigBody,
    pub network_mode: String,
    pub links: Vec<String>,
    pub port_bindings: BTreeMap<String, Vec<PortBinding>>,
    pub publish_all_ports: bool,
    pub restart_policy: RestartBody,
    pub auto_remove: bool,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub dns: Vec<String>,
    pub dns_options: Vec<String>,
    pub dns_search: Vec<String>,
    pub extra_hosts: Vec<String>,
    pub group_add: Vec<String>,
    pub ipc_mode: String,
    pub pid_mode: String,
    #[serde(rename = "UTSMode")]
    pub uts_mode: String,
    pub cgroupns_mode: String,
    pub cgroup_parent: String,
    pub cpuset_cpus: String,
    pub cpuset_mems: String,
    pub memory_swappiness: Option<i64>,
    pub oom_kill_disable: bool,
    pub device_cgroup_rules: Vec<String>,
    /// Clients send empty lists for `systempaths=unconfined`, or the defaults that they have read.
    pub masked_paths: Option<Vec<String>>,
    pub readonly_paths: Option<Vec<String>>,
    pub privileged: bool,
    pub readonly_rootfs: bool,
    pub security_opt: Vec<String>,
    pub shm_size: i64,
    pub sysctls: BTreeMap<String, String>,
    pub console_size: [u16; 2],
    pub oom_score_adj: i64,
    pub init: bool,
    pub devices: Vec<DeviceMapping>,
    pub device_requests: Vec<DeviceRequest>,
    pub ulimits: Vec<Ulimit>,
    /// Decoded separately: these fields are in the same JSON object.
    #[serde(skip)]
    pub resources: ContainerResources,
}

/// The resources of a container, which `docker update` changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerResources {
    pub cpu_shares: i64,
    pub cpu_period: i64,
    pub cpu_quota: i64,
    pub nano_cpus: i64,
    pub memory: i64,
    pub memory_reservation: i64,
    pub memory_swap: i64,
    pub pids_limit: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LogConfigBody {
    pub r#type: String,
    pub config: BTreeMap<String, String>,
}

impl From<LogConfigBody> for LogDriver {
    fn from(body: LogConfigBody) -> Self {
        Self { name: body.r#type, options: body.config }
    }
}

/// A host port to which a port of the container is published.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PortBinding {
    pub host_ip: String,
    /// A number, a range, or empty for any.
    pub host_port: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RestartBody {
    /// `no`, `on-failure`, `always` or `unless-stopped`.
    pub name: String,
    pub maximum_retry_count: i64,
}

/// Commands are a list. Some clients send a string, which is a list of one.
fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Words {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Option::deserialize(deserializer)? {
        None => Vec::new(),
        Some(Words::One(word)) => vec![word],
        Some(Words::Many(words)) => words,
    })
}

impl ContainerRequest {
    /// The container's configuration. It was checked when the container was created.
    pub fn config(&self) -> ContainerConfig {
        decode(&mut self.config.clone()).unwrap_or_default()
    }

    /// The host configuration. It was checked when the container was created.
    pub fn host(&self) -> HostConfig {
        HostConfig::parse(&mut self.host.clone()).unwrap_or_default()
    }
}

impl HostConfig {
    /// Decodes `HostConfig` of Docker's API.
    ///
    /// # Errors
    /// 400 for values of the wrong type.
    pub fn parse(value: &mut Value) -> DockerResult<Self> {
        let resources = decode(value)?;
        Ok(Self { resources, ..decode(value)? })
    }

    /// The devices of `--device` and of `--gpus`.
    ///
    /// # Errors
    /// For a request that is malformed or not served.
    pub fn all_devices(&self) -> DockerResult<Vec<DeviceMapping>> {
        let mut devices = self.devices.clone();
        for request in &self.device_requests {
            devices.extend(request.cdi_names()?.iter().map(|name| DeviceMapping::cdi(name)));
        }
        Ok(devices)
    }
}

/// Decodes a part of a request as Go does, and corrects the case of the names in `value`.
///
/// # Errors
/// 400 for values of the wrong type.
pub fn decode<T: DeserializeOwned>(value: &mut Value) -> DockerResult<T> {
    go_json::decode(value)
        .map_err(|error| DockerError::bad_request(format!("invalid container: {error}")))
}
