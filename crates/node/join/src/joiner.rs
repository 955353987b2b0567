//! The joining node's side of a join.

use std::net::{IpAddr, SocketAddr};

use http::Method;
use pontoon_cluster::address;
use pontoon_cluster::identity::certificate::{
    CertificateRequest, NodeCredentials, certificates, split_pem,
};
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::membership::{FORMAT as MEMBERSHIP_FORMAT, Membership};
use pontoon_cluster::rpc::{RpcError, RpcReason, client};
use pontoon_config::DaemonConfig;
use pontoon_store::OLDEST_PROTOCOL;
use serde::Serialize;

use crate::host;
use crate::messages::{JoinRequest, JoinResponse, check_name, digest};
use crate::trial::addresses::check_ranges;
use crate::trial::{NetworkCheck, Outcome, Trial};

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
            cluster_survives: false,
            ca_bundle_revision: 0,
            manager_name: None,
        };
        if let Err(error) = self.check_cluster(&membership, protocol) {
            // The manager has already written this node's record.
            membership.deregister_node().await?;
            return Err(error);
        }
        Ok(membership)
    }

    /// Fails if this node can't be a member of the cluster, which uses this protocol version.
    fn check_cluster(&self, membership: &Membership, protocol: u32) -> Result<(), RpcError> {
        if protocol < OLDEST_PROTOCOL {
            return Err(RpcError::conflict(format!(
                "join: the cluster is too old. It uses protocol version {protocol}, but this node \
                 needs {OLDEST_PROTOCOL}: upgrade the cluster first, or install the version that \
                 its managers run"
            )));
        }
        let checked = self.config.check_cluster_ports(membership.cluster_ports);
        checked.map_err(|message| RpcError::conflict(format!("join: {message}")))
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

/// The kernel prefers a temporary IPv6 address as the source, which would soon be gone.
pub(crate) async fn stable(source: IpAddr) -> Result<IpAddr, RpcError> {
    let IpAddr::V6(temporary) = source else { return Ok(source) };
    let lasting =
        host::host_network()?.ipv6_addresses().await.map_err(|e| RpcError::internal(&e))?;
    let alike = lasting.iter().filter(|entry| entry.address.contains(&temporary));
    let best = alike.map(|entry| entry.address.addr()).min_by_key(|address| *address != temporary);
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

/// The local address that this machine uses for connections to the manager.
pub(crate) fn local_address_towards(manager: SocketAddr) -> Result<IpAddr, RpcError> {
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
