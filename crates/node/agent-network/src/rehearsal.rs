//! Keeps the pods of a [rehearsal](pontoon_model::rehearsal) inside the cluster.
//!
//! After a reboot, Docker's containers start before any manager answers. So the node keeps what the
//! rehearsal allows in a file. The containers also outlive the membership, and so do these rules.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::{fs, io};

use pontoon_agent_state::Assignments;
use pontoon_model::names::DOCKER_CONTAINERS_DIRECTORY;
use pontoon_model::rehearsal::{Outlet, Rehearsal};
use pontoon_network::{Enclosure, NetworkError};
use tokio::sync::watch;

use crate::config::NetworkConfig;

const FILE: &str = "rehearsal";
const LEFT_BEHIND: &str = "this server has left a rehearsal, whose limits apply until all of Docker's containers are removed";

/// What is in force on this node.
#[derive(Clone, Debug, Default)]
pub struct RehearsalState {
    pub rehearsal: Option<Rehearsal>,
    /// Why the node cannot enforce it. No pod may start then.
    pub failure: Option<String>,
}

pub(crate) struct RehearsalReconciler {
    enclosure: Enclosure,
    file: PathBuf,
    containers: PathBuf,
    in_cluster: bool,
    pub state: watch::Sender<RehearsalState>,
}

impl RehearsalReconciler {
    pub(crate) fn new(config: &NetworkConfig) -> Result<Self, NetworkError> {
        let devices = vec![config.bridge.clone(), config.vxlan.clone(), config.tunnel.clone()];
        let enclosure = Enclosure::new(&format!("{}-rehearsal", config.table), devices)?;

        let file = config.data_dir.join(FILE);
        let read = || Rehearsal::parse(&fs::read_to_string(&file).unwrap_or_default());
        let state = RehearsalState { rehearsal: file.exists().then(read), failure: None };
        Ok(Self {
            enclosure,
            file,
            containers: config.data_dir.join(DOCKER_CONTAINERS_DIRECTORY),
            in_cluster: config.in_cluster,
            state: watch::Sender::new(state),
        })
    }

    /// Follows the assignments, and restores a filter that another program has removed. Returns
    /// the node's problem.
    pub(crate) async fn follow(&self, assignments: &Assignments) -> Option<String> {
        let before = self.state.borrow().clone();
        let rehearsal = match assignments.complete && self.in_cluster {
            true => Rehearsal::of(assignments.settings()),
            false => before.rehearsal.clone().filter(|_| self.in_cluster || self.has_containers()),
        };
        let is_new = rehearsal != before.rehearsal || before.failure.is_some();

        let result = match &rehearsal {
            Some(rehearsal) => self.enforce(rehearsal, assignments, is_new).await,
            None if is_new => self.remove().await,
            None => return None,
        };
        let failure =
            result.err().map(|error| format!("cannot apply the rules of the rehearsal: {error}"));
        let has_limits = rehearsal.as_ref().is_some_and(|rehearsal| !rehearsal.closed().is_empty());
        self.state.send_replace(RehearsalState { rehearsal, failure: failure.clone() });
        failure.or_else(|| (has_limits && !self.in_cluster).then(|| LEFT_BEHIND.to_owned()))
    }

    pub(crate) fn has_containers(&self) -> bool {
        fs::read_dir(&self.containers).is_ok_and(|mut entries| entries.next().is_some())
    }

    async fn enforce(
        &self,
        rehearsal: &Rehearsal,
        assignments: &Assignments,
        is_new: bool,
    ) -> io::Result<()> {
        if !rehearsal.allows(Outlet::Network) {
            self.enclosure.close(&node_addresses(assignments)).await.map_err(io::Error::other)?;
        } else if is_new {
            self.enclosure.open().await.map_err(io::Error::other)?;
        }

        if is_new {
            let (file, text) = (self.file.clone(), rehearsal.to_string());
            let save = move || pontoon_files::write_private(&file, text.as_bytes());
            pontoon_blocking::spawn(save).await??;
        }
        Ok(())
    }

    /// Removes the filter and the file.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        self.enclosure.open().await.map_err(io::Error::other)?;
        match fs::remove_file(&self.file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Leaves out public addresses: the original may be behind the same router.
fn node_addresses(assignments: &Assignments) -> BTreeSet<IpAddr> {
    let statuses = assignments.nodes.values().filter_map(|node| node.status.as_ref());
    let entries = statuses.flat_map(|status| status.addresses.iter().flatten());
    let internal = entries.filter(|entry| entry.type_ == "InternalIP");
    internal.filter_map(|entry| entry.address.parse().ok()).collect()
}
