//! Nodes' addresses: validation, proof that a node has its address, and changes. A node's address
//! is unique and outside of the pod and service ranges. Its record is the source of truth.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_store::{Store, StoreMember};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::identity::{NodeRole, node_dns_name};
use crate::listen;
use crate::records::{AddressClaim, ClusterRecord, ClusterRecords, NodeEndpoint, NodeRecord};
use crate::rpc::{RpcError, error_chain};
use crate::tls::{ALPN_HTTP1, Tls};

/// Timeout of a request for the proof, see [`verify_proof`].
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);

/// Updates a node's address and ports as it announces them, if the node answers there. It then gets
/// the address even if another node's record has it: DHCP may have swapped them.
///
/// # Errors
/// When the address is invalid, the node does not answer there, or the store fails.
pub async fn claim_endpoint(
    records: &ClusterRecords,
    store: &Store,
    tls: &Tls,
    node: &NodeRecord,
    endpoint: NodeEndpoint,
) -> Result<(), RpcError> {
    let node_api = SocketAddr::new(endpoint.address, endpoint.ports.node_api);
    if node.endpoint() != endpoint && !is_node_at(tls, &node.name, node_api).await {
        return Err(unreachable_error(node_api));
    }
    set_endpoint(records, store, node, endpoint, AddressClaim::Verified).await
}

/// The error when a node does not answer at the address that it gave.
pub fn unreachable_error(node_api: SocketAddr) -> RpcError {
    RpcError::conflict(format!(
        "the managers cannot reach this node at {}, port {}; open the port for them, or give another address with --advertise-addr",
        node_api.ip(),
        node_api.port()
    ))
}

/// Updates a node's address and ports in its record, then in the raft membership. Idempotent, and
/// completes an interrupted update.
///
/// # Errors
/// When the address is invalid or belongs to another node, or the store fails.
pub async fn set_endpoint(
    records: &ClusterRecords,
    store: &Store,
    node: &NodeRecord,
    endpoint: NodeEndpoint,
    claim: AddressClaim,
) -> Result<(), RpcError> {
    if !node.is_behind_nat() {
        check_family(endpoint.address, node.address)?;
        check(endpoint.address, &records.cluster().await?)?;
    } else if endpoint.address != node.address {
        return Err(RpcError::conflict(
            "this node has joined from behind NAT; for another address, leave and join again",
        ));
    }
    update_store_member(store, &records.update_endpoint(node, endpoint, claim).await?).await
}

/// Whether the node API at this address is that of the node. Its certificate proves that.
pub async fn is_node_at(tls: &Tls, node: &str, node_api: SocketAddr) -> bool {
    tls.connect(node_api, &node_dns_name(node), ALPN_HTTP1).await.is_ok()
}

/// Serves `secret` at the future address of this node's API while `work` runs, so that a node
/// without a certificate can prove to a manager that it has the address. The port is free again
/// when this returns. If it is in use, `work` runs without the proof.
pub async fn serve_proof_during<T>(
    node_api: SocketAddr,
    secret: &str,
    work: impl Future<Output = T>,
) -> T {
    let serve = async {
        if let Ok(listener) = listen::bind(node_api).await {
            while let Ok((stream, _)) = listener.accept().await {
                // The send buffer of a new connection has room for this.
                if let Err(error) = stream.try_write(secret.as_bytes()) {
                    tracing::debug!(%error, "failed to prove this node's address");
                }
            }
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        // Biased: the port must be open before a request of `work` makes a manager connect.
        biased;
        never = serve => match never {},
        done = work => done,
    }
}

/// Whether `secret` is served at the address, see [`serve_proof_during`]. No other node knows it.
pub async fn verify_proof(node_api: SocketAddr, secret: &str) -> bool {
    let mut received = vec![0; secret.len()];
    let read = async { TcpStream::connect(node_api).await?.read_exact(&mut received).await };
    let result = tokio::time::timeout(PROOF_TIMEOUT, read).await;
    matches!(result, Ok(Ok(_))) && received == secret.as_bytes()
}

/// Updates the address in the raft membership from the node's record, if the node is a member.
///
/// # Errors
/// When the store refuses.
pub async fn update_store_member(store: &Store, node: &NodeRecord) -> Result<(), RpcError> {
    let new = raft_member(node);
    let members = store.members();
    let current = members.iter().find(|status| status.member.id == new.id);
    if node.role != NodeRole::Manager || current.is_none_or(|current| current.member == new) {
        return Ok(());
    }
    store.update_member(new).await.map_err(|e| RpcError::unavailable(error_chain(&e)))
}

/// The node as a raft member.
pub fn raft_member(node: &NodeRecord) -> StoreMember {
    StoreMember { id: node.raft_id, name: node.name.clone(), address: node.manager_address() }
}

/// Fails for an address that other nodes cannot reach, or that is in the pod or service range.
///
/// # Errors
/// With what is wrong with it.
pub fn check(address: IpAddr, cluster: &ClusterRecord) -> Result<(), RpcError> {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    if address.is_loopback() || address.is_unspecified() || address.is_multicast() || is_link_local
    {
        return Err(RpcError::bad_request(format!(
            "other nodes cannot reach this one at {address}; choose another with --advertise-addr"
        )));
    }
    let ranges = [
        ("pods", cluster.cluster_cidr),
        ("services", cluster.service_cidr),
        ("tunnel", pontoon_model::tunnel::RANGE),
    ];
    match ranges.iter().find(|(_, range)| ipnet::IpNet::V4(*range).contains(&address)) {
        None => Ok(()),
        Some((owner, range)) => Err(RpcError::bad_request(format!(
            "{address} is in {range}, the range of the cluster's {owner}; give another with --advertise-addr"
        ))),
    }
}

/// Fails for an address of another family than that of a member. Nodes reach each other by one.
///
/// # Errors
/// With what to do.
pub fn check_family(address: IpAddr, member: IpAddr) -> Result<(), RpcError> {
    if address.is_ipv4() == member.is_ipv4() {
        return Ok(());
    }
    let family = if member.is_ipv4() { "IPv4" } else { "IPv6" };
    Err(RpcError::bad_request(format!(
        "{address} is not an {family} address, which the nodes of this cluster use; give the \
         manager's and this node's {family} addresses"
    )))
}

/// The unspecified address (0.0.0.0 or ::) of the same family.
pub fn unspecified(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => IpAddr::from([0, 0, 0, 0]),
        IpAddr::V6(_) => IpAddr::from([0u16; 8]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_joining_node_proves_its_address() {
        let occupied = listen::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let node_api = occupied.local_addr().unwrap();
        let done = serve_proof_during(node_api, "word", async { "done" }).await;
        assert_eq!(done, "done", "the work is done even if the port is in use");
        drop(occupied);
        let verify = async {
            [
                verify_proof(node_api, "word").await,
                verify_proof(node_api, "another").await,
                verify_proof(node_api, "Word").await,
            ]
        };
        assert_eq!(serve_proof_during(node_api, "word", verify).await, [true, false, false]);
        assert!(listen::bind(node_api).await.is_ok(), "the port is free for the node API");
        assert!(!verify_proof(node_api, "word").await, "the secret is not served any more");
    }
}
