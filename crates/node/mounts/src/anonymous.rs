//! The anonymous volumes of Docker's tasks. Each task gets new ones. As in Swarm, those of an ended
//! task stay while it is in the history, but no longer than its pod.
//!
//! Up to version 0.3, a pod's tasks shared these volumes, and users may rely on their data. Such a
//! pod has no directory for ended volumes, and keeps its volumes as long as it lasts.

use std::fs;
use std::io;

use crate::dirs::PodDirs;
use crate::host_mounts::{remove_tree, unmount_below};
use crate::spec::{PodVolumeSpec, VolumeSource, VolumeSpec};

/// The directory, in that of the pod, with a directory of volumes for each ended run.
const ENDED: &str = "ended-volumes";

/// The names of the pod's anonymous volumes.
fn names(spec: &PodVolumeSpec) -> Vec<&str> {
    let is_anonymous = |volume: &&VolumeSpec| match &volume.source {
        VolumeSource::Docker(settings) => settings.name.is_empty(),
        _ => false,
    };
    spec.volumes.iter().filter(is_anonymous).map(|volume| volume.name.as_str()).collect()
}

/// Creates the directory for ended volumes, unless the pod's volumes exist already. Not durable:
/// without the directory, the pod only keeps its volumes.
pub(crate) fn begin_history(spec: &PodVolumeSpec, dirs: &PodDirs) -> io::Result<()> {
    let names = names(spec);
    if names.is_empty() || names.iter().any(|name| dirs.volume(name).exists()) {
        return Ok(());
    }

    fs::create_dir_all(dirs.data.join(ENDED))
}

/// Moves the anonymous volumes of a run that has ended to `ended-volumes/RUN`, and keeps those of
/// the last `history` runs. No sandbox may use them. Blocking.
pub(crate) fn set_aside(
    spec: &PodVolumeSpec,
    dirs: &PodDirs,
    run: u32,
    history: u32,
) -> io::Result<()> {
    let ended = dirs.data.join(ENDED);
    if !ended.exists() {
        return Ok(());
    }

    for name in names(spec) {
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
        unmount_below(&fs::canonicalize(&path)?)?;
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
