//! Decides what an upload may change in a volume. `pontoon-mounts` tests these rules on real files.

use std::io;

use serde::{Deserialize, Serialize};

use crate::manifest::{Content, Entry, Manifest, is_within, parent};

/// A larger writable directory is data, so deleting its files in the project doesn't delete them
/// in the volume. For a read-only directory, only the size of the deleted files counts.
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// The search for conflicts ends after this many.
const CONFLICTS_MAX: usize = 5;
/// A database's file is incomplete without the journal that has its name and one of these endings.
const JOURNAL_ENDINGS: [&str; 3] = ["-wal", "-journal", ".wal"];

/// What a volume has at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    Content(Content),
    /// A socket, a pipe or a device.
    Other,
}

/// The files that a volume has now.
pub trait LiveFiles {
    /// # Errors
    /// If the volume cannot be read.
    fn find(&self, path: &str) -> io::Result<Found>;

    /// A file at or below `path` that isn't `known`. Empty files don't count, since mount points
    /// are such files.
    ///
    /// # Errors
    /// If the volume cannot be read.
    fn find_unknown(&self, path: &str, known: &Manifest) -> io::Result<Option<String>>;
}

/// How a project's directory relates to its volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Comparison {
    /// What the volume's baseline should become.
    pub target: Manifest,
    /// Some paths that both sides have changed. If there are any, only overwritten paths change.
    pub conflicts: Vec<String>,
    /// How many files the project no longer has, and the volume keeps.
    pub kept_files: usize,
    pub first_kept: Option<String>,
}

/// Compares the project with the volume. The paths in `overwrite` become those of the project.
///
/// # Errors
/// If the volume cannot be read.
pub fn compare(
    baseline: &Manifest,
    project: &Manifest,
    overwrite: &[String],
    is_written: bool,
    live: &dyn LiveFiles,
) -> io::Result<Comparison> {
    let baseline = &baseline.without(overwrite);
    let (mut target, kept_files) = keep_data(baseline, project, is_written, live)?;
    let first_kept = project.removed_since(&target).find(|(_, entry)| !entry.is_directory());
    let first_kept = first_kept.map(|(path, _)| path.clone());
    let conflicts = conflicts(baseline, &target, overwrite, live)?;
    if !conflicts.is_empty() {
        let is_chosen = |path: &str| {
            overwrite.iter().any(|other| is_within(path, other) || is_within(other, path))
        };
        target.0.retain(|path, _| is_chosen(path));
        target.0.extend(baseline.0.clone());
    }
    Ok(Comparison { target, conflicts, kept_files, first_kept })
}

/// The project's manifest with the files that it lacks but the volume keeps, and their number. A
/// colleague's checkout lacks the data that Git ignores, which must not delete that data.
///
/// # Errors
/// If the volume cannot be read.
pub fn keep_data(
    baseline: &Manifest,
    project: &Manifest,
    is_written: bool,
    live: &dyn LiveFiles,
) -> io::Result<(Manifest, usize)> {
    let mut target = project.clone();
    let mut kept_files = 0;
    let removed: u64 = project.removed_since(baseline).map(|(_, entry)| entry.size()).sum();
    let at_stake = if is_written { baseline.bytes() } else { removed };
    let may_be_config = project.has_data() && at_stake <= CONFIG_BYTES_MAX;
    let has_removals = project.removed_since(baseline).next().is_some();
    if has_removals && !(may_be_config && is_untouched(baseline, live)?) {
        for (path, entry) in project.removed_since(baseline) {
            if target.has_parent(path) {
                target.0.insert(path.clone(), entry.clone());
                kept_files += usize::from(!entry.is_directory());
            }
        }
    }
    Ok((target, kept_files))
}

/// Whether the service has written nothing to the volume.
fn is_untouched(baseline: &Manifest, live: &dyn LiveFiles) -> io::Result<bool> {
    for (path, entry) in &baseline.0 {
        if live.find(path)? != expected(Some(entry)) {
            return Ok(false);
        }
    }
    Ok(live.find_unknown("", baseline)?.is_none())
}

fn expected(entry: Option<&Entry>) -> Found {
    entry.map_or(Found::Nothing, |entry| Found::Content(entry.content.clone()))
}

/// Some of the paths at which going from `baseline` to `target` would overwrite what the service
/// wrote, or mix with it.
///
/// # Errors
/// If the volume cannot be read.
pub fn conflicts(
    baseline: &Manifest,
    target: &Manifest,
    overwrite: &[String],
    live: &dyn LiveFiles,
) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    // Overwriting a path must not need the removal of something above it.
    for chosen in overwrite {
        for above in std::iter::successors(parent(chosen), |path| parent(path)) {
            if ![Found::Nothing, Found::Content(Content::Directory)].contains(&live.find(above)?) {
                return Ok(vec![above.to_owned()]);
            }
        }
    }
    let mut adds_data = false;
    for (path, entry) in target.changed_since(baseline).chain(target.removed_since(baseline)) {
        if overwrite.iter().any(|chosen| is_within(path, chosen)) {
            continue;
        }
        let present = live.find(path)?;
        if present == expected(target.0.get(path)) {
            continue;
        }
        adds_data |= entry.size() > 0;
        if present != expected(baseline.0.get(path)) || is_entangled(path, baseline, target, live)?
        {
            found.push(path.clone());
        }
        if found.len() == CONFLICTS_MAX {
            break;
        }
    }
    // The service has filled this volume by itself, so the project's files are another set of data.
    if found.is_empty() && adds_data && !baseline.has_data() {
        found.extend(live.find_unknown("", target)?);
    }
    Ok(found)
}

/// Whether the service has changed something that belongs with this unchanged path.
fn is_entangled(
    path: &str,
    baseline: &Manifest,
    target: &Manifest,
    live: &dyn LiveFiles,
) -> io::Result<bool> {
    let was_directory = |path: &str| baseline.0.get(path).is_some_and(Entry::is_directory);
    if let Some(parent) = parent(path).filter(|parent| was_directory(parent))
        && live.find(parent)? != Found::Content(Content::Directory)
    {
        return Ok(true);
    }
    if was_directory(path) {
        return Ok(live.find_unknown(path, baseline)?.is_some() && target.0.contains_key(path));
    }

    let journals = JOURNAL_ENDINGS.iter().map(|ending| format!("{path}{ending}"));
    let database = JOURNAL_ENDINGS.iter().find_map(|ending| path.strip_suffix(ending));
    for other in journals.chain(database.map(str::to_owned)).filter(|_| !path.is_empty()) {
        if live.find(&other)? != expected(baseline.0.get(&other)) {
            return Ok(true);
        }
    }
    Ok(false)
}
