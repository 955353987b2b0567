//! Finds out whether the nodes reach a target, before it has a repository.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use futures::StreamExt;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::new_id;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::{JobError, NodeRequest};
use pontoon_restic::{Repository, Target};
use pontoon_store::Read;
use pontoon_volumes::AccessIssuer;
use pontoon_volumes::backup_sets::BackupVolumes;

use super::coordinator::BackupCoordinator;
use super::isolation::is_directory;
use super::setup::SetupClient;

/// How many nodes try the target at the same time, and how long each may take.
const NODES_PROBED: usize = 16;
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

impl BackupCoordinator {
    /// Lets the managers, and the nodes that will need it, try the target. Returns warnings.
    pub(super) async fn try_from_nodes(
        &self,
        repository: &Repository,
        force: bool,
        requester: &SetupClient,
    ) -> Result<Vec<String>, RpcError> {
        let marker = match repository.target.clone() {
            Target::Directory(directory) => Some(Marker::create(directory).await?),
            Target::S3(_) => None,
        };
        let name = marker.as_ref().map(|marker| marker.name.clone());
        let request = NodeRequest::Probe { repository: repository.clone(), marker: name };

        let sets = BackupVolumes::of(&self.volumes.view.read()).sets;
        let with_volumes: BTreeSet<String> = sets.into_iter().map(|set| set.node).collect();
        let is_lent = repository.is_root && is_directory(repository);
        let issuer = AccessIssuer::new(&self.volumes);
        let mut probes = Vec::new();
        for node in self.volumes.records.nodes(Read::Linearizable).await? {
            if is_lent && !issuer.mounts_directory(&node.name).await? {
                continue;
            }
            let has_data = node.role == NodeRole::Manager || with_volumes.contains(&node.name);
            probes.push(self.try_from(node.name, has_data, &request));
        }
        let results: Vec<_> = futures::stream::iter(probes).buffered(NODES_PROBED).collect().await;

        let mut warnings = Vec::new();
        for result in results {
            match result {
                Ok(warning) => warnings.extend(warning),
                Err(error) if force => warnings.push(error.message),
                Err(error) => {
                    let message = format!(
                        "{}; {} accepts the target anyway",
                        error.message,
                        requester.force_option()
                    );
                    return Err(RpcError::conflict(message));
                }
            }
        }
        Ok(warnings)
    }

    /// Returns a warning if the node cannot be asked.
    async fn try_from(
        &self,
        node: String,
        has_data: bool,
        request: &NodeRequest,
    ) -> Result<Option<String>, JobError> {
        if let Err(error) = self.check_node(&node) {
            return Ok(Some(format!(
                "could not test access to the backup target from some nodes: {}",
                error.message
            )));
        }
        if !has_data && !self.has_containers(&node).await? {
            return Ok(None);
        }

        let probe = self.run_on(&node, request, &drop::<String>);
        let late = |_| RpcError::conflict(format!("on node {node}, the target does not respond"));
        tokio::time::timeout(PROBE_TIMEOUT, probe).await.map_err(late)?.map(|_| None)
    }
}

/// A file by which other nodes recognize a directory as the same one. It is deleted on drop.
struct Marker {
    directory: PathBuf,
    name: String,
}

impl Marker {
    /// The directory is created if its parent exists.
    async fn create(directory: PathBuf) -> Result<Self, RpcError> {
        let action = format!("write to {}", directory.display());
        let create = move || -> io::Result<Self> {
            if !directory.try_exists()? {
                fs::DirBuilder::new().mode(0o700).create(&directory)?;
            }
            let marker = Self { directory, name: format!(".pontoon-{}", new_id()) };
            fs::write(marker.directory.join(&marker.name), "")?;
            Ok(marker)
        };

        let created = pontoon_blocking::spawn(create).await.map_err(io::Error::other).flatten();
        created.map_err(|error| {
            RpcError::conflict(match error.kind() {
                io::ErrorKind::NotFound => format!(
                    "{action}: its parent directory doesn't exist. Create or mount it on every \
                     manager"
                ),
                _ => format!("{action}: {error}"),
            })
        })
    }
}

impl Drop for Marker {
    fn drop(&mut self) {
        // If the file stays, the error about a directory that is not empty names it.
        drop(fs::remove_file(self.directory.join(&self.name)));
    }
}
