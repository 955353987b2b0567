//! Lists the files in a directory of this machine that a service binds.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The most files and directories that are looked at.
const ENTRIES_MAX: usize = 2_000;
/// As in Git, a file has one of two modes, so that a directory and its commit give the same copy.
pub(crate) const PLAIN_MODE: u32 = 0o644;
pub(crate) const EXECUTABLE_MODE: u32 = 0o755;
const OWNER_EXECUTES: u32 = 0o100;

/// The modes of files, by their paths below a directory.
pub type FileListing = BTreeMap<PathBuf, u32>;

/// See [`crate::ProjectFiles::list`].
pub(crate) fn list(directory: &Path, skipped: &[PathBuf]) -> io::Result<FileListing> {
    let root = fs::canonicalize(directory)?;
    let (mut files, mut pending, mut count) = (FileListing::new(), vec![PathBuf::new()], 0);
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(root.join(&parent))? {
            count += 1;
            if count > ENTRIES_MAX {
                return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
            }

            let entry = entry?;
            let path = parent.join(entry.file_name());
            if entry.file_name() == ".git" || skipped.contains(&path) {
                continue;
            }
            if entry.file_type()?.is_dir() {
                pending.push(path);
                continue;
            }

            let file = file_within(&root, &entry).ok_or_else(|| {
                let why = "is neither a file, nor a symlink to a file of the directory";
                io::Error::other(format!("{} {why}", path.display()))
            })?;
            let is_executable = file.permissions().mode() & OWNER_EXECUTES != 0;
            files.insert(path, if is_executable { EXECUTABLE_MODE } else { PLAIN_MODE });
        }
    }
    Ok(files)
}

/// A container would not see what a symlink out of the directory leads to, so that is not copied.
fn file_within(root: &Path, entry: &DirEntry) -> Option<Metadata> {
    let place = fs::canonicalize(entry.path()).ok().filter(|place| place.starts_with(root))?;
    fs::metadata(place).ok().filter(Metadata::is_file)
}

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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_the_directorys_own_files_are_listed() {
        let outside = tempfile::tempdir().unwrap();
        let root = outside.path().join("site");
        for name in ["bin/run", "page", ".git/config", "modules/a", "../secret"] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "").unwrap();
        }
        fs::set_permissions(root.join("bin/run"), fs::Permissions::from_mode(0o700)).unwrap();
        symlink("page", root.join("same")).unwrap();

        let expected = [("bin/run", 0o755), ("page", 0o644), ("same", 0o644)];
        let expected = FileListing::from(expected.map(|(path, mode)| (path.into(), mode)));
        assert_eq!(list(&root, &["modules".into()]).unwrap(), expected);

        for target in ["../secret", "../missing", "."] {
            symlink(target, root.join("link")).unwrap();
            assert!(list(&root, &[]).unwrap_err().to_string().starts_with("link is neither"));
            fs::remove_file(root.join("link")).unwrap();
        }
    }
}
