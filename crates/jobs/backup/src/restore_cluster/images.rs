//! Loads the images of a backup.

use std::path::Path;
use std::{fs, io};

use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_image::{ImageStore, Progress};
use tokio_util::io::SyncIoBridge;

const BUFFER_BYTES: usize = 256 << 10;

/// Loads the images in a directory with OCI's layout, which may have none. Returns their number.
pub(super) async fn load(store: &ImageStore, layout: &Path) -> Result<usize, RpcError> {
    if fs::read_dir(layout.join("blobs/sha256")).map_or(true, |mut blobs| blobs.next().is_none()) {
        return Ok(0);
    }

    let (writer, reader) = tokio::io::duplex(BUFFER_BYTES);
    let (writer, layout) = (SyncIoBridge::new(writer), layout.to_owned());
    let packing = tokio::task::spawn_blocking(move || -> io::Result<()> {
        let mut archive = tar::Builder::new(writer);
        archive.follow_symlinks(false);
        archive.sparse(false);
        archive.append_dir_all(".", layout)?;
        archive.finish()
    });

    // The store verifies every blob, so a failure of the packing shows here.
    let loaded = store.load(reader, Progress::none()).await;
    drop(packing.await);
    loaded.map(|names| names.len()).map_err(|error| {
        RpcError::unavailable(format!("load the images of the backup: {}", error_chain(&error)))
    })
}
