//! Keeps a copy of a checkout in which the time of a file says when its content last changed.
//!
//! Cargo compiles a crate again if one of its files is newer than the last build. In a checkout that
//! is wrong both ways: a new clone has only new files, and `mv` or `tar` put a file back with its
//! old time. So this module compares contents, and writes exactly the files that differ.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// All that git knows of a file.
#[derive(PartialEq)]
enum Entry {
    File { content: Vec<u8>, is_executable: bool },
    Link(PathBuf),
}

/// Makes `mirror` a directory with these files of `checkout`, and nothing else.
pub(super) fn update(checkout: &Path, files: &[String], mirror: &Path) -> Result<()> {
    let wanted_files: BTreeSet<PathBuf> = files.iter().map(|file| mirror.join(file)).collect();
    let wanted_dirs = wanted_files.iter().flat_map(|file| file.ancestors().skip(1)).collect();

    fs::create_dir_all(mirror)
        .and_then(|()| remove_others(mirror, &wanted_files, &wanted_dirs))
        .with_context(|| format!("cannot remove the stale files in {}", mirror.display()))?;

    for file in files {
        copy_if_different(&checkout.join(file), &mirror.join(file))
            .with_context(|| format!("cannot copy {file} to {}", mirror.display()))?;
    }
    Ok(())
}

/// Removes what another checkout or a test has left below `dir`. It follows no link.
fn remove_others(dir: &Path, files: &BTreeSet<PathBuf>, dirs: &BTreeSet<&Path>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();

        match entry.file_type()?.is_dir() {
            true if dirs.contains(path.as_path()) => remove_others(&path, files, dirs)?,
            true => fs::remove_dir_all(&path)?,
            false if files.contains(&path) => {}
            false => fs::remove_file(&path)?,
        }
    }
    Ok(())
}

fn copy_if_different(from: &Path, to: &Path) -> io::Result<()> {
    let wanted = read(from)?;
    match read(to) {
        Ok(present) if present == wanted => return Ok(()),
        Ok(_) => fs::remove_file(to)?,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            fs::create_dir_all(to.with_file_name(""))?;
        }
        Err(error) => return Err(error),
    }

    match wanted {
        Entry::Link(target) => symlink(target, to),
        Entry::File { content, is_executable } => {
            fs::write(to, content)?;
            let mode = if is_executable { 0o755 } else { 0o644 };
            fs::set_permissions(to, fs::Permissions::from_mode(mode))
        }
    }
}

fn read(path: &Path) -> io::Result<Entry> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_symlink() {
        return fs::read_link(path).map(Entry::Link);
    }

    let is_executable = metadata.permissions().mode() & 0o100 != 0;
    Ok(Entry::File { content: fs::read(path)?, is_executable })
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::SystemTime;

    use tempfile::TempDir;

    use super::*;

    const LONG_AGO: SystemTime = SystemTime::UNIX_EPOCH;

    /// Mirrors a new checkout with these paths and contents, all of them written long ago.
    fn mirror_checkout(files: &[(&str, &str)], mirror: &TempDir) {
        let checkout = TempDir::new().unwrap();
        for (name, content) in files {
            let path = checkout.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            make_old(&path);
        }

        let names: Vec<_> = files.iter().map(|(name, _)| (*name).to_owned()).collect();
        update(checkout.path(), &names, mirror.path()).unwrap();
    }

    fn make_old(path: &Path) {
        File::open(path).unwrap().set_modified(LONG_AGO).unwrap();
    }

    #[test]
    fn only_a_file_with_other_content_becomes_new() {
        let mirror = TempDir::new().unwrap();
        let (kept, reverted) = (mirror.path().join("a/kept"), mirror.path().join("a/reverted"));
        mirror_checkout(&[("a/kept", "same"), ("a/reverted", "new")], &mirror);
        make_old(&kept);
        make_old(&reverted);

        mirror_checkout(&[("a/kept", "same"), ("a/reverted", "old")], &mirror);

        assert_eq!(kept.metadata().unwrap().modified().unwrap(), LONG_AGO);
        assert_ne!(reverted.metadata().unwrap().modified().unwrap(), LONG_AGO);
        assert_eq!(fs::read_to_string(reverted).unwrap(), "old");
    }

    #[test]
    fn nothing_is_left_of_another_checkout_or_of_a_test() {
        let mirror = TempDir::new().unwrap();
        mirror_checkout(&[("a/kept", ""), ("a/uncommitted", ""), ("data/case", "")], &mirror);
        fs::create_dir(mirror.path().join("a/output")).unwrap();

        mirror_checkout(&[("a/kept", "")], &mirror);

        let names = |dir: &str| {
            let entries = fs::read_dir(mirror.path().join(dir)).unwrap();
            entries.map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>()
        };
        assert_eq!(names(""), ["a"]);
        assert_eq!(names("a"), ["kept"]);
    }

    #[test]
    fn a_file_and_a_directory_can_change_places() {
        let mirror = TempDir::new().unwrap();
        mirror_checkout(&[("a", "file"), ("b/inner", "")], &mirror);

        mirror_checkout(&[("a/inner", ""), ("b", "file")], &mirror);

        assert!(mirror.path().join("a/inner").is_file());
        assert!(mirror.path().join("b").is_file());
    }

    #[test]
    fn links_and_the_right_to_execute_are_copied() {
        let (checkout, mirror) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let script = checkout.path().join("script");
        fs::write(&script, "").unwrap();
        symlink("script", checkout.path().join("link")).unwrap();

        for mode in [0o755, 0o644] {
            fs::set_permissions(&script, fs::Permissions::from_mode(mode)).unwrap();
            update(checkout.path(), &["link".into(), "script".into()], mirror.path()).unwrap();

            let link = mirror.path().join("link");
            assert_eq!(fs::read_link(&link).unwrap(), Path::new("script"));
            assert_eq!(link.metadata().unwrap().permissions().mode() & 0o777, mode);
        }
    }
}
