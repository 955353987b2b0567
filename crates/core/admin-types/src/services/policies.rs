//! What network policies say about a connection.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// The response to `GET /policies/explain`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    pub allowed: bool,
    pub client: Ipv4Addr,
    pub server: Ipv4Addr,
    pub port: u16,
    pub protocol: String,
    pub egress: Verdict,
    pub ingress: Verdict,
    /// The overlay networks of both pods, as `NAMESPACE/NAME`.
    pub shared_networks: BTreeSet<String>,
    /// The namespace of one of the pods, if its policies don't filter those networks yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfiltered_namespace: Option<String>,
}

/// The decision at one end of a connection.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verdict {
    pub allowed: bool,
    pub reason: String,
    pub policies: Vec<String>,
}

/// The response to `POST /policies/enforce`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EnforcedNamespace {
    pub namespace: String,
}
