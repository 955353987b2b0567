//! Updates all files of a ConfigMap or Secret volume atomically, with the layout of kubelet's
//! AtomicWriter: the new files are in a directory of their own, and a symbolic link is switched to
//! it. So a program never reads a mix of old and new files. In a volume with the file `a`:
//!
//! ```text
//! ..v2/a
//! ..data -> ..v2
//! a -> ..data/a
//! ```
//!
//! A mount in a version's directory would end with the next update. So a directory that has a
//! mount point is a real one, with links of its own.
//!
//! Containers may be able to write to the volume: it is mounted read-only, but a privileged one can
//! remount it. So files are written where no container sees them, and no link in the volume is
//! followed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown, fchown, symlink};
use std::path::{Component, Path, PathBuf};

use pontoon_files::id_map::check_ids;
use pontoon_files::remove_tree;
use pontoon_tree::{Confinement, open_in, path_of};
use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat};

use crate::dirs::temporary_path;
use crate::spec::{VolumeFile, VolumeFiles};

/// The link to the directory with the current version.
pub(crate) const DATA: &str = "..data";
/// The temporary name of the new link.
const DATA_NEW: &str = "..data_tmp";
/// The maximum length of a path in the volume.
const MAX_PATH: usize = 4096;

/// Replaces the files of the volume at `root` by `files`, if they differ. `fs_group` is the pod's
/// `fsGroup`, which owns the files. Containers mount something else at `mount_points`. Blocking.
pub(crate) fn write(
    root: &Path,
    files: &VolumeFiles,
    fs_group: Option<u32>,
    mount_points: &BTreeSet<PathBuf>,
) -> io::Result<()> {
    for path in files.keys() {
        check_path(path)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o755).create(root)?;
    give_to_group(root, fs_group)?;
    let current = fs::read_link(root.join(DATA)).ok().filter(|name| is_version(name));
    let version = match current {
        // A version that cannot be read is replaced.
        Some(current)
            if has_files(&root.join(&current), files, fs_group, mount_points).unwrap_or(false) =>
        {
            current
        }
        current => {
            let new = next_version(current.as_deref());
            // Written beside the volume, where no container sees it.
            let staging = temporary_path(root);
            remove(&staging)?;
            write_all(&staging, files, fs_group)?;
            remove(&root.join(&new))?;
            fs::rename(&staging, root.join(&new))?;
            switch_version(root, &new)?;
            new
        }
    };
    update_links(root, files, mount_points)?;
    remove_other_versions(root, &version)
}

/// The path in the volume at `root` that has the files of a directory. The directory's own path may
/// have links to them, which lead nowhere in a mount of that directory alone.
pub fn in_current_version(root: &Path, path: String) -> String {
    let current = format!("{DATA}/{path}");
    if check_path(&path).is_ok() && root.join(&current).is_dir() { current } else { path }
}

/// Checks a path in the volume: relative, without `..`, and not one of the reserved names.
fn check_path(path: &str) -> io::Result<()> {
    let mut components = Path::new(path).components();
    let is_below = components.all(|c| matches!(c, Component::Normal(_)));
    let has_valid_length = !path.is_empty() && path.len() <= MAX_PATH;
    if is_below && has_valid_length && !path.starts_with("..") && !path.contains('\0') {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("{path:?} is not a valid path in a volume"),
    ))
}

/// Whether this is the name of a version's directory.
fn is_version(name: &Path) -> bool {
    name.components().count() == 1 && name.to_string_lossy().starts_with("..v")
}

/// The directory's name for the version after the current one: `..v3` after `..v2`.
fn next_version(current: Option<&Path>) -> PathBuf {
    let number = current
        .and_then(|name| name.to_string_lossy().strip_prefix("..v")?.parse::<u64>().ok())
        .unwrap_or(0);
    PathBuf::from(format!("..v{}", number.wrapping_add(1)))
}

/// Writes all files to a new directory.
fn write_all(directory: &Path, files: &VolumeFiles, fs_group: Option<u32>) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o755).create(directory)?;
    give_to_group(directory, fs_group)?;
    for (path, file) in files {
        let target = directory.join(path);
        let parent = target.parent().unwrap_or(directory);
        fs::DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        let mut new =
            fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&target)?;
        new.write_all(&file.data)?;
        check_ids(file.owner, file.group.or(fs_group))?;
        fchown(&new, file.owner, file.group.or(fs_group))?;
        new.set_permissions(fs::Permissions::from_mode(file_mode(file.mode, fs_group)))?;
    }
    Ok(())
}

/// Gives a directory to the `fsGroup`, and by the setgid bit what is created in it.
fn give_to_group(directory: &Path, fs_group: Option<u32>) -> io::Result<()> {
    if fs_group.is_none() {
        return Ok(());
    }
    check_ids(None, fs_group)?;
    chown(directory, None, fs_group)?;
    let mode = fs::metadata(directory)?.permissions().mode();
    fs::set_permissions(directory, fs::Permissions::from_mode(mode | 0o2000))
}

/// The mode of a file: with an `fsGroup`, the owner and the group may read it.
fn file_mode(mode: u32, fs_group: Option<u32>) -> u32 {
    if fs_group.is_some() { mode | 0o440 } else { mode }
}

/// Switches the link to another version.
fn switch_version(root: &Path, version: &Path) -> io::Result<()> {
    let (data, new) = (root.join(DATA), root.join(DATA_NEW));
    remove(&new)?;
    symlink(version, &new)?;
    // A container may have replaced the link by a directory, which `rename` would not replace.
    if fs::symlink_metadata(&data).is_ok_and(|found| found.is_dir()) {
        remove(&data)?;
    }
    fs::rename(new, data)
}

/// Updates the links of the volume: one for each file or directory at the top, and in the
/// directories that have mount points.
fn update_links(
    root: &Path,
    files: &VolumeFiles,
    mount_points: &BTreeSet<PathBuf>,
) -> io::Result<()> {
    let top = openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        let opened = open_below(&top, &Path::new(".").join(&directory).join("."))?;
        let place = path_of(&opened);
        // Each name in the directory, with whether it is that of a directory.
        let mut names = BTreeMap::new();
        for rest in files.keys().filter_map(|path| Path::new(path).strip_prefix(&directory).ok()) {
            names.extend(rest.iter().next().map(|name| (name, rest.iter().count() > 1)));
        }
        for entry in fs::read_dir(&place)? {
            let (entry, is_top) = (entry?, directory.as_os_str().is_empty());
            let (name, kind) = (entry.file_name(), entry.file_type()?);
            let path = directory.join(&name);
            if names.contains_key(&*name) || (is_top && name.to_string_lossy().starts_with("..")) {
                continue;
            }
            // Everything else is kept: it was created for a `subPath` or a mount.
            if kind.is_symlink() && !mount_points.contains(&path) {
                fs::remove_file(entry.path())?;
            } else if kind.is_dir() && mount_points.iter().any(|point| point.starts_with(&path)) {
                directories.push(path);
            }
        }
        for (name, is_directory) in names {
            let (path, link) = (directory.join(name), place.join(name));
            let found = fs::symlink_metadata(&link).ok();
            if is_directory && mount_points.iter().any(|point| point.starts_with(&path)) {
                if !found.is_some_and(|found| found.is_dir()) {
                    remove(&link)?;
                    fs::DirBuilder::new().mode(0o755).create(&link)?;
                }
                directories.push(path);
                continue;
            }
            let up: PathBuf = directory.iter().map(|_| "..").collect();
            let target = up.join(DATA).join(&path);
            let is_mount_point = found.is_some() && mount_points.contains(&path);
            if !is_mount_point && fs::read_link(&link).ok().as_ref() != Some(&target) {
                remove(&link)?;
                symlink(target, link)?;
            }
        }
    }
    Ok(())
}

/// Removes all versions but this one, also those left by a crash.
fn remove_other_versions(root: &Path, version: &Path) -> io::Result<()> {
    for entry in fs::read_dir(root)? {
        let name = PathBuf::from(entry?.file_name());
        if is_version(&name) && name != version {
            remove(&root.join(name))?;
        }
    }
    Ok(())
}

/// Removes a file or directory, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => remove_tree(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Whether a version has these files, and nothing else but mount points. A container that mounts
/// one of its directories makes those, and would lose its files with a new version.
fn has_files(
    version: &Path,
    files: &VolumeFiles,
    fs_group: Option<u32>,
    mount_points: &BTreeSet<PathBuf>,
) -> io::Result<bool> {
    let expected: BTreeMap<&Path, &VolumeFile> =
        files.iter().map(|(path, file)| (Path::new(path), file)).collect();
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let version = openat(CWD, version, flags, Mode::empty())?;
    let mut unchanged_count = 0;
    // The directories of the version that are still to be read, beginning with the top directory.
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        let opened = open_below(&version, &Path::new(".").join(&directory))?;
        for entry in fs::read_dir(path_of(&opened))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            // The first expected file whose path is this one or follows it in the sorted map, as
            // the files in a directory follow the directory.
            match expected.range(path.as_path()..).next() {
                Some((expected_path, file)) if *expected_path == path => {
                    if !is_unchanged(&open_below(&version, &path)?, file, fs_group)? {
                        return Ok(false);
                    }
                    unchanged_count += 1;
                }
                Some((expected_path, _)) if expected_path.starts_with(&path) => {
                    directories.push(path);
                }
                // The pod does not name the mount points of an image's volumes.
                _ if entry.file_type()?.is_dir() => directories.push(path),
                _ if mount_points.contains(&Path::new(DATA).join(&path)) => {}
                _ => return Ok(false),
            }
        }
    }
    Ok(unchanged_count == expected.len())
}

/// Opens a path with `O_PATH`, without following links. This has no effect on pipes and devices.
fn open_below(directory: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    Ok(open_in(directory, path, OFlags::PATH | OFlags::NOFOLLOW, Confinement::NoSymlinks)?)
}

/// Whether the open file is regular, and has the mode and data of `file`.
fn is_unchanged(opened: &OwnedFd, file: &VolumeFile, fs_group: Option<u32>) -> io::Result<bool> {
    let (stat, size) = (fstat(opened)?, file.data.len() as u64);
    let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
    let has_same_size = u64::try_from(stat.st_size) == Ok(size);
    let has_same_mode = stat.st_mode & 0o777 == file_mode(file.mode, fs_group);
    if !is_file || !has_same_size || !has_same_mode {
        return Ok(false);
    }
    let mut data = Vec::with_capacity(file.data.len());
    fs::File::open(path_of(opened))?.take(size).read_to_end(&mut data)?;
    Ok(data == file.data)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_FS_GROUP: Option<u32> = None;

    /// Writes a volume in which nothing is mounted.
    fn write(root: &Path, files: &VolumeFiles, fs_group: Option<u32>) -> io::Result<()> {
        super::write(root, files, fs_group, &BTreeSet::new())
    }

    /// Files by path, with this text.
    fn files(list: &[(&str, &str)]) -> VolumeFiles {
        let file = |data: &str| {
            let data = data.as_bytes().to_vec();
            VolumeFile { data, mode: 0o640, owner: None, group: None }
        };
        list.iter().map(|(path, data)| ((*path).to_owned(), file(data))).collect()
    }

    /// The names that containers see at the top of the volume.
    fn visible_names(root: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(root)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| !name.starts_with(".."))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn files_are_created_updated_and_removed_together() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("v");
        write(&root, &files(&[("a", "1"), ("sub/b", "2")]), NO_FS_GROUP).unwrap();
        assert_eq!(visible_names(&root), ["a", "sub"]);
        assert_eq!(fs::read_to_string(root.join("sub/b")).unwrap(), "2");
        let mode = fs::metadata(root.join("a")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
        write(&root, &files(&[("a", "3"), ("c", "4")]), NO_FS_GROUP).unwrap();
        assert_eq!(visible_names(&root), ["a", "c"]);
        assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "3");
        let names = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().file_name());
        let versions = names.filter(|name| is_version(Path::new(name)));
        assert_eq!(versions.count(), 1, "the old version is removed");
    }

    #[test]
    fn mount_points_outlast_updates() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("v");
        let mount_points = ["sub/deep/certs", "key", "file"].map(PathBuf::from).into();
        let write = |list| super::write(&root, &files(list), NO_FS_GROUP, &mount_points).unwrap();
        let inode = |path: &str| {
            std::os::unix::fs::MetadataExt::ino(&fs::symlink_metadata(root.join(path)).unwrap())
        };
        // As an earlier version has left it.
        self::write(&root, &files(&[("sub/a", "0")]), NO_FS_GROUP).unwrap();
        write(&[("sub/a", "1"), ("sub/old", ""), ("sub/deep/b/c", "1"), ("key", "")]);
        fs::create_dir(root.join("sub/deep/certs")).unwrap();
        fs::write(root.join("file"), "").unwrap();
        let before = ["sub/deep/certs", "key", "file"].map(inode);
        write(&[("sub/a", "2"), ("sub/deep/b/c", "3"), ("file", "4")]);
        assert_eq!(["sub/deep/certs", "key", "file"].map(inode), before);
        assert_eq!(fs::read_to_string(root.join("sub/a")).unwrap(), "2");
        assert_eq!(fs::read_to_string(root.join("sub/deep/b/c")).unwrap(), "3");
        assert_eq!(visible_names(&root.join("sub")), ["a", "deep"]);
        assert!(!root.join(in_current_version(&root, "sub".to_owned())).join("a").is_symlink());
    }

    #[test]
    fn unchanged_files_keep_their_version() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &files(&[("a", "1")]), NO_FS_GROUP).unwrap();
        let before = fs::read_link(dir.path().join(DATA)).unwrap();
        write(dir.path(), &files(&[("a", "1")]), NO_FS_GROUP).unwrap();
        assert_eq!(fs::read_link(dir.path().join(DATA)).unwrap(), before);
    }

    #[test]
    fn mount_points_in_a_version_are_no_change() {
        let dir = tempfile::tempdir().unwrap();
        let (root, mount_points) = (dir.path(), ["..data/sub/key".into()].into());
        let version = || {
            super::write(root, &files(&[("sub/a", "1")]), NO_FS_GROUP, &mount_points).unwrap();
            fs::read_link(root.join(DATA)).unwrap()
        };
        let before = version();

        fs::create_dir(root.join("sub/modules")).unwrap();
        fs::write(root.join("sub/key"), "").unwrap();
        assert_eq!(version(), before);

        fs::write(root.join("sub/modules/other"), "").unwrap();
        assert_ne!(version(), before);
    }

    #[test]
    fn an_open_file_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &files(&[("a", "1")]), NO_FS_GROUP).unwrap();
        let open = fs::File::open(dir.path().join("a")).unwrap();
        write(dir.path(), &files(&[("a", "2")]), NO_FS_GROUP).unwrap();
        assert_eq!(io::read_to_string(open).unwrap(), "1");
    }

    #[test]
    fn paths_outside_of_the_volume_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["../x", "/x", "a/../../x", "..data", "", "a/./../b", "a\0b"] {
            let refused = write(&dir.path().join("v"), &files(&[(path, "x")]), NO_FS_GROUP);
            assert_eq!(refused.map_err(|e| e.kind()), Err(io::ErrorKind::InvalidInput), "{path:?}");
        }
        assert!(!dir.path().join("x").exists());
    }

    #[test]
    fn files_left_by_a_crash_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        // A version with half of the files, and a link that was not renamed.
        fs::create_dir(dir.path().join("..v1")).unwrap();
        fs::write(dir.path().join("..v1/half"), "x").unwrap();
        symlink("..v9", dir.path().join(DATA_NEW)).unwrap();
        write(dir.path(), &files(&[("a", "1")]), NO_FS_GROUP).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "1");
        assert!(!dir.path().join("..v1/half").exists());
    }

    #[test]
    fn links_pipes_and_directories_of_a_container_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("v"), dir.path().join("outside"));
        let expected = files(&[("a", "1"), ("sub/b", "2"), ("sub/c", "3")]);
        write(&root, &expected, NO_FS_GROUP).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("b"), "2").unwrap();
        fs::set_permissions(outside.join("b"), fs::Permissions::from_mode(0o640)).unwrap();
        let version = || root.join(fs::read_link(root.join(DATA)).unwrap());
        // A link out of the volume, to an equal file.
        fs::remove_file(version().join("sub/b")).unwrap();
        symlink(outside.join("b"), version().join("sub/b")).unwrap();
        write(&root, &expected, NO_FS_GROUP).unwrap();
        assert!(!fs::symlink_metadata(root.join("sub/b")).unwrap().is_symlink());
        // A pipe in place of a file: reading it would block.
        let (pipe, mode) = (FileType::Fifo, Mode::from_raw_mode(0o640));
        fs::remove_file(version().join("sub/c")).unwrap();
        rustix::fs::mknodat(CWD, version().join("sub/c"), pipe, mode, 0).unwrap();
        // A directory in place of a link at the top, and one of the container's own.
        fs::remove_file(root.join("a")).unwrap();
        fs::create_dir(root.join("a")).unwrap();
        fs::write(root.join("a/own"), "").unwrap();
        fs::create_dir(root.join("own")).unwrap();
        // The names that the next update uses are taken.
        fs::create_dir(root.join(DATA_NEW)).unwrap();
        symlink(&outside, root.join("..v3")).unwrap();
        write(&root, &expected, NO_FS_GROUP).unwrap();
        for (path, file) in &expected {
            assert_eq!(fs::read(root.join(path)).unwrap(), file.data, "{path}");
        }
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1, "nothing was written there");
        // A directory in place of the link to the current version.
        fs::remove_file(root.join(DATA)).unwrap();
        fs::create_dir(root.join(DATA)).unwrap();
        write(&root, &expected, NO_FS_GROUP).unwrap();
        assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "1");
    }

    #[test]
    fn links_that_replace_files_during_an_update_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (root, victim) = (dir.path().join("v"), dir.path().join("victim"));
        fs::write(&victim, "kept").unwrap();
        fs::set_permissions(&victim, fs::Permissions::from_mode(0o600)).unwrap();
        write(&root, &files(&[("a", "0")]), NO_FS_GROUP).unwrap();
        // One thread updates the volume. The other one replaces its files by links to a file of the
        // host, as a container could.
        let writer = {
            let root = root.clone();
            std::thread::spawn(move || {
                for round in 1..200 {
                    // This may fail because of the other thread; a container would harm only
                    // itself.
                    drop(write(&root, &files(&[("a", &round.to_string())]), NO_FS_GROUP));
                }
            })
        };
        while !writer.is_finished() {
            for entry in fs::read_dir(&root).unwrap().flatten() {
                let file = entry.path().join("a");
                if entry.file_name().to_string_lossy().starts_with("..v")
                    && fs::remove_file(&file).is_ok()
                {
                    drop(symlink(&victim, &file));
                }
            }
        }
        writer.join().unwrap();
        assert_eq!(fs::read_to_string(&victim).unwrap(), "kept");
        assert_eq!(fs::metadata(&victim).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
