//! The addresses of this machine.

use std::net::IpAddr;

use pontoon_cluster::rpc::RpcError;
use pontoon_network::{HostAddress, Network};

/// Fails for an address that this machine does not have. Returns its network device.
///
/// # Errors
/// With the addresses that it has.
pub async fn check_local(address: IpAddr) -> Result<String, RpcError> {
    let local = local_addresses().await?;
    if let Some(found) = local.iter().find(|found| IpAddr::V4(found.address.addr()) == address) {
        return Ok(found.link.clone());
    }
    let addresses: Vec<String> = local.iter().map(|a| a.address.addr().to_string()).collect();
    Err(RpcError::bad_request(format!(
        "{address} is not an address of this machine; it has {}. Managers must be reachable without NAT: \
         use a private network or a VPN. A worker behind NAT joins without --advertise-addr",
        addresses.join(", ")
    )))
}

/// All addresses of this machine.
///
/// # Errors
/// When the kernel does not return them.
pub async fn local_addresses() -> Result<Vec<HostAddress>, RpcError> {
    host_network()?.addresses().await.map_err(|e| RpcError::internal(&e))
}

/// This machine's network, for reading. The owner would only matter for devices that are created.
///
/// # Errors
/// When the kernel refuses a netlink socket.
pub fn host_network() -> Result<Network, RpcError> {
    Network::new("probe").map_err(|e| RpcError::internal(&e))
}
