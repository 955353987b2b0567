//! The other nodes as peers of the overlay.

use std::net::Ipv4Addr;

use imbl::OrdSet;
use pontoon_ip_family::Stack;
use pontoon_network::{OverlayPeer, PeerChange, PeerPaths};
use tracing::info;

use super::NodeNetwork;
use crate::pod_network::PodNetworkError;

impl NodeNetwork {
    /// Accepts VXLAN packets from these nodes only. Call this before the overlay is created or gets
    /// new peers.
    pub(crate) async fn admit(&self, nodes: OrdSet<Ipv4Addr>) -> Result<(), PodNetworkError> {
        Ok(self.overlay_guard.admit(nodes).await?)
    }

    /// Compares all peers with the kernel, and corrects what differs.
    pub(crate) async fn set_peers(
        &self,
        peers: Vec<OverlayPeer>,
        paths: &PeerPaths,
    ) -> Result<(), PodNetworkError> {
        let change =
            self.network.set_peers(&self.config.vxlan, peers.clone(), paths.clone()).await?;
        self.ipv6.set_peers(&peers, paths).await;
        if change != PeerChange::default() {
            info!(added = change.added, removed = change.removed, "the overlay's peers changed");
        }
        Ok(())
    }

    /// Adds peers. Returns false if anything is in the way, which [`Self::set_peers`] then corrects
    /// or reports.
    pub(crate) async fn add_peers(&self, peers: &[OverlayPeer], paths: &PeerPaths) -> bool {
        let ipv6 = self.ipv6.ready().map(|node| Stack::Ipv6(node.prefix));
        for stack in [Stack::Ipv4].into_iter().chain(ipv6) {
            let (peers, paths) = (peers.to_vec(), paths.clone());
            let added = self.network.add_peers(&self.config.vxlan, stack, peers, paths).await;
            if !added.unwrap_or(false) {
                return false;
            }
        }
        info!(added = peers.len(), removed = 0, "the overlay's peers changed");
        true
    }
}
