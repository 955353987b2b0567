//! The manager's side of a join.

use std::net::{IpAddr, SocketAddr};

use jiff::Timestamp;
use pontoon_cluster::address;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::{ClusterRecord, ClusterRecords, NodeRecord, new_id};
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_cluster::signing::sign;
use pontoon_store::{OLDEST_PROTOCOL, Read};

use crate::messages::{JoinRequest, JoinResponse, check_name, digest};

const ENCRYPT_FIRST: &str =
    "run `pontoon settings set encryption=true` on a manager, and join again";

/// Fails if the node's protocol version is too old for its role. A manager must support the
/// version that the cluster uses.
fn check_version(protocol: u32, role: NodeRole, cluster_protocol: u32) -> Result<(), RpcError> {
    let needed = match role {
        NodeRole::Manager => cluster_protocol,
        NodeRole::Worker => OLDEST_PROTOCOL,
    };
    if protocol >= needed {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "join: Pontoon on this node is too old. It supports protocol version {protocol}, but a \
         {role} of this cluster needs {needed}: install the version that the managers run"
    ))
    .with_reason(RpcReason::JoinRefused))
}

/// Handles a join request on a manager. `from` is the source address of the connection, if known.
/// The node's record is durable when this returns.
///
/// # Errors
/// When the token is invalid, the name or address is taken, the address is not the node's, or the
/// store fails.
pub async fn admit(
    records: &ClusterRecords,
    request: JoinRequest,
    from: Option<IpAddr>,
    is_encrypted: bool,
) -> Result<JoinResponse, RpcError> {
    check_name(&request.name)?;
    let cluster = records.cluster().await?;
    let role = role_of(&cluster, &request)?;
    // The managers may agree on a newer version meanwhile, so `add_node` checks again.
    let check_protocol = |cluster_protocol| check_version(request.protocol, role, cluster_protocol);
    check_protocol(records.protocol())?;
    let mut node = NodeRecord {
        name: request.name,
        node_id: new_id(),
        raft_id: new_id(),
        role,
        learner: false,
        address: request.address,
        internal: None,
        ports: request.ports,
        request_digest: digest(&request.request_pem),
        tunnel: None,
    };
    address::check(node.address, &cluster)?;
    let mut managers = records.managers(Read::Linearizable).await?;
    if let Some(manager) = managers.first() {
        address::check_family(node.address, manager.address.ip())?;
    }
    let path = JoinPath {
        from,
        may_be_behind_nat: request.may_be_behind_nat,
        needs_internal: request.needs_internal || node.address.is_ipv6(),
        is_encrypted,
    };
    path.place(records, &mut node).await?;
    let known = records.node(&node.name, Read::Linearizable).await?;
    let already_admitted = known.filter(|known| is_repeated_join(known, &node));
    let is_new = already_admitted.is_none();
    let node = already_admitted.unwrap_or(node);
    let certificate = sign(&cluster, &node, &request.request_pem)?;
    if is_new {
        records.check_room(&cluster).await?;
        records.add_node(&node, check_protocol).await?;
    }
    if role == NodeRole::Manager {
        managers = records.managers(Read::Linearizable).await?;
    }
    let ca_pem = cluster.ca_bundle();
    Ok(JoinResponse {
        cluster: cluster.id,
        role,
        node_id: node.node_id,
        raft_id: node.raft_id,
        certificate_pem: certificate,
        ca_pem,
        gossip_key: cluster.gossip_keys.current,
        managers,
        cluster_cidr: cluster.cluster_cidr,
        service_cidr: cluster.service_cidr,
        ports: cluster.ports,
        protocol: records.protocol(),
        tunnel_address: node.is_behind_nat().then_some(node.address),
        internal: node.internal,
    })
}

/// The role that the request's token grants.
fn role_of(cluster: &ClusterRecord, request: &JoinRequest) -> Result<NodeRole, RpcError> {
    cluster.role_of(&request.token, Timestamp::now().as_second()).ok_or_else(|| {
        RpcError::forbidden(
            "join: this token is not valid (it may have expired or been rotated); \
             print a new one on a manager with `pontoon join-token worker`",
        )
        .with_reason(RpcReason::JoinRefused)
    })
}

/// How a joining node has reached the cluster.
struct JoinPath {
    from: Option<IpAddr>,
    may_be_behind_nat: bool,
    needs_internal: bool,
    is_encrypted: bool,
}

impl JoinPath {
    /// Verifies the node's address, and gives it one in the tunnel if it needs that.
    async fn place(&self, records: &ClusterRecords, node: &mut NodeRecord) -> Result<(), RpcError> {
        let node_api = SocketAddr::new(node.address, node.ports.node_api);
        // A connection from the address is proof enough. But a firewall may let none in, which
        // matters if the node needs the tunnel, or if that would help.
        let can_use_tunnel =
            self.is_encrypted && self.may_be_behind_nat && node.role == NodeRole::Worker;
        let is_proven = self.from == Some(node.address) && !self.needs_internal && !can_use_tunnel;
        if !is_proven && !address::verify_proof(node_api, &node.request_digest).await {
            if !self.may_be_behind_nat {
                return Err(address::unreachable_error(node_api));
            }
            check_behind_nat(node.role, self.is_encrypted, node_api)?;
            node.address = records.free_tunnel_address().await?.into();
        } else if self.needs_internal {
            if !self.is_encrypted {
                return Err(RpcError::conflict(format!(
                    "a node at {} needs the tunnel; {ENCRYPT_FIRST}",
                    node.address
                )));
            }
            node.internal = Some(records.free_tunnel_address().await?);
        }
        Ok(())
    }
}

/// Fails unless a node that the managers cannot reach may join through the tunnel.
fn check_behind_nat(
    role: NodeRole,
    is_encrypted: bool,
    node_api: SocketAddr,
) -> Result<(), RpcError> {
    let advice = match role {
        NodeRole::Worker if is_encrypted => return Ok(()),
        NodeRole::Worker => ENCRYPT_FIRST,
        NodeRole::Manager => "it can join only as a worker",
    };
    let unreachable = address::unreachable_error(node_api).message;
    Err(RpcError::conflict(format!("{unreachable}; if it is behind NAT, {advice}")))
}

/// Whether the joining node was admitted before, but did not receive the response.
fn is_repeated_join(existing: &NodeRecord, joining: &NodeRecord) -> bool {
    // Each attempt from behind NAT is offered another address.
    let address = |node: &NodeRecord| (!node.is_behind_nat()).then_some(node.address);
    let NodeRecord { name, role, request_digest, .. } = existing;
    (name, role, address(existing), request_digest)
        == (&joining.name, &joining.role, address(joining), &joining.request_digest)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use pontoon_cluster::identity::certificate::CertificateRequest;
    use pontoon_config::ClusterRanges;
    use pontoon_network::Netns;
    use pontoon_store::StoreConfig;

    use super::*;
    use crate::bootstrap::bootstrap_cluster;

    /// A node cannot join with the address of another server, which would then get what is meant
    /// for the node. Both addresses belong to the namespace of this test.
    #[test]
    fn a_joining_node_must_have_the_address_that_it_names() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let Some(ip) = pontoon_test_support::find_program("ip") else { return };
        let join = || {
            for line in ["link set lo up", "address add 192.0.2.1/32 dev lo"] {
                assert!(Command::new(&ip).args(line.split(' ')).status().unwrap().success());
            }
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(join_with_another_address());
        };
        Netns::create().unwrap().run(join).unwrap();
    }

    async fn join_with_another_address() {
        let dir = tempfile::tempdir().unwrap();
        let (config, address) = (pontoon_config::testing(dir.path()), IpAddr::from([192, 0, 2, 1]));
        let [pods, services] =
            ["10.244.0.0/16", "10.96.0.0/16"].map(|range| range.parse().unwrap());
        let ranges = ClusterRanges { pods, services };
        let (cluster, _) =
            bootstrap_cluster(&config, [192, 0, 2, 2].into(), ranges, false).unwrap();
        let store = StoreConfig::new(dir.path().join("store"), 1);
        let records = ClusterRecords::new(pontoon_cluster::testing::store(store).await);
        records.create_cluster(&cluster).await.unwrap();
        let request_pem = CertificateRequest::create().unwrap().request_pem;
        let request = || JoinRequest {
            token: cluster.worker_token.clone(),
            name: "b".to_owned(),
            address,
            ports: config.ports,
            protocol: config.protocol,
            request_pem: request_pem.clone(),
            may_be_behind_nat: false,
            needs_internal: false,
        };
        // The request comes from another address, such as that of a NAT.
        let from = Some(IpAddr::from([192, 0, 2, 3]));
        let node_api = SocketAddr::new(address, config.ports.node_api);
        let other_server = address::serve_proof_during(
            node_api,
            "the proof of another server",
            admit(&records, request(), from, true),
        );
        let error = other_server.await.err().unwrap().message;
        assert!(error.contains("cannot reach this node at 192.0.2.1"), "{error}");
        assert!(records.nodes(Read::Local).await.unwrap().is_empty(), "it has no record");
        let secret = digest(&request_pem);
        let joined =
            address::serve_proof_during(node_api, &secret, admit(&records, request(), from, true));
        assert_eq!(joined.await.unwrap().role, NodeRole::Worker);
    }

    #[test]
    fn an_outdated_version_is_rejected_with_advice() {
        assert!(check_version(OLDEST_PROTOCOL, NodeRole::Worker, OLDEST_PROTOCOL + 1).is_ok());
        assert!(check_version(OLDEST_PROTOCOL, NodeRole::Manager, OLDEST_PROTOCOL).is_ok());
        for (protocol, role) in
            [(OLDEST_PROTOCOL, NodeRole::Manager), (OLDEST_PROTOCOL - 1, NodeRole::Worker)]
        {
            let error = check_version(protocol, role, OLDEST_PROTOCOL + 1).unwrap_err().message;
            assert!(error.contains(&format!("needs {}: install", protocol + 1)), "{error}");
        }
    }
}
