//! The request that created a container. It is stored in the form in which `docker inspect` returns
//! it, with the defaults of the image and of Docker.

use std::collections::BTreeMap;

use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::Labels;
use pontoon_docker_types::spec::{LogDriver, TaskMount};
use pontoon_go_compat::json as go_json;
use pontoon_model::docker::{DeviceMapping, Healthcheck, Ulimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use super::refused;
use crate::system::cgroups;

/// The default host configuration, as clients read it.
const HOST_DEFAULTS: &str = include_str!("host_config.json");
/// Further options, which clients read only if they are set.
const HOST_OPTIONAL: [&str; 6] =
    ["Annotations", "Init", "Mounts", "StorageOpt", "Sysctls", "Tmpfs"];
const SHM_SIZE: i64 = 64 << 20;

/// The request of one container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerRequest {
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
pub(crate) struct ContainerConfig {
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
pub(crate) struct HostConfig {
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
    pub ulimits: Vec<Ulimit>,
    /// Decoded separately: these fields are in the same JSON object.
    #[serde(skip)]
    pub resources: ContainerResources,
}

/// The fields of `POST /containers/create` that are not part of the container's configuration.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct CreateBody {
    host_config: Value,
    networking_config: NetworkingBody,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkingBody {
    endpoints_config: BTreeMap<String, Value>,
}

/// The resources of a container, which `docker update` changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct ContainerResources {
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
pub(crate) struct LogConfigBody {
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
pub(crate) struct PortBinding {
    pub host_ip: String,
    /// A number, a range, or empty for any.
    pub host_port: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct RestartBody {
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
    /// Parses a request. Unknown fields are ignored, as by dockerd.
    ///
    /// # Errors
    /// 501 for an unsupported option, and 400 for values of the wrong type.
    pub(super) fn new(mut config: Value) -> DockerResult<Self> {
        // Python's client can send this one beside `HostConfig`, where early versions had it.
        let runtime = config.get("Runtime").filter(|runtime| runtime.is_string()).cloned();
        let host = go_json::member(&config, "HostConfig");
        if let Some(runtime) = runtime.filter(|_| host.is_none_or(Value::is_null)) {
            config["HostConfig"] = json!({"Runtime": runtime});
        }
        refused::check(&config)?;
        let CreateBody { mut host_config, networking_config } = parse(&mut config)?;
        if let Some(members) = config.as_object_mut() {
            members.remove("HostConfig");
            members.remove("NetworkingConfig");
        }
        parse::<ContainerConfig>(&mut config)?;
        HostConfig::parse(&mut host_config)?;
        let host = with_defaults(&host_config);
        let endpoints = networking_config.endpoints_config;
        Ok(Self { config, host, endpoints, has_left: false })
    }

    /// The container's configuration. It was checked when the container was created.
    pub(crate) fn config(&self) -> ContainerConfig {
        parse(&mut self.config.clone()).unwrap_or_default()
    }

    /// The host configuration. It was checked when the container was created.
    pub(crate) fn host(&self) -> HostConfig {
        HostConfig::parse(&mut self.host.clone()).unwrap_or_default()
    }
}

impl HostConfig {
    /// Decodes `HostConfig` of Docker's API.
    ///
    /// # Errors
    /// 400 for values of the wrong type.
    pub(super) fn parse(value: &mut Value) -> DockerResult<Self> {
        let resources = parse(value)?;
        Ok(Self { resources, ..parse(value)? })
    }
}

fn parse<T: DeserializeOwned>(value: &mut Value) -> DockerResult<T> {
    go_json::decode(value)
        .map_err(|error| DockerError::bad_request(format!("invalid container: {error}")))
}

/// The host configuration as clients read it: with the defaults for what was not sent.
pub(super) fn with_defaults(sent: &Value) -> Value {
    let mut host: Map<String, Value> = serde_json::from_str(HOST_DEFAULTS).unwrap_or_default();
    if !cgroups::is_unified() {
        host.insert("CgroupnsMode".to_owned(), json!("host"));
    }
    let known = host.keys().cloned().chain(HOST_OPTIONAL.map(str::to_owned));
    for name in known.collect::<Vec<String>>() {
        let is_default = |value: &&Value| value.is_null() || value.as_str() == Some("");
        if let Some(value) = go_json::member(sent, &name).filter(|value| !is_default(value)) {
            host.insert(name, value.clone());
        }
    }
    for (name, nothing, default) in [
        ("MemorySwappiness", json!(-1), Value::Null),
        ("PidsLimit", json!(0), Value::Null),
        ("ShmSize", json!(0), json!(SHM_SIZE)),
    ] {
        if host.get(name) == Some(&nothing) {
            host.insert(name.to_owned(), default);
        }
    }
    for (name, field, default) in
        [("LogConfig", "Type", "json-file"), ("RestartPolicy", "Name", "no")]
    {
        let text = host.get_mut(name).and_then(|all| all.get_mut(field));
        if let Some(text) = text.filter(|text| text.as_str() == Some("")) {
            *text = json!(default);
        }
    }
    Value::Object(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(body: Value) -> DockerResult<ContainerRequest> {
        ContainerRequest::new(body)
    }

    #[test]
    fn clients_read_the_defaults_for_what_they_left_out() {
        let host = json!({
            "Binds": null, "MemorySwappiness": -1, "ShmSize": 0, "IpcMode": "",
            "LogConfig": {"Type": "", "Config": {}}, "Memory": 8_000_000, "Unknown": 1,
            "Runtime": "runc",
        });
        let host = request(json!({"Image": "a", "HostConfig": host})).unwrap().host;
        for (name, value) in [
            ("MemorySwappiness", Value::Null),
            ("ShmSize", json!(67_108_864)),
            ("IpcMode", json!("private")),
            ("Runtime", json!("runc")),
            ("LogConfig", json!({"Type": "json-file", "Config": {}})),
            ("Memory", json!(8_000_000)),
            ("RestartPolicy", json!({"Name": "no", "MaximumRetryCount": 0})),
        ] {
            assert_eq!(host[name], value, "{name}");
        }
        assert_eq!(host.get("Unknown"), None);
        let beside =
            |name: &str| request(json!({"Image": "a", "Runtime": name, "HostConfig": null}));
        assert_eq!(beside("runc").unwrap().host["Runtime"], "runc");
        assert_eq!(beside("runsc").unwrap_err().status, 501);
    }

    #[test]
    fn clients_can_send_back_what_they_have_read() {
        let shown = with_defaults(&Value::Null);
        assert_eq!(request(json!({"Image": "a", "HostConfig": shown})).unwrap().host, shown);
    }

    #[test]
    fn names_match_in_any_case_as_in_dockerd() {
        let policy = json!({"name": "always"});
        let host = json!({"memory": 8_000_000, "restartpolicy": policy, "binds": ["a:/b"]});
        let body = json!({
            "image": "a", "env": ["x=y"], "hostconfig": host,
            "networkingConfig": {"endpointsConfig": {"Back": null}},
        });
        let request = request(body).unwrap();
        assert_eq!((request.config().image, request.config().env.len()), ("a".to_owned(), 1));
        assert_eq!((&request.host["Memory"], request.host().binds.len()), (&json!(8_000_000), 1));
        assert_eq!(request.host["RestartPolicy"], json!({"Name": "always"}));
        assert!(request.endpoints.contains_key("Back"));
        let refused =
            ContainerRequest::new(json!({"image": "a", "hostConfig": {"volumeDriver": "b"}}));
        assert!(refused.unwrap_err().message.contains("VolumeDriver"));
    }

    #[test]
    fn commands_can_be_one_text() {
        let config = |cmd: Value| request(json!({"Image": "a", "Cmd": cmd})).unwrap().config().cmd;
        assert_eq!(config(json!("ls")), ["ls"]);
        assert_eq!(config(json!(["ls", "-l"])), ["ls", "-l"]);
        assert!(config(Value::Null).is_empty());
        assert!(request(json!({"Image": "a", "Cmd": 1})).is_err());
    }
}
