//! The IPv6 half of the node's pod network, with dual stack. If that half fails, the other one works
//! on, and new pods get only IPv4.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::Ipv4Net;
use parking_lot::{Mutex, MutexGuard};
use pontoon_ip_family::Ipv6Prefix;
use pontoon_network::{ForwardGuard, Ipv6Links, Network, NetworkError, OverlayPeer, PeerPaths};

use crate::config::NetworkConfig;

/// What a node has with dual stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIpv6 {
    /// That of its pods' addresses.
    pub prefix: Ipv6Prefix,
    /// Its own address, if it has one.
    pub host: Option<Ipv6Addr>,
}

pub(crate) struct Ipv6Network {
    network: Network,
    config: NetworkConfig,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    wanted: Option<Ipv6Prefix>,
    /// Set once the devices have IPv6.
    ready: Option<NodeIpv6>,
    problem: Option<String>,
}

impl Ipv6Network {
    pub(crate) fn new(network: Network, config: NetworkConfig) -> Self {
        Self { network, config, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The cluster's prefix at the last [`Self::ensure`], even if that has failed.
    pub(crate) fn wanted(&self) -> Option<Ipv6Prefix> {
        self.lock().wanted
    }

    pub(crate) fn ready(&self) -> Option<NodeIpv6> {
        self.lock().ready
    }

    /// The last failure since [`Self::ensure`].
    pub(crate) fn problem(&self) -> Option<String> {
        self.lock().problem.clone()
    }

    /// Keeps the error of a step as the node's problem. The next resync tries again.
    pub(crate) fn note<T>(&self, result: Result<T, NetworkError>) -> Option<T> {
        let problem = |error| format!("cannot set up IPv6 for pods, retrying: {error}");
        result.map_err(|error| self.lock().problem = Some(problem(error))).ok()
    }

    /// Enables IPv6 on the devices, which must exist. `gateway` is the bridge's address.
    pub(crate) async fn ensure(
        &self,
        prefix: Option<Ipv6Prefix>,
        gateway: Ipv4Net,
        guard: &ForwardGuard,
    ) {
        {
            let mut state = self.lock();
            (state.wanted, state.problem) = (prefix, None);
        }
        let Some(prefix) = prefix else { return self.lock().ready = None };

        let ensured = async {
            // The filter must exist before forwarding is enabled.
            guard.ensure_ipv6(Some(prefix), self.network.host_ipv6_forwarding().await?).await?;
            let (bridge, vxlan) = (self.config.bridge.clone(), self.config.vxlan.clone());
            let ranges = [self.config.cluster_cidr, self.config.service_cidr];
            self.network.ensure_ipv6(Ipv6Links { prefix, bridge, gateway, vxlan, ranges }).await?;
            Ok(NodeIpv6 { prefix, host: self.host_address().await? })
        };
        let ready = self.note(ensured.await);
        self.lock().ready = ready;
    }

    /// Restricts what the host forwards of IPv6 before a bridge network enables that, and while it
    /// stays enabled.
    pub(crate) async fn guard_forwarding(
        &self,
        guard: &ForwardGuard,
        has_bridges: bool,
    ) -> Result<(), NetworkError> {
        if !has_bridges && !self.network.has_enabled_ipv6_forwarding().await? {
            return Ok(());
        }
        guard.ensure_ipv6(self.wanted(), self.network.host_ipv6_forwarding().await?).await
    }

    /// The advertised address or, if that is of IPv4, one on the same link.
    async fn host_address(&self) -> Result<Option<Ipv6Addr>, NetworkError> {
        if self.config.advertised_ipv6.is_some() {
            return Ok(self.config.advertised_ipv6);
        }

        let uplink = self.network.uplink(self.config.node_address, &self.config.tunnel).await?;
        let mut all = self.network.ipv6_addresses().await?;
        all.retain(|one| uplink.as_ref().is_some_and(|uplink| uplink.link == one.link));
        let addresses = all.into_iter().map(|one| one.address.addr());
        Ok(addresses.min_by_key(|address| (address.is_unique_local(), *address)))
    }

    pub(crate) async fn set_peers(&self, peers: &[OverlayPeer], paths: &PeerPaths) {
        if let Some(NodeIpv6 { prefix, .. }) = self.ready() {
            let (peers, paths) = (peers.to_vec(), paths.clone());
            self.note(self.network.set_ipv6_peers(&self.config.vxlan, prefix, peers, paths).await);
        }
    }

    /// Sets the pods on the bridge, by their IPv4 addresses.
    pub(crate) async fn set_pods(
        &self,
        pods: impl Iterator<Item = &Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let Some(NodeIpv6 { prefix, .. }) = self.ready() else { return Ok(()) };
        let pods: BTreeSet<_> = pods.map(|pod| prefix.address(*pod)).collect();
        self.network.set_ipv6_pods(&self.config.bridge, pods).await
    }
}
