//! Signs nodes' certificates, and defines the messages with which nodes renew them.

use pontoon_model::names;
use serde::{Deserialize, Serialize};

use crate::identity::NodeRole;
use crate::identity::ca::{CertificateAuthority, Subject};
use crate::records::{ClusterRecord, NodeRecord};
use crate::rpc::{RpcError, error_chain};

/// A node's certificate signing request.
#[derive(Serialize, Deserialize)]
pub struct RenewRequest {
    pub request_pem: String,
}

/// A node's new certificate, with the role that its record gives it.
#[derive(Serialize, Deserialize)]
pub struct RenewResponse {
    pub certificate_pem: String,
    pub role: NodeRole,
    /// The node's raft id in its record. A worker does not use it.
    #[serde(rename = "store")]
    pub raft_id: u64,
}

/// Signs a node's certificate request with the current CA. During a CA rotation this CA's
/// certificate follows as the former CA signed it, for nodes that trust only the former.
///
/// # Errors
/// When the request is malformed.
pub fn sign(
    cluster: &ClusterRecord,
    node: &NodeRecord,
    request_pem: &str,
) -> Result<String, RpcError> {
    sign_until(cluster, node, request_pem, 0)
}

/// [`sign`], with a validity that lasts at least until `end`, in seconds since the epoch.
pub(crate) fn sign_until(
    cluster: &ClusterRecord,
    node: &NodeRecord,
    request_pem: &str,
    end: u64,
) -> Result<String, RpcError> {
    let certificate = cluster.ca.sign_until(request_pem, &subject(cluster, node), end);
    let certificate = certificate.map_err(|e| RpcError::bad_request(error_chain(&e)))?;
    let former = cluster.former_ca.as_ref();
    Ok(certificate + former.map_or("", |former| &former.cross_signed_pem))
}

/// Signs a node's certificate request with this one of the cluster's CAs, for peers that trust it.
///
/// # Errors
/// When the request is malformed.
pub fn sign_by(
    ca: &CertificateAuthority,
    cluster: &ClusterRecord,
    node: &NodeRecord,
    request_pem: &str,
) -> Result<String, RpcError> {
    let signed = ca.sign(request_pem, &subject(cluster, node));
    signed.map_err(|e| RpcError::bad_request(error_chain(&e)))
}

fn subject<'a>(cluster: &'a ClusterRecord, node: &'a NodeRecord) -> Subject<'a> {
    let NodeRecord { name, node_id, role, address, .. } = node;
    Subject::Node {
        name,
        node_id: *node_id,
        role: *role,
        address: *address,
        kubernetes_ip: names::api_address(cluster.service_cidr.network()),
        cluster: &cluster.id,
    }
}
