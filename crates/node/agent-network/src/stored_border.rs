//! Keeps the border of the direct routes in the run directory. A daemon replaces the forward guard
//! before it has assignments, and must go on admitting the peers that send directly.

use std::{fs, io};

use pontoon_network::DirectBorder;
use tracing::warn;

use crate::config::NetworkConfig;

const FILE: &str = "direct-border.json";

pub(crate) fn load(config: &NetworkConfig) -> Option<DirectBorder> {
    let bytes = fs::read(config.run_dir.join(FILE)).ok().filter(|_| config.in_cluster)?;
    serde_json::from_slice(&bytes).ok()
}

/// Replaces or removes the file. A failure only delays some connections at the next restart.
pub(crate) async fn save(config: &NetworkConfig, border: Option<DirectBorder>) {
    let file = config.run_dir.join(FILE);
    let write = move || -> io::Result<()> {
        match border {
            Some(border) => pontoon_files::write_private(&file, &serde_json::to_vec(&border)?),
            None if file.exists() => fs::remove_file(file),
            None => Ok(()),
        }
    };
    if let Ok(Err(error)) = pontoon_blocking::spawn(write).await {
        warn!(%error, "cannot store the peers of the direct routes");
    }
}
