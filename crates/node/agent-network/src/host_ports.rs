//! The ports of the node that lead to a pod. Pure.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use pontoon_agent_state::pod_spec::all_containers;
use pontoon_network::TransportProtocol;

/// The host ports of all pods by the pods' uids.
pub type PodPorts = BTreeMap<String, Vec<PodPort>>;

/// A host port of a pod: connections to it are redirected to the pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodPort {
    /// The address of the node at which the port is published. `None` means all.
    pub host_ip: Option<Ipv4Addr>,
    pub host_port: u16,
    pub protocol: TransportProtocol,
    pub pod_ip: Ipv4Addr,
    pub pod_port: u16,
    /// Whether the kernel also leads the port on IPv6 to the pod.
    pub is_dual_stack: bool,
}

/// The host ports that the pod's spec requests, which lead to this address.
pub fn host_ports(pod: &Pod, pod_ip: Ipv4Addr) -> Vec<PodPort> {
    let ports = all_containers(pod).flat_map(|container| container.ports.iter().flatten());
    ports.filter_map(|port| host_port(port, pod_ip)).collect()
}

/// The same, and the ports that the node has added to those of a task.
pub fn all_host_ports(pod: &Pod, added: &[ContainerPort], pod_ip: Ipv4Addr) -> Vec<PodPort> {
    let added = added.iter().filter_map(|port| host_port(port, pod_ip));
    host_ports(pod, pod_ip).into_iter().chain(added).collect()
}

/// The host port of a container's port, if it has one. Also `None` if the host IP is invalid: the
/// port must not be published on all addresses then.
fn host_port(port: &ContainerPort, pod_ip: Ipv4Addr) -> Option<PodPort> {
    let number = |n: i32| u16::try_from(n).ok().filter(|&n| n != 0);
    let host_ip = match port.host_ip.as_deref().filter(|ip| !ip.is_empty()) {
        None => None,
        Some(ip) => Some(ip.parse::<Ipv4Addr>().ok()?),
    };
    let protocol = match port.protocol.as_deref() {
        None | Some("TCP") => TransportProtocol::Tcp,
        Some("UDP") => TransportProtocol::Udp,
        Some(_) => return None,
    };
    Some(PodPort {
        host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
        host_port: number(port.host_port?)?,
        protocol,
        pod_ip,
        is_dual_stack: false,
        pod_port: number(port.container_port)?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn host_ports_with_invalid_addresses_or_protocols_are_not_published() {
        // The host port of the container port 80 with these additional fields.
        let parse = |fields: serde_json::Value| {
            let mut port = json!({"containerPort": 80, "hostPort": 8080});
            port.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            host_port(&serde_json::from_value(port).unwrap(), Ipv4Addr::new(10, 244, 1, 2))
        };
        for invalid in ["::1", "::", "host"] {
            assert_eq!(parse(json!({"hostIP": invalid})), None, "{invalid}");
        }
        assert_eq!(parse(json!({"protocol": "SCTP"})), None);
        let at_all_addresses = parse(json!({"hostIP": "0.0.0.0", "protocol": "UDP"})).unwrap();
        assert_eq!(
            (at_all_addresses.host_ip, at_all_addresses.protocol),
            (None, TransportProtocol::Udp)
        );
        for ip in ["192.0.2.1", "127.0.0.1"] {
            let at_one_address = parse(json!({"hostIP": ip})).unwrap();
            let expected = (Some(ip.parse().unwrap()), TransportProtocol::Tcp);
            assert_eq!((at_one_address.host_ip, at_one_address.protocol), expected);
        }
    }
}
