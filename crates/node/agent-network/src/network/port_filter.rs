//! The anti-spoofing filter: each port of the pods' bridge accepts only its pod's address.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use pontoon_network::{Attached, PortGuard};
use tracing::debug;

use super::NodeNetwork;
use crate::pod_network::PodNetworkError;

/// The problem of a machine without nftables' family `bridge`.
const NO_SOURCE_FILTER: &str = "pods can use each other's addresses, because the kernel has no nftables filter for bridges \
                                (CONFIG_NF_TABLES_BRIDGE); --allow-spoofing accepts that";

/// The pods' bridge ports, which are the host's ends of their veth pairs: the address of each pod
/// by the port's interface index.
pub(super) type BridgePorts = BTreeMap<u32, Ipv4Addr>;

/// The anti-spoofing filter of the pods' bridge ports.
pub(super) struct PortFilter {
    /// The filter in the kernel.
    pub(super) guard: PortGuard,
    /// The ports that the kernel's filter has; `None` if that is unknown, as after an error.
    pub(super) written: Option<BridgePorts>,
}

impl NodeNetwork {
    /// Updates the anti-spoofing filter from the links in the kernel: each bridge port accepts only
    /// its pod's address.
    pub(super) async fn sync_port_filter(&self) -> Result<(), PodNetworkError> {
        let before = self.lock().bridge_ports.clone();
        let attached = self.network.attachments().await?;
        {
            let mut state = self.lock();
            let Some(ipam) = &state.ipam else { return Ok(()) };
            let address = |port: &Attached| Some((port.index, ipam.address(&port.tag)?));
            // Pods that were connected meanwhile may be missing in `attached`.
            let added = state.bridge_ports.iter().filter(|(index, _)| !before.contains_key(index));
            let added = added.map(|(index, address)| (*index, *address));
            state.bridge_ports = attached.iter().filter_map(address).chain(added).collect();
        }
        // Another program may have removed the filter: write it even if the ports are the same.
        if let Some(port_filter) = self.port_filter.lock().await.as_mut() {
            port_filter.written = None;
        }
        self.write_port_filter().await
    }

    /// Writes the filter if the ports changed, and the pods' IPv6 neighbours. Changes that arrive
    /// meanwhile are written together.
    pub(super) async fn write_port_filter(&self) -> Result<(), PodNetworkError> {
        // The lock is held until the end, so that an older list of ports does not replace a newer
        // one.
        let mut slot = self.port_filter.lock().await;
        let bridge_ports = self.lock().bridge_ports.clone();
        self.ipv6.note(self.ipv6.set_pods(bridge_ports.values()).await);

        let Some(port_filter) = slot.as_mut() else { return Ok(()) };
        if self.config.allow_spoofing {
            // An earlier daemon may have written the filter.
            port_filter.guard.remove().await?;
            *slot = None;
            return Ok(());
        }
        if port_filter.written.as_ref() == Some(&bridge_ports) {
            return Ok(());
        }
        match port_filter.guard.set(bridge_ports.clone(), self.ipv6.wanted()).await {
            Err(error) if error.is_unsupported() => {
                debug!(%error, "no anti-spoofing filter");
                *slot = None;
                Ok(())
            }
            result => {
                port_filter.written = result.is_ok().then_some(bridge_ports);
                Ok(result?)
            }
        }
    }

    /// Why pods can use each other's addresses, if the kernel cannot filter them.
    pub(crate) async fn source_filter_problem(&self) -> Option<String> {
        let is_missing = !self.config.allow_spoofing && self.port_filter.lock().await.is_none();
        is_missing.then(|| NO_SOURCE_FILTER.to_owned())
    }
}
