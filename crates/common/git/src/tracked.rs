//! Whether a file of this computer is in Git.

use std::path::Path;

/// Whether the commit that is checked out has this file, whose path has no symlink.
#[must_use]
pub fn is_committed(file: &Path) -> bool {
    let find = || {
        let repository = gix::discover(file.parent()?).ok()?;
        let inside = file.strip_prefix(repository.workdir()?).ok()?;
        let tree = repository.head_tree().ok()?;
        let entry = tree.lookup_entry_by_path(inside).ok()?;
        Some(entry.is_some())
    };
    find().unwrap_or(false)
}
