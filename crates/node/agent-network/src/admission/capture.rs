//! Finds what works on an upgraded node, but would stop once the firewall applies: published ports,
//! and the programs on the host that containers can reach. In doubt, a port gets an exception.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use pontoon_admin_types::cluster::firewall::{Port, Scope};
use pontoon_agent_state::Assignments;
use pontoon_ip_family::IpFamily;
use pontoon_network::{
    Connection, Listener, NetworkError, NodePort, OpenedDevices, PROXY_UID, TransportProtocol,
};
use tracing::info;

use super::exceptions::{ExceptionError, port};
use super::known::has_host_network;
use super::{PortAdmission, State, sockets};
use crate::firewall::DEFAULT_BRIDGE;
use crate::host_ports::host_ports;
use crate::topology::own_range;

const DHCP_CLIENT_PORTS: [u16; 2] = [68, 546];
/// The address of a simulated container on a node without pods.
const CONTAINER: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 2);

impl PortAdmission {
    /// Stores the exceptions, and begins to apply the firewall.
    pub(super) async fn capture(
        &self,
        state: &mut State,
        assignments: &Assignments,
    ) -> Result<(), ExceptionError> {
        let published = published_or_starting(state, assignments);
        let listeners = self.reachable_listeners(state, &published).await?;
        let devices = self.opened_devices(state);
        let mut needed = self.closed_to_some(devices.clone(), &published).await?;
        needed.extend(self.closed_to_containers(devices, assignments, &listeners).await?);

        // Only the kernel can tell whether it accepts the copy. If it doesn't, nothing is certain.
        let published =
            published.iter().map(|(_, it)| (Scope::Published, port(it.protocol, it.port)));
        let on_host = listeners.iter().map(|it| (Scope::Host, port(it.protocol, it.port)));
        let before = state.exceptions.clone();
        let all = before.with_captured(published.chain(on_host));
        state.exceptions = all.store(&self.config.data_dir).await?;
        state.applied = None;
        state.reading = self.read(self.opened_devices(state)).await;
        self.apply(state).await;

        if state.fallback.is_none() {
            state.exceptions = before.with_captured(needed).store(&self.config.data_dir).await?;
            self.apply(state).await;
        }
        info!(exceptions = state.exceptions.list.len(), "the host's firewall applies from now on");
        Ok(())
    }

    /// The published ports that the firewall may close to some client, on some device.
    async fn closed_to_some(
        &self,
        devices: OpenedDevices,
        published: &BTreeSet<(IpFamily, NodePort)>,
    ) -> Result<BTreeSet<(Scope, Port)>, NetworkError> {
        let ipv4 = self.host.addresses().await?.into_iter().map(|it| (it.link, it.address.addr()));
        let ipv6 = self.host.ipv6_addresses().await.unwrap_or_default().into_iter();
        let ipv6 = ipv6.map(|it| (IpFamily::V6, it.link, Ipv4Addr::UNSPECIFIED));
        let ends = ipv4.map(|(link, address)| (IpFamily::V4, link, address)).chain(ipv6);
        let is_outer = |link: &String| {
            link != "lo" && !devices.cluster.contains(link) && !devices.bridges.contains(link)
        };

        let mut connections = Vec::new();
        for (family, device, own) in ends.filter(|(_, link, _)| is_outer(link)) {
            for (_, port) in published.iter().filter(|(published_in, _)| *published_in == family) {
                connections.push(from_anyone(family, &device, own, port));
            }
        }
        let predictions = self.firewall.predict(&self.host, devices, connections.clone()).await?;
        let closed = connections.iter().zip(predictions).filter(|(_, it)| it.may_drop);
        Ok(closed.map(|(it, _)| (Scope::Published, port(it.protocol, it.port))).collect())
    }

    /// The sockets of the host's programs, without those that containers may use anyway.
    async fn reachable_listeners(
        &self,
        state: &mut State,
        published: &BTreeSet<(IpFamily, NodePort)>,
    ) -> Result<Vec<Listener>, ExceptionError> {
        let allowed = state.known.sets(&self.config, IpFamily::V4).ports.into_values().flatten();
        let allowed = Vec::from_iter(allowed.chain(published.iter().map(|(_, port)| *port)));
        let is_allowed = |it: &Listener| {
            let address = it.address.map(IpAddr::V4);
            allowed.iter().any(|port| {
                (port.protocol, port.port) == (it.protocol, it.port)
                    && (port.address.is_none() || port.address == address)
            })
        };
        let is_of_cluster = |it: &Listener| match it.protocol {
            TransportProtocol::Tcp => {
                self.config.cluster_tcp_ports.iter().any(|ports| ports.contains(&it.port))
            }
            TransportProtocol::Udp => {
                DHCP_CLIENT_PORTS.contains(&it.port)
                    || [self.config.vxlan_port, self.config.tunnel_port].contains(&it.port)
            }
        };

        let listed = pontoon_blocking::spawn(sockets::of_other_programs).await;
        let listed = listed.map_err(io::Error::other).flatten();
        let mut listeners = listed.map_err(ExceptionError::Sockets)?;
        listeners.retain(|it| it.uid != PROXY_UID && !is_allowed(it) && !is_of_cluster(it));
        Ok(listeners)
    }

    /// The listeners that containers may only reach because the firewall is open for their devices.
    async fn closed_to_containers(
        &self,
        devices: OpenedDevices,
        assignments: &Assignments,
        listeners: &[Listener],
    ) -> Result<Vec<(Scope, Port)>, NetworkError> {
        let pod = own_range(assignments, &self.config.node_name).and_then(|it| it.hosts().nth(1));
        let of_pods = pod.map(|pod| (self.config.bridge.as_str(), pod));
        let families = IpFamily::BOTH.into_iter();
        let families =
            families.filter(|it| *it == IpFamily::V4 || assignments.ipv6_prefix().is_some());

        let mut connections = Vec::new();
        for family in families {
            for (device, source) in of_pods.into_iter().chain([(DEFAULT_BRIDGE, CONTAINER)]) {
                connections.extend(listeners.iter().map(|it| Connection {
                    family,
                    device: device.to_owned(),
                    source: Some(source),
                    destination: it.address.unwrap_or(self.config.node_address),
                    protocol: it.protocol,
                    port: it.port,
                }));
            }
        }
        let predict = |devices| self.firewall.predict(&self.host, devices, connections.clone());
        let before = predict(OpenedDevices::default()).await?;
        let after = predict(devices).await?;
        let closes =
            before.iter().zip(after).map(|(before, after)| !before.must_drop && after.may_drop);
        let closed = connections.iter().zip(closes).filter(|(_, closes)| *closes);
        Ok(closed.map(|(it, _)| (Scope::Host, port(it.protocol, it.port))).collect())
    }
}

/// A connection to a published port, by the device that has the address `own`.
pub(super) fn from_anyone(
    family: IpFamily,
    device: &str,
    own: Ipv4Addr,
    port: &NodePort,
) -> Connection {
    let destination = match port.address {
        Some(IpAddr::V4(address)) => address,
        _ => own,
    };
    let NodePort { protocol, port, .. } = *port;
    Connection { family, device: device.to_owned(), source: None, destination, protocol, port }
}

/// The published ports, and those of pods that are restarting just now.
fn published_or_starting(state: &State, all: &Assignments) -> BTreeSet<(IpFamily, NodePort)> {
    let pods = all.pods.values().filter(|pod| !has_host_network(pod));
    let ports = pods.flat_map(|pod| host_ports(pod, Ipv4Addr::UNSPECIFIED));
    let ports = ports.filter(|it| it.host_ip.is_none_or(|address| !address.is_loopback()));
    let mut published = state.known.published();
    published.extend(ports.map(|it| {
        let address = it.host_ip.map(IpAddr::V4);
        (IpFamily::V4, NodePort { protocol: it.protocol, port: it.host_port, address })
    }));
    published
}
