//! The response of `POST /pontoon/v1/nodes/NAME/recover`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// What a lost node held. In a dry run, no volume has a new node yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeRecovery {
    pub node: String,
    pub volumes: Vec<LostVolume>,
}

/// A volume or a bind mount.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LostVolume {
    pub namespace: String,
    /// The name that users know, or the path of a bind mount.
    pub name: String,
    pub source: Option<RecoverySource>,
    /// The node that has the recovered data.
    pub recovered_on: Option<String>,
    /// Why it can't be recovered, and what to do about that.
    pub problem: Option<String>,
    pub warning: Option<String>,
}

/// What data is restored from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecoverySource {
    /// `snapshot`, `backup`, `dump` or `WAL archive`.
    pub kind: String,
    /// The name of a snapshot, or the ID of a backup or dump.
    pub id: Option<String>,
    /// The time of its data.
    pub time: Timestamp,
}

impl std::fmt::Display for RecoverySource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.id {
            Some(id) => write!(f, "{} {id}", self.kind),
            None => f.write_str(&self.kind),
        }
    }
}
