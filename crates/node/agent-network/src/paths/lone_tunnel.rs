//! Finds the cuts of a tunnel that carries only encrypted networks, and so none of the probes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use pontoon_model::paths::{BadPath, FirewallFinding, PathFault};
use pontoon_model::tunnel::{TunnelLink, TunnelPeers};

/// How long a link must be silent. A new tunnel needs its keys and a handshake.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(12);
/// WireGuard ends a session at this age.
const SESSION_SECONDS: u64 = 180;

#[derive(Default)]
pub(super) struct LoneTunnel {
    silent_since: BTreeMap<String, Instant>,
}

impl LoneTunnel {
    /// The bad paths among the `silent` links. `partners` are the addresses of the peers that share
    /// an encrypted network with this node; the others need no tunnel.
    pub(super) fn bad_paths(
        &mut self,
        now: Instant,
        silent: &BTreeMap<String, TunnelLink>,
        peers: &TunnelPeers,
        partners: &BTreeSet<Ipv4Addr>,
    ) -> Vec<(String, BadPath)> {
        let (former, mut paths) = (std::mem::take(&mut self.silent_since), Vec::new());
        for (name, link) in silent {
            let partner = peers.get(name).filter(|peer| partners.contains(&peer.address));
            let Some(peer) = partner else { continue };
            let since = former.get(name).copied().unwrap_or(now);
            self.silent_since.insert(name.clone(), since);
            if now < since + SILENCE_TIMEOUT {
                continue;
            }

            // A host may drop echoes, and an idle session sends little else.
            let has_session = link.last_handshake_seconds.is_some_and(|age| age < SESSION_SECONDS);
            let path = BadPath {
                fault: PathFault::TunnelCut,
                address: peer.endpoint.map(|endpoint| endpoint.ip()),
                port: peer.offer.port,
                is_encrypted: true,
                hears_peer: link.hears_peer.filter(|hears| *hears || !has_session),
                firewall: FirewallFinding::Unknown,
                routing: None,
            };
            paths.push((name.clone(), path));
        }
        paths
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::tunnel::{PublicKey, TunnelOffer, TunnelPeer};

    use super::*;

    #[test]
    fn only_a_partner_that_stays_silent_is_reported() {
        let address = |host| Ipv4Addr::new(241, 76, 0, host);
        let offer = TunnelOffer { public_key: PublicKey([0; 32]), port: 1, local_address: None };
        let (mut peers, mut silent) = (TunnelPeers::new(), BTreeMap::new());
        for (name, host, age) in [("cut", 1, None), ("idle", 2, Some(60)), ("stranger", 3, None)] {
            let (address, is_behind_nat, is_manager) = (address(host), false, false);
            let peer = TunnelPeer { address, offer, endpoint: None, is_behind_nat, is_manager };
            peers.insert(name.to_owned(), peer);
            let deaf = TunnelLink { hears_peer: Some(false), ..TunnelLink::default() };
            silent.insert(name.to_owned(), TunnelLink { last_handshake_seconds: age, ..deaf });
        }

        let (mut tunnel, now) = (LoneTunnel::default(), Instant::now());
        let partners = [1, 2].map(address).into();
        assert_eq!(tunnel.bad_paths(now, &silent, &peers, &partners), []);

        let paths = tunnel.bad_paths(now + SILENCE_TIMEOUT, &silent, &peers, &partners);
        let heard = Vec::from_iter(paths.iter().map(|(name, path)| (&**name, path.hears_peer)));
        assert_eq!(heard, [("cut", Some(false)), ("idle", None)]);
    }
}
