//! A time in which channels are not told of some problems.

use jiff::Timestamp;
use pontoon_index::problem::Subject;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Silence {
    /// `None` is all namespaces, and the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// An app, a stack, a host, a volume or a node; `None` is all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub since: Timestamp,
    pub until: Timestamp,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub comment: String,
    pub user: String,
    /// Whether the user may manage the cluster's channels. Otherwise those are still told.
    pub is_of_cluster: bool,
}

impl Silence {
    #[must_use]
    pub fn covers(&self, subject: &Subject, now: Timestamp) -> bool {
        now < self.until
            && self.namespace.as_ref().is_none_or(|namespace| *namespace == subject.namespace)
            && self.name.as_ref().is_none_or(|name| subject.is_called(name))
    }
}
