//! Keeps the overlay's routes to the other nodes, with the cures for bad paths.

use std::net::Ipv4Addr;

use pontoon_agent_state::{Assignments, ProblemKind};
use pontoon_network::{NarrowPaths, OverlayPeer, PeerPaths};

use super::{AppliedState, ServiceUpdater};
use crate::cures::{Cures, ipv6_problem};
use crate::pod_network::PodNetworkError;
use crate::topology::{self, peers_at};

impl ServiceUpdater {
    /// Applies the chosen paths. `peers` is set if they must be written for another reason.
    pub(super) async fn sync_overlay(
        &self,
        assignments: &Assignments,
        mut peers: Option<Vec<OverlayPeer>>,
        applied: &mut AppliedState,
        resync: bool,
    ) -> Result<(), PodNetworkError> {
        let Cures { paths, narrow } =
            Cures::of(&self.config, assignments, &applied.choices, self.network.mtu_limit());
        // Also with assignments from disk: newer ones may not arrive without it.
        self.clamp_mss(assignments, narrow, applied, resync).await;

        if applied.paths != paths {
            peers = peers.or(applied.peers.take());
            if peers.is_none() {
                self.update_peers(assignments, &applied.paths, &paths).await?;
            }
            if !mtus(&applied.paths).eq(mtus(&paths)) {
                applied.return_paths = None;
            }
            applied.paths = paths;
        }
        if let Some(peers) = peers {
            self.network.set_peers(peers.clone(), &applied.paths).await?;
            applied.peers = Some(peers);
        }
        self.set_return_paths(assignments, applied, resync).await;
        Ok(())
    }

    /// Writes only the peers whose paths have changed, since the kernel may know more about the
    /// others than assignments from disk do.
    async fn update_peers(
        &self,
        assignments: &Assignments,
        old: &PeerPaths,
        new: &PeerPaths,
    ) -> Result<(), PodNetworkError> {
        let mut peers = topology::peers(assignments, &self.config.node_name);
        peers.retain(|peer| old.get(&peer.underlay) != new.get(&peer.underlay));
        Ok(self.network.kernel().update_peers(&self.config.vxlan, peers, new.clone()).await?)
    }

    /// Pods can run without the clamp, so a failure only waits for the next resync.
    async fn clamp_mss(
        &self,
        assignments: &Assignments,
        narrow: NarrowPaths,
        applied: &mut AppliedState,
        resync: bool,
    ) {
        if applied.narrow.as_ref() == Some(&narrow) && !resync {
            return;
        }

        let failure =
            self.network.mss_clamp.set(narrow.clone()).await.err().map(|error| {
                format!("connections across a narrow path may hang, retrying: {error}")
            });
        let problem = failure.or_else(|| ipv6_problem(assignments, &applied.choices));
        self.problems.set(ProblemKind::NarrowPath, problem);
        applied.narrow = Some(narrow);
    }

    /// Lets pods respond through the node to which an external client has connected, if any Service
    /// keeps the addresses of such clients. All other Services work without return paths.
    async fn set_return_paths(
        &self,
        assignments: &Assignments,
        applied: &mut AppliedState,
        resync: bool,
    ) {
        let Some(peers) = &applied.peers else { return };
        let is_needed = applied.service_ports.keeps_client_addresses();
        let mut peers = if is_needed { peers.clone() } else { Vec::new() };
        if !peers.is_empty() && assignments.is_encrypted() {
            // Nodes also connect from their addresses outside of the tunnel.
            peers.extend(peers_at(assignments, &self.config.node_name, false));
        }
        if applied.return_paths.as_ref() == Some(&peers) && !(resync && is_needed) {
            return;
        }
        let (kernel, paths) = (self.network.kernel(), applied.paths.clone());
        let result = kernel.set_return_paths(&self.config.vxlan, &peers, paths).await;
        applied.return_paths = result.is_ok().then_some(peers);
        let problem = result.err().map(|error| {
            format!(
                "services that keep their clients' addresses cannot be reached through other \
                 nodes, retrying: {error}"
            )
        });
        self.problems.set(ProblemKind::ReturnPaths, problem);
    }
}

fn mtus(paths: &PeerPaths) -> impl Iterator<Item = (Ipv4Addr, u32)> {
    paths.iter().filter_map(|(peer, path)| Some((*peer, path.mtu?)))
}
