//! Loads the images of a backup.

use std::path::Path;
use std::{fs, io};

use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_image::{ImageStore, Progress};
use pontoon_volumes::backup_layout::{BackupKind, TaggedSnapshot};
use tokio_util::io::SyncIoBridge;

const BUFFER_BYTES: usize = 256 << 10;

/// A scheduled round can save its state after a `backup now`. If the server
/// is lost before that round has any images, those of the manual backup are used.
pub(super) fn choose<'a>(
    state: &TaggedSnapshot,
    all: &'a [TaggedSnapshot],
) -> Option<&'a TaggedSnapshot> {
    let earlier = all.iter().filter(|it| {
        it.tags.kind == BackupKind::Images
            && it.snapshot.host == state.snapshot.host
            && it.snapshot.time <= state.snapshot.time
    });
    state.images(all).or_else(|| earlier.max_by_key(|it| it.snapshot.time))
}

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

#[cfg(test)]
mod tests {
    use pontoon_restic::Snapshot;
    use pontoon_volumes::backup_layout::BackupTags;

    use super::*;

    fn saved(kind: BackupKind, round: &str, time: &str) -> TaggedSnapshot {
        let at = |time: &str| format!("2026-01-05T{time}:00Z").parse().unwrap();
        let tags = BackupTags::new(kind, at(round), "me", "a");
        let snapshot = Snapshot {
            id: time.to_owned(),
            time: at(time),
            host: "c".to_owned(),
            tags: tags.to_strings(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        };
        TaggedSnapshot { snapshot, tags }
    }

    #[test]
    fn a_late_state_gets_the_images_of_a_manual_backup() {
        let all = [saved(BackupKind::Images, "10:01", "10:02")];
        assert_eq!(choose(&saved(BackupKind::Cluster, "10:00", "10:03"), &all), all.first());
        assert_eq!(choose(&saved(BackupKind::Cluster, "10:00", "10:00"), &all), None);
    }
}
