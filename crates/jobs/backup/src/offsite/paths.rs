//! The writable paths that have no claim, and so no backup. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_data_wire::backup::mounts::{holds_data, keeps_data};
use pontoon_diagnosis::backup::paths::recorded;
use pontoon_diagnosis::backup::settings;
use pontoon_model::mounted_paths::{MountedPath, PathKind, Wish};
use pontoon_model::names::{ANNOTATION_BACKUP_EXCLUDE, ANNOTATION_BACKUP_PATHS};
use serde::Serialize;

/// How many paths a warning names.
const NAMED_MAX: usize = 10;

/// What the nodes that have answered say, by their names.
pub(super) type Reports = BTreeMap<String, Vec<MountedPath>>;

/// Of the states of a path's mounts, the first applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum PathState {
    /// It is about to get a claim.
    Pending,
    NotSaved,
    OptedOut,
    /// It is meant to end with its pod.
    Scratch,
}

/// A path on one node, with all of its users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WritablePath {
    pub node: String,
    pub kind: PathKind,
    /// On the host or the server if it has a name there, and else in the container.
    pub path: String,
    /// Its paths in containers, by which labels name it.
    pub targets: BTreeSet<String>,
    pub users: BTreeSet<String>,
    pub state: PathState,
    /// Why a label has no effect.
    pub mistake: Option<String>,
}

impl WritablePath {
    /// Whether it is on a file server, and no label asks for its backup.
    pub(super) fn outlives_cluster(&self) -> bool {
        self.kind == PathKind::Share && self.mistake.is_none()
    }
}

impl std::fmt::Display for WritablePath {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let users = Vec::from_iter(self.users.iter().map(String::as_str)).join(" and ");
        write!(formatter, "{} of {users} on node {}", self.path, self.node)
    }
}

/// What a pod's object shows, for a node that cannot be asked.
pub(crate) fn of_pod(pod: &Pod) -> Vec<MountedPath> {
    let mut mounts = if keeps_data(pod) { MountedPath::of_pod(pod) } else { Vec::new() };
    mounts.retain(|mount| mount.kind != PathKind::Volume && holds_data(mount));
    mounts
}

/// Joins the mounts of a node that lead to the same files.
pub(crate) fn join(node: &str, mounts: Vec<MountedPath>, is_enabled: bool) -> Vec<WritablePath> {
    let mut paths = BTreeMap::new();
    // These are sockets, devices and the host's own files.
    let has_data = |mount: &MountedPath| mount.kind != PathKind::Memory || mount.mistake.is_some();
    for mount in mounts.into_iter().filter(has_data) {
        let state = match (mount.wish, mount.kind) {
            _ if mount.mistake.is_some() => PathState::NotSaved,
            (Wish::Save, PathKind::Bind) if mount.resolved.is_none() => PathState::NotSaved,
            (Wish::Save, _) | (_, PathKind::Volume) if is_enabled => PathState::Pending,
            (Wish::Unstated, PathKind::Bind) if is_enabled && mount.resolved.is_some() => {
                PathState::Pending
            }
            (Wish::Exclude, _) => PathState::OptedOut,
            (_, PathKind::Scratch) => PathState::Scratch,
            _ => PathState::NotSaved,
        };
        let (path, owner) = match mount.source.is_empty() {
            true => (mount.target.clone(), Some(mount.user.clone())),
            false => (mount.source, None),
        };

        let joined = paths.entry((path.clone(), owner)).or_insert_with(|| WritablePath {
            node: node.to_owned(),
            kind: mount.kind,
            path,
            targets: BTreeSet::new(),
            users: BTreeSet::new(),
            state,
            mistake: None,
        });
        joined.targets.insert(mount.target);
        joined.users.insert(mount.user);
        joined.state = joined.state.min(state);
        joined.mistake = joined.mistake.take().or(mount.mistake);
    }
    paths.into_values().filter(|path| path.kind != PathKind::Claim).collect()
}

/// The paths of all nodes. A node without a report has those of its last one, and of its pods.
pub(super) fn list(cache: &Cache, reports: &Reports) -> Vec<WritablePath> {
    list_with(cache, |node, is_enabled| {
        reports.get(node).cloned().unwrap_or_else(|| {
            let last = if is_enabled { recorded(cache, node) } else { Vec::new() };
            with_unreported(last, cache.pods_on(node).flat_map(|pod| of_pod(pod)))
        })
    })
}

/// The paths in the nodes' last reports. This reads no pod.
pub(super) fn list_recorded(cache: &Cache) -> Vec<WritablePath> {
    list_with(cache, |node, is_enabled| if is_enabled { recorded(cache, node) } else { Vec::new() })
}

fn list_with(
    cache: &Cache,
    mounts_on: impl Fn(&str, bool) -> Vec<MountedPath>,
) -> Vec<WritablePath> {
    let is_enabled = settings(cache).is_some_and(|settings| !settings.is_off);
    let saved: BTreeSet<(String, String)> =
        BindRecord::all(cache).map(|record| (record.node, record.bind.path)).collect();

    let mut paths = Vec::new();
    for node in cache.list::<Node>(None).flat_map(|node| &node.metadata.name) {
        let mut mounts = mounts_on(node, is_enabled);
        mounts.retain(|mount| !saved.contains(&(node.clone(), mount.source.clone())));
        paths.extend(join(node, mounts, is_enabled));
    }
    paths
}

/// Adds the mounts of pods that a node's report lacks. No label saves these.
pub(crate) fn with_unreported(
    mut reported: Vec<MountedPath>,
    of_pods: impl IntoIterator<Item = MountedPath>,
) -> Vec<MountedPath> {
    for mount in of_pods {
        if !reported.iter().any(|known| known.user == mount.user && known.target == mount.target) {
            reported.push(MountedPath { wish: mount.wish.max(Wish::Unstated), ..mount });
        }
    }
    reported
}

pub(super) fn unsaved(paths: &[WritablePath]) -> impl Iterator<Item = &WritablePath> {
    paths.iter().filter(|path| path.state == PathState::NotSaved)
}

/// How to save the paths that are not saved, or to opt them out.
pub(super) fn advice(paths: &[WritablePath]) -> Option<String> {
    let example = unsaved(paths).min_by_key(|path| (path.mistake.is_some(), path.kind))?;
    let (target, user) = (example.targets.first()?, example.users.first()?);
    let saves = match example.kind {
        _ if example.mistake.is_some() => return None,
        PathKind::Bind => {
            format!("set the label or pod annotation `{ANNOTATION_BACKUP_PATHS}={target}`")
        }
        _ => format!("mount a named volume or a PersistentVolumeClaim at {target}"),
    };
    Some(format!(
        "To back up {}, {saves} on {user}. To skip this path instead, set \
         `{ANNOTATION_BACKUP_EXCLUDE}={target}`.",
        example.path
    ))
}

/// Names what a backup leaves out without being told to.
pub(super) fn warning(paths: &[WritablePath]) -> Option<String> {
    let left: Vec<_> = paths.iter().filter(|path| path.state <= PathState::NotSaved).collect();
    let line = |path: &&WritablePath| match (&path.mistake, path.state) {
        (Some(why), _) => format!("\n  {path}: {why}"),
        (None, PathState::Pending) => format!("\n  {path}: it has no claim yet"),
        (None, _) => format!("\n  {path}"),
    };

    let mut lines: String = left.iter().take(NAMED_MAX).map(line).collect();
    if left.len() > NAMED_MAX {
        lines += &format!("\n  and {} more; see `pontoon backup status`", left.len() - NAMED_MAX);
    }
    let advice = advice(paths).map(|advice| format!("\n{advice}")).unwrap_or_default();
    (!left.is_empty()).then(|| format!("these writable paths are not backed up:{lines}{advice}"))
}

#[cfg(test)]
mod tests;
