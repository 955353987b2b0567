//! What a daemon leaves for the next in the run directory. Like the routes, it ends with a reboot.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use pontoon_model::paths::{PathOffer, PathReport};
use pontoon_paths::Choices;
use serde::{Deserialize, Serialize};
use tracing::warn;

const FILE: &str = "paths.json";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredPaths {
    pub offer: Option<PathOffer>,
    pub report: Option<PathReport>,
    pub choices: Arc<Choices>,
}

/// Without a valid file, the node measures from the beginning.
pub(super) fn read(run_dir: &Path) -> StoredPaths {
    let bytes = fs::read(run_dir.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(super) async fn write(run_dir: &Path, paths: StoredPaths) {
    let file = run_dir.join(FILE);
    let write = move || pontoon_files::write_private(&file, &serde_json::to_vec(&paths)?);
    let written = pontoon_blocking::spawn(write).await.map_err(io::Error::other);
    if let Err(error) = written.flatten() {
        warn!(%error, "cannot store the paths to other nodes");
    }
}

pub(super) fn remove(run_dir: &Path) {
    if let Err(error) = fs::remove_file(run_dir.join(FILE))
        && error.kind() != ErrorKind::NotFound
    {
        warn!(%error, "cannot remove the stored paths to other nodes");
    }
}
