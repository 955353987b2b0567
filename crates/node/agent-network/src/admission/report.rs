//! Tells users which published ports the firewall closes, and how to open them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use pontoon_admin_types::cluster::firewall::{ClosedPort, Port, PortReport, Scope};
use pontoon_network::NetworkError;

use super::PortAdmission;
use super::capture::from_anyone;
use super::exceptions::port;

impl PortAdmission {
    /// The exceptions, and the published ports that are closed to the public.
    ///
    /// # Errors
    /// When the firewall can't be read.
    pub async fn report(&self) -> Result<PortReport, NetworkError> {
        let state = self.state.lock().await;
        let exceptions = Vec::from_iter(state.exceptions.list.iter().copied());
        let mut published = state.known.published();
        published.retain(|(_, it)| {
            let has_exception = state.exceptions.has(Scope::Published, port(it.protocol, it.port));
            !has_exception && !state.exceptions.awaits_capture
        });
        let fallback_ports = state.fallback.as_ref().map(|fallback| fallback.ports.clone());
        let devices = self.opened_devices(&state);
        drop(state);

        let mut commands: BTreeMap<Port, Vec<String>> = BTreeMap::new();
        if let Some(fallback_ports) = fallback_ports {
            let ports = published.iter().map(|(_, it)| (it.protocol, it.port));
            for (protocol, number) in ports.filter(|it| !fallback_ports.contains(it)) {
                let port = port(protocol, number);
                commands.insert(port, vec![format!("pontoon firewall open {port}")]);
            }
        } else {
            let (device, own) = self.public_end().await?;
            let connection = |(family, port): &(_, _)| from_anyone(*family, &device, own, port);
            let connections = Vec::from_iter(published.iter().map(connection));
            let predictions = self.firewall.predict(&self.host, devices, connections).await?;
            for ((_, it), prediction) in published.iter().zip(predictions) {
                for command in prediction.commands {
                    let known = commands.entry(port(it.protocol, it.port)).or_default();
                    if !known.contains(&command) {
                        known.push(command);
                    }
                }
            }
        }
        let closed =
            commands.into_iter().map(|(port, all)| ClosedPort { port, command: all.join(" && ") });
        Ok(PortReport { exceptions, closed: closed.collect() })
    }

    /// The device and the address at which visitors arrive.
    async fn public_end(&self) -> Result<(String, Ipv4Addr), NetworkError> {
        let addresses = self.host.addresses().await?;
        let of_node =
            addresses.into_iter().find(|it| it.address.addr() == self.config.node_address);
        let own = self.host.default_address().await?.or(of_node.filter(|it| it.link != "lo"));
        let unknown = ("eth0".to_owned(), self.config.node_address);
        Ok(own.map_or(unknown, |own| (own.link, own.address.addr())))
    }
}
