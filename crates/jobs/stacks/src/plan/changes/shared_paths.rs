//! Finds the directories that a project shares with another one. Under Compose both would see the
//! same files, but each stack has volumes and copies of its own. Pure.
//!
//! Stacks of one project, such as staging and previews, are meant to have separate data.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pontoon_cache::Cache;
use pontoon_compose::ProjectLocation;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::stack::StackName;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::{Stack, StackVersion};

use super::Transition;
use crate::read::project_paths::project_path;
use crate::shared::lines::list;
use crate::shared::workloads::specs_of;

/// A relative path that a stack mounts.
struct MountedPath {
    /// As users write it.
    shown: String,
    full_names: BTreeSet<PathBuf>,
    /// `None` for a read-only copy.
    volume: Option<TaskMount>,
}

impl MountedPath {
    fn new(location: &ProjectLocation<'_>, path: &Path, volume: Option<&TaskMount>) -> Self {
        let start = if path.starts_with("..") { "" } else { "." };
        let shown = PathBuf::from_iter(Path::new(start).join(path).components());
        Self {
            shown: shown.display().to_string(),
            full_names: location.full_names(path),
            volume: volume.cloned(),
        }
    }

    fn is_written(&self) -> bool {
        self.volume.as_ref().is_some_and(|mount| !mount.read_only)
    }

    /// Whether one of the two would miss what is written to the other.
    fn is_split_from(&self, other: &Self) -> bool {
        let overlaps = |own: &PathBuf| {
            other.full_names.iter().any(|other| own.starts_with(other) || other.starts_with(own))
        };
        (self.is_written() || other.is_written()) && self.full_names.iter().any(overlaps)
    }
}

/// A version with its services.
struct Project<'p> {
    version: &'p StackVersion,
    location: ProjectLocation<'p>,
    /// Their names in the Compose file.
    services: BTreeSet<String>,
    paths: Vec<MountedPath>,
}

impl<'p> Project<'p> {
    fn new<'s>(
        version: &'p StackVersion,
        services: impl IntoIterator<Item = &'s AppService>,
    ) -> Option<Self> {
        let location = ProjectLocation::of(version).filter(|_| version.preview.is_none())?;
        let copies = location.copied_paths().into_iter();
        let mut paths = Vec::from_iter(copies.map(|path| MountedPath::new(&location, &path, None)));
        let mut names = BTreeSet::new();
        for service in services {
            names.extend(service.container.compose.iter().map(|it| it.service.clone()));
            paths.extend(service.mounts().filter_map(|mount| {
                let (_, path) = project_path(mount)?;
                Some(MountedPath::new(&location, Path::new(&path), Some(mount)))
            }));
        }
        Some(Self { version, location, services: names, paths })
    }

    /// One directory can also have several projects, each with a Compose file of its own.
    fn is_same(&self, other: &Self) -> bool {
        let here = Path::new(".");
        !self.location.full_names(here).is_disjoint(&other.location.full_names(here))
            && (self.version.compose_files == other.version.compose_files
                || !self.services.is_disjoint(&other.services))
    }

    /// Each path that is split from one of the other project, with that one.
    fn splits<'s>(&'s self, other: &'s Self) -> Vec<(&'s MountedPath, &'s MountedPath)> {
        if self.is_same(other) || self.location.is_on_other_computer_than(&other.location) {
            return Vec::new();
        }
        let with_other = |own: &'s MountedPath| {
            Some((own, other.paths.iter().find(|theirs| own.is_split_from(theirs))?))
        };
        self.paths.iter().filter_map(with_other).collect()
    }
}

/// Tenants must neither learn about nor hold up each other's deploys.
fn is_neighbor(namespace: &str, version: &StackVersion, other: &Stack) -> bool {
    let user = |version: &StackVersion| version.checkout().map(|checkout| checkout.user.clone());
    other.full_name().namespace == namespace
        || user(version)
            .is_some_and(|own| !own.is_empty() && Some(own) == user(&other.spec.version))
}

fn has_paths(version: &StackVersion) -> bool {
    !(version.project_volumes.is_empty()
        && version.copied_files.is_empty()
        && version.copied_entries.is_empty())
}

/// A new split stops the plan. One that the stack already has gets a line.
pub(crate) fn plan(
    transition: &Transition<'_>,
    present: &[AppService],
    cache: &Cache,
) -> (Vec<PlannedChange>, Vec<DestructiveChange>) {
    let Transition { old, new, desired, is_rollback, .. } = *transition;
    let mut lines = Vec::new();
    let mut destructive_changes = Vec::new();
    let services = desired.services.iter().map(|service| &service.spec);
    let Some(project) = Project::new(new, services).filter(|_| has_paths(new)) else {
        return (lines, destructive_changes);
    };
    let before = old.and_then(|old| Project::new(old, present));
    let running = Vec::from_iter(before.iter().flat_map(|it| &it.paths));

    for stack in cache.list::<Stack>(None).filter(|it| has_paths(&it.spec.version)) {
        let name = stack.full_name();
        if name == desired.name || !is_neighbor(&desired.name.namespace, new, stack) {
            continue;
        }
        let services = specs_of(&name, cache);
        let Some(other) = Project::new(&stack.spec.version, &services) else { continue };

        // An older version has the files of a copy, and not its directory.
        let is_known = |(own, theirs): &(&MountedPath, &MountedPath)| {
            let is_part = |old: &MountedPath| Path::new(&old.shown).starts_with(&own.shown);
            is_rollback
                || running.iter().any(|old| {
                    is_part(old)
                        && (old.is_written() || theirs.is_written())
                        && (old.shown == own.shown || old.is_split_from(theirs))
                })
        };
        let (known, added): (Vec<_>, Vec<_>) =
            project.splits(&other).into_iter().partition(is_known);
        let detail = format!("not shared with the stack {}", name.argument());
        lines.extend(shown(&known).into_iter().map(|path| {
            PlannedChange::new(PlannedAction::Keep, PlannedKind::Volume, path, &detail)
        }));
        destructive_changes.extend(change(&added, &name, &desired.name.namespace));
    }
    (lines, destructive_changes)
}

fn shown<'s>(splits: &[(&'s MountedPath, &MountedPath)]) -> BTreeSet<&'s String> {
    splits.iter().map(|(own, _)| &own.shown).collect()
}

fn change(
    splits: &[(&MountedPath, &MountedPath)],
    other: &StackName,
    namespace: &str,
) -> Option<DestructiveChange> {
    let (_, theirs) = splits.first()?;
    let volume = theirs.volume.as_ref().filter(|_| other.namespace == namespace);
    let external = volume.map(|TaskMount { source, volume_options, .. }| {
        let subpath = &volume_options.subpath;
        format!("mount the external volume {source} with `subpath: {subpath}`, or ")
    });
    let message = format!(
        "the stack {} also mounts files in {}, but each stack gets its own copy of a relative \
         path, so they wouldn't see each other's changes. To share the files, {}mount the same \
         absolute path in both stacks",
        other.argument(),
        list(shown(splits)),
        external.unwrap_or_default()
    );
    Some(DestructiveChange::new(format!("shared-path={}", other.label()), message))
}
