//! The status of a node and its cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use jiff::Timestamp;
use pontoon_model::tunnel::TunnelStatus;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::optional::{is_omitted, or_default};
use crate::data::Omittable;
use crate::data::backup_status::BackupSummary;
use crate::services::ingress::HostCertificate;

/// `GET status`. Which fields are present depends on the node's role and the caller's permissions.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub version: String,
    /// The newest protocol version that the daemon supports.
    pub protocol: Option<u32>,
    /// The cluster ID, or `None` if the node isn't in a cluster.
    pub cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shutdown_grace_period_seconds: Option<u64>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub audit_log: Omittable<PathBuf>,

    // Only for remote callers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespaces: Option<BTreeSet<String>>,

    // Only in a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_cidr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_cidr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "or_default")]
    pub managers: Option<Vec<KnownManager>>,
    /// The manager that sends this node its pods and Services, if that's another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports: Option<NodePorts>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub ingress_logs: Omittable<String>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub ready: Omittable<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_omitted", deserialize_with = "or_default")]
    pub tunnel: Omittable<TunnelStatus>,
    /// A `PathStatus` per peer. Untyped, so that a new path state can't fail `pontoon upgrade`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paths: Option<BTreeMap<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_problems: Option<Vec<NetworkProblem>>,
    #[serde(flatten)]
    pub dialects: DialectStatus,

    // Only on a manager.
    /// The leader's name, or `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub last_snapshot: Omittable<LastSnapshot>,
    /// The protocol version that the managers have agreed on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_protocol: Option<u32>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub secrets_encrypted: Omittable<bool>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "or_default")]
    pub backups: Option<BackupOverview>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub rehearsal: Omittable<DrillStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificates: Option<CertificateOverview>,

    /// Whether `problem` and `warning` include the cluster's problems yet.
    pub diagnosed: Option<bool>,
    /// What is wrong with the node's clock.
    pub clock: Option<String>,
    pub problem: Option<String>,
    pub warning: Option<String>,
}

/// The fields that the dashboard and the compatibility APIs add.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DialectStatus {
    /// The dashboard URL.
    #[serde(skip_serializing_if = "is_omitted")]
    #[serde(rename = "page")]
    pub dashboard: Omittable<String>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub etcd: Omittable<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_endpoints: Option<Vec<String>>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KnownManager {
    pub name: String,
    pub address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodePorts {
    pub manager: u16,
    pub gossip: u16,
    pub node_api: u16,
    pub kube: u16,
    pub vxlan: u16,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NetworkProblem {
    pub subject: String,
    /// `warning` or `failing`.
    pub severity: String,
    pub verdict: String,
    pub cause: String,
}

/// The latest scheduled snapshot of the store.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LastSnapshot {
    pub time: Timestamp,
    pub file: PathBuf,
}

/// Which outbound actions a disaster recovery drill allows.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillStatus {
    pub allowed: Vec<String>,
    pub closed: Vec<String>,
    pub summary: String,
}

/// The cluster's HTTPS certificates.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateOverview {
    pub count: usize,
    pub self_signed: usize,
    pub first_to_expire: HostCertificate,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupOverview {
    #[serde(flatten)]
    pub summary: BackupSummary,
    /// The part of the status's `problem` that is about backups.
    pub problem: Option<String>,
    /// The rest of the `BackupStatus`, for users who aren't administrators.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}
