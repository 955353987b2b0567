//! Creating, joining and leaving a cluster.

use std::net::IpAddr;
use std::path::PathBuf;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::nodes::Role;

/// The body of `POST init`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct InitParameters {
    pub advertise_addr: Option<IpAddr>,
    /// The daemon chooses a range that is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_cidr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_cidr: Option<String>,
}

/// The response to `POST init`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NewCluster {
    pub node: String,
    pub cluster: String,
    /// The address and port that other nodes join.
    pub address: String,
    pub worker_token: String,
    pub manager_token: String,
}

/// The response to `POST force-new-cluster`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ForcedCluster {
    pub node: String,
    pub cluster: String,
}

/// The body of `POST join`. Unset flags are omitted.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinParameters {
    /// Only needed by a node that is not in the cluster yet.
    pub token: Option<String>,
    /// The address of a manager.
    pub manager: String,
    pub advertise_addr: Option<IpAddr>,
    /// Gives up the node's current membership once it is admitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_network_check: bool,
}

/// The response to `POST join`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Joined {
    pub node: String,
    pub role: String,
    pub cluster: String,
    /// Whether the node was already in this cluster.
    pub already: bool,
    /// Why the manager couldn't be reached to confirm an existing membership.
    pub unreached: Option<String>,
    /// Where the node's previous state was moved.
    pub former_state: Option<PathBuf>,
    pub problem: Option<String>,
    pub warning: Option<String>,
}

/// The body of `POST leave`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LeaveParameters {
    pub force: bool,
}

/// The response to `POST leave`. `Data` is the `RemainingData` of the volumes crate.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LeftCluster<Data> {
    pub left: bool,
    pub remaining: Option<Data>,
    pub warning: Option<String>,
}

/// The response to `POST stop-pods`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoppedPods {
    pub pods: usize,
}

/// The body of `POST join-token`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinTokenParameters {
    pub role: Role,
    /// Replaces the token, which invalidates the old token.
    #[serde(default)]
    pub rotate: bool,
    /// The new token's lifetime in seconds, or 0 for no expiry. `None` keeps the old lifetime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u32>,
}

/// The response to `POST join-token`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JoinToken {
    pub role: String,
    pub token: String,
    pub expires: Option<Timestamp>,
    pub address: String,
}

/// `GET members`: the nodes as gossip sees them.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberList {
    pub members: Vec<MemberSummary>,
    pub warning: Option<String>,
    /// Added by the Consul API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consul: Option<ConsulAgent>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberSummary {
    pub name: String,
    pub address: String,
    pub status: String,
    pub role: String,
    pub version: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsulAgent {
    pub build: String,
    pub datacenter: String,
}

/// `GET kubeconfig`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Kubeconfig {
    pub kubeconfig: Option<String>,
    /// All trusted CA certificates, in PEM format.
    pub authorities: Option<String>,
}
