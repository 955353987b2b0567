//! The ports of a container in Docker's JSON.

use k8s_openapi::api::core::v1::Pod;
use pontoon_engine::containers::published_ports;
use serde_json::{Map, Value, json};

const ANY: &str = "0.0.0.0";

/// The names of the ports that a container exposes, such as `80/tcp`.
fn exposed(config: &Value) -> impl Iterator<Item = &String> {
    config["ExposedPorts"].as_object().into_iter().flat_map(Map::keys)
}

/// The ports in the response for `docker ps`. `config` is the container's configuration.
pub(super) fn list(pod: &Pod, config: &Value) -> Vec<Value> {
    let ports = published_ports(pod).map(|(port, protocol, public)| {
        let ip = port.host_ip.as_deref().unwrap_or(ANY);
        json!({"IP": ip, "PrivatePort": port.container_port, "PublicPort": public, "Type": protocol})
    });
    let mut ports: Vec<Value> = ports.collect();
    for name in exposed(config) {
        let (number, protocol) = name.split_once('/').unwrap_or((name, "tcp"));
        let Ok(number) = number.parse::<u16>() else { continue };
        if !ports.iter().any(|port| port["PrivatePort"] == number && port["Type"] == protocol) {
            ports.push(json!({"PrivatePort": number, "Type": protocol}));
        }
    }
    ports
}

/// The ports in the response for `docker inspect`.
pub(super) fn inspect(pod: &Pod, config: &Value) -> Map<String, Value> {
    let mut ports: Map<String, Value> =
        exposed(config).map(|port| (port.clone(), Value::Null)).collect();
    for (port, protocol, public) in published_ports(pod) {
        let name = format!("{}/{protocol}", port.container_port);
        let binding = json!({
            "HostIp": port.host_ip.as_deref().unwrap_or(ANY),
            "HostPort": public.to_string(),
        });
        match ports.get_mut(&name) {
            Some(Value::Array(bindings)) => bindings.push(binding),
            _ => drop(ports.insert(name, json!([binding]))),
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_and_exposed_ports_are_shown() {
        let ports = json!([
            {"containerPort": 80, "hostPort": 8080, "hostIP": "127.0.0.1", "protocol": "TCP"},
            {"containerPort": 53, "hostPort": 40000, "protocol": "UDP"},
        ]);
        let spec = json!({"containers": [{"name": "main", "ports": ports}]});
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();

        let config = json!({"ExposedPorts": {"80/tcp": {}, "9000/tcp": {}}});
        let listed = list(&pod, &config);
        assert_eq!((listed.len(), &listed[0]["PublicPort"]), (3, &json!(8080)));
        assert_eq!(listed[2], json!({"PrivatePort": 9000, "Type": "tcp"}));
        let inspected = inspect(&pod, &config);
        assert_eq!(inspected["80/tcp"], json!([{"HostIp": "127.0.0.1", "HostPort": "8080"}]));
        assert_eq!(inspected["9000/tcp"], Value::Null);
    }
}
