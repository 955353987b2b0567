//! Conflicts between published ports (host ports of pods and node ports of Services) and programs
//! that listen on the host.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::Ipv4Net;
use pontoon_network::{Listener, Network, NetworkError, PROXY_UID, TransportProtocol};
use tracing::warn;

use crate::host_ports::PodPort;
use crate::pod_network::PortConflict;

impl PodPort {
    /// Whether publishing this port would divert connections from a listening program. A port that
    /// is published at all addresses does not divert those to programs on loopback addresses, or on
    /// addresses in `pod_range`, where only the cluster's DNS server listens.
    fn conflicts_with(&self, listener: &Listener, pod_range: Ipv4Net) -> bool {
        match (listener.address, self.host_ip) {
            (None, _) => true,
            (Some(address), Some(host_ip)) => host_ip == address,
            (Some(address), None) => !address.is_loopback() && !pod_range.contains(&address),
        }
    }
}

/// The listeners of the host's programs. The Ingress proxy is none: it yields its ports.
async fn programs(
    network: &Network,
    protocol: TransportProtocol,
    port: Option<u16>,
) -> Result<Vec<Listener>, NetworkError> {
    let mut listeners = network.listeners(protocol, port).await?;
    listeners.retain(|listener| listener.uid != PROXY_UID);
    Ok(listeners)
}

/// Describes the first of these ports that is in use by a program of the host, as in `80/tcp is in
/// use by nginx (process 7)`; `None` if all are free. A UDP client whose socket is not connected
/// counts, too: the kernel does not distinguish it from a server. Docker refuses such a port as
/// well.
pub(crate) async fn first_conflict(
    network: &Network,
    pod_range: Ipv4Net,
    ports: &[PodPort],
) -> Option<PortConflict> {
    for port in ports {
        let protocol = port.protocol;
        let listeners = match programs(network, protocol, Some(port.host_port)).await {
            Ok(listeners) => listeners,
            Err(error) => {
                warn!(%error, port = port.host_port, "cannot check whether a host port is in use");
                continue;
            }
        };
        if let Some(listener) = listeners.iter().find(|one| port.conflicts_with(one, pod_range)) {
            return Some(conflict(listener).await);
        }
    }
    None
}

/// Describes the program that keeps the node from using a port at this address itself, likewise.
pub(crate) async fn program_at(
    network: &Network,
    address: Ipv4Addr,
    (protocol, port): (TransportProtocol, u16),
) -> Option<PortConflict> {
    let listeners = programs(network, protocol, Some(port)).await.ok()?;
    let shares_address = |one: &&Listener| {
        address.is_unspecified() || one.address.is_none_or(|other| other == address)
    };
    Some(conflict(listeners.iter().find(shares_address)?).await)
}

/// A listener's port with its program.
async fn conflict(listener: &Listener) -> PortConflict {
    let Listener { address, protocol, port, inode, .. } = *listener;
    let owner = pontoon_blocking::spawn(move || socket_owner(Path::new("/proc"), inode));
    let owner = owner.await.ok().flatten();
    let holder = owner.unwrap_or_else(|| "another program of this host".to_owned());
    PortConflict { port, protocol, address, holder }
}

/// The published ports on which a program of the host listens at 127.0.0.1. There they are not
/// redirected, so that the program keeps its clients.
pub(crate) async fn kept_ports(
    network: &Network,
    is_published: impl Fn(&(TransportProtocol, u16)) -> bool,
) -> Result<BTreeSet<(TransportProtocol, u16)>, NetworkError> {
    let mut kept = BTreeSet::new();
    for protocol in [TransportProtocol::Tcp, TransportProtocol::Udp] {
        let listeners = programs(network, protocol, None).await?;
        let is_on_loopback =
            |one: &&Listener| one.address.is_none_or(|address| address == Ipv4Addr::LOCALHOST);
        let ports = listeners.iter().filter(is_on_loopback).map(|one| (protocol, one.port));
        kept.extend(ports.filter(&is_published));
    }
    Ok(kept)
}

/// The name and process id of the program that has a socket open.
fn socket_owner(proc: &Path, inode: u32) -> Option<String> {
    // The target of the link `/proc/PID/fd/N`.
    let socket = format!("socket:[{inode}]");
    let processes = std::fs::read_dir(proc).ok()?.flatten();
    let processes = processes.filter(|entry| {
        entry.file_name().to_str().is_some_and(|name| name.bytes().all(|b| b.is_ascii_digit()))
    });
    for process in processes {
        let Ok(files) = std::fs::read_dir(process.path().join("fd")) else { continue };
        let mut targets = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
        if targets.any(|target| target.as_os_str() == socket.as_str()) {
            let name = std::fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            let pid = process.file_name();
            return Some(format!("{} (process {})", name.trim(), pid.to_string_lossy()));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(address: Option<&str>) -> Listener {
        let address = address.map(|address| address.parse().unwrap());
        Listener { address, protocol: TransportProtocol::Udp, port: 53, inode: 1, uid: 0 }
    }

    #[test]
    fn a_port_conflicts_with_programs_that_would_lose_connections() {
        let pod_range = "10.244.0.0/16".parse().unwrap();
        let port = |host_ip: Option<&str>| PodPort {
            is_dual_stack: false,
            host_ip: host_ip.map(|ip| ip.parse().unwrap()),
            host_port: 53,
            protocol: TransportProtocol::Udp,
            pod_ip: Ipv4Addr::new(10, 244, 1, 2),
            pod_port: 53,
        };
        // The host IP of the published port, the address at which the program listens (`None`: all
        // addresses for both), and whether they conflict.
        for (published, listening, conflicts) in [
            (None, None, true),
            (None, Some("192.0.2.1"), true),
            (None, Some("127.0.0.53"), false),
            (None, Some("10.244.1.1"), false),
            (Some("192.0.2.1"), Some("192.0.2.1"), true),
            (Some("192.0.2.1"), Some("192.0.2.2"), false),
            (Some("192.0.2.1"), None, true),
            (Some("127.0.0.1"), Some("127.0.0.1"), true),
            (Some("127.0.0.1"), Some("127.0.0.53"), false),
        ] {
            let result = port(published).conflicts_with(&listener(listening), pod_range);
            assert_eq!(result, conflicts, "{published:?} {listening:?}");
        }
    }

    #[test]
    fn the_owner_of_a_socket_is_found() {
        let socket = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&socket));
        let link = std::fs::read_link(path).unwrap();
        let inode = link.to_str().unwrap().trim_start_matches("socket:[").trim_end_matches(']');
        let owner = socket_owner(Path::new("/proc"), inode.parse().unwrap()).unwrap();
        assert!(owner.ends_with(&format!("(process {})", std::process::id())), "{owner}");
    }

    #[test]
    fn ports_in_use_are_reported_with_their_program() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let Some(ip) = pontoon_test_support::find_program("ip") else { return };
        let pod_range = "10.244.0.0/16".parse().unwrap();
        let check = async || {
            let network = Network::new("test").unwrap();
            let tcp = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80)).unwrap();
            let udp = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 53)).unwrap();
            let port = |host_port, protocol| PodPort {
                is_dual_stack: false,
                host_ip: None,
                host_port,
                protocol,
                pod_ip: Ipv4Addr::new(10, 244, 1, 2),
                pod_port: 80,
            };
            // The program at 127.0.0.1:53 loses no connections.
            let ports = [port(53, TransportProtocol::Udp), port(80, TransportProtocol::Tcp)];
            let conflict = first_conflict(&network, pod_range, &ports).await.unwrap().to_string();
            let process = format!("(process {})", std::process::id());
            assert!(
                conflict.starts_with("80/tcp is in use by ") && conflict.ends_with(&process),
                "{conflict}"
            );
            let published = [
                (TransportProtocol::Udp, 53),
                (TransportProtocol::Tcp, 80),
                (TransportProtocol::Tcp, 81),
            ];
            let kept = kept_ports(&network, |port| published.contains(port)).await.unwrap();
            assert_eq!(kept, [(TransportProtocol::Udp, 53), (TransportProtocol::Tcp, 80)].into());
            // Not at another address than that of the program.
            let dns_port = (TransportProtocol::Udp, 53);
            let program =
                program_at(&network, Ipv4Addr::LOCALHOST, dns_port).await.unwrap().to_string();
            assert!(program.starts_with("53/udp is in use at 127.0.0.1 by "), "{program}");
            let gateway = Ipv4Addr::new(10, 244, 1, 1);
            assert_eq!(program_at(&network, gateway, dns_port).await, None);
            assert!(program_at(&network, gateway, (TransportProtocol::Tcp, 80)).await.is_some());
            // The proxy yields.
            std::os::unix::fs::fchown(&tcp, Some(PROXY_UID), None).unwrap();
            assert_eq!(first_conflict(&network, pod_range, &ports).await, None);
            let kept = kept_ports(&network, |port| published.contains(port)).await.unwrap();
            assert_eq!(kept, [(TransportProtocol::Udp, 53)].into());
            std::os::unix::fs::fchown(&tcp, Some(0), None).unwrap();
            drop((tcp, udp));
            assert_eq!(first_conflict(&network, pod_range, &ports[1..]).await, None);
        };
        // In a new network namespace, no other program uses these ports.
        let in_namespace = || {
            let up = std::process::Command::new(&ip).args(["link", "set", "lo", "up"]).status();
            assert!(up.unwrap().success());
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(check());
        };
        pontoon_network::Netns::create().unwrap().run(in_namespace).unwrap();
    }
}
