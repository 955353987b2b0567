//! The data that stays on a node which leaves its cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use pontoon_agent::Agent;
use pontoon_model::docker_volumes::VOLUME_PREFIX;
use pontoon_model::mounted_paths::{MountedPath, PathKind};
use pontoon_model::stack_volumes::is_system_path;
use pontoon_mounts::NamedVolumes;
use serde::{Deserialize, Serialize};

use crate::directories::TreeDirectories;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemainingData {
    /// Named volumes and PersistentVolumes.
    pub volumes: BTreeSet<String>,
    /// The paths that the node's pods can write to.
    pub host_paths: BTreeSet<String>,
}

impl RemainingData {
    /// Blocking.
    #[must_use]
    pub fn of(agent: &Agent) -> Self {
        let directory = agent.data_directory();
        let named = NamedVolumes::new(directory).list().unwrap_or_default();
        let named = named.into_iter().filter(|it| it.directory().is_some()).map(|it| it.name);
        let claimed = TreeDirectories::new(directory).list_volumes();
        let claimed = claimed.into_iter().map(|data| data.volume);
        // Named volumes have a directory there, too.
        let claimed = claimed.filter(|name| !name.starts_with(VOLUME_PREFIX));

        let pods = agent.pods();
        let binds = pods.iter().flat_map(MountedPath::of_pod).filter(is_host_data);
        Self {
            volumes: named.chain(claimed).collect(),
            host_paths: binds.map(|mount| mount.source).collect(),
        }
    }
}

fn is_host_data(mount: &MountedPath) -> bool {
    let is_socket = Path::new(&mount.source).extension().is_some_and(|ending| ending == "sock");
    mount.kind == PathKind::Bind
        && !mount.is_read_only
        && !is_socket
        && !is_system_path(&mount.source)
}

/// One line for each kind of data that there is.
impl fmt::Display for RemainingData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, names) in [("volumes", &self.volumes), ("host paths", &self.host_paths)] {
            if !names.is_empty() {
                let names = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
                writeln!(f, "these {kind} stay on this server: {names}")?;
            }
        }
        Ok(())
    }
}
