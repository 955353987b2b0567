//! The addresses of the node's pods, and their veth pairs.

use std::hash::Hasher;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use fnv::FnvHasher;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use pontoon_network::{Attachment, PodNamespace};
use tracing::{debug, warn};

use super::NodeNetwork;
use crate::host_ports::PodPort;
use crate::ipam::{Ipam, PROBE_OWNER, SELF_TEST_OWNER};
use crate::ipv6::NodeIpv6;
use crate::pod_network::{PodNetwork, PodNetworkError};
use crate::ports;

impl NodeNetwork {
    /// Reserves the address of a pod that an earlier daemon started.
    pub(crate) fn adopt(&self, uid: &str, address: Ipv4Addr) {
        let mut state = self.lock();
        match &mut state.ipam {
            Some(ipam) => {
                if !ipam.adopt(uid, address) {
                    warn!(uid, %address, "a recovered pod's address is in use or out of range");
                }
            }
            None => {
                state.recovered.insert(uid.to_owned(), address);
            }
        }
    }

    /// Keeps other pods from an address that this one had, as long as there are others.
    pub(crate) fn remember(&self, uid: &str, address: Ipv4Addr) {
        let mut state = self.lock();
        match &mut state.ipam {
            Some(ipam) => ipam.remember(uid, address),
            None => state.former.push((uid.to_owned(), address)),
        }
    }

    /// The pods' uids and addresses.
    pub(crate) fn addresses(&self) -> Vec<(String, Ipv4Addr)> {
        let state = self.lock();
        let owners = state.ipam.as_ref().map_or(&state.recovered, Ipam::owners).clone();
        let is_pod = |owner: &str| ![PROBE_OWNER, SELF_TEST_OWNER].contains(&owner);
        owners.into_iter().filter(|(owner, _)| is_pod(owner)).collect()
    }

    /// Enables address allocation, after reserving the addresses of the recovered pods.
    pub(super) fn set_ipam(&self, mut ipam: Ipam) {
        let mut state = self.lock();
        for (uid, address) in std::mem::take(&mut state.recovered) {
            if !ipam.adopt(&uid, address) {
                let range = ipam.range();
                warn!(uid, %address, %range, "a recovered pod's address is out of range");
            }
        }
        for (uid, address) in std::mem::take(&mut state.former) {
            ipam.remember(&uid, address);
        }
        state.ipam = Some(ipam);
    }
}

impl PodNetwork for NodeNetwork {
    fn gateway(&self) -> Option<Ipv4Addr> {
        self.lock().ipam.as_ref().map(Ipam::gateway)
    }

    fn ipv6(&self) -> Option<NodeIpv6> {
        self.ipv6.ready()
    }

    fn mtu(&self) -> Option<u32> {
        let state = self.lock();
        state.ipam.as_ref().map(|_| state.underlay.plain_mtu)
    }

    fn allocate(&self, uid: &str) -> Result<Ipv4Addr, PodNetworkError> {
        match &mut self.lock().ipam {
            Some(ipam) => Ok(ipam.allocate(uid)?),
            None => Err(PodNetworkError::NoRange),
        }
    }

    fn check_ports<'a>(
        &'a self,
        ports: &'a [PodPort],
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            let conflict =
                ports::first_conflict(&self.network, self.config.cluster_cidr, ports).await;
            conflict.map_or(Ok(()), |conflict| Err(PodNetworkError::PortInUse(conflict)))
        })
    }

    fn attach<'a>(
        &'a self,
        netns: PathBuf,
        uid: &'a str,
        ip: Ipv4Addr,
    ) -> BoxFuture<'a, Result<(), PodNetworkError>> {
        Box::pin(async move {
            let (gateway, mtu) = {
                let state = self.lock();
                let gateway = state.ipam.as_ref().map(Ipam::gateway);
                (gateway.ok_or(PodNetworkError::NoRange)?, state.underlay.pod_mtu())
            };
            let ipv6 = self.ipv6.ready().map(|node| node.prefix.address(ip));
            self.recover(netns.clone(), uid, ip, ipv6);
            let attachment = Attachment {
                netns,
                host_ifname: interface_name(uid),
                ifname: "eth0".to_owned(),
                address: Ipv4Net::from(ip),
                ipv6,
                gateway,
                mtu,
                bridge: self.config.bridge.clone(),
                tag: uid.to_owned(),
            };
            let port = self.network.attach(attachment).await?;
            self.lock().bridge_ports.insert(port, ip);
            self.write_port_filter().await
        })
    }

    fn recover(&self, netns: PathBuf, uid: &str, ip: Ipv4Addr, ipv6: Option<Ipv6Addr>) {
        let pod = PodNamespace { path: netns, address: ip, ipv6 };
        self.lock().namespaces.insert(uid.to_owned(), pod);
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // The kernel has usually removed the veth pair with the pod's namespace.
            if let Err(error) = self.network.detach(&interface_name(uid)).await {
                debug!(uid, %error, "cannot remove a pod's veth pair");
            }
            {
                let mut state = self.lock();
                state.recovered.remove(uid);
                state.namespaces.remove(uid);
                if let Some(ipam) = &mut state.ipam {
                    let address = ipam.address(uid);
                    ipam.release(uid);
                    state.bridge_ports.retain(|_, port_address| Some(*port_address) != address);
                }
            }
            if let Err(error) = self.write_port_filter().await {
                debug!(uid, %error, "cannot remove a pod's port from the filter");
            }
        })
    }
}

/// The name of the host's end of a pod's veth pair: the kernel allows 15 bytes, and a uid has 36.
pub(crate) fn interface_name(uid: &str) -> String {
    // Only the uids of pods on this node must differ.
    let mut hasher = FnvHasher::default();
    hasher.write(uid.as_bytes());
    let hash = hasher.finish();
    format!("pn{:012x}", hash & 0xffff_ffff_ffff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_fit_and_differ() {
        let names = ["a", "b", "0b5e7a4e-8f0e-4f0e-9f0e-0b5e7a4e8f0e"].map(interface_name);
        assert!(names.iter().all(|name| name.len() <= 15));
        assert!(names[0] != names[1] && names[1] != names[2]);
    }
}
