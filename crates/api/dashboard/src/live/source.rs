//! What a manager provides for the dashboard besides its index.

use futures::future::BoxFuture;
use serde::Serialize;

/// None of it may need a quorum.
pub trait Source: Send + Sync + 'static {
    fn managers(&self) -> Managers;

    /// The copies of volumes on all nodes that respond.
    fn copies(&self) -> BoxFuture<'_, Vec<CopyOfVolume>>;
}

/// The managers, as this one sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Managers {
    pub all: Vec<Manager>,
    /// Why nothing can be written, and what to do.
    pub no_quorum: Option<String>,
    /// If the cluster is a rehearsal, what it does not allow.
    pub rehearsal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Manager {
    pub name: String,
    pub is_up: bool,
    pub is_leader: bool,
}

impl Managers {
    pub(super) fn leader(&self) -> Option<&str> {
        self.all.iter().find(|manager| manager.is_leader).map(|manager| manager.name.as_str())
    }
}

/// A copy of a claim's volume on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOfVolume {
    pub namespace: String,
    pub claim: String,
    pub node: String,
    pub name: String,
    /// Whether it is the data that a restore or a move has replaced.
    pub is_former: bool,
    /// The time of its data, in seconds since 1970.
    pub at: i64,
}
