//! Who owns a host name. Ingresses, listeners and routes claim the hosts that they name, and the
//! oldest claim decides which namespaces may have routes there.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_model::names::{ANNOTATION_ADDED_HOSTS, ANNOTATION_SHARE_HOSTS};

/// What comes before the age of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The cluster's dashboard. Another route on its host could act as the dashboard's users.
    Dashboard,
    Usual,
    /// A redirect to or from `www`, which gives way to real routes.
    Alias,
}

/// An object's claim to a host. The least one owns it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub rank: Rank,
    pub since: Option<Timestamp>,
    /// UIDs rise within a second.
    pub uid: String,
    pub kind: &'static str,
    pub namespace: String,
    /// That of the Gateway through which it is served; `None` for an Ingress.
    pub gateway_namespace: Option<String>,
    /// The other namespaces that it admits, with commas, or `*`.
    pub shares: String,
}

impl Claim {
    /// Whether this owner admits an object of the namespace. `invited_by` is the namespace of a
    /// Gateway that allows the object on a listener for this very host.
    #[must_use]
    pub fn admits(&self, namespace: &str, invited_by: Option<&str>) -> bool {
        let is_of_gateway = |own: &str| own == namespace || Some(own) == invited_by;
        self.rank != Rank::Dashboard
            && (is_of_gateway(&self.namespace)
                || self.gateway_namespace.as_deref().is_some_and(is_of_gateway)
                || self.shares.split(',').any(|other| ["*", namespace].contains(&other.trim())))
    }

    /// What those are told whom it does not admit.
    #[must_use]
    pub fn refusal(&self, host: &str) -> String {
        match self.rank {
            Rank::Dashboard => format!(
                "the host {host} belongs to the cluster's dashboard, which shares it with nobody"
            ),
            Rank::Usual | Rank::Alias => format!(
                "the host {host} belongs to the namespace {}, whose oldest {} can share it by the \
                 annotation {ANNOTATION_SHARE_HOSTS}",
                self.namespace, self.kind
            ),
        }
    }
}

/// Since when an object with these annotations has named a host.
#[must_use]
pub fn named_since(
    created: Option<Timestamp>,
    annotations: Option<&BTreeMap<String, String>>,
    host: &str,
) -> Option<Timestamp> {
    let entries = annotations.and_then(|all| all.get(ANNOTATION_ADDED_HOSTS));
    let mut entries = entries.into_iter().flat_map(|entries| entries.split(','));
    created.max(entries.find_map(|entry| entry.strip_prefix(host)?.strip_prefix('=')?.parse().ok()))
}

/// What stands for a Gateway's class, or for a route's parent as `NAMESPACE/NAME`, among the hosts
/// of [`named_since`].
#[must_use]
pub fn link(name: &str) -> String {
    format!("@{name}")
}
