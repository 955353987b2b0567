//! Connects the probe endpoint to the pods' bridge, and carries a prober's packets.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Instant;

use pontoon_network::{DIRECT_PROBE_TOS, ProbeEndpoint};
use pontoon_paths::Prober;
use pontoon_paths::packet::Arrival;
use tracing::{debug, warn};

use crate::ipam::PROBE_OWNER;
use crate::network::{NodeNetwork, interface_name};
use crate::pod_network::{PodNetwork, PodNetworkError};

pub(super) struct Endpoint {
    pub address: Ipv4Addr,
    sockets: ProbeEndpoint,
}

/// Reserves the address of the endpoint that an earlier daemon has made.
pub(super) fn adopt(network: &NodeNetwork, address: Ipv4Addr) {
    network.adopt(PROBE_OWNER, address);
}

pub(super) async fn remove(network: &NodeNetwork) -> Result<(), PodNetworkError> {
    let file = namespace_file(network);
    if file.exists() {
        network.detach(PROBE_OWNER).await;
        ProbeEndpoint::remove(file).await?;
    }
    Ok(())
}

fn namespace_file(network: &NodeNetwork) -> PathBuf {
    network.config().run_dir.join("probe.netns")
}

impl Endpoint {
    /// An existing link is replaced, which costs at most one probe.
    pub(super) async fn open(network: &NodeNetwork) -> Result<Self, PodNetworkError> {
        let address = network.allocate(PROBE_OWNER)?;
        let sockets = ProbeEndpoint::open(namespace_file(network)).await?;
        network.attach(namespace_file(network), PROBE_OWNER, address).await?;
        Ok(Self { address, sockets })
    }

    /// Restores the link, if another program has removed it.
    pub(super) async fn repair(&self, network: &NodeNetwork) -> Result<(), PodNetworkError> {
        if let Ok(false) = network.kernel().has_link(&interface_name(PROBE_OWNER)).await {
            network.attach(namespace_file(network), PROBE_OWNER, self.address).await?;
            warn!("another program removed the link of the probe endpoint; restored it");
        }
        Ok(())
    }

    pub(super) fn listen_to(&self, sources: impl Iterator<Item = Ipv4Addr>) {
        if let Err(error) = self.sockets.listen_to(sources) {
            warn!(%error, "cannot filter the packets of the probe endpoint");
        }
    }

    /// Sends the probes that are due. Returns false if the endpoint has lost its link.
    pub(super) fn send(&self, prober: &mut Prober) -> bool {
        let mut has_link = true;
        for probe in prober.probes(Instant::now()) {
            let packet = probe.encode(self.address, DIRECT_PROBE_TOS);
            if let Err(error) = self.sockets.send(probe.to, &packet) {
                debug!(?probe, %error, "cannot send a probe");
                has_link &= error.kind() != ErrorKind::NetworkUnreachable;
            }
        }
        has_link
    }

    pub(super) async fn readable(&self) {
        self.sockets.readable().await;
    }

    pub(super) fn receive(&self, prober: &mut Prober) {
        let now = Instant::now();
        self.sockets.drain(|packet| {
            if let Some((from, arrival)) = Arrival::decode(packet) {
                prober.receive(now, from, arrival);
            }
        });
    }
}
