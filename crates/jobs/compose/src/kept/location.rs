//! Where the relative paths of a version were when it was deployed. Pure.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pontoon_stack_types::{ProjectOrigin, StackVersion};

use super::preview_files::anchor;
use crate::catalog::is_from_catalog;
use crate::files::{normal, relative};

/// The directory that a version was deployed from. Paths start at its first Compose file.
pub struct ProjectLocation<'v> {
    version: &'v StackVersion,
    origin: &'v ProjectOrigin,
}

impl<'v> ProjectLocation<'v> {
    /// `None` for a template or a pasted file.
    #[must_use]
    pub fn of(version: &'v StackVersion) -> Option<Self> {
        let origin = version.origin.as_ref().filter(|origin| !is_from_catalog(origin))?;
        Some(Self { version, origin })
    }

    fn working_directory(&self) -> PathBuf {
        Path::new("/").join(&self.version.directory)
    }

    fn anchor(&self) -> PathBuf {
        anchor(&self.working_directory(), &self.version.compose_files)
    }

    /// The paths that services get read-only copies of.
    #[must_use]
    pub fn copied_paths(&self) -> BTreeSet<PathBuf> {
        let StackVersion { copied_entries, copied_files, .. } = self.version;
        let paths = match copied_entries.is_empty() {
            true => Vec::from_iter(copied_files.keys()),
            false => Vec::from_iter(copied_entries.keys()),
        };
        let anchor = self.anchor();
        paths.into_iter().map(|path| relative(&Path::new("/").join(path), &anchor)).collect()
    }

    /// The full names of a path. One is absolute, and shows that projects are side by side on a
    /// computer. The other starts with the repository's URL, and is the same in every checkout.
    #[must_use]
    pub fn full_names(&self, path: &Path) -> BTreeSet<PathBuf> {
        let path = relative(&self.anchor(), &self.working_directory()).join(path);
        let checkout = self.origin.checkout.as_ref();
        let directories =
            checkout.map(|it| &it.directory).into_iter().chain([&self.origin.project]);
        let full_name = |directory: &String| {
            let name = normal(&Path::new(directory).join(&path));
            // Nothing is above a repository's host.
            let top = Path::new(directory).components().next()?;
            name.starts_with(top).then(|| self.without_symlinks(name))
        };
        directories.filter_map(full_name).collect()
    }

    fn without_symlinks(&self, path: PathBuf) -> PathBuf {
        let symlinks = self.origin.checkout.iter().flat_map(|checkout| &checkout.symlinks);
        // The innermost symlink comes last.
        let real = symlinks
            .rev()
            .find_map(|(link, target)| Some(Path::new(target).join(path.strip_prefix(link).ok()?)));
        real.unwrap_or(path)
    }

    /// Whether both were deployed from one path, but not from one repository, as in CI jobs.
    #[must_use]
    pub fn is_on_other_computer_than(&self, other: &Self) -> bool {
        let directory = |origin: &'v ProjectOrigin| {
            origin.checkout.as_ref().map(|it| &it.directory).filter(|it| !it.is_empty())
        };
        self.origin.project != other.origin.project
            && directory(self.origin).is_some_and(|own| directory(other.origin) == Some(own))
    }
}
