//! What a plan says of a version's source: its files, and whether it is another project.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_model::stack::is_generated_recipe;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{AppSettings, ProjectOrigin, StackVersion};

use super::Transition;
use crate::shared::lines::{LINES_MAX, cut};

/// A directory with more files is named in their place.
const FILES_OF_DIRECTORY_MAX: usize = 3;

/// The files that were read, relative to the project's directory. Its own come first.
pub(super) fn files(version: &StackVersion) -> Vec<String> {
    let has_file = !version.builds.values().any(|built| is_generated_recipe(&built.recipe));
    let app = version.app.as_ref().filter(|app| app.image.is_empty() && has_file);
    let dockerfile = app.map(|app| match app.dockerfile.as_str() {
        "" => "Dockerfile".to_owned(),
        path => path.to_owned(),
    });

    let mut directories: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let stored = version.files.keys().chain(version.binary_files.keys());
    for path in stored.map(|path| relative(path, &version.directory)).chain(dockerfile) {
        let directory = path.split_once('/').map_or("", |(directory, _)| directory);
        directories.entry(directory.to_owned()).or_default().insert(cut(&path));
    }

    let mut names = Vec::new();
    for (directory, paths) in directories {
        match directory.is_empty() || paths.len() <= FILES_OF_DIRECTORY_MAX {
            true => names.extend(paths),
            false => names.push(format!("{} files in {}/", paths.len(), cut(&directory))),
        }
    }
    if names.len() > LINES_MAX {
        let rest = names.split_off(LINES_MAX);
        names.push(format!("{} more", rest.len()));
    }
    names
}

fn relative(path: &str, directory: &str) -> String {
    let below = |(steps, base): (usize, &Path)| {
        let rest = Path::new(path).strip_prefix(base).ok()?;
        Some(format!("{}{}", "../".repeat(steps), rest.display()))
    };
    Path::new(directory).ancestors().enumerate().find_map(below).unwrap_or_else(|| path.to_owned())
}

fn describe(origin: &ProjectOrigin) -> String {
    match origin.branch.as_str() {
        "" | "HEAD" => origin.project.clone(),
        branch => format!("{} (branch {branch})", origin.project),
    }
}

/// The old and the new origin, if both are known and they differ.
fn origins(transition: &Transition<'_>) -> Option<(String, String)> {
    let (old, new) = (transition.old?.origin.as_ref()?, transition.new.origin.as_ref()?);
    let is_same_branch = old.branch == new.branch || old.branch.is_empty() || new.branch.is_empty();
    (old.project != new.project || !is_same_branch).then(|| (describe(old), describe(new)))
}

pub(super) fn change(transition: &Transition<'_>) -> Option<PlannedChange> {
    let (old, new) = origins(transition)?;
    let detail = format!("instead of {old}");
    Some(PlannedChange::new(PlannedAction::Change, PlannedKind::Source, &new, &detail))
}

/// Marks a new build whose files differ from its commit.
pub(super) fn uncommitted(transition: &Transition<'_>) -> Option<PlannedChange> {
    let new = transition.new;
    let is_running = transition
        .old
        .is_some_and(|old| old.has_uncommitted_changes() && has_same_source(old, new));
    let name = format!("commit {:.12}", new.commit);
    let detail = "with uncommitted changes";
    (new.has_uncommitted_changes() && !is_running)
        .then(|| PlannedChange::new(PlannedAction::Change, PlannedKind::Source, &name, detail))
}

/// Another project would get the stack, with its variables and volumes, and drop its sites. Either
/// alone is usual: a project has other paths on other computers, and may change its sites.
pub(super) fn takeover(
    transition: &Transition<'_>,
    domains: &[PlannedChange],
) -> Option<DestructiveChange> {
    let (old, new) = (transition.old?, transition.new);
    let site = &domains.iter().find(|domain| domain.action == PlannedAction::Remove)?.name;
    let stack = &transition.desired.name.name;

    let message = if let Some((old, new)) = origins(transition) {
        format!(
            "{new} would replace {old} in the stack {stack} and take down {site}. The new app \
             would also inherit the stack's environment variables and volumes. To run both apps, \
             choose another --name"
        )
    } else if old.app.is_some() && new.app.is_none() {
        format!(
            "switching {stack} from command-line options to the Compose file would take down \
             {site}; add that site to `x-ports` in the Compose file, or use --dockerfile"
        )
    } else if old.origin.is_none() && new.origin.is_some() {
        format!(
            "this would take down {site}; if the stack {stack} belongs to a different project, \
             choose another --name"
        )
    } else {
        return None;
    };
    Some(DestructiveChange::new(format!("stack={stack}"), message))
}

/// A pushed commit adds a Compose file, which would replace the options of `pontoon deploy`, such
/// as the pre-deploy command.
pub(super) fn dropped_options(transition: &Transition<'_>) -> Option<DestructiveChange> {
    let (old, new) = (transition.old?, transition.new);
    let has_options = old.app.as_ref().is_some_and(|app| *app != AppSettings::default());
    let is_pushed = new.origin.as_ref()?.is_followed && transition.is_new_to_users();
    let stack = &transition.desired.name.name;
    let message = format!(
        "the commit adds a Compose file, so {stack} would lose the options that you passed to \
         `pontoon deploy`; check that the file has the same settings, or use --dockerfile"
    );
    (has_options && is_pushed && new.app.is_none())
        .then(|| DestructiveChange::new(format!("stack={stack}"), message))
}
