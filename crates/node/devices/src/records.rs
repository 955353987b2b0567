//! What outlives the daemon: the devices of each pod, and the resources that plugins have
//! registered. All functions block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use pontoon_files::write_private;
use serde::de::DeserializeOwned;
use tracing::warn;

use crate::ledger::PodHoldings;

/// The directory in the node's data directory that has the list of resources.
pub const DIRECTORY: &str = "devices";
const RESOURCES_FILE: &str = "resources.json";
/// The file in a pod's directory, which takes it along when it is removed.
const POD_FILE: &str = "devices.json";

/// The capacity of each resource.
pub(crate) type Capacities = BTreeMap<String, usize>;

/// The records in one data directory.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub(crate) data_dir: PathBuf,
}

impl Records {
    /// The holdings of all pods that have some, by their uids.
    pub(crate) fn read_pods(&self) -> BTreeMap<String, PodHoldings> {
        let entries = fs::read_dir(self.data_dir.join("pods")).into_iter().flatten().flatten();
        let uids = entries.filter_map(|entry| entry.file_name().into_string().ok());
        uids.filter_map(|uid| read(&self.pod_file(&uid)).map(|held| (uid, held))).collect()
    }

    /// Durable when this returns.
    pub(crate) fn write_pod(&self, uid: &str, holdings: &PodHoldings) -> io::Result<()> {
        write_private(&self.pod_file(uid), &serde_json::to_vec(holdings)?)
    }

    /// Not durable: see [`crate::ledger::Ledger::restore`].
    pub(crate) fn remove_pod(&self, uid: &str) -> io::Result<()> {
        match fs::remove_file(self.pod_file(uid)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    pub(crate) fn read_resources(&self) -> Capacities {
        read(&self.resources_file()).unwrap_or_default()
    }

    /// Durable when this returns.
    pub(crate) fn write_resources(&self, capacities: &Capacities) -> io::Result<()> {
        write_private(&self.resources_file(), &serde_json::to_vec(capacities)?)
    }

    fn pod_file(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid).join(POD_FILE)
    }

    fn resources_file(&self) -> PathBuf {
        self.data_dir.join(DIRECTORY).join(RESOURCES_FILE)
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(record) => Some(record),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            warn!(path = %path.display(), %error, "cannot read a record of devices");
            None
        }
    }
}
