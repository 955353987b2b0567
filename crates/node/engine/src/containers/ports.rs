//! The published ports of a container: `--publish` and `--publish-all`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use parking_lot::MutexGuard;
use pontoon_docker_types::error::{DockerError, DockerResult, ErrorReason};
use pontoon_metrics::maps::Counted;
use pontoon_model::pod_state::PodExt;
use pontoon_model::task_ports::{self, is_ipv6};

use super::request::{ContainerConfig, HostConfig, PortBinding};

/// The most ports of a container in each address family.
const PORTS_MAX: usize = 4096;
const ANY: &str = "0.0.0.0";

/// A port of a container: its number and `tcp` or `udp`.
type PrivatePort = (u16, &'static str);

/// The host ports in use, each with the addresses that it is bound to. The unspecified address
/// stands for all of its family.
type AllocatedPorts = BTreeMap<PrivatePort, Vec<IpAddr>>;

/// The host ports of containers that are starting, by container id. The agent does not know their
/// pods yet, and other containers may start at the same time.
#[derive(Default)]
pub(super) struct StartingPorts(Counted<BTreeMap<String, AllocatedPorts>>);

impl StartingPorts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, AllocatedPorts>> {
        self.0.lock()
    }

    /// Chooses the ports of a container's next run, in the format of Kubernetes. `pods` returns
    /// those of this node. The ports are allocated until the guard of [`Self::guard`] is dropped.
    pub(super) fn choose(
        &self,
        container: &str,
        config: &ContainerConfig,
        host: &HostConfig,
        has_ipv6: bool,
        pods: impl FnOnce() -> Vec<Pod>,
    ) -> DockerResult<Vec<ContainerPort>> {
        let mut starting = self.lock();
        // List the pods while the lock is held, so that no port is missed: the agent knows a pod
        // before the ports of the starting container are released.
        let mut taken = taken(pods().iter());
        for (port, addresses) in starting.values().flatten() {
            taken.entry(*port).or_default().extend(addresses);
        }
        let (ports, own) = ports(config, host, has_ipv6, &taken)?;
        starting.insert(container.to_owned(), own);
        Ok(ports)
    }

    /// Returns a guard that releases the container's ports when it is dropped. Once the container
    /// has started, its pod has them.
    pub(super) fn guard<'s>(&'s self, container: &'s str) -> StartingPortsGuard<'s> {
        StartingPortsGuard { starting: self, container }
    }
}

/// See [`StartingPorts::guard`].
pub(super) struct StartingPortsGuard<'s> {
    starting: &'s StartingPorts,
    container: &'s str,
}

impl Drop for StartingPortsGuard<'_> {
    fn drop(&mut self) {
        self.starting.lock().remove(self.container);
    }
}

/// The ports of a container's next run in the format of Kubernetes, and the host ports that they
/// use. Chooses the host ports that the client has left open, but none of `taken`.
fn ports(
    config: &ContainerConfig,
    host: &HostConfig,
    has_ipv6: bool,
    taken: &AllocatedPorts,
) -> DockerResult<(Vec<ContainerPort>, AllocatedPorts)> {
    let mut own = AllocatedPorts::new();
    let mut ports = Vec::new();
    for (private, bindings) in &host.port_bindings {
        for port in parse(private)? {
            for binding in bindings.iter().filter(|one| has_ipv6 || !is_duplicate(one, bindings)) {
                ports.extend(publish(port, binding, has_ipv6, taken, &mut own)?);
            }
        }
    }
    if host.publish_all_ports {
        for private in config.exposed_ports.keys() {
            if host.port_bindings.get(private).is_none_or(Vec::is_empty) {
                for port in parse(private)? {
                    ports.extend(publish(
                        port,
                        &PortBinding::default(),
                        has_ipv6,
                        taken,
                        &mut own,
                    )?);
                }
            }
        }
    }
    let on_ipv6 = ports.iter().filter(|port| is_ipv6(port)).count();
    if on_ipv6.max(ports.len() - on_ipv6) > PORTS_MAX {
        let why = format!("a container can have {PORTS_MAX} published ports at most");
        return Err(DockerError::bad_request(why));
    }
    Ok((ports, own))
}

/// Whether a binding to `::` only repeats one to all IPv4 addresses.
fn is_duplicate(binding: &PortBinding, all: &[PortBinding]) -> bool {
    let is_on_ipv4 = |other: &PortBinding| {
        ["", ANY].contains(&other.host_ip.as_str()) && other.host_port == binding.host_port
    };
    binding.host_ip == "::" && all.iter().any(is_on_ipv4)
}

/// The addresses that the host address of a binding stands for.
fn addresses(host_ip: &str, has_ipv6: bool) -> DockerResult<Vec<IpAddr>> {
    let invalid =
        |why: &str| DockerError::bad_request(format!("the host address {host_ip:?} {why}"));
    match (host_ip, has_ipv6) {
        ("", true) => Ok(vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]),
        ("" | "::", false) => Ok(vec![Ipv4Addr::UNSPECIFIED.into()]),
        _ => match host_ip.parse().map(|address: IpAddr| address.to_canonical()) {
            Err(_) => Err(invalid("is not an IP address")),
            Ok(IpAddr::V6(_)) if !has_ipv6 => {
                Err(invalid("needs IPv6: the node has none, or its daemon has --no-ipv6-ports"))
            }
            Ok(address) => Ok(vec![address]),
        },
    }
}

/// Parses `80`, `80/udp` or `8000-8010/tcp`.
fn parse(text: &str) -> DockerResult<Vec<PrivatePort>> {
    let invalid = || DockerError::bad_request(format!("invalid port specification: \"{text}\""));
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "tcp" => "tcp",
        "udp" => "udp",
        _ => {
            let why = format!("the port {text} cannot be published: use tcp or udp");
            return Err(DockerError::unsupported(why));
        }
    };
    let numbers = range(numbers).ok_or_else(invalid)?;
    Ok(numbers.map(|number| (number, protocol)).collect())
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse::<u16>().ok()?, last.parse::<u16>().ok()?);
    (first > 0 && first <= last).then_some(first..=last)
}

/// Publishes a port: returns it for each address family, with a host port, which is added to `own`.
fn publish(
    (private, protocol): PrivatePort,
    binding: &PortBinding,
    has_ipv6: bool,
    taken: &AllocatedPorts,
    own: &mut AllocatedPorts,
) -> DockerResult<Vec<ContainerPort>> {
    let addresses = addresses(&binding.host_ip, has_ipv6)?;
    let conflict = |port: u16| {
        let others = [taken, &*own].into_iter().filter_map(|all| all.get(&(port, protocol)));
        let mut others = others.flatten();
        others.find_map(|other| addresses.iter().find(|ip| overlap(**ip, *other)).copied())
    };
    let is_free = |port: &u16| {
        conflict(*port).is_none() && addresses.iter().all(|ip| can_bind(*ip, *port, protocol))
    };
    let public = match binding.host_port.as_str() {
        "" | "0" => {
            (0..PORTS_MAX).filter_map(|_| unused_port(addresses[0], protocol)).find(is_free)
        }
        text => {
            let invalid = || DockerError::bad_request(format!("invalid host port {text:?}"));
            let mut numbers = range(text).ok_or_else(invalid)?;
            let first = *numbers.start();
            let is_single = first == *numbers.end();
            if let Some(ip) = conflict(first).filter(|_| is_single) {
                let address = SocketAddr::new(ip, first);
                let why = format!("Bind for {address} failed: port is already allocated");
                return Err(DockerError::internal(why).because(ErrorReason::PortAllocated));
            }
            // The agent says which program uses a single port.
            if is_single { Some(first) } else { numbers.find(is_free) }
        }
    };
    let public = public.ok_or_else(|| {
        DockerError::internal(format!("all ports of {} are allocated", binding.host_port))
    })?;

    own.entry((public, protocol)).or_default().extend(&addresses);
    let port = |ip: &IpAddr| ContainerPort {
        container_port: private.into(),
        host_ip: (*ip != Ipv4Addr::UNSPECIFIED).then(|| ip.to_string()),
        host_port: Some(public.into()),
        name: None,
        protocol: Some(protocol.to_ascii_uppercase()),
    };
    Ok(addresses.iter().map(port).collect())
}

/// Whether a port cannot be bound to both addresses.
fn overlap(a: IpAddr, b: IpAddr) -> bool {
    a.is_ipv4() == b.is_ipv4() && (a == b || a.is_unspecified() || b.is_unspecified())
}

/// Asks the kernel for an unused port. It does not know the ports of other containers, which
/// nftables redirects.
fn unused_port(ip: IpAddr, protocol: &str) -> Option<u16> {
    let address = match protocol {
        "udp" => UdpSocket::bind((ip, 0)).and_then(|socket| socket.local_addr()),
        _ => TcpListener::bind((ip, 0)).and_then(|socket| socket.local_addr()),
    };
    Some(address.ok()?.port())
}

fn can_bind(ip: IpAddr, port: u16, protocol: &str) -> bool {
    match protocol {
        "udp" => UdpSocket::bind((ip, port)).is_ok(),
        _ => TcpListener::bind((ip, port)).is_ok(),
    }
}

/// The published ports of a pod, each with its protocol and its host port.
pub fn published_ports(pod: &Pod) -> impl Iterator<Item = (ContainerPort, String, u16)> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports.cloned().chain(task_ports::added(pod)).filter_map(|port| {
        let public = u16::try_from(port.host_port?).ok().filter(|port| *port != 0)?;
        let protocol = port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase();
        Some((port, protocol, public))
    })
}

/// The ports of the host that pods use, until they have ended.
fn taken<'p>(pods: impl Iterator<Item = &'p Pod>) -> AllocatedPorts {
    let mut taken = AllocatedPorts::new();
    for (port, name, public) in pods.filter(|pod| !pod.is_finished()).flat_map(published_ports) {
        let address = port.host_ip.as_ref().and_then(|address| address.parse().ok());
        let addresses = taken.entry((public, protocol(&name))).or_default();
        addresses.push(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()));
    }
    taken
}

fn protocol(name: &str) -> &'static str {
    if name == "udp" { "udp" } else { "tcp" }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodStatus;
    use serde_json::{Value, json};

    use super::*;

    /// The ports of a container with this host configuration.
    fn ports_of(host: Value) -> DockerResult<Vec<Value>> {
        ports_on(host, false)
    }

    fn ports_on(host: Value, has_ipv6: bool) -> DockerResult<Vec<Value>> {
        let config = json!({"ExposedPorts": {"53/udp": {}, "80/tcp": {}}});
        let config: ContainerConfig = serde_json::from_value(config).unwrap();
        let host = serde_json::from_value(host).unwrap();
        let (ports, _) = ports(&config, &host, has_ipv6, &AllocatedPorts::new())?;
        Ok(ports.iter().map(|port| json!(port)).collect())
    }

    #[test]
    fn ports_are_published_as_asked() {
        let bindings = json!({"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]});
        let ports = ports_of(json!({"PortBindings": bindings, "PublishAllPorts": true})).unwrap();
        assert_eq!(
            ports[0],
            json!({"containerPort": 80, "hostPort": 8080, "hostIP": "127.0.0.1", "protocol": "TCP"})
        );
        assert_eq!((ports.len(), &ports[1]["containerPort"]), (2, &json!(53)));
        assert!(ports[1]["hostPort"].as_u64().unwrap() > 0);
        let pod =
            json!({"metadata": {}, "spec": {"containers": [{"name": "main", "ports": ports}]}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        assert_eq!(taken([&pod].into_iter()).len(), 2);
        let status = PodStatus { phase: Some("Succeeded".to_owned()), ..PodStatus::default() };
        let ended = Pod { status: Some(status), ..pod };
        assert!(taken([&ended].into_iter()).is_empty());
    }

    #[test]
    fn a_port_can_be_published_at_several_addresses() {
        let binding = |address: &str| json!({"HostIp": address, "HostPort": "5353"});
        let publish = |addresses: &[&str]| {
            let bindings: Vec<Value> = addresses.iter().map(|address| binding(address)).collect();
            ports_of(json!({"PortBindings": {"53/udp": bindings}}))
        };
        assert_eq!(publish(&["127.0.0.1", "192.0.2.1"]).unwrap().len(), 2);
        for twice in [["127.0.0.1", "127.0.0.1"], ["192.0.2.1", "0.0.0.0"], ["", "192.0.2.1"]] {
            let error = publish(&twice).unwrap_err();
            assert!(error.message.ends_with("failed: port is already allocated"), "{error}");
        }
    }

    #[test]
    fn each_address_family_has_its_own_ports() {
        let no_ipv6 = "the node has none, or its daemon has --no-ipv6-ports";
        for (wanted, has_ipv6, expected) in [
            (&[""][..], true, "0.0.0.0 ::"),
            (&["0.0.0.0"], true, "0.0.0.0"),
            (&["::"], true, "::"),
            (&["0.0.0.0", "::"], true, "0.0.0.0 ::"),
            (&["0.0.0.0", "0:0::1"], true, "0.0.0.0 ::1"),
            (&["::ffff:127.0.0.1"], true, "127.0.0.1"),
            (&["", "::1"], true, "Bind for [::1]:8080 failed: port is already allocated"),
            (&[""], false, "0.0.0.0"),
            (&["::"], false, "0.0.0.0"),
            (&["::", "0.0.0.0"], false, "0.0.0.0"),
            (&["::1"], false, no_ipv6),
        ] {
            let binding = |address: &&str| json!({"HostIp": address, "HostPort": "8080"});
            let bindings: Vec<Value> = wanted.iter().map(binding).collect();
            match ports_on(json!({"PortBindings": {"80/tcp": bindings}}), has_ipv6) {
                Ok(ports) => {
                    let found = ports.iter().map(|port| port["hostIP"].as_str().unwrap_or(ANY));
                    assert_eq!(Vec::from_iter(found).join(" "), expected, "{wanted:?}");
                }
                Err(error) => assert!(error.message.ends_with(expected), "{wanted:?}: {error}"),
            }
        }
    }

    #[test]
    fn containers_that_start_at_once_get_different_ports() {
        let starting = StartingPorts::default();
        let choose = |container: &str| {
            let bindings = json!({"80/tcp": [{"HostPort": "18090-18099"}]});
            let host = serde_json::from_value(json!({"PortBindings": bindings})).unwrap();
            let config = ContainerConfig::default();
            let ports = starting.choose(container, &config, &host, false, Vec::new).unwrap();
            ports[0].host_port
        };
        let first = {
            let _guard = starting.guard("a");
            let first = choose("a");
            assert_ne!(choose("b"), first);
            first
        };
        // The start of `a` has ended, and its port is free again.
        assert_eq!(choose("c"), first);
    }

    #[test]
    fn malformed_ports_are_refused() {
        for (private, binding) in [
            ("x/tcp", json!({})),
            ("0/tcp", json!({})),
            ("80/sctp", json!({})),
            ("80/tcp", json!({"HostPort": "99999"})),
            ("80/tcp", json!({"HostIp": "host"})),
        ] {
            let host = json!({"PortBindings": {private: [binding]}});
            assert!(ports_of(host).is_err(), "{private}");
        }
    }
}
