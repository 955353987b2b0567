//! The host ports that only Docker's containers and tasks have: those whose number the node
//! chooses, and those on IPv6, which the daemon [relays](pontoon_agent_network::relay).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use pontoon_agent_network::relay::{ClientFilter, Relay, RelayedPort, has_ipv6};
use pontoon_agent_network::{
    LocalNetworking, PodNetworkError, PodPort, all_host_ports, gateway_endpoint,
};
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::{
    PodId, containers, docker_settings, is_docker_container, is_task,
};
use pontoon_backoff::Schedule;
use pontoon_discovery::policy::{Peers, Ports, Rule, Surroundings};
use pontoon_discovery::services::PortProtocol;
use pontoon_model::task_ports::CHOSEN_MAX;
use pontoon_network::TransportProtocol;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::PodEvent;
use crate::pod::state::{PodState, SandboxState};
use crate::shared::WorkerContext;

/// How often the kernel is asked for a port that no pod or Service has.
const ATTEMPTS_MAX: usize = 100;
/// How long the last holder of a port on IPv6, such as the Ingress proxy, may take to release it.
/// A later attempt could take the port from a program that restarts.
const RELEASE_TIME: Duration = Duration::from_secs(10);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(10), Duration::from_millis(500));

/// The tasks that relay a pod's ports.
pub(super) struct Relays {
    id: PodId,
    shared: Arc<WorkerContext>,
    pod_events: mpsc::UnboundedSender<PodEvent>,
    tasks: BTreeMap<RelayedPort, AbortOnDropHandle<()>>,
}

impl Relays {
    pub(super) fn new(
        id: PodId,
        shared: Arc<WorkerContext>,
        pod_events: mpsc::UnboundedSender<PodEvent>,
    ) -> Self {
        Self { id, shared, pod_events, tasks: BTreeMap::new() }
    }

    /// Opens and closes the ports on IPv6, which the pod has while it has a sandbox.
    pub(super) fn sync(&mut self, pod: &Pod, state: &PodState) {
        let is_ready = state.sandbox == SandboxState::Ready;
        let wanted = if is_ready { ipv6_ports(pod, state) } else { Vec::new() };
        let mut before = std::mem::take(&mut self.tasks);
        for port in wanted {
            let relay = before.remove(&port).unwrap_or_else(|| self.start(port, state));
            self.tasks.insert(port, relay);
        }
    }

    fn start(&self, port: RelayedPort, state: &PodState) -> AbortOnDropHandle<()> {
        // Usually the port is open before the container starts.
        let first_attempt = Relay::open(port);
        let (filter, pod_events) = (self.client_filter(port, state), self.pod_events.clone());
        let relaying = async move {
            match open_when_free(port, first_attempt).await {
                Ok(relay) => relay.with_local_target().run(filter).await,
                // The pod worker may have ended already.
                Err(error) => {
                    drop(pod_events.send(PodEvent::NotRelayed(not_opened(port, error).to_string())))
                }
            }
        };
        AbortOnDropHandle::new(tokio::spawn(relaying.boxed()))
    }

    /// Relayed connections come from the node, which NetworkPolicies always let in. So the relay
    /// applies them itself.
    fn client_filter(&self, port: RelayedPort, state: &PodState) -> ClientFilter {
        let (assignments, has_policies) = (self.shared.assignments.clone(), state.ip.is_some());
        let key = (self.id.namespace.clone(), self.id.name.clone());
        Arc::new(move |client| {
            let all = assignments.borrow().clone();
            let is_open = || all.pods.get(&key).is_some_and(|pod| is_open_to_all(&all, pod, port));
            !has_policies || client.is_loopback() || (all.complete && is_open())
        })
    }
}

/// Chooses the ports that the node adds for the next task. Returns the sockets that keep others
/// from choosing the same ones, until the ports are published.
pub(super) fn add_ports(
    shared: &WorkerContext,
    pod: &Pod,
    state: &mut PodState,
) -> Result<Vec<OwnedFd>, PodNetworkError> {
    let has_ports = is_task(pod) && state.ip.is_some();
    let Some(settings) = docker_settings(pod).filter(|_| has_ports) else {
        return Ok(Vec::new());
    };

    let (mut added, mut reserved) = (Vec::new(), Vec::new());
    for target in settings.any_host_ports.into_iter().take(CHOSEN_MAX) {
        let protocol = protocol(Some(&target.protocol));
        let (socket, number) = free_port(shared, protocol)
            .map_err(|source| PodNetworkError::NoFreePort { target: target.port, source })?;
        reserved.push(socket);
        added.push(ContainerPort {
            container_port: target.port.into(),
            host_port: Some(number.into()),
            protocol: Some(target.protocol),
            ..ContainerPort::default()
        });
    }

    let on_ipv4 = stated_ports(pod).chain(&added).filter(|port| is_everywhere(port));
    let host_ip = Some(Ipv6Addr::UNSPECIFIED.to_string());
    let on_ipv6: Vec<_> =
        on_ipv4.map(|port| ContainerPort { host_ip: host_ip.clone(), ..port.clone() }).collect();
    if !on_ipv6.is_empty() && shared.config.ipv6_ports && has_ipv6() {
        added.extend(on_ipv6);
    }

    state.added_ports = added;
    Ok(reserved)
}

/// Asks the kernel for a port. It does not know the ports that nftables redirects.
fn free_port(shared: &WorkerContext, protocol: TransportProtocol) -> io::Result<(OwnedFd, u16)> {
    let kind = match protocol {
        TransportProtocol::Tcp => SocketType::STREAM,
        TransportProtocol::Udp => SocketType::DGRAM,
    };
    for _ in 0..ATTEMPTS_MAX {
        let socket =
            rustix::net::socket_with(AddressFamily::INET, kind, SocketFlags::CLOEXEC, None)?;
        rustix::net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0))?;
        let number = SocketAddr::try_from(rustix::net::getsockname(&socket)?)?.port();

        let is_of_pod = shared
            .pod_ports
            .borrow()
            .values()
            .flatten()
            .any(|port| (port.protocol, port.host_port) == (protocol, number));
        if !is_of_pod && shared.assignments.borrow().service_at(protocol, number).is_none() {
            return Ok((socket, number));
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// The pod's host ports, which lead to its address in the pod network or in a bridge network.
pub(super) fn host_ports(pod: &Pod, state: &PodState) -> Vec<PodPort> {
    let Some(address) = port_target(pod, state) else { return Vec::new() };
    let mut ports = all_host_ports(pod, &state.added_ports, address);

    // Docker's are relayed, which also reaches a program that listens only on IPv4.
    let is_dual_stack = state.ipv6.pod.is_some() && docker_settings(pod).is_none();
    ports.iter_mut().for_each(|port| port.is_dual_stack = is_dual_stack && port.host_ip.is_none());
    ports
}

/// The address to which the pod's host ports lead.
fn port_target(pod: &Pod, state: &PodState) -> Option<Ipv4Addr> {
    let on_bridge = || Some(gateway_endpoint(&LocalNetworking::of(pod)?.bridges)?.address);
    state.ip.or_else(on_bridge)
}

/// The pod's ports on IPv6.
fn ipv6_ports(pod: &Pod, state: &PodState) -> Vec<RelayedPort> {
    let stated = stated_ports(pod).filter(|_| is_docker_container(pod));
    let mut all = stated.chain(&state.added_ports).peekable();
    let Some(target) = all.peek().and_then(|_| port_target(pod, state)) else { return Vec::new() };
    let relayed = |port: &ContainerPort| {
        let address = port.host_ip.as_ref()?.parse().ok()?;
        Some(RelayedPort {
            protocol: protocol(port.protocol.as_ref()),
            address: SocketAddrV6::new(address, u16::try_from(port.host_port?).ok()?, 0, 0),
            target: SocketAddrV4::new(target, u16::try_from(port.container_port).ok()?),
        })
    };
    all.filter_map(relayed).collect()
}

/// Fails if a port on IPv6 cannot be opened. One at all addresses of both families is exempt,
/// so that a program at `[::1]` keeps its port as one at 127.0.0.1 does.
pub(super) async fn check_ipv6_ports(pod: &Pod, state: &PodState) -> Result<(), PodNetworkError> {
    let on_ipv4 = host_ports(pod, state);
    let is_optional = |port: &RelayedPort| {
        port.address.ip().is_unspecified()
            && on_ipv4.iter().any(|other| {
                (other.host_ip, other.protocol, other.host_port)
                    == (None, port.protocol, port.address.port())
            })
    };
    let mut required = ipv6_ports(pod, state);
    required.retain(|port| !is_optional(port));

    for port in required {
        let opened = open_when_free(port, Relay::open(port)).await;
        opened.map_err(|source| not_opened(port, source))?;
    }
    Ok(())
}

/// Whether the NetworkPolicies let every client reach a pod's port.
fn is_open_to_all(assignments: &Assignments, pod: &Pod, port: RelayedPort) -> bool {
    let around = Surroundings {
        dns: Ipv4Addr::UNSPECIFIED,
        dns_ports: &[],
        system_labels: None,
        proxy_ports: &std::collections::BTreeSet::new(),
    };
    let protocol = match port.protocol {
        TransportProtocol::Tcp => PortProtocol::Tcp,
        TransportProtocol::Udp => PortProtocol::Udp,
    };
    let allows = |rule: &Rule| {
        rule.peers == Peers::Any
            && match rule.ports {
                Ports::Any => true,
                Ports::Range(of_rule, first, last) => {
                    of_rule == protocol && (first..=last).contains(&port.target.port())
                }
                Ports::Set(..) => false,
            }
    };
    assignments.policies.compile(pod, &around).ingress.is_none_or(|rules| rules.iter().any(allows))
}

/// Repeats an attempt to open a port that is in use, for [`RELEASE_TIME`].
async fn open_when_free(port: RelayedPort, mut attempt: io::Result<Relay>) -> io::Result<Relay> {
    let (begun, mut backoff) = (Instant::now(), BACKOFF.start());
    while attempt.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        && begun.elapsed() < RELEASE_TIME
    {
        tokio::time::sleep(backoff.next_delay()).await;
        attempt = Relay::open(port);
    }
    attempt
}

fn not_opened(port: RelayedPort, source: io::Error) -> PodNetworkError {
    PodNetworkError::PortNotOpened { address: port.address, protocol: port.protocol, source }
}

fn stated_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    containers(pod).iter().take(1).flat_map(|container| container.ports.iter().flatten())
}

/// Whether a port is published at all IPv4 addresses.
fn is_everywhere(port: &ContainerPort) -> bool {
    port.host_port.is_some_and(|number| number != 0) && port.host_ip.is_none()
}

fn protocol(name: Option<&String>) -> TransportProtocol {
    match name.map(String::as_str) {
        Some("UDP") => TransportProtocol::Udp,
        _ => TransportProtocol::Tcp,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_rule_for_all_clients_opens_a_relayed_port() {
        let pod = from_value(json!({"metadata": {"namespace": "n"}})).unwrap();
        let port = RelayedPort {
            protocol: TransportProtocol::Tcp,
            address: "[::]:8080".parse().unwrap(),
            target: "10.244.1.2:80".parse().unwrap(),
        };
        assert!(is_open_to_all(&Assignments::default(), &pod, port));

        for (rules, is_open) in [
            (json!([]), false),
            (json!([{}]), true),
            (json!([{"ports": [{"port": 80, "protocol": "TCP"}]}]), true),
            (json!([{"ports": [{"port": 80, "protocol": "UDP"}]}]), false),
            (json!([{"ports": [{"port": 8080, "protocol": "TCP"}]}]), false),
            (json!([{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}]), false),
        ] {
            let spec = json!({"policyTypes": ["Ingress"], "ingress": rules});
            let mut all = Assignments::default();
            all.policies
                .apply(from_value(json!({"policy": {"key": ["n", "p"], "spec": spec}})).unwrap());
            assert_eq!(is_open_to_all(&all, &pod, port), is_open, "{rules}");
        }
    }
}
