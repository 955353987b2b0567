//! Lists the files in a directory of this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::path::{Component, Path, PathBuf};

use pontoon_uploads::{Content, Manifest};
use serde::{Deserialize, Serialize};

use crate::platform;
use crate::scope::wire_path;

/// The most files and directories that are looked at.
const ENTRIES_MAX: usize = 2_000;
const NAMES_MAX: usize = 50_000;
/// As in Git, a file has one of two modes, so that a directory and its commit give the same copy.
const PLAIN_MODE: u32 = 0o644;
const EXECUTABLE_MODE: u32 = 0o755;
const OWNER_EXECUTES: u32 = 0o100;

/// The modes of files, by their paths below a directory.
pub type FileListing = BTreeMap<PathBuf, u32>;

/// What decides whether a service can get a copy of a file, and who can read that copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDetails {
    pub size: u64,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// The details of the files that [`list_files`] finds. A single file has the empty path.
///
/// # Errors
/// As for [`list_files`].
pub fn describe_files(
    path: &Path,
    skipped: &[PathBuf],
) -> io::Result<BTreeMap<String, FileDetails>> {
    let describe = |place: &Path| {
        let metadata = fs::metadata(place)?;
        let (mode, owner) = pontoon_uploads::mode_and_owner(&metadata);
        let (uid, gid) = owner.map_or((0, 0), |owner| (owner.uid, owner.gid));
        io::Result::Ok(FileDetails { size: metadata.len(), mode, uid, gid })
    };
    if !path.is_dir() {
        return Ok([(String::new(), describe(path)?)].into());
    }
    let files = list_files(path, skipped)?.into_keys();
    files.map(|file| Ok((wire_path(&file), describe(&path.join(file))?))).collect()
}

/// The files that [`describe_files`] finds, with their directories, and with symlinks as such.
///
/// # Errors
/// If the path cannot be read.
pub fn list_entries(path: &Path, skipped: &[PathBuf]) -> io::Result<Manifest> {
    let is_skipped = |entry: &str| {
        let entry = Path::new(entry);
        entry.ends_with(".git") || skipped.iter().any(|other| other == entry)
    };
    let mut entries = pontoon_uploads::scan(path, &is_skipped)?.0;
    for (link, entry) in &mut entries {
        if let Content::Symlink { target } = &mut entry.content
            && let Some(inner) = inner_target(path, Path::new(link), Path::new(target))
        {
            *target = inner;
        }
    }
    let entries = entries.into_iter();
    Ok(Manifest(entries.map(|(path, entry)| (wire_path(path.as_ref()), entry)).collect()))
}

/// A relative target for a symlink that leaves the directory and comes back, which would dangle in a
/// container. `None` for other symlinks.
fn inner_target(directory: &Path, link: &Path, target: &Path) -> Option<String> {
    let depth = link.components().count().checked_sub(1)?;
    let climbs = target.components().filter(|part| *part == Component::ParentDir).count();
    if target.is_relative() && climbs <= depth {
        return None;
    }
    let root = fs::canonicalize(directory).ok()?;
    let place = fs::canonicalize(root.join(link)).ok()?;
    Some(format!("{}{}", "../".repeat(depth), wire_path(place.strip_prefix(root).ok()?)))
}

/// The names in a directory. Those of directories end with `/`.
///
/// # Errors
/// If the directory cannot be read, or is too large.
pub fn list_names(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        if names.len() == NAMES_MAX {
            return Err(io::Error::other(format!("it has more than {NAMES_MAX} entries")));
        }

        let entry = entry?;
        let slash = if entry.file_type()?.is_dir() { "/" } else { "" };
        names.insert(wire_path(entry.file_name().as_ref()) + slash);
    }
    Ok(names)
}

/// The files in a directory and below it, without `.git` and the `skipped` paths in it.
///
/// # Errors
/// If the directory cannot be read, is too large, or has something that cannot be copied.
pub fn list_files(directory: &Path, skipped: &[PathBuf]) -> io::Result<FileListing> {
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
            let is_executable = platform::mode(&file) & OWNER_EXECUTES != 0;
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_symlink_that_leaves_the_directory_and_comes_back_is_made_relative() {
        let outside = tempfile::tempdir().unwrap();
        let root = outside.path().join("conf");
        fs::create_dir_all(root.join("enabled")).unwrap();
        fs::write(root.join("app"), "").unwrap();
        symlink(root.join("app"), root.join("enabled/absolute")).unwrap();
        symlink("../../conf/app", root.join("enabled/around")).unwrap();
        symlink("../app", root.join("enabled/plain")).unwrap();

        let entries = list_entries(&root, &[]).unwrap().0;

        for name in ["enabled/absolute", "enabled/around", "enabled/plain"] {
            assert_eq!(entries[name].content, Content::Symlink { target: "../app".to_owned() });
        }
    }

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
        assert_eq!(list_files(&root, &["modules".into()]).unwrap(), expected);

        for target in ["../secret", "../missing", "."] {
            symlink(target, root.join("link")).unwrap();
            assert!(list_files(&root, &[]).unwrap_err().to_string().starts_with("link is neither"));
            fs::remove_file(root.join("link")).unwrap();
        }
    }
}
