//! Keeps the overlay's routes to the other nodes, with the cures for bad paths.

use std::net::Ipv4Addr;
use std::sync::Arc;

use imbl::OrdSet;
use pontoon_agent_state::{Assignments, ProblemKind};
use pontoon_network::{NarrowPaths, OverlayPeer, PeerPaths};
use pontoon_paths::Choices;

use super::{AppliedState, ServiceUpdater, same_nodes};
use crate::cures::{Cures, ipv6_problem};
use crate::node_set::only_additions;
use crate::pod_network::PodNetworkError;
use crate::routing;
use crate::topology::{self, PeerSource, Peers};

/// What was written last; `None` where that is unknown.
#[derive(Default)]
pub(super) struct AppliedOverlay {
    pub source: PeerSource,
    peers: Option<Peers>,
    /// What the paths were computed from.
    cured_for: Option<(Arc<Assignments>, Arc<Choices>)>,
    paths: PeerPaths,
    /// The paths on which the MSS is clamped.
    narrow: Option<NarrowPaths>,
    /// The peers to which pods can respond for clients of these.
    return_paths: Option<OrdSet<OverlayPeer>>,
}

impl AppliedOverlay {
    pub(super) fn has(&self, peers: &Peers) -> bool {
        self.peers.as_ref() == Some(peers)
    }

    /// Call it when the device has lost its peers.
    pub(super) fn forget_peers(&mut self) {
        (self.peers, self.return_paths) = (None, None);
    }
}

impl ServiceUpdater {
    /// Applies the chosen paths. `peers` is set if they must be written for another reason.
    pub(super) async fn sync_overlay(
        &self,
        assignments: &Arc<Assignments>,
        mut peers: Option<Peers>,
        applied: &mut AppliedState,
        resync: bool,
    ) -> Result<(), PodNetworkError> {
        let is_cured = applied.overlay.cured_for.take().is_some_and(|(old, choices)| {
            same_nodes(&old, assignments)
                && old.settings() == assignments.settings()
                && Arc::ptr_eq(&choices, &applied.choices)
        });
        if resync || !is_cured {
            peers = self.cure(assignments, peers, applied, resync).await?;
        }
        let overlay = &mut applied.overlay;
        overlay.cured_for = Some((assignments.clone(), applied.choices.clone()));

        let mut must_defend = resync;
        if let Some(peers) = peers {
            let has_only_added = self.write_peers(peers, overlay, resync).await?;
            must_defend = !(has_only_added && self.network.kernel().has_clear_ranges());
        }
        self.set_return_paths(applied, resync).await;

        if must_defend {
            let conflicts = self.network.defend_ranges(assignments).await;
            self.problems.set(ProblemKind::Routes, routing::problem(&conflicts));
            if let Ok(conflicts) = conflicts {
                applied.route_conflicts = conflicts;
            }
        }
        Ok(())
    }

    /// Applies the cures for bad paths. Returns the peers that must be written, if any.
    async fn cure(
        &self,
        assignments: &Assignments,
        peers: Option<Peers>,
        applied: &mut AppliedState,
        resync: bool,
    ) -> Result<Option<Peers>, PodNetworkError> {
        let Cures { paths, narrow } =
            Cures::of(&self.config, assignments, &applied.choices, self.network.mtu_limit());
        // Also with assignments from disk: newer ones may not arrive without it.
        self.clamp_mss(assignments, narrow, applied, resync).await;
        let overlay = &mut applied.overlay;
        if overlay.paths == paths {
            return Ok(peers);
        }

        // Forgotten, so that all are compared with the kernel.
        let written = overlay.peers.take();
        let peers = peers.or(written);
        if peers.is_none() {
            self.update_peers(assignments, &overlay.paths, &paths).await?;
        }
        if !mtus(&overlay.paths).eq(mtus(&paths)) {
            overlay.return_paths = None;
        }
        overlay.paths = paths;
        Ok(peers)
    }

    /// Returns whether it was enough to add new peers, which reads nothing from the kernel.
    async fn write_peers(
        &self,
        peers: Peers,
        applied: &mut AppliedOverlay,
        resync: bool,
    ) -> Result<bool, PodNetworkError> {
        let written = applied.peers.take().filter(|_| !resync);
        let has_only_added = match written
            .and_then(|old| only_additions(&old.overlay, &peers.overlay))
        {
            Some(added) => added.is_empty() || self.network.add_peers(&added, &applied.paths).await,
            None => false,
        };
        if !has_only_added {
            self.network.set_peers(peers.overlay.iter().copied().collect(), &applied.paths).await?;
        }
        applied.peers = Some(peers);
        Ok(has_only_added)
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
        if applied.overlay.narrow.as_ref() == Some(&narrow) && !resync {
            return;
        }

        let failure =
            self.network.mss_clamp.set(narrow.clone()).await.err().map(|error| {
                format!("connections across a narrow path may hang, retrying: {error}")
            });
        let problem = failure.or_else(|| ipv6_problem(assignments, &applied.choices));
        self.problems.set(ProblemKind::NarrowPath, problem);
        applied.overlay.narrow = Some(narrow);
    }

    /// Lets pods respond through the node to which an external client has connected, if any Service
    /// keeps the addresses of such clients. All other Services work without return paths.
    async fn set_return_paths(&self, applied: &mut AppliedState, resync: bool) {
        let is_needed = applied.service_ports.keeps_client_addresses();
        let applied = &mut applied.overlay;
        let peers = match &applied.peers {
            Some(peers) if is_needed && !peers.overlay.is_empty() => peers.at_all_addresses.clone(),
            Some(_) => OrdSet::new(),
            None => return,
        };
        let written = applied.return_paths.as_ref().filter(|_| !(resync && is_needed));
        if written == Some(&peers) {
            return;
        }

        let (kernel, paths) = (self.network.kernel(), applied.paths.clone());
        let vxlan = &self.config.vxlan;
        let added =
            written.filter(|old| !old.is_empty()).and_then(|old| only_additions(old, &peers));
        let result = match added {
            Some(added) => kernel.add_return_paths(vxlan, added, paths).await,
            None => kernel.set_return_paths(vxlan, &Vec::from_iter(peers.clone()), paths).await,
        };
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
