//! The options of `pontoon backup restore`.

use std::net::IpAddr;

use pontoon_restic::Repository;
use pontoon_volumes::restore::choice::Moment;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RestoreRequest {
    pub repository: Repository,
    /// Needed if the repository has the backups of several clusters.
    pub cluster: Option<String>,
    pub moment: Moment,
    pub advertise_addr: Option<IpAddr>,
    /// How many nodes must be ready before volumes are placed.
    pub nodes: u32,
    /// Lets volumes without a backup start empty.
    pub allow_empty: bool,
    /// Restores the volumes of other storage to the nodes' disks, too.
    pub all_local: bool,
    /// The original lives on: takes no backups, and keeps away from its storage.
    pub rehearsal: bool,
    /// The open outlets of a rehearsal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<String>>,
    /// Sets the state of the server's present cluster aside.
    pub replace: bool,
}
