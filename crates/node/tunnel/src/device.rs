//! The WireGuard device: the kernel's if it has one, and otherwise that of a process.

use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::Ipv4Net;
use pontoon_model::tunnel::{ADDRESSES, probe_address};
use pontoon_network::Network;
use pontoon_network::wireguard::{self, DeviceState, Peer, Update};

use crate::TunnelError;
use crate::control::{Order, ProcessControl};

pub(crate) struct TunnelDevice {
    network: Network,
    name: String,
    process: ProcessControl,
    /// As of the last [`Self::ensure`].
    pub(crate) is_in_kernel: bool,
}

impl TunnelDevice {
    pub(crate) fn new(network: Network, name: &str, run_dir: &Path) -> Self {
        let process = ProcessControl::new(run_dir);
        Self { network, name: name.to_owned(), process, is_in_kernel: false }
    }

    /// Creates or corrects the device. `link_mtu` is that of the link below it.
    pub(crate) async fn ensure(
        &mut self,
        address: Ipv4Addr,
        link_mtu: u32,
    ) -> Result<(), TunnelError> {
        self.is_in_kernel = self.network.ensure_wireguard(&self.name).await?;
        if !self.is_in_kernel {
            let has_link = self.network.has_link(&self.name).await?;
            if !has_link || !self.process.is_current().await {
                self.process.start(&self.name).await.map_err(TunnelError::Process)?;
            }
        }

        // With these prefixes, the kernel sends probes from the probe address.
        let addresses = [address, probe_address(address)]
            .map(|address| Ipv4Net::new_assert(address, ADDRESSES.prefix_len()));
        let mtu = wireguard::mtu(link_mtu);
        Ok(self.network.set_up_tunnel(&self.name, addresses.into(), mtu).await?)
    }

    pub(crate) async fn read(&self) -> Result<DeviceState, TunnelError> {
        match self.is_in_kernel {
            true => Ok(self.network.read_wireguard(&self.name).await?),
            false => self.order(Order::Read).await,
        }
    }

    /// The peers of an earlier daemon's process, which [`Self::ensure`] replaces after an upgrade.
    pub(crate) async fn peers_of_process(&self) -> Vec<Peer> {
        self.order(Order::Read).await.map(|state| state.peers).unwrap_or_default()
    }

    pub(crate) async fn update(&self, update: Update) -> Result<(), TunnelError> {
        match self.is_in_kernel {
            true => Ok(self.network.update_wireguard(&self.name, update).await?),
            false => self.order(Order::Update(update)).await.map(drop),
        }
    }

    pub(crate) async fn remove(&self) -> Result<(), TunnelError> {
        self.process.stop().await.map_err(TunnelError::Process)?;
        Ok(self.network.detach(&self.name).await.map(drop)?)
    }

    async fn order(&self, order: Order) -> Result<DeviceState, TunnelError> {
        self.process.order(&order).await.map(|reply| reply.state).map_err(TunnelError::Process)
    }
}
