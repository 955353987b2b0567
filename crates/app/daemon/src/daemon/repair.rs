//! Repairs the data directory before anything uses it. The image store, the Docker engine and the
//! manager repair their own records when they open them.
//!
//! docs/reference/data-directory.md lists what happens to each kind of file.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pontoon_backup::recovery::Recovery;
use pontoon_cluster::membership::Membership;
use pontoon_config::DaemonConfig;
use pontoon_data_wire::VolumeCopy;
use pontoon_distribution::disk_cache::SharedImagesCache;
use pontoon_files::damage;
use pontoon_files::spare::{self, FileState};
use pontoon_image::ImageStore;
use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use pontoon_mounts::NamedVolumes;
use pontoon_mounts::deleted::{DeletedVolume, DeletedVolumes};
use serde::de::DeserializeOwned;

use super::DaemonStartError;
use crate::lifecycle::leftovers::finish_interrupted_leave;

/// How long checking image layers may delay the pods after a reboot.
const LAYER_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Repairs and reads `node.json`.
pub(super) fn membership(config: &DaemonConfig) -> Result<Option<Membership>, DaemonStartError> {
    if let Err(error) = finish_interrupted_leave(&config.data_dir) {
        tracing::warn!(%error, "cannot finish the cleanup after leaving the cluster");
    }
    let path = config.membership_file();
    match spare::repair(&path, &Membership::is_intact) {
        Ok(FileState::Damaged) => {
            let recovery = Box::new(Recovery::of_identity(config));
            Err(DaemonStartError::IdentityDamaged { path, recovery })
        }
        Ok(_) => Ok(Membership::load(&path)?),
        Err(source) => Err(DaemonStartError::File { action: "repair", path, source }),
    }
}

/// Whether no daemon has run since the last boot, which empties the run directory. Call this before
/// locking that directory.
pub(super) fn is_first_start_since_boot(config: &DaemonConfig) -> bool {
    !pontoon_config::lock_in(&config.run_dir).exists()
}

/// Restores lost image names. After a boot, when no layer is mounted, also repairs the layers.
pub(super) async fn images(config: &DaemonConfig, store: &ImageStore, has_booted: bool) {
    if store.has_lost_names()
        && let Some(shared) = SharedImagesCache::load(&config.image_dir())
    {
        for image in shared.images.values() {
            if let Err(error) = store.restore_name(&image.reference, image.digest).await {
                tracing::info!(image = %image.reference, %error, "the image is not on this node");
            }
        }
    }
    if has_booted
        && let Err(error) = store.repair_layers(Instant::now() + LAYER_CHECK_TIMEOUT).await
    {
        tracing::warn!(%error, "cannot check the image layers");
    }
}

/// Repairs the files that describe volumes, their snapshots and deleted volumes.
pub(super) fn volumes(data_dir: &Path) {
    for volume in entries(&data_dir.join(DOCKER_VOLUMES_DIRECTORY), 1) {
        let advice = "the volume's data is intact, but its labels and driver options are lost. \
                      Delete this file and restart the daemon. If the volume had driver options, \
                      create it again before you use it";
        repair(&volume.join("volume.json"), &NamedVolumes::is_description, advice);
    }

    let advice = "the data next to it is kept, but isn't listed. Copy what you need, then delete \
                  the directory and restart the daemon";
    // NAMESPACE/CLAIM/NAME
    for snapshot in entries(&data_dir.join("volume-copies"), 3) {
        repair(&snapshot.join("copy.json"), &parses::<VolumeCopy>, advice);
    }
    for trash in DeletedVolumes::new(data_dir).directories() {
        for volume in entries(&trash, 1) {
            repair(&volume.join("deleted.json"), &parses::<DeletedVolume>, advice);
        }
    }
}

fn repair(path: &Path, is_intact: &dyn Fn(&[u8]) -> bool, advice: &str) {
    match spare::repair(path, is_intact) {
        Ok(FileState::Damaged) => damage::report(path, advice),
        Ok(_) => {}
        Err(error) => {
            let advice = format!("the repair failed ({error}). Fix that, and restart the daemon");
            damage::report(path, &advice);
        }
    }
}

fn parses<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    serde_json::from_slice::<T>(bytes).is_ok()
}

/// The paths that are exactly `depth` levels below `dir`.
fn entries(dir: &Path, depth: usize) -> Vec<PathBuf> {
    (0..depth).fold(vec![dir.to_owned()], |parents, _| {
        let children = parents.iter().flat_map(fs::read_dir).flatten().flatten();
        children.map(|entry| entry.path()).collect()
    })
}
