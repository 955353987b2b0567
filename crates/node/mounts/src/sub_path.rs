//! The `subPath` of a volume mount. It is resolved by `openat2` below the volume's root, and
//! bind-mounted by its file descriptor, so that a container cannot redirect it by replacing a
//! directory by a link.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use pontoon_tree::{Confinement, open_in, path_of};
use rustix::fs::{FileType, Mode, OFlags, chmod, fstat, mkdirat, openat};
use rustix::io::Errno;
use rustix::mount::mount_bind_recursive;

use crate::host_mounts::unmount_at;

/// A `subPath` of a volume, which is bind-mounted on `target`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubPath {
    /// The volume's root.
    pub volume: PathBuf,
    /// The path below the root.
    pub path: PathBuf,
    pub target: PathBuf,
}

impl SubPath {
    /// The path `path` in the volume at `volume`. `None` if it is absolute or has a `..`.
    pub fn new(volume: &Path, path: &str, target: &Path) -> Option<Self> {
        let path = PathBuf::from(path);
        let stays_below = |c: Component<'_>| matches!(c, Component::Normal(_) | Component::CurDir);
        path.components().all(stays_below).then(|| Self {
            volume: volume.to_owned(),
            path,
            target: target.to_owned(),
        })
    }

    /// Bind-mounts it in the calling thread's mount namespace.
    pub(crate) fn bind(&self) -> io::Result<()> {
        let source = open_below(&self.volume, &self.path)?;
        if let Some(parent) = self.target.parent() {
            fs::create_dir_all(parent)?;
        }
        // If the container is restarted, the old mount is replaced.
        unmount_at(&self.target)?;
        create_mount_point(&self.target, &source)?;
        Ok(mount_bind_recursive(path_of(&source), &self.target)?)
    }
}

/// Creates a mount point for `source`: a directory or a file.
fn create_mount_point(target: &Path, source: &OwnedFd) -> io::Result<()> {
    let is_dir = FileType::from_raw_mode(fstat(source)?.st_mode) == FileType::Directory;
    let existing = fs::symlink_metadata(target).ok().map(|meta| meta.is_dir());
    match existing {
        Some(was_dir) if was_dir == is_dir => return Ok(()),
        Some(true) => fs::remove_dir(target)?,
        Some(false) => fs::remove_file(target)?,
        None => {}
    }
    if is_dir { fs::create_dir(target) } else { fs::File::create_new(target).map(drop) }
}

/// Opens `path` below `root`. Missing directories are created with the mode of `root`, as by
/// kubelet. Fails if a link leads out of `root`.
fn open_below(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags | OFlags::DIRECTORY, Mode::empty())?;
    let mode = Mode::from_raw_mode(fstat(&root)?.st_mode);
    let (mut found, mut prefix) = (root.try_clone()?, PathBuf::new());
    for name in path.iter().filter(|name| *name != ".") {
        prefix.push(name);
        found = match open_in(&root, &prefix, flags, Confinement::Beneath) {
            Err(Errno::NOENT) => {
                match mkdirat(&found, name, mode) {
                    // Another pod was faster.
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
                let flags = flags | OFlags::NOFOLLOW | OFlags::DIRECTORY;
                let created = openat(&found, name, flags, Mode::empty())?;
                // `mkdir` obeys the umask, and ignores the setgid bit.
                chmod(path_of(&created), mode)?;
                created
            }
            opened => opened?,
        };
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
    use std::sync::mpsc::{self, TryRecvError};
    use std::thread;

    use rustix::fs::CWD;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn new_directories_get_the_mode_of_the_volume() {
        for expected in [0o777, 0o2770, 0o1777, 0o750] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("own")).unwrap();
            set_mode(&dir.path().join("own"), 0o700);
            set_mode(dir.path(), expected);
            open_below(dir.path(), Path::new("own/./a/b/")).unwrap();
            let modes = ["own", "own/a", "own/a/b"].map(|path| mode(&dir.path().join(path)));
            assert_eq!(modes, [0o700, expected, expected]);
        }
    }

    #[test]
    fn links_do_not_lead_out_of_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("real")).unwrap();
        fs::write(dir.path().join("secret"), "x").unwrap();
        symlink("/etc", volume.join("absolute")).unwrap();
        symlink("..", volume.join("up")).unwrap();
        symlink("real", volume.join("inside")).unwrap();
        for path in ["absolute", "absolute/passwd", "up/secret", "up/new", "absolute/new/x"] {
            assert!(open_below(&volume, Path::new(path)).is_err(), "{path}");
        }
        assert!(!dir.path().join("new").exists());
        assert!(open_below(&volume, Path::new("inside")).is_ok());
        assert!(open_below(&volume, Path::new("made/on/the/way")).is_ok());
        assert!(volume.join("made/on/the/way").is_dir());
    }

    #[test]
    fn links_that_replace_a_directory_during_the_resolution_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("d/x")).unwrap();
        fs::create_dir_all(dir.path().join("outside/x")).unwrap();
        symlink("../outside", volume.join("evil")).unwrap();
        let outside = fs::canonicalize(dir.path().join("outside")).unwrap();
        // A thread exchanges the directory `d` and the link `evil` until `opener` is dropped.
        let (opener, opener_state) = mpsc::channel::<()>();
        let exchanger = {
            let (a, b) = (volume.join("d"), volume.join("evil"));
            thread::spawn(move || {
                while opener_state.try_recv() == Err(TryRecvError::Empty) {
                    let flags = rustix::fs::RenameFlags::EXCHANGE;
                    rustix::fs::renameat_with(CWD, &a, CWD, &b, flags).unwrap();
                }
            })
        };
        // Until `d` has been a directory and a link often enough.
        let (mut opened_count, mut refused_count) = (0, 0);
        while opened_count < 100 || refused_count < 100 {
            let Ok(opened) = open_below(&volume, Path::new("d/x")) else {
                refused_count += 1;
                continue;
            };
            let real = fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd())).unwrap();
            assert!(!real.starts_with(&outside), "{}", real.display());
            opened_count += 1;
        }
        drop(opener);
        exchanger.join().unwrap();
    }

    #[test]
    fn absolute_paths_and_parent_directories_are_refused() {
        let new = |path| SubPath::new(Path::new("/v"), path, Path::new("/t"));
        assert!(new("a/b").is_some() && new("./a").is_some());
        assert!(new("/a").is_none() && new("../a").is_none() && new("a/../b").is_none());
    }
}
