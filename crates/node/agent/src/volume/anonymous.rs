//! The anonymous volumes of Docker's tasks. Each task gets new ones. As in Swarm, those of an ended
//! task stay while it is in the history, but no longer than its pod.

use std::fs;
use std::io;

use k8s_openapi::api::core::v1::Pod;

use super::PodDirs;
use super::docker::settings_of;
use super::host_mounts::{below, remove_tree, unmount_at};
use crate::pod::spec::{docker_settings, is_safe_file_name, spec};

/// The directory, in that of the pod, with a directory of volumes for each ended run.
const ENDED: &str = "ended-volumes";

/// Moves the anonymous volumes of a run that has ended to `ended-volumes/RUN`, and keeps those of
/// the last `history` runs. No sandbox may use them. Blocking.
pub(crate) fn set_aside(pod: &Pod, dirs: &PodDirs, run: u32, history: u32) -> io::Result<()> {
    let settings = docker_settings(pod).unwrap_or_default();
    let ended = dirs.data.join(ENDED);
    for volume in spec(pod).volumes.iter().flatten() {
        let is_anonymous = settings_of(&settings, volume).is_some_and(|own| own.name.is_empty());
        let path = dirs.volume(&volume.name);
        if !is_anonymous || !is_safe_file_name(&volume.name) || !path.exists() {
            continue;
        }

        let directory = ended.join(run.to_string());
        let target = directory.join(&volume.name);
        if target.exists() {
            // An earlier attempt to start the next task has made this one.
            remove_tree(&path)?;
            continue;
        }
        // With the option `type=tmpfs`, the volume is a mount.
        below(&fs::canonicalize(&path)?)?.iter().try_for_each(|mounted| unmount_at(mounted))?;
        fs::create_dir_all(directory)?;
        fs::rename(path, target)?;
    }

    for entry in fs::read_dir(ended).into_iter().flatten().flatten() {
        let number = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
        if number.is_some_and(|number| number.saturating_add(history) <= run) {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}
