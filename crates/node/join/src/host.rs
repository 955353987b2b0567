//! The addresses of this machine.

use std::net::{IpAddr, Ipv6Addr};

use pontoon_cluster::rpc::RpcError;
use pontoon_config::DaemonConfig;
use pontoon_network::{HostAddress, Network};

/// Fails for an address that this machine does not have. Returns its network device.
///
/// # Errors
/// With the addresses that it has.
pub async fn check_local(address: IpAddr) -> Result<String, RpcError> {
    let local = addresses_like(address).await?;
    if let Some((_, link)) = local.iter().find(|(found, _)| *found == address) {
        return Ok(link.clone());
    }

    let addresses: Vec<String> = local.iter().map(|(found, _)| found.to_string()).collect();
    let addresses =
        if local.is_empty() { "none of its family".into() } else { addresses.join(", ") };
    Err(RpcError::bad_request(format!(
        "{address} is not an address of this machine; it has {addresses}. If a cloud translates \
         the address, also give it as --public-addr when the node enters the cluster. A worker \
         behind NAT joins without --advertise-addr"
    )))
}

/// The same, but `--public-addr` may be the address instead. No device has it then.
///
/// # Errors
/// With the addresses that the machine has.
pub async fn check_own(config: &DaemonConfig, address: IpAddr) -> Result<Option<String>, RpcError> {
    match check_local(address).await {
        Err(_) if config.public_address.map(IpAddr::V4) == Some(address) => Ok(None),
        local => local.map(Some),
    }
}

/// Whether connections to the address stay on this machine. Unlike [`check_local`], it counts a
/// deprecated IPv6 address, which stays for hours after a new prefix.
pub async fn has_address(address: IpAddr) -> bool {
    let Ok(network) = host_network() else { return false };
    network.has_address(address).await.unwrap_or(false)
}

/// This machine's addresses in the family of this one, with their devices. Of IPv6, the global ones
/// come first.
///
/// # Errors
/// When the kernel does not return them.
pub async fn addresses_like(address: IpAddr) -> Result<Vec<(IpAddr, String)>, RpcError> {
    if address.is_ipv4() {
        let all = local_addresses().await?.into_iter();
        return Ok(all.map(|one| (one.address.addr().into(), one.link)).collect());
    }

    let mut all = host_network()?.ipv6_addresses().await.map_err(|e| RpcError::internal(&e))?;
    all.sort_by_key(|one| one.address.addr().is_unique_local());
    Ok(all.into_iter().map(|one| (one.address.addr().into(), one.link)).collect())
}

/// The address that a first manager advertises by default: that of the default route or, without
/// IPv4, one of IPv6.
///
/// # Errors
/// When the kernel does not return them.
pub async fn default_address() -> Result<Option<(IpAddr, String)>, RpcError> {
    let found = host_network()?.default_address().await.map_err(|e| RpcError::internal(&e))?;
    match found {
        Some(found) => Ok(Some((found.address.addr().into(), found.link))),
        None => Ok(addresses_like(Ipv6Addr::UNSPECIFIED.into()).await?.into_iter().next()),
    }
}

/// All IPv4 addresses of this machine.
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
