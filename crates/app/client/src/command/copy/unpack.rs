//! Unpacks a download into a temporary directory, and then moves it to its destination.
//!
//! The archive is not trusted. Each entry is created anew, and only in a directory that an earlier
//! entry has created, so nothing is ever written through a symlink.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read};
use std::path::{Component, Path, PathBuf, is_separator};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use pontoon_streaming::copy::{CopySource, Existing};
use tar::{Archive, Entry, EntryType};
use tempfile::TempDir;

use super::pack::note_skipped;
use crate::output;

/// The name of the copy in the temporary directory.
const TOP: &str = "copy";

/// A complete copy that is not at its destination yet. Dropping it deletes it.
pub(super) struct Staged {
    directory: TempDir,
    target: PathBuf,
}

/// Unpacks the archive of `path` in a container.
pub(super) fn stage(archive: impl Read, path: &str, destination: &str) -> anyhow::Result<Staged> {
    let mut archive = Archive::new(BufReader::new(archive));
    let mut entries = archive.entries()?;
    let mut first = entries.next().context("it is not a file, a directory or a symlink")??;
    let kind = first.header().entry_type();
    // The name comes from the command line, so that the node can't choose it.
    let source = match path.trim_end_matches('/').rsplit('/').next().unwrap_or_default() {
        "" | "." | ".." if kind.is_dir() => CopySource::Contents,
        name if !is_inside(Path::new(name)) => bail!("{name:?} is not a valid name here"),
        name if kind.is_dir() => CopySource::Directory(name.to_owned()),
        name => CopySource::File(name.to_owned()),
    };
    if kind.is_symlink() {
        output::note(&format!("warning: {path} is a symlink; to copy its target, add -L"));
    }

    let target = target_path(&source, destination)?;
    // An existing directory may be on another disk than its parent.
    let is_merge = kind.is_dir() && target.symlink_metadata().is_ok_and(|it| it.is_dir());
    let parent = if is_merge { &target } else { target.parent().unwrap_or(&target) };
    let directory = tempfile::Builder::new().prefix(".pontoon-cp-").tempdir_in(parent);
    let directory = directory.with_context(|| format!("write to {}", parent.display()))?;

    let mut tree = Tree {
        root: directory.path().join(TOP),
        prefix: first.path()?.into_owned(),
        directories: HashSet::from([directory.path().to_owned()]),
        files: HashSet::new(),
    };
    tree.add(&mut first)?;
    drop(first);
    ensure!(tree.root.symlink_metadata().is_ok(), "nothing was copied");
    for entry in entries {
        tree.add(&mut entry?)?;
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(Staged { directory, target })
}

/// Whether a path stays below the directory that it is joined to.
fn is_inside(path: &Path) -> bool {
    path.components().all(|part| match part {
        // On Windows, a colon names a drive or a file's hidden stream.
        Component::Normal(name) => !(cfg!(windows) && name.as_encoded_bytes().contains(&b':')),
        _ => false,
    })
}

/// Where the copy ends up. As in `docker cp`, a destination that is a symlink is followed.
fn target_path(source: &CopySource, destination: &str) -> anyhow::Result<PathBuf> {
    let given = Path::new(destination);
    let (place, existing) = match given.metadata() {
        Ok(found) if found.is_dir() => (given.canonicalize()?, Existing::Directory),
        Ok(found) if found.is_file() => (given.canonicalize()?, Existing::File),
        Ok(_) => bail!("the destination is not a file or a directory; use - for standard output"),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let absolute = std::path::absolute(given)?;
            let (parent, name) = absolute.parent().zip(absolute.file_name()).ok_or(error)?;
            let missing = || format!("the directory {} doesn't exist", parent.display());
            (parent.canonicalize().ok().with_context(missing)?.join(name), Existing::Nothing)
        }
        Err(error) => return Err(error.into()),
    };
    let has_slash = destination.strip_suffix('.').unwrap_or(destination).ends_with(is_separator);
    let name = source.name_inside(existing, has_slash)?;
    Ok(name.map_or_else(|| place.clone(), |name| place.join(name)))
}

/// The files that have been unpacked so far.
struct Tree {
    root: PathBuf,
    /// The path of the first entry, with which all others begin.
    prefix: PathBuf,
    directories: HashSet<PathBuf>,
    files: HashSet<PathBuf>,
}

impl Tree {
    fn locate(&self, path: &Path) -> anyhow::Result<PathBuf> {
        let below = path.strip_prefix(&self.prefix).ok().filter(|below| is_inside(below));
        let place = below.map(|below| PathBuf::from_iter(self.root.iter().chain(below)));
        let has_parent =
            |place: &PathBuf| place.parent().is_some_and(|it| self.directories.contains(it));
        place.filter(has_parent).context("it would end up outside the destination")
    }

    fn add(&mut self, entry: &mut Entry<'_, impl Read>) -> anyhow::Result<()> {
        let path = entry.path()?.into_owned();
        self.create(&path, entry).with_context(|| format!("write {:?}", path.to_string_lossy()))
    }

    fn create(&mut self, path: &Path, entry: &mut Entry<'_, impl Read>) -> anyhow::Result<()> {
        let place = self.locate(path)?;
        let (mode, seconds) = (entry.header().mode()?, entry.header().mtime().unwrap_or(0));
        match entry.header().entry_type() {
            EntryType::Directory => {
                fs::create_dir(&place)?;
                // It still has to be filled and moved.
                set_mode(&place, mode | 0o700)?;
                self.directories.insert(place);
            }
            EntryType::Regular => {
                let mut file = File::create_new(&place)?;
                ensure!(io::copy(entry, &mut file)? == entry.size(), "the download was cut off");
                if let Some(time) = UNIX_EPOCH.checked_add(Duration::from_secs(seconds)) {
                    file.set_modified(time)?;
                }
                set_mode(&place, mode)?;
                self.files.insert(place);
            }
            EntryType::Link => {
                let first = self.locate(&entry.link_name()?.unwrap_or_default())?;
                ensure!(self.files.contains(&first), "it links to something other than a file");
                fs::hard_link(&first, &place)?;
            }
            #[cfg(unix)]
            EntryType::Symlink => {
                std::os::unix::fs::symlink(entry.link_name()?.unwrap_or_default(), &place)?;
            }
            _ => note_skipped(path),
        }
        Ok(())
    }
}

/// Leaves out the set-ID bits, since the copy belongs to another user.
#[cfg(unix)]
fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;

    fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o777))
}

#[cfg(not(unix))]
fn set_mode(_: &Path, _: u32) -> io::Result<()> {
    Ok(())
}

impl Staged {
    /// Moves the copy into place, and returns where that is. A conflict changes nothing.
    pub(super) fn commit(self) -> anyhow::Result<PathBuf> {
        let mut moves = Vec::new();
        let mut pending = vec![(self.directory.path().join(TOP), self.target.clone())];
        while let Some((from, to)) = pending.pop() {
            let old = match to.symlink_metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                old => Some(old.with_context(|| format!("read {}", to.display()))?.is_dir()),
            };
            match (from.symlink_metadata()?.is_dir(), old) {
                (true, Some(true)) => {
                    for child in fs::read_dir(&from)? {
                        let name = child?.file_name();
                        pending.push((from.join(&name), to.join(&name)));
                    }
                }
                (true, Some(false)) => bail!("{} exists, and is not a directory", to.display()),
                (false, Some(true)) => {
                    bail!("{} is a directory, so a file can't replace it", to.display())
                }
                _ => moves.push((from, to)),
            }
        }

        // A directory that can't be written to must fail before the first file is replaced.
        for parent in HashSet::<&Path>::from_iter(moves.iter().filter_map(|(_, to)| to.parent())) {
            tempfile::tempfile_in(parent)
                .with_context(|| format!("write to {}", parent.display()))?;
        }
        for (from, to) in &moves {
            fs::rename(from, to).with_context(|| format!("write {}", to.display()))?;
        }
        Ok(self.target)
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use tar::{Builder, Header};

    use super::*;

    /// A name with `/` at its end is a directory, `a>b` a symlink, and `a=b` a hard link.
    fn archive(entries: &[&str]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for entry in entries {
            let (name, link) = entry.split_once(['>', '=']).unwrap_or((entry, ""));
            let (kind, content) = match entry.chars().rfind(|c| ">=".contains(*c)) {
                Some('>') => (EntryType::Symlink, ""),
                Some(_) => (EntryType::Link, ""),
                None if name.ends_with('/') => (EntryType::Directory, ""),
                None => (EntryType::Regular, "new"),
            };
            // The builder's own setters refuse `..`.
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
            header.set_entry_type(kind);
            header.set_size(content.len() as u64);
            header.set_mode(0o755);
            header.set_cksum();
            archive.append(&header, content.as_bytes()).unwrap();
        }
        archive.into_inner().unwrap()
    }

    fn copy(entries: &[&str], path: &str, destination: &Path) -> anyhow::Result<PathBuf> {
        stage(&archive(entries)[..], path, destination.to_str().unwrap())?.commit()
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    }

    #[test]
    fn a_copy_goes_where_docker_cp_puts_it() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        copy(&["a"], "/app/a", &root.join("renamed")).unwrap();
        copy(&["other"], "/app/a", root).unwrap();
        copy(&["app/", "app/a", "app/b=app/a", "app/c>a"], "/app", root).unwrap();
        copy(&["./", "./d"], "/app/.", &root.join("app")).unwrap();

        assert_eq!(names(root), ["a", "app", "renamed"]);
        assert_eq!(names(&root.join("app")), ["a", "b", "c", "d"]);
        assert!(copy(&["a"], "/a", &root.join("missing/")).is_err());
    }

    #[test]
    fn a_bad_archive_or_a_conflict_changes_nothing() {
        let outside = tempfile::tempdir().unwrap();
        let app = outside.path().join("out/app");
        fs::create_dir_all(&app).unwrap();
        fs::write(app.join("a"), "old").unwrap();
        std::os::unix::fs::symlink(outside.path(), app.join("up")).unwrap();

        for entries in [
            &["app/../x"][..],
            &["x"],
            &["app/link>../../../..", "app/link/x"],
            &["app/link>../../../../x", "app/link"],
            &["app/hard=app/../../a"],
            &["app/up/", "app/up/x"],
        ] {
            let entries = [&["app/", "app/a"], entries].concat();
            assert!(copy(&entries, "/app", app.parent().unwrap()).is_err(), "{entries:?}");
            assert_eq!(names(outside.path()), ["out"]);
            assert_eq!(names(&app), ["a", "up"]);
            assert_eq!(fs::read_to_string(app.join("a")).unwrap(), "old");
        }
    }
}
