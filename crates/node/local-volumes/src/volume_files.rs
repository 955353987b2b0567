//! Where a node finds the files of a volume that it backs up.

use std::io;
use std::path::PathBuf;

use pontoon_data_wire::requests::{ClaimName, StoredTree};
use pontoon_data_wire::volume_files::{Place, VolumeFiles};

use crate::local::LocalVolumes;

impl LocalVolumes {
    /// The paths at which this node can read the files of a claim's volume. Blocking.
    ///
    /// # Errors
    /// When the node has no such volume.
    pub fn paths_of(&self, claim: &ClaimName, files: &VolumeFiles) -> io::Result<Vec<PathBuf>> {
        Ok(match &files.0 {
            Place::Kept(data) => vec![self.directories.path(&StoredTree::Volume(data.clone()))?],
            Place::Directory(path) => vec![path.clone()],
            Place::Bind(directory) => vec![self.path_of_bind(claim, directory)?],
            Place::Cloned(clone) => self.agent.mounts_of_claim(&claim.namespace, clone),
            Place::Mounted => self.agent.mounts_of_claim(&claim.namespace, &claim.name),
        })
    }
}
