//! The anonymous volumes of Docker's tasks. Each task gets new ones. As in Swarm, those of an ended
//! task stay while it is in the history, but no longer than its pod.
//!
//! Up to version 0.3, a pod's tasks shared these volumes, and users may rely on their data. Such a
//! pod has no directory for ended volumes, and keeps its volumes as long as it lasts.

use std::fs;
use std::io;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{docker_settings, is_safe_file_name, spec};
use pontoon_mounts::host_mounts::{below, remove_tree, unmount_at};

use super::PodDirs;
use super::docker::settings_of;

/// The directory, in that of the pod, with a directory of volumes for each ended run.
const ENDED: &str = "ended-volumes";

/// The names of the pod's anonymous volumes.
fn names(pod: &Pod) -> Vec<&str> {
    let settings = docker_settings(pod).unwrap_or_default();
    let volumes = spec(pod).volumes.iter().flatten();
    volumes
        .filter(|volume| settings_of(&settings, volume).is_some_and(|own| own.name.is_empty()))
        .map(|volume| volume.name.as_str())
        .filter(|name| is_safe_file_name(name))
        .collect()
}

/// Creates the directory for ended volumes, unless the pod's volumes exist already. Not durable:
/// without the directory, the pod only keeps its volumes.
pub(crate) fn begin_history(pod: &Pod, dirs: &PodDirs) -> io::Result<()> {
    let names = names(pod);
    if names.is_empty() || names.iter().any(|name| dirs.volume(name).exists()) {
        return Ok(());
    }

    fs::create_dir_all(dirs.data.join(ENDED))
}

/// Moves the anonymous volumes of a run that has ended to `ended-volumes/RUN`, and keeps those of
/// the last `history` runs. No sandbox may use them. Blocking.
pub(crate) fn set_aside(pod: &Pod, dirs: &PodDirs, run: u32, history: u32) -> io::Result<()> {
    let ended = dirs.data.join(ENDED);
    if !ended.exists() {
        return Ok(());
    }

    for name in names(pod) {
        let path = dirs.volume(name);
        if !path.exists() {
            continue;
        }

        let directory = ended.join(run.to_string());
        let target = directory.join(name);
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
