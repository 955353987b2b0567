//! What a node gets of a Gateway or a route. Nodes of other versions read it, too: a rule keeps the
//! form of Gateway API, so that a node refuses what it does not know.

use std::collections::BTreeSet;
use std::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::objects::{BackendKey, Kind, Rule};
use crate::claim::{Claim, Rank};

/// A Gateway or a route, with all that managers have decided about it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Served {
    pub kind: Kind,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub created: Timestamp,
    /// The namespaces with which it shares its hosts, as in its annotation.
    pub shares: String,
    pub points: Vec<Point>,
    pub rules: Vec<Rule>,
    /// The backends of the rules that exist, and that the route may use.
    pub backends: BTreeSet<BackendKey>,
}

/// A listener of a Gateway, or a host of a route on a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Point {
    pub host: String,
    /// The Gateway's own address; `None` for those that it shares with Ingresses.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub is_tls: bool,
    pub gateway_namespace: String,
    /// The narrower host names of the Gateway's other listeners on this port.
    pub except: Vec<String>,
    /// Since when the object has named the host; `None` if only its listener does.
    pub since: Option<Timestamp>,
    /// Whether a listener in that namespace names this very host, and allows the route.
    pub is_invited: bool,
    /// The Secrets of a listener, as `NAMESPACE/NAME`.
    pub certificates: Vec<String>,
}

impl Served {
    /// The name that tells it from all others in its namespace, Ingresses among them.
    #[must_use]
    pub fn qualified_name(kind: Kind, name: &str) -> String {
        format!("{}/{name}", kind.name())
    }

    /// Its key among the objects of a node.
    #[must_use]
    pub fn key(&self) -> (String, String) {
        (self.namespace.clone(), Self::qualified_name(self.kind, &self.name))
    }

    /// Its claim to a host at an address.
    #[must_use]
    pub fn claim(&self, host: &str, address: Option<IpAddr>) -> Option<Claim> {
        let points = self.points.iter().filter(|one| one.host == host && one.address == address);
        let (since, through) =
            points.filter_map(|one| Some((one.since?, &one.gateway_namespace))).min()?;
        Some(Claim {
            rank: Rank::Usual,
            since: Some(since),
            uid: self.uid.clone(),
            kind: self.kind.name(),
            namespace: self.namespace.clone(),
            gateway_namespace: Some(through.clone()),
            shares: self.shares.clone(),
        })
    }
}

impl Point {
    /// Whether the owner of its host admits it as a point of an object in this namespace.
    #[must_use]
    pub fn is_admitted(&self, namespace: &str, owner: Option<&Claim>) -> bool {
        let invited_by = self.is_invited.then_some(self.gateway_namespace.as_str());
        owner.is_none_or(|owner| owner.admits(namespace, invited_by))
    }
}
