//! Environment variables with the addresses of Services. Every pod gets those of the API server,
//! and with service links also those of all Services in its namespace.

use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::spec;
use pontoon_model::names::{API_SERVICE, NAMESPACE_DEFAULT};

/// The variables with the address of the API server, which every pod has.
pub(crate) fn api_server(assignments: &Assignments) -> Vec<(String, String)> {
    let service = assignments.services.get(&(NAMESPACE_DEFAULT.to_owned(), API_SERVICE.to_owned()));
    service.map(|service| service_variables(API_SERVICE, service)).unwrap_or_default()
}

/// The variables of the Services in the pod's namespace, unless its `enableServiceLinks` is false.
pub(crate) fn service_links(assignments: &Assignments, pod: &Pod) -> Vec<(String, String)> {
    if !spec(pod).enable_service_links.unwrap_or(true) {
        return Vec::new();
    }
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let services = assignments.services.range((namespace.clone(), String::new())..);
    let services = services.take_while(|((other, _), _)| *other == namespace);
    services.flat_map(|((_, name), service)| service_variables(name, service)).collect()
}

/// The variables of one Service, such as `WEB_SERVICE_HOST` and `WEB_PORT_80_TCP_ADDR`. The latter
/// are those of Docker's links.
fn service_variables(name: &str, service: &Service) -> Vec<(String, String)> {
    let spec = service.spec.clone().unwrap_or_default();
    let Some(Ok(ip)) = spec.cluster_ip.as_deref().map(str::parse::<IpAddr>) else {
        return Vec::new();
    };
    let ports = spec.ports.unwrap_or_default();
    let Some(first) = ports.first() else { return Vec::new() };
    let prefix = variable_name(name);
    let mut variables = vec![
        (format!("{prefix}_SERVICE_HOST"), ip.to_string()),
        (format!("{prefix}_SERVICE_PORT"), first.port.to_string()),
    ];
    for port in &ports {
        if let Some(name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            let key = format!("{prefix}_SERVICE_PORT_{}", variable_name(name));
            variables.push((key, port.port.to_string()));
        }
    }
    variables.push((format!("{prefix}_PORT"), url(ip, first).0));
    for port in &ports {
        let (url, protocol) = url(ip, port);
        let key = format!("{prefix}_PORT_{}_{}", port.port, protocol.to_ascii_uppercase());
        variables.push((format!("{key}_PROTO"), protocol));
        variables.push((format!("{key}_PORT"), port.port.to_string()));
        variables.push((format!("{key}_ADDR"), ip.to_string()));
        variables.push((key, url));
    }
    variables
}

/// The URL of a port, and its protocol in lower case.
fn url(ip: IpAddr, port: &ServicePort) -> (String, String) {
    let protocol = port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase();
    let address = SocketAddr::new(ip, u16::try_from(port.port).unwrap_or_default());
    (format!("{protocol}://{address}"), protocol)
}

/// The name of a Service or port as a part of variables' names: `MY_WEB` for `my-web`.
fn variable_name(name: &str) -> String {
    name.to_ascii_uppercase().replace(['-', '.'], "_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    #[test]
    fn variables_have_the_names_that_kubernetes_defines() {
        let mut assignments = Assignments::default();
        let web = json!({"metadata": {}, "spec": {"clusterIP": "10.96.0.7",
            "ports": [{"name": "http", "port": 80}]}});
        let headless =
            json!({"metadata": {}, "spec": {"clusterIP": "None", "ports": [{"port": 1}]}});
        for (name, body) in [("my-web", web.clone()), ("headless", headless), ("kubernetes", web)] {
            let service = Arc::new(serde_json::from_value(body).unwrap());
            assignments.services.insert(("default".into(), name.into()), service);
        }
        let links = |namespace: &str, enabled: bool| -> Vec<String> {
            let pod = json!({"metadata": {"namespace": namespace},
                "spec": {"containers": [], "enableServiceLinks": enabled}});
            let all = service_links(&assignments, &serde_json::from_value(pod).unwrap());
            all.into_iter().map(|(key, value)| format!("{key}={value}")).collect()
        };
        let lines = links("default", true);
        for expected in [
            "MY_WEB_SERVICE_HOST=10.96.0.7",
            "MY_WEB_SERVICE_PORT=80",
            "MY_WEB_SERVICE_PORT_HTTP=80",
            "MY_WEB_PORT=tcp://10.96.0.7:80",
            "MY_WEB_PORT_80_TCP_ADDR=10.96.0.7",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected} not in {lines:?}");
        }
        assert!(!lines.iter().any(|line| line.starts_with("HEADLESS")));
        assert!(links("default", false).is_empty() && links("other", true).is_empty());
        let api = api_server(&assignments);
        assert!(api.iter().all(|(name, _)| name.starts_with("KUBERNETES_")) && !api.is_empty());
    }
}
