//! The files in a directory that a service binds.

use std::path::{Path, PathBuf};

pub(crate) use pontoon_build_wire::FileDetails;
pub use pontoon_build_wire::FileListing;

/// The files below a directory by their paths, or a single file under the empty path.
pub type DetailedListing = std::collections::BTreeMap<String, FileDetails>;

/// The listing of a directory, from the paths and modes of all files.
pub(crate) fn select(
    files: impl Iterator<Item = (PathBuf, u32)>,
    directory: &Path,
    skipped: &[PathBuf],
) -> FileListing {
    let inside = |(path, mode): (PathBuf, u32)| {
        let path = path.strip_prefix(directory).ok()?;
        (!skipped.iter().any(|other| path.starts_with(other))).then(|| (path.to_owned(), mode))
    };
    files.filter_map(inside).collect()
}
