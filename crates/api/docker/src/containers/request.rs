//! Parses the request that creates a container, and adds Docker's defaults.

use std::collections::BTreeMap;

use pontoon_docker_types::error::DockerResult;
use pontoon_engine::containers::{
    ContainerConfig, ContainerRequest, HostConfig, decode, has_unified_cgroups,
};
use pontoon_go_compat::json as go_json;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::refused;

/// The default host configuration, as clients read it.
const HOST_DEFAULTS: &str = include_str!("host_config.json");
/// Further options, which clients read only if they are set.
const HOST_OPTIONAL: [&str; 6] =
    ["Annotations", "Init", "Mounts", "StorageOpt", "Sysctls", "Tmpfs"];
const SHM_SIZE: i64 = 64 << 20;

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

/// Parses a request. Unknown fields are ignored, as by dockerd.
///
/// # Errors
/// 501 for an unsupported option, and 400 for values of the wrong type.
pub(super) fn parse_request(mut config: Value) -> DockerResult<ContainerRequest> {
    // Python's client can send this one beside `HostConfig`, where early versions had it.
    let runtime = config.get("Runtime").filter(|runtime| runtime.is_string()).cloned();
    let host = go_json::member(&config, "HostConfig");
    if let Some(runtime) = runtime.filter(|_| host.is_none_or(Value::is_null)) {
        config["HostConfig"] = json!({"Runtime": runtime});
    }
    refused::check(&config)?;
    let CreateBody { mut host_config, networking_config } = decode(&mut config)?;
    if let Some(members) = config.as_object_mut() {
        members.remove("HostConfig");
        members.remove("NetworkingConfig");
    }
    decode::<ContainerConfig>(&mut config)?;
    HostConfig::parse(&mut host_config)?;
    let host = with_defaults(&host_config);
    let endpoints = networking_config.endpoints_config;
    Ok(ContainerRequest { config, host, endpoints, has_left: false })
}

/// The host configuration as clients read it: with the defaults for what was not sent.
pub(super) fn with_defaults(sent: &Value) -> Value {
    let mut host: Map<String, Value> = serde_json::from_str(HOST_DEFAULTS).unwrap_or_default();
    if !has_unified_cgroups() {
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

    #[test]
    fn clients_read_the_defaults_for_what_they_left_out() {
        let host = json!({
            "Binds": null, "MemorySwappiness": -1, "ShmSize": 0, "IpcMode": "",
            "LogConfig": {"Type": "", "Config": {}}, "Memory": 8_000_000, "Unknown": 1,
            "Runtime": "runc",
        });
        let host = parse_request(json!({"Image": "a", "HostConfig": host})).unwrap().host;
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
            |name: &str| parse_request(json!({"Image": "a", "Runtime": name, "HostConfig": null}));
        assert_eq!(beside("runc").unwrap().host["Runtime"], "runc");
        assert_eq!(beside("runsc").unwrap_err().status, 501);
    }

    #[test]
    fn clients_can_send_back_what_they_have_read() {
        let shown = with_defaults(&Value::Null);
        assert_eq!(parse_request(json!({"Image": "a", "HostConfig": shown})).unwrap().host, shown);
    }

    #[test]
    fn names_match_in_any_case_as_in_dockerd() {
        let policy = json!({"name": "always"});
        let host = json!({"memory": 8_000_000, "restartpolicy": policy, "binds": ["a:/b"]});
        let body = json!({
            "image": "a", "env": ["x=y"], "hostconfig": host,
            "networkingConfig": {"endpointsConfig": {"Back": null}},
        });
        let request = parse_request(body).unwrap();
        assert_eq!((request.config().image, request.config().env.len()), ("a".to_owned(), 1));
        assert_eq!((&request.host["Memory"], request.host().binds.len()), (&json!(8_000_000), 1));
        assert_eq!(request.host["RestartPolicy"], json!({"Name": "always"}));
        assert!(request.endpoints.contains_key("Back"));
        let refused = parse_request(json!({"image": "a", "hostConfig": {"volumeDriver": "b"}}));
        assert!(refused.unwrap_err().message.contains("VolumeDriver"));
    }

    #[test]
    fn commands_can_be_one_text() {
        let config =
            |cmd: Value| parse_request(json!({"Image": "a", "Cmd": cmd})).unwrap().config().cmd;
        assert_eq!(config(json!("ls")), ["ls"]);
        assert_eq!(config(json!(["ls", "-l"])), ["ls", "-l"]);
        assert!(config(Value::Null).is_empty());
        assert!(parse_request(json!({"Image": "a", "Cmd": 1})).is_err());
    }
}
