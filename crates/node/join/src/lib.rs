//! The join protocol: the joining node's requests, and their handling on a manager.
//!
//! 1. The node fetches the manager's CA certificate, without trusting the manager yet. The token
//!    has a digest of that certificate, by which the node verifies it.
//! 2. Over a connection that it verifies with this CA, the node sends the token and its certificate
//!    request. The manager checks that the node answers at its address, or else gives it one in the
//!    tunnel, and writes its record.
//! 3. The response has the node's certificate, the gossip key and the addresses of all managers.
//!
//! Between the first two steps, a [`trial`] checks the network. `doctor` checks whether a server can
//! be a node.

pub mod doctor;
pub mod host;
pub mod resolve;
pub mod trial;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use data_encoding::HEXLOWER;
use http::Method;
use jiff::Timestamp;
use pontoon_cluster::address;
use pontoon_cluster::gossip_keys::{GossipKey, GossipKeys};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::ca::CertificateAuthority;
use pontoon_cluster::identity::certificate::{
    CertificateRequest, NodeCredentials, certificates, split_pem,
};
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::membership::{
    FORMAT as MEMBERSHIP_FORMAT, Membership, sole_manager_membership,
};
use pontoon_cluster::ports::PORTS_PROTOCOL;
use pontoon_cluster::records::{
    ClusterRecord, ClusterRecords, NodeRecord, ROTATION_PROTOCOL, TokenTimes, manager_addresses,
    new_id,
};
use pontoon_cluster::rpc::{RpcError, RpcReason, client};
use pontoon_cluster::signing::sign;
use pontoon_config::{ClusterPorts, ClusterRanges, DaemonConfig, Ports, check_node_name};
use pontoon_model::tunnel::{ADDRESSES, TUNNEL_PROTOCOL, is_tunnel_address};
use pontoon_store::FIRST_PROTOCOL;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::trial::addresses::check_ranges;
use crate::trial::{NetworkCheck, Outcome, Trial};

const ENCRYPT_FIRST: &str =
    "run `pontoon settings set encryption=true` on a manager, and join again";

/// The request to join, sent once the node has authenticated the manager.
#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    pub token: JoinToken,
    pub name: String,
    pub address: IpAddr,
    #[serde(default)]
    pub ports: Ports,
    /// The newest protocol version that the node supports.
    #[serde(default = "first_protocol")]
    pub protocol: u32,
    /// The certificate request.
    pub request_pem: String,
    /// Whether the node takes an address in the tunnel if the managers cannot reach its own.
    #[serde(default)]
    pub may_be_behind_nat: bool,
    /// Whether the node needs an address in the tunnel beside its own.
    #[serde(default)]
    pub needs_internal: bool,
}

fn first_protocol() -> u32 {
    FIRST_PROTOCOL
}

/// The response to an admitted node.
#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    pub cluster: String,
    pub role: NodeRole,
    #[serde(rename = "member")]
    pub node_id: u64,
    #[serde(rename = "store")]
    pub raft_id: u64,
    pub certificate_pem: String,
    #[serde(rename = "authority_pem")]
    pub ca_pem: String,
    pub gossip_key: GossipKey,
    pub managers: Vec<ManagerAddress>,
    pub cluster_cidr: ipnet::Ipv4Net,
    pub service_cidr: ipnet::Ipv4Net,
    #[serde(default)]
    pub ports: ClusterPorts,
    /// The protocol version that the managers have agreed on.
    #[serde(default = "first_protocol")]
    pub protocol: u32,
    /// The address that a node behind NAT advertises instead of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel_address: Option<IpAddr>,
    /// See [`NodeRecord::internal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<Ipv4Addr>,
}

/// What goes through the tunnel in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    Off,
    SomeNetworks,
    On,
}

/// The client side of a join.
pub struct Joiner<'a> {
    pub config: &'a DaemonConfig,
    /// The address to advertise, if the user chose one. The default is the source address of this
    /// machine's connections to the manager.
    pub address: Option<IpAddr>,
    pub token: &'a str,
    pub manager: SocketAddr,
    pub check: NetworkCheck,
}

impl Joiner<'_> {
    /// Joins the cluster. This node saves only its certificate request; the manager saves the
    /// node's record when it admits it. Returns the membership, and warnings about the network.
    ///
    /// # Errors
    /// What is wrong, and what to do.
    pub async fn join(&self) -> Result<(Membership, Vec<String>), RpcError> {
        check_name(&self.config.node_name)?;
        let token: JoinToken =
            self.token.parse().map_err(|e| RpcError::bad_request(format!("join: {e}")))?;
        let ca_pem = fetch_ca(self.manager, &token).await?;
        let address = match self.address {
            Some(address) => address,
            None => stable(local_address_towards(self.manager)?).await?,
        };
        if self.check == NetworkCheck::Nothing {
            return Ok((self.enter(token, &ca_pem, address).await?, Vec::new()));
        }

        let (manager, &DaemonConfig { listen, tunnel_port, .. }) = (self.manager, self.config);
        let trial = Trial { manager, ca_pem: &ca_pem, token: &token, address, listen, tunnel_port };
        let plan = match trial.plan().await {
            Ok(plan) => plan,
            Err(error) => {
                let membership = self.enter(token, &ca_pem, address).await?;
                return check_admitted(membership, Outcome::untried(&error.message)).await;
            }
        };
        let mut outcome = check_ranges(plan.cluster_cidr, plan.service_cidr).await?;
        if self.check == NetworkCheck::All {
            outcome.merge(
                trial.run_with_ports(&plan, self.config.ports, self.address.is_some()).await?,
            );
        }

        let warnings = outcome.verdict()?;
        Ok((self.enter(token, &ca_pem, address).await?, warnings))
    }

    /// Asks the manager to admit this node.
    async fn enter(
        &self,
        token: JoinToken,
        ca_pem: &str,
        address: IpAddr,
    ) -> Result<Membership, RpcError> {
        let name = &self.config.node_name;
        let needs_internal = match self.address {
            Some(address) => {
                host::check_own(self.config, address).await?.is_none() || address.is_ipv6()
            }
            None => address.is_ipv6(),
        };
        let request = self.request()?;
        let body = JoinRequest {
            token,
            name: name.clone(),
            address,
            ports: self.config.ports,
            protocol: self.config.protocol,
            request_pem: request.request_pem.clone(),
            may_be_behind_nat: self.address.is_none(),
            needs_internal,
        };
        // If the request arrives from another address (NAT), the manager connects to the advertised
        // one, and compares what it receives with the digest of the certificate request.
        let local = if needs_internal { address::unspecified(address) } else { address };
        let node_api = SocketAddr::new(local, self.config.ports.node_api);
        let secret = digest(&request.request_pem);
        let call = call(self.manager, Some(ca_pem), Method::POST, "/v1/join", &body);
        let response: JoinResponse = address::serve_proof_during(node_api, &secret, call).await?;
        let protocol = response.protocol;
        let membership = Membership {
            format: MEMBERSHIP_FORMAT,
            cluster: response.cluster,
            node: name.clone(),
            role: response.role,
            node_id: response.node_id,
            raft_id: response.raft_id,
            advertise: response.tunnel_address.unwrap_or(address),
            internal: response.internal,
            ports: self.config.ports,
            manager_port: None,
            cluster_ports: response.ports,
            pinned: self.address.or(response.tunnel_address).is_some(),
            device: None,
            credentials: NodeCredentials {
                certificate_pem: response.certificate_pem,
                key_pem: request.key_pem,
                ca_pem: response.ca_pem,
            },
            gossip_key: response.gossip_key,
            managers: response.managers,
            cluster_cidr: response.cluster_cidr,
            service_cidr: response.service_cidr,
            leaving: false,
            ca_bundle_revision: 0,
            manager_name: None,
        };
        if let Err(error) =
            self.check_ports(&membership, protocol).and(check_internal(&membership, needs_internal))
        {
            // The manager has already written this node's record.
            membership.deregister_node().await?;
            return Err(error);
        }
        Ok(membership)
    }

    /// Fails if the other nodes could not use this node's ports. `protocol` is the managers'
    /// protocol version. Those that speak version 1 have ignored the ports in the request.
    fn check_ports(&self, membership: &Membership, protocol: u32) -> Result<(), RpcError> {
        let checked = self.config.check_cluster_ports(membership.cluster_ports);
        checked.map_err(|message| RpcError::conflict(format!("join: {message}")))?;
        address::check_node_ports(self.config.ports, protocol)
    }

    /// The certificate request: that of an interrupted attempt, or a new one. Saved before it is
    /// sent, so that a node that crashes before the response can repeat it.
    fn request(&self) -> Result<CertificateRequest, RpcError> {
        if let Ok(bytes) = std::fs::read(self.config.join_attempt_file())
            && let Ok(request) = serde_json::from_slice(&bytes)
        {
            return Ok(request);
        }
        let request = CertificateRequest::create().map_err(|e| RpcError::internal(&e))?;
        let bytes = serde_json::to_vec(&request).expect("plain data becomes JSON");
        let attempt = self.config.join_attempt_file();
        pontoon_files::write_private(&attempt, &bytes).map_err(|e| {
            RpcError::unavailable(format!("join: write {}: {e}", attempt.display()))
        })?;
        Ok(request)
    }
}

/// Checks the ranges of a cluster that has named them only in its admission.
async fn check_admitted(
    membership: Membership,
    mut outcome: Outcome,
) -> Result<(Membership, Vec<String>), RpcError> {
    let ranges = check_ranges(membership.cluster_cidr, membership.service_cidr).await;
    match ranges.map(|ranges| outcome.merge(ranges)).and_then(|()| outcome.verdict()) {
        Ok(warnings) => Ok((membership, warnings)),
        Err(refusal) => membership.deregister_node().await.and(Err(refusal)),
    }
}

/// Fails if the manager is too old to know that the node needs an address in the tunnel.
fn check_internal(membership: &Membership, is_needed: bool) -> Result<(), RpcError> {
    if !is_needed || is_tunnel_address(membership.addresses().underlay) {
        return Ok(());
    }
    Err(RpcError::conflict("join: the managers do not support translated addresses; upgrade them"))
}

/// The kernel prefers a temporary IPv6 address as the source, which would soon be gone.
async fn stable(source: IpAddr) -> Result<IpAddr, RpcError> {
    let IpAddr::V6(temporary) = source else { return Ok(source) };
    let lasting =
        host::host_network()?.ipv6_addresses().await.map_err(|e| RpcError::internal(&e))?;
    let alike = lasting.iter().filter(|one| one.address.contains(&temporary));
    let best = alike.map(|one| one.address.addr()).min_by_key(|address| *address != temporary);
    Ok(best.map_or(source, IpAddr::V6))
}

/// The certificate of the CA that the token belongs to, verified before any secret is sent. During
/// a CA rotation the manager sends two certificates.
pub(crate) async fn fetch_ca(manager: SocketAddr, token: &JoinToken) -> Result<String, RpcError> {
    let pem: String = call(manager, None, Method::GET, "/v1/ca", &()).await?;
    let matches_token = |pem: &&str| {
        let found = certificates(pem).unwrap_or_default();
        matches!(found.as_slice(), [der] if token.matches_ca(der))
    };
    split_pem(&pem).find(matches_token).map(str::to_owned).ok_or_else(|| {
        RpcError::forbidden(format!(
            "join: {manager} belongs to another cluster than this token, or the token is from before a rotation of the certificate \
             authority: check the address, or print a new token on a manager of the cluster you mean with \
             `pontoon join-token worker`"
        ))
    })
}

/// Sends a request to a manager, which must have a certificate of `ca` (PEM). With `None`
/// any server is accepted. Errors begin with `join: `.
async fn call<Q: Serialize, A: serde::de::DeserializeOwned>(
    manager: SocketAddr,
    ca: Option<&str>,
    method: Method,
    path: &str,
    request: &Q,
) -> Result<A, RpcError> {
    let response = client::call_without_certificate(manager, ca, method, path, request).await;
    response.map_err(|error| match error.reason == Some(RpcReason::JoinRefused) {
        true => error,
        false => RpcError { message: format!("join: {}", error.message), ..error },
    })
}

/// The oldest protocol version that a new node may have, by its role.
#[derive(Clone, Copy)]
struct RequiredProtocols {
    manager: u32,
    worker: u32,
}

/// Fails if the node's version does not support the protocol version that its role requires, or the
/// cluster's ports.
fn check_version(
    protocol: u32,
    role: NodeRole,
    required: RequiredProtocols,
    ports: ClusterPorts,
) -> Result<(), RpcError> {
    let needed = match role {
        NodeRole::Manager => required.manager,
        NodeRole::Worker if ports.are_default() => required.worker,
        NodeRole::Worker => required.worker.max(PORTS_PROTOCOL),
    };
    if protocol >= needed {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "join: Pontoon on this node supports protocol version {protocol}, but a {role} of this cluster needs {needed}: \
         install the version of Pontoon that the managers have"
    ))
    .with_reason(RpcReason::JoinRefused))
}

/// Checks that a node name is a DNS label.
///
/// # Errors
/// When the name is invalid, with the rules for names.
pub fn check_name(name: &str) -> Result<(), RpcError> {
    check_node_name(name).map_err(RpcError::bad_request)
}

/// The local address that this machine uses for connections to the manager.
fn local_address_towards(manager: SocketAddr) -> Result<IpAddr, RpcError> {
    let any_address = SocketAddr::new(address::unspecified(manager.ip()), 0);
    let find_address = || {
        let socket = std::net::UdpSocket::bind(any_address)?;
        // Connecting a UDP socket sends nothing, but the kernel chooses a route, and with it the
        // local address.
        socket.connect(manager)?;
        socket.local_addr()
    };
    find_address().map(|address| address.ip()).map_err(|e| {
        RpcError::unavailable(format!(
            "join: find the local address for {manager}: {e}; set it with --advertise-addr"
        ))
    })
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
    encryption: Encryption,
) -> Result<JoinResponse, RpcError> {
    check_name(&request.name)?;
    let cluster = records.cluster().await?;
    let role = cluster.role_of(&request.token, Timestamp::now().as_second()).ok_or_else(|| {
        RpcError::forbidden(
            "join: this token is not valid (it may have expired or been rotated); \
             print a new one on a manager with `pontoon join-token worker`",
        )
        .with_reason(RpcReason::JoinRefused)
    })?;
    // During a CA rotation, all nodes must support two CAs.
    let is_rotation = cluster.former_ca.is_some();
    let worker = if is_rotation { ROTATION_PROTOCOL } else { FIRST_PROTOCOL };
    let worker = if encryption == Encryption::Off { worker } else { TUNNEL_PROTOCOL };
    // The managers may agree on a newer version meanwhile, so `add_node` checks again.
    let check_protocol = |manager| {
        check_version(request.protocol, role, RequiredProtocols { manager, worker }, cluster.ports)
    };
    check_protocol(records.protocol())?;
    address::check_node_ports(request.ports, records.protocol())?;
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
    if let Some(manager) =
        manager_addresses(&records.nodes(pontoon_store::Read::Local).await?).first()
    {
        address::check_family(node.address, manager.address.ip())?;
    }
    let path = JoinPath {
        from,
        may_be_behind_nat: request.may_be_behind_nat,
        needs_internal: request.needs_internal || node.address.is_ipv6(),
        is_encrypted: encryption == Encryption::On,
    };
    path.place(records, &mut node).await?;
    let known = records.node(&node.name, pontoon_store::Read::Linearizable).await?;
    let already_admitted = known.filter(|known| is_repeated_join(known, &node));
    let is_new = already_admitted.is_none();
    let node = already_admitted.unwrap_or(node);
    let certificate = sign(&cluster, &node, &request.request_pem)?;
    if is_new {
        records.add_node(&node, check_protocol).await?;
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
        managers: manager_addresses(&records.nodes(pontoon_store::Read::Linearizable).await?),
        cluster_cidr: cluster.cluster_cidr,
        service_cidr: cluster.service_cidr,
        ports: cluster.ports,
        protocol: records.protocol(),
        tunnel_address: node.is_behind_nat().then_some(node.address),
        internal: node.internal,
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

/// A digest that identifies a certificate request.
fn digest(request_pem: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(request_pem))
}

/// Whether the joining node was admitted before, but did not receive the response.
fn is_repeated_join(existing: &NodeRecord, joining: &NodeRecord) -> bool {
    // Each attempt from behind NAT is offered another address.
    let address = |node: &NodeRecord| Some(node.address).filter(|_| !node.is_behind_nat());
    let NodeRecord { name, role, request_digest, .. } = existing;
    (name, role, address(existing), request_digest)
        == (&joining.name, &joining.role, address(joining), &joining.request_digest)
}

/// The address in the tunnel of a cluster's only node, if it cannot use its own there.
#[must_use]
pub fn first_internal_address(address: IpAddr, is_translated: bool) -> Option<Ipv4Addr> {
    ADDRESSES.hosts().next().filter(|_| address.is_ipv6() || is_translated)
}

/// Creates a cluster with this node as its first manager: the cluster's record, and the node's
/// membership. No device has the address if it `is_translated`.
///
/// # Errors
/// When keys or certificates cannot be created.
pub fn bootstrap_cluster(
    config: &DaemonConfig,
    address: IpAddr,
    ranges: ClusterRanges,
    is_translated: bool,
) -> Result<(ClusterRecord, Membership), RpcError> {
    let name = &config.node_name;
    check_name(name)?;
    let mut rng = rand::rng();
    let id = format!("{:032x}", rng.random::<u128>());
    let ca = CertificateAuthority::create(&id).map_err(|e| RpcError::internal(&e))?;
    let ca_der = certificates(&ca.certificate_pem).map_err(|e| RpcError::internal(&e))?;
    let ca_der = ca_der.first().map_or(&[][..], |der| der.as_ref()).to_vec();
    let cluster = ClusterRecord {
        id,
        ca,
        former_ca: None,
        worker_token: JoinToken::new(&ca_der, rng.random()),
        manager_token: JoinToken::new(&ca_der, rng.random()),
        token_times: TokenTimes::new(Timestamp::now().as_second()),
        gossip_keys: GossipKeys::new(GossipKey::random()),
        cluster_cidr: ranges.pods,
        service_cidr: ranges.services,
        ports: config.cluster_ports(),
    };
    let (node_id, raft_id) = (new_id(), new_id());
    let node = NodeRecord {
        name: name.clone(),
        node_id,
        raft_id,
        role: NodeRole::Manager,
        learner: false,
        address,
        internal: first_internal_address(address, is_translated),
        ports: config.ports,
        request_digest: String::new(),
        tunnel: None,
    };
    let membership = sole_manager_membership(&cluster, &node)?;
    Ok((cluster, membership))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use pontoon_network::Netns;
    use pontoon_store::{Read, StoreConfig};

    use super::*;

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
            admit(&records, request(), from, Encryption::On),
        );
        let error = other_server.await.err().unwrap().message;
        assert!(error.contains("cannot reach this node at 192.0.2.1"), "{error}");
        assert!(records.nodes(Read::Local).await.unwrap().is_empty(), "it has no record");
        let secret = digest(&request_pem);
        let joined = address::serve_proof_during(
            node_api,
            &secret,
            admit(&records, request(), from, Encryption::On),
        );
        assert_eq!(joined.await.unwrap().role, NodeRole::Worker);
    }

    #[test]
    fn an_outdated_version_is_rejected_with_advice() {
        let (default, custom) =
            (ClusterPorts::default(), ClusterPorts { kube: 6443, vxlan: 14_789 });
        let required = |manager, worker| RequiredProtocols { manager, worker };
        assert!(check_version(1, NodeRole::Manager, required(1, 1), default).is_ok());
        assert!(
            check_version(1, NodeRole::Worker, required(2, 1), default).is_ok(),
            "only managers need the agreed version"
        );
        assert!(check_version(2, NodeRole::Manager, required(2, 1), custom).is_ok());
        for (role, worker, ports) in [
            (NodeRole::Manager, 1, default),
            (NodeRole::Worker, 1, custom),
            (NodeRole::Worker, 2, default),
        ] {
            let error = check_version(1, role, required(2, worker), ports).unwrap_err().message;
            assert!(error.contains("needs 2: install"), "{error}");
        }
    }
}
