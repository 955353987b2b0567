//! Selects the mounts that can hold data without a claim, and checks their backup labels. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::mounted_paths::{MountedPath, PathKind, Wish};
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_BACKUP_PATHS, LABEL_BACKUP_CLONE, LABEL_DOCKER_SERVICE,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::text::cut_at;

use crate::host_directory::belongs_to_host;

/// The most paths of one node.
pub const PATHS_MAX: usize = 2_000;
/// The most mistakes of one user that are listed, and the most characters of a text.
pub const MISTAKES_MAX: usize = 8;
const TEXT_MAX: usize = 600;

/// Whether a pod's mounts count. What a finished job has written to the host stays there.
pub fn keeps_data(pod: &Pod) -> bool {
    let has_label = |name: &str| pod.metadata.labels.iter().any(|all| all.contains_key(name));
    let is_job = pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Job");
    let is_former_task = pod.is_finished() && has_label(LABEL_DOCKER_SERVICE) && !is_job;
    !is_former_task && !has_label(LABEL_BACKUP_CLONE)
}

/// Keeps the mounts that can hold data without a claim, and those whose label is a mistake.
pub fn select(mut mounts: Vec<MountedPath>) -> Vec<MountedPath> {
    let writers = mounts.iter().filter(|mount| mount.wish == Wish::Save && !mount.is_read_only);
    let written: BTreeSet<String> = writers.map(|mount| mount.source.clone()).collect();
    let mut mistakes: BTreeMap<String, usize> = BTreeMap::new();
    mounts.sort();
    mounts.dedup();

    mounts.retain_mut(|mount| {
        // A backup pauses the directory's writers, which is more than a reader may do.
        if mount.kind == PathKind::Bind && mount.wish == Wish::Save && mount.is_read_only {
            if written.contains(&mount.source) {
                return false;
            }
            mount.resolved = None;
            mount.mistake = Some("only writable mounts can be backed up".to_owned());
        }
        mount.mistake = mount.mistake.take().or_else(|| mistake(mount));

        let count = mistakes.entry(mount.user.clone()).or_default();
        *count += usize::from(mount.mistake.is_some());
        // A pod's object doesn't show that its bind is a socket or a device, so the report has to.
        let is_special = mount.kind == PathKind::Memory
            && holds_data(&MountedPath { kind: PathKind::Bind, ..mount.clone() })
            && !mount.source.is_empty();
        holds_data(mount) || is_special || (mount.mistake.is_some() && *count <= MISTAKES_MAX)
    });
    limit(&mut mounts);
    mounts
}

/// Binds come first, so that pods without that privilege cannot displace them.
pub fn limit(mounts: &mut Vec<MountedPath>) {
    mounts.sort_by_key(|mount| mount.kind);
    mounts.truncate(PATHS_MAX);
    for MountedPath { source, user, target, volume, option, resolved, mistake, .. } in mounts {
        let optional = [volume, option, resolved, mistake].into_iter().flatten();
        for text in optional.chain([source, user, target]).filter(|text| text.len() > TEXT_MAX) {
            *text = cut_at(text, TEXT_MAX);
        }
    }
}

/// Whether a mount can hold data that has no claim.
pub fn holds_data(mount: &MountedPath) -> bool {
    let source = mount.source.as_str();
    let is_of_system = belongs_to_host(Path::new(source)) || source.ends_with(".sock");
    match mount.kind {
        PathKind::Claim | PathKind::Memory | PathKind::Unknown => false,
        PathKind::Bind if mount.wish != Wish::Unstated => true,
        _ => !mount.is_read_only && !is_of_system,
    }
}

/// An exclusion that names nothing is harmless: the path that was meant shows as not saved.
fn mistake(mount: &MountedPath) -> Option<String> {
    Some(match (mount.wish, mount.kind) {
        (Wish::Save, PathKind::Bind | PathKind::Claim | PathKind::Volume) => return None,
        (Wish::Save, PathKind::Unknown) => {
            format!(
                "nothing is mounted there; {ANNOTATION_BACKUP_PATHS} must list mount paths as \
                 seen inside the container"
            )
        }
        (Wish::Save, _) => {
            format!(
                "{ANNOTATION_BACKUP_PATHS} only applies to bind mounts; to back up this path, \
                 mount a named volume or a PersistentVolumeClaim there"
            )
        }
        (Wish::Exclude, PathKind::Claim) => {
            format!(
                "to exclude a volume from backups, set the label {ANNOTATION_BACKUP}=false on the \
                 volume itself"
            )
        }
        _ => return None,
    })
}
