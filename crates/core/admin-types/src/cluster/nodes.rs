//! Listing, changing and upgrading nodes.

use std::fmt;
use std::net::IpAddr;

use pontoon_model::tunnel::TunnelLink;
use serde::{Deserialize, Serialize};

use super::optional::{is_omitted, or_default};
use crate::data::Omittable;

/// A node role in a request. Responses use strings, so that clients accept new roles.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Manager,
    Worker,
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// `GET nodes`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeList {
    pub nodes: Vec<NodeSummary>,
    pub warning: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSummary {
    pub name: String,
    /// `Ready`, `NotReady` or `Joining`.
    pub status: String,
    /// Conditions such as `DiskPressure`.
    pub pressure: Vec<String>,
    /// Whether existing pods stay on the node, even if it accepts no new pods.
    pub keeps_pods: bool,
    pub availability: Option<String>,
    pub role: String,
    pub manager_status: Option<String>,
    /// The Kubernetes version.
    pub version: Option<String>,
    /// The Pontoon version.
    pub program: Option<String>,
    pub architecture: Option<String>,
    pub protocol: Option<u32>,
    pub address: Option<IpAddr>,
    pub behind_nat: bool,
    pub pod_cidr: Option<String>,
    pub pods: Option<usize>,
    #[serde(deserialize_with = "or_default")]
    pub tunnel: Option<TunnelLink>,
}

/// The body of `POST nodes/NAME/role`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RoleOptions {
    pub role: Role,
}

/// The response to `POST nodes/NAME/role`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangedRole {
    pub name: String,
    pub role: String,
    #[serde(skip_serializing_if = "is_omitted")]
    pub warning: Omittable<String>,
}

/// The response to `DELETE nodes/NAME`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedNode {
    pub name: String,
    pub removed: bool,
    pub warning: Option<String>,
}

/// The response to `GET nodes/NAME/removal` and `GET nodes/NAME/demotion`, which fail if the change
/// would be refused.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CheckedChange {
    /// What the cluster would lose, such as its fault tolerance.
    pub consequence: Option<String>,
    /// What a removal overrides with `force`. Without that, each is a refusal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<String>,
}

/// The response to `GET nodes/NAME/drain`, which fails if the drain would be refused.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainPlan {
    /// The pods to evict.
    pub pods: Vec<String>,
    /// The evicted pods that no controller replaces.
    pub unmanaged: Vec<String>,
    /// The volumes that stay on the node.
    pub volumes: Vec<String>,
    /// The services that store data in the node's host paths.
    pub pinned: Vec<PinnedService>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PinnedService {
    pub service: String,
    pub paths: Vec<String>,
}

/// The result of `POST nodes/NAME/drain`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainedNode {
    pub node: String,
    /// False if someone activated the node before the drain finished.
    pub drained: bool,
}

/// The response to `POST nodes/NAME/activate`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ActivatedNode {
    /// Whether the node had been declared off.
    pub was_off: bool,
    /// The recovered volumes whose old data the node has turned into snapshots so far.
    pub former_volumes: Vec<String>,
}

/// The response to `POST resume-deletions`. `GET` only asks whether deletions are on hold.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResumedDeletions {
    pub were_held: bool,
}

/// The response to `GET` and `POST nodes/NAME/upgrade`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeProgress {
    pub running: bool,
    /// The end of the upgrade's output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub said: Option<String>,
}

/// The response to `POST tunnel-trial`. Each entry is a sentence.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TunnelVerdict {
    /// What encryption would break.
    pub faults: Vec<String>,
    /// What wasn't tested.
    pub warnings: Vec<String>,
    /// The pairs of nodes that can't connect directly, but could use a relay.
    pub relayed: Vec<String>,
}
