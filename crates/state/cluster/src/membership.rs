//! The node's membership file (`node.json`): its identity, its credentials and the managers'
//! addresses, with which it rejoins its cluster after a restart.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use http::Method;
use pontoon_files::spare;
use serde::{Deserialize, Serialize};

use crate::gossip_keys::GossipKey;
use crate::identity::NodeRole;
use crate::identity::certificate::{CertificateRequest, NodeCredentials};
use crate::known_nodes::ManagerAddress;
use crate::node_addresses::NodeAddresses;
use crate::ports::{ClusterPorts, Ports};
use crate::records::{ClusterRecord, NodeRecord};
use crate::rpc::RpcError;
use crate::rpc::client::ManagerClient;
use crate::signing::sign;
use crate::tls::Tls;

/// The version of the file's format. Raised when an older binary would misread the file.
pub const FORMAT: u32 = 1;

/// The version of files that do not say theirs.
fn first_format() -> u32 {
    1
}

/// A node's membership of a cluster, as saved on disk.
#[derive(Clone, Serialize, Deserialize)]
pub struct Membership {
    /// The version of the file's format.
    #[serde(default = "first_format")]
    pub format: u32,
    /// The cluster's id.
    pub cluster: String,
    /// This node's name.
    pub node: String,
    pub role: NodeRole,
    /// This node's id, which is in its certificate.
    #[serde(rename = "member")]
    pub node_id: u64,
    /// This node's raft id while it is a manager. A new one each time it becomes a manager.
    #[serde(rename = "store")]
    pub raft_id: u64,
    /// The advertised address, as in the node's record. See [`Self::addresses`].
    pub advertise: std::net::IpAddr,
    /// See [`NodeRecord::internal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<std::net::Ipv4Addr>,
    /// This node's ports. They come from the daemon's flags, not from the file.
    #[serde(skip)]
    pub ports: Ports,
    /// The manager port of `docker swarm init` or `join`, instead of the default of the flag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager_port: Option<u16>,
    /// The ports that are the same on all nodes.
    #[serde(default)]
    pub cluster_ports: ClusterPorts,
    /// Whether the user chose the address. The node then never switches to another one by itself.
    #[serde(default)]
    pub pinned: bool,
    /// The network device that has the address, once known.
    #[serde(default)]
    pub device: Option<String>,
    pub credentials: NodeCredentials,
    /// The last known gossip key.
    pub gossip_key: GossipKey,
    /// The last known managers, which a starting node contacts.
    pub managers: Vec<ManagerAddress>,
    /// The host name, and perhaps port, by which the node has joined. A worker looks it up again
    /// when none of `managers` answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager_name: Option<String>,
    pub cluster_cidr: ipnet::Ipv4Net,
    pub service_cidr: ipnet::Ipv4Net,
    /// Whether the node has left the cluster, and only the cleanup of this machine remains.
    #[serde(default)]
    pub leaving: bool,
    /// Whether the cluster is known to continue without this node. Only then may a manager that is
    /// leaving erase its copy of the cluster state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_survives: bool,
    /// The revision of the cluster's record that listed the CAs in `credentials`; 0 if they are not
    /// from a manager's list yet. Older lists are ignored: a manager that has just started may send
    /// one.
    #[serde(rename = "authorities_revision", default)]
    pub ca_bundle_revision: u64,
}

/// Why the membership file could not be used.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("{action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("read {}: a newer version of Pontoon wrote it (format {version}; this one reads {FORMAT}): install that version", path.display())]
    Newer { path: PathBuf, version: u64 },
    #[error("read {}: it is damaged", path.display())]
    Damaged { path: PathBuf, source: serde_json::Error },
}

impl Membership {
    /// This node's public, tunnel and underlay addresses.
    #[must_use]
    pub fn addresses(&self) -> NodeAddresses {
        NodeAddresses::new(self.advertise, self.internal)
    }

    /// Where the cluster's ports are bound, given the address of `--listen-addr` or 0.0.0.0. In a
    /// cluster on IPv6 they serve both families, because the tunnel carries IPv4.
    #[must_use]
    pub fn listen_ip(&self, configured: std::net::IpAddr) -> std::net::IpAddr {
        let is_on_ipv6 =
            self.advertise.is_ipv6() || self.managers.iter().any(|one| one.address.is_ipv6());
        if is_on_ipv6 { std::net::Ipv6Addr::UNSPECIFIED.into() } else { configured }
    }

    /// The node's record, according to this membership.
    #[must_use]
    pub fn record(&self) -> NodeRecord {
        NodeRecord {
            name: self.node.clone(),
            node_id: self.node_id,
            raft_id: self.raft_id,
            role: self.role,
            learner: false,
            address: self.advertise,
            internal: self.internal,
            ports: self.ports,
            request_digest: String::new(),
            tunnel: None,
        }
    }

    /// Asks a manager to remove this node from the cluster. Used when the node has joined but its
    /// services cannot be started.
    ///
    /// # Errors
    /// When no manager can be reached, or the remaining managers would have no quorum.
    pub async fn deregister_node(&self) -> Result<(), RpcError> {
        let tls = Tls::new(self.credentials.clone()).map_err(|e| RpcError::internal(&e))?;
        let other_managers = self.managers.iter().filter(|manager| manager.name != self.node);
        let client = ManagerClient::new(tls, other_managers.cloned().collect());
        match client.call::<_, ()>(Method::DELETE, "/v1/node", &()).await {
            // It was removed before.
            Err(error) if error.is_removed() => Ok(()),
            result => result,
        }
    }

    /// Reads the membership; `None` if this node is not in a cluster.
    ///
    /// # Errors
    /// When the file exists but cannot be read.
    pub fn load(path: &Path) -> Result<Option<Self>, MembershipError> {
        match fs::read(path) {
            Ok(bytes) => parse(path, &bytes).map(Some),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => {
                Err(MembershipError::File { action: "read", path: path.to_owned(), source })
            }
        }
    }

    /// Whether this is the content of an undamaged file, possibly from a newer version.
    #[must_use]
    pub fn is_intact(bytes: &[u8]) -> bool {
        !matches!(parse(Path::new(""), bytes), Err(MembershipError::Damaged { .. }))
    }

    /// Writes the membership; durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), MembershipError> {
        let bytes = serde_json::to_vec_pretty(self).expect("plain data becomes JSON");
        spare::write(path, &bytes).map_err(|source| MembershipError::File {
            action: "write",
            path: path.to_owned(),
            source,
        })
    }
}

/// Creates the membership of a cluster's only manager, with a new key and certificate: of the first
/// one, or of one whose state was restored.
///
/// # Errors
/// When the key or certificate cannot be created.
pub fn sole_manager_membership(
    cluster: &ClusterRecord,
    node: &NodeRecord,
) -> Result<Membership, RpcError> {
    let request = CertificateRequest::create().map_err(|e| RpcError::internal(&e))?;
    let certificate_pem = sign(cluster, node, &request.request_pem)?;
    let me = ManagerAddress {
        name: node.name.clone(),
        node_id: node.node_id,
        address: node.manager_address(),
        gossip_port: node.ports.gossip,
    };
    Ok(Membership {
        format: FORMAT,
        cluster: cluster.id.clone(),
        node: node.name.clone(),
        role: NodeRole::Manager,
        node_id: node.node_id,
        raft_id: node.raft_id,
        advertise: node.address,
        internal: node.internal,
        ports: node.ports,
        manager_port: None,
        cluster_ports: cluster.ports,
        pinned: false,
        device: None,
        credentials: NodeCredentials {
            certificate_pem,
            key_pem: request.key_pem,
            ca_pem: cluster.ca_bundle(),
        },
        gossip_key: cluster.gossip_keys.current.clone(),
        managers: vec![me],
        manager_name: None,
        cluster_cidr: cluster.cluster_cidr,
        service_cidr: cluster.service_cidr,
        leaving: false,
        cluster_survives: false,
        ca_bundle_revision: 0,
    })
}

/// Parses the membership file. `path` is for error messages.
fn parse(path: &Path, bytes: &[u8]) -> Result<Membership, MembershipError> {
    #[derive(Deserialize)]
    struct Format {
        #[serde(default)]
        format: u64,
    }
    let damaged = |source| MembershipError::Damaged { path: path.to_owned(), source };
    // Check the version first: the rest of a newer file may have another structure.
    let Format { format: version } = serde_json::from_slice(bytes).map_err(damaged)?;
    if version > u64::from(FORMAT) {
        return Err(MembershipError::Newer { path: path.to_owned(), version });
    }
    serde_json::from_slice(bytes).map_err(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_and_damaged_files_give_different_errors() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.json");
        for (text, expected) in [
            (r#"{"format": 2, "cluster": ["other"]}"#, ["newer version", "install"]),
            (r#"{"cluster": ["other"]}"#, ["damaged", "node.json"]),
        ] {
            fs::write(&path, text).unwrap();
            let error = Membership::load(&path).err().unwrap().to_string();
            assert!(expected.iter().all(|text| error.contains(text)), "{error}");
        }
    }
}
