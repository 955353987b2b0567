//! The host ports that a node adds to those in the spec of a task's pod: the ones whose number it
//! chooses, and the ones on IPv6. It reports them in the message of [`CONDITION_HOST_PORTS`], as in
//! `0.0.0.0:32768->80/TCP, [::]:32768->80/TCP`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use k8s_openapi::api::core::v1::{ContainerPort, Pod};

use crate::names::CONDITION_HOST_PORTS;
use crate::pod_state::PodExt;

/// The most ports of a task whose numbers the node chooses.
pub const CHOSEN_MAX: usize = 256;

/// The message for these ports.
#[must_use]
pub fn message(ports: &[ContainerPort]) -> String {
    let describe = |port: &ContainerPort| {
        let address = port.host_ip.as_ref().and_then(|address| address.parse().ok());
        let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let host = SocketAddr::new(address, u16::try_from(port.host_port?).ok()?);
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        Some(format!("{host}->{}/{protocol}", port.container_port))
    };
    ports.iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}

/// The ports that the pod's node has reported.
#[must_use]
pub fn added(pod: &Pod) -> Vec<ContainerPort> {
    let condition = pod.condition(CONDITION_HOST_PORTS);
    let message = condition.and_then(|condition| condition.message.as_deref());
    message.unwrap_or_default().split(", ").filter_map(parse).collect()
}

fn parse(text: &str) -> Option<ContainerPort> {
    let (host, target) = text.split_once("->")?;
    let (host, (number, protocol)) = (host.parse::<SocketAddr>().ok()?, target.split_once('/')?);
    Some(ContainerPort {
        container_port: number.parse().ok()?,
        host_ip: (host.ip() != Ipv4Addr::UNSPECIFIED).then(|| host.ip().to_string()),
        host_port: Some(host.port().into()),
        name: None,
        protocol: Some(protocol.to_owned()),
    })
}

/// Whether a port is published at an IPv6 address.
#[must_use]
pub fn is_ipv6(port: &ContainerPort) -> bool {
    port.host_ip.as_ref().is_some_and(|address| address.contains(':'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reported_ports_are_read_back() {
        let ports = json!([
            {"containerPort": 80, "hostPort": 32768, "protocol": "TCP"},
            {"containerPort": 53, "hostPort": 53, "protocol": "UDP", "hostIP": "::"},
        ]);
        let ports: Vec<ContainerPort> = serde_json::from_value(ports).unwrap();
        let text = message(&ports);
        assert_eq!(text, "0.0.0.0:32768->80/TCP, [::]:53->53/UDP");

        let text = format!("{text}, nonsense, 0.0.0.0:99999->80/TCP");
        let condition = json!({"type": CONDITION_HOST_PORTS, "status": "True", "message": text});
        let pod = json!({"metadata": {}, "status": {"conditions": [condition]}});
        assert_eq!(added(&serde_json::from_value(pod).unwrap()), ports);
        assert_eq!(added(&Pod::default()), []);
    }
}
