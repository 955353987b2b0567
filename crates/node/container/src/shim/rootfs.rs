//! A container's root filesystem: an overlayfs of the image's layers, and path lookups that cannot
//! escape it.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use pontoon_files::id_map::in_user_namespace;
use pontoon_files::remove_tree;
use pontoon_tree::{Confinement, open_in, read_text};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags,
    fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount, move_mount,
    unmount,
};

use super::setup::system_error;
use crate::error::Refusal;
use crate::spec::Rootfs;

/// The longest value that `fsconfig` takes.
const MAX_VALUE: usize = 255;
/// The kernel's own limit for symlinks in a lookup.
pub(super) const MAX_LINKS: u32 = 40;
/// Makes overlayfs keep its attributes below `user.overlay.`, as the image store does in a user
/// namespace, where `trusted.overlay.` is not permitted.
const USER_XATTR: &str = "userxattr";
/// The options that make overlayfs copy all that changes into the upper directory, so that it can
/// become the layer of an image. `USER_XATTR` implies them.
const SELF_CONTAINED: [&str; 2] = ["redirect_dir", "metacopy"];
/// The file beside an upper directory that has always been mounted with those options turned off.
/// An older one may need them.
const SELF_CONTAINED_MARK: &str = "self-contained";

/// The directories of one container.
#[derive(Clone, Debug)]
pub(super) struct Dirs {
    /// Mount points; lost at a reboot.
    pub(super) run: PathBuf,
    /// The writable layer, if `kept_layer` is `None`, and the image's volumes.
    pub(super) state: PathBuf,
    /// The daemon's directory for the writable layer, which stays when the container is removed.
    pub(super) kept_layer: Option<PathBuf>,
    /// Whether the writable layer need not survive a power failure.
    pub(super) is_volatile: bool,
}

impl Dirs {
    /// The mount point of the root filesystem.
    pub(super) fn root(&self) -> PathBuf {
        self.run.join("rootfs")
    }

    /// The directory with `upper` and `work` of the overlay.
    fn layer(&self) -> &Path {
        self.kept_layer.as_deref().unwrap_or(&self.state)
    }

    pub(super) fn create(&self) -> Result<(), Refusal> {
        let [upper, work] = ["upper", "work"].map(|name| self.layer().join(name));
        // Each mount needs an empty one, and a kept layer still has the last one's.
        match remove_tree(&work) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(system_error(&format!("remove {}", work.display()), error));
            }
            _ => {}
        }
        let is_new = !upper.exists();
        for dir in [&upper, &work, &self.root()] {
            fs::create_dir_all(dir)
                .map_err(|e| system_error(&format!("create {}", dir.display()), e))?;
        }
        if is_new && self.kept_layer.is_some() {
            let mark = self.layer().join(SELF_CONTAINED_MARK);
            fs::write(&mark, "")
                .map_err(|e| system_error(&format!("create {}", mark.display()), e))?;
        }
        Ok(())
    }

    /// The options of the overlay that are turned off.
    fn disabled_options(&self) -> &'static [&'static str] {
        let is_marked =
            self.kept_layer.is_some() && self.layer().join(SELF_CONTAINED_MARK).exists();
        if is_marked && !in_user_namespace() { &SELF_CONTAINED } else { &[] }
    }

    /// Unmounts and removes everything that exists.
    pub(super) fn remove(&self) -> Result<(), Refusal> {
        // It may be missing or not mounted.
        let _not_mounted = unmount(self.root(), UnmountFlags::DETACH);
        for dir in [&self.run, &self.state] {
            match remove_tree(dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(system_error(&format!("remove {}", dir.display()), error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Mounts the layers with a writable layer on top, and opens the result.
pub(super) fn assemble(rootfs: &Rootfs, dirs: &Dirs) -> Result<Root, Refusal> {
    let count = rootfs.layers.len();
    if !(1..=Rootfs::MAX_LAYERS).contains(&count) {
        return Err(Refusal::InvalidSpec(format!(
            "{count} layers; 1 to {} are possible",
            Rootfs::MAX_LAYERS
        )));
    }
    let mut layers = Vec::with_capacity(count);
    for layer in &rootfs.layers {
        let dir = open_dir(layer)
            .map_err(|e| Refusal::Rootfs(format!("layer {}: {e}", layer.display())))?;
        layers.push(dir);
    }
    mount_overlay(&rootfs.layers, &layers, dirs)
        .map_err(|e| Refusal::Rootfs(format!("cannot mount the overlay: {e}")))?;
    Root::open(&dirs.root()).map_err(|e| Refusal::Rootfs(format!("cannot open it: {e}")))
}

fn open_dir(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

pub(super) fn fd_path(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

/// Mounts the overlay with the new mount API. Kernels before 6.7 do not know `lowerdir+`, and
/// report that only when the filesystem is created. Then the `mount` system call is used.
fn mount_overlay(paths: &[PathBuf], layers: &[OwnedFd], dirs: &Dirs) -> io::Result<()> {
    let result = mount_with_fsconfig(paths, layers, dirs);
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::INVAL | Errno::NOSYS) => mount_legacy(layers, dirs),
        _ => result,
    }
}

fn mount_with_fsconfig(paths: &[PathBuf], layers: &[OwnedFd], dirs: &Dirs) -> io::Result<()> {
    let filesystem = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&filesystem, "source", "overlay")?;
    // The first `lowerdir+` is the topmost layer.
    for (path, fd) in paths.iter().zip(layers).rev() {
        let path = path.to_str().filter(|path| path.len() <= MAX_VALUE);
        let path = path.map_or_else(|| fd_path(fd), str::to_owned);
        fsconfig_set_string(&filesystem, "lowerdir+", path)?;
    }
    let upper = open_dir(&dirs.layer().join("upper"))?;
    let work = open_dir(&dirs.layer().join("work"))?;
    fsconfig_set_string(&filesystem, "upperdir", fd_path(&upper))?;
    fsconfig_set_string(&filesystem, "workdir", fd_path(&work))?;
    if dirs.is_volatile {
        fsconfig_set_flag(&filesystem, "volatile")?;
    }
    if in_user_namespace() {
        fsconfig_set_flag(&filesystem, USER_XATTR)?;
    }
    for option in dirs.disabled_options() {
        fsconfig_set_string(&filesystem, *option, "off")?;
    }
    fsconfig_create(&filesystem)?;
    let tree = fsmount(&filesystem, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    Ok(move_mount(&tree, "", CWD, dirs.root(), MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

/// Mounts the overlay with the `mount` system call. Layers are named by descriptor, so that all of
/// them fit into the one page that mount options may take.
fn mount_legacy(layers: &[OwnedFd], dirs: &Dirs) -> io::Result<()> {
    let upper = open_dir(&dirs.layer().join("upper"))?;
    let work = open_dir(&dirs.layer().join("work"))?;
    let lower: Vec<String> = layers.iter().rev().map(fd_path).collect();
    let mut options = format!(
        "lowerdir={},upperdir={},workdir={}",
        lower.join(":"),
        fd_path(&upper),
        fd_path(&work)
    );
    if in_user_namespace() {
        options.extend([",", USER_XATTR]);
    }
    options.extend(dirs.disabled_options().iter().flat_map(|option| [",", option, "=off"]));
    let options = std::ffi::CString::new(options)?;
    Ok(mount("overlay", dirs.root(), "overlay", MountFlags::empty(), Some(options.as_c_str()))?)
}

/// Mounts the files of an image read-only on an empty directory. `layers` has the lowest one first.
///
/// # Errors
/// When a layer is missing, or the overlay cannot be mounted.
pub fn mount_image(layers: &[PathBuf], target: &Path) -> io::Result<()> {
    // Without a writable layer, an overlay needs two others: the empty directory is the lowest one.
    let mut directories = vec![open_dir(target)?];
    for layer in layers {
        directories.push(open_dir(layer)?);
    }
    let lower: Vec<String> = directories.iter().rev().map(fd_path).collect();
    let mut options = format!("lowerdir={}", lower.join(":"));
    if in_user_namespace() {
        options.extend([",", USER_XATTR]);
    }
    let options = std::ffi::CString::new(options)?;
    Ok(mount("overlay", target, "overlay", MountFlags::RDONLY, Some(options.as_c_str()))?)
}

/// An open root filesystem. Its symlinks cannot lead lookups out of it.
#[derive(Debug)]
pub(super) struct Root(OwnedFd);

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Root {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        open_dir(path).map(Self)
    }

    /// Opens a path; symlinks are resolved inside the root.
    pub(super) fn open_at(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        Ok(open_in(self, path, flags, Confinement::InRoot)?)
    }

    /// Opens the directory at this path, or creates it. Fails if a component is a symlink.
    pub(super) fn dir_nofollow(&self, path: &str) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        match open_in(self, path, flags, Confinement::NoSymlinks) {
            Err(Errno::NOENT) => self.create_dir(path),
            result => Ok(result?),
        }
    }

    /// Opens the file at a path, or creates it. For a dangling symlink its target is created,
    /// inside the root.
    pub(super) fn create_file(&self, path: &str) -> io::Result<OwnedFd> {
        self.create_file_following(path, MAX_LINKS)
    }

    fn create_file_following(&self, path: &str, links_left: u32) -> io::Result<OwnedFd> {
        match self.open_at(path, OFlags::PATH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let dir = self.create_dir_following(parent, links_left)?;
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        match rustix::fs::openat(&dir, name, flags, Mode::from_raw_mode(0o644)) {
            // Neither found nor missing: a dangling symlink.
            Err(Errno::EXIST) => {
                let links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
                self.create_file_following(&link_target(&dir, parent, name)?, links_left)
            }
            result => {
                drop(result?);
                self.open_at(path, OFlags::PATH)
            }
        }
    }

    /// Reads a text file of at most 1 MiB; empty if it is missing or not a regular file.
    pub(super) fn read_text(&self, path: &str) -> String {
        read_text(self, path)
    }

    /// The host's path of a directory, with symlinks resolved; `None` if the directory is missing.
    pub(super) fn find_dir(&self, path: &str) -> io::Result<Option<PathBuf>> {
        match self.open_at(path, OFlags::PATH | OFlags::DIRECTORY) {
            Ok(dir) => fs::read_link(fd_path(&dir)).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a directory and its parents, owned by root. For a dangling symlink its target is
    /// created, inside the root.
    pub(super) fn create_dir(&self, path: &str) -> io::Result<OwnedFd> {
        self.create_dir_following(path, MAX_LINKS)
    }

    fn create_dir_following(&self, path: &str, links_left: u32) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        let mut dir = self.open_at(".", flags)?;
        let mut prefix = String::new();
        for part in path.split('/').filter(|part| !part.is_empty() && *part != ".") {
            let parent = prefix.clone();
            prefix.push('/');
            prefix.push_str(part);
            dir = match self.open_at(&prefix, flags) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    match rustix::fs::mkdirat(&dir, part, Mode::from_raw_mode(0o755)) {
                        // Neither found nor missing: a dangling symlink.
                        Err(Errno::EXIST) => {
                            let links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
                            self.create_dir_following(
                                &link_target(&dir, &parent, part)?,
                                links_left,
                            )?
                        }
                        result => {
                            result?;
                            self.open_at(&prefix, flags)?
                        }
                    }
                }
                result => result?,
            };
        }
        Ok(dir)
    }
}

/// The target of the symlink `name` in `dir`, whose path is `parent`.
fn link_target(dir: &OwnedFd, parent: &str, name: &str) -> io::Result<String> {
    let target = rustix::fs::readlinkat(dir, name, Vec::new())?;
    let target = target.to_str().map_err(io::Error::other)?;
    Ok(if target.starts_with('/') { target.to_owned() } else { format!("{parent}/{target}") })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn temporary_dirs(parent: &Path) -> Dirs {
        let (run, state) = (parent.join("run"), parent.join("state"));
        Dirs { run, state, kept_layer: None, is_volatile: true }
    }

    #[test]
    fn symlinks_cannot_escape_the_root() {
        let outside = tempfile::tempdir().unwrap();
        let inside = outside.path().join("root");
        fs::create_dir_all(inside.join("etc")).unwrap();
        fs::write(outside.path().join("secret"), "outside").unwrap();
        symlink("../../secret", inside.join("etc/passwd")).unwrap();
        symlink(outside.path(), inside.join("var")).unwrap();
        let root = Root::open(&inside).unwrap();
        assert_eq!(root.read_text("/etc/passwd"), "");
        // The link's target is created inside.
        root.create_dir("/var/new").unwrap();
        assert!(!outside.path().join("new").exists());
        assert!(inside.join(outside.path().strip_prefix("/").unwrap()).join("new").is_dir());
        root.create_dir("/a/b/../c").unwrap();
        assert!(inside.join("a/b").is_dir() && inside.join("a/c").is_dir());
    }

    #[test]
    fn the_maximum_number_of_layers_can_be_mounted_with_both_apis() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let layer = |number: usize| {
            let layer = dir.path().join(number.to_string());
            fs::create_dir(&layer).unwrap();
            // Each layer has a file of its own, and another `top`.
            fs::write(layer.join("top"), number.to_string()).unwrap();
            fs::write(layer.join(format!("own-{number}")), "").unwrap();
            layer
        };
        let paths: Vec<PathBuf> = (1..=Rootfs::MAX_LAYERS).map(layer).collect();
        let layers: Vec<OwnedFd> = paths.iter().map(|path| open_dir(path).unwrap()).collect();
        for use_legacy_api in [false, true] {
            let dirs = temporary_dirs(dir.path());
            dirs.create().unwrap();
            let mounted = match use_legacy_api {
                true => mount_legacy(&layers, &dirs),
                false => mount_overlay(&paths, &layers, &dirs),
            };
            let top = fs::read_to_string(dirs.root().join("top"));
            let files = fs::read_dir(dirs.root()).unwrap().count();
            dirs.remove().unwrap();
            mounted.unwrap();
            assert_eq!(top.unwrap(), Rootfs::MAX_LAYERS.to_string());
            assert_eq!(files, Rootfs::MAX_LAYERS + 1);
        }
    }

    #[test]
    fn an_image_without_a_container_cannot_be_changed() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let [lower, top, target] = ["lower", "top", "target"].map(|name| dir.path().join(name));
        for path in [&lower, &top, &target] {
            fs::create_dir(path).unwrap();
            fs::write(path.join("file"), path.to_str().unwrap()).unwrap();
        }
        fs::remove_file(target.join("file")).unwrap();
        for layers in [vec![lower.clone()], vec![lower, top]] {
            let mounted = mount_image(&layers, &target);
            let text = fs::read_to_string(target.join("file"));
            let written = fs::write(target.join("new"), "");
            unmount(&target, UnmountFlags::DETACH).ok();
            mounted.unwrap();
            assert_eq!(text.unwrap(), layers.last().unwrap().to_str().unwrap());
            assert_eq!(written.unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
        }
    }

    #[test]
    fn a_kept_layer_can_be_mounted_again() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        fs::create_dir(&image).unwrap();
        let kept_layer = Some(dir.path().join("layer"));
        let mut dirs = Dirs { kept_layer, ..temporary_dirs(dir.path()) };
        for run in 0..3 {
            dirs.is_volatile = run > 0;
            dirs.create().unwrap();
            let rootfs = Rootfs { layers: vec![image.clone()] };
            let mounted = assemble(&rootfs, &dirs).map(drop);
            let files = fs::read_dir(dirs.root()).map(Iterator::count);
            let written = fs::write(dirs.root().join(run.to_string()), "");
            dirs.remove().unwrap();
            mounted.unwrap();
            written.unwrap();
            assert_eq!(files.unwrap(), run);
        }
    }

    #[test]
    fn opaque_directories_hide_lower_layers_in_a_user_namespace() {
        const NAME: &str =
            "shim::rootfs::tests::opaque_directories_hide_lower_layers_in_a_user_namespace";
        // Runs this test again in a child process, which is root of a new user namespace.
        if !pontoon_test_support::in_user_namespace(NAME) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let paths = ["lower", "top"].map(|name| {
            let layer = dir.path().join(name);
            fs::create_dir_all(layer.join("d")).unwrap();
            fs::write(layer.join("d").join(name), "").unwrap();
            layer
        });
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(paths[1].join("d"), "user.overlay.opaque", b"y", flags).unwrap();
        let layers = paths.each_ref().map(|path| open_dir(path).unwrap());
        for use_legacy_api in [false, true] {
            let dirs = temporary_dirs(dir.path());
            dirs.create().unwrap();
            match use_legacy_api {
                true => mount_legacy(&layers, &dirs).unwrap(),
                false => mount_overlay(&paths, &layers, &dirs).unwrap(),
            }
            let names = fs::read_dir(dirs.root().join("d")).unwrap();
            let names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
            dirs.remove().unwrap();
            assert_eq!(names, ["top"]);
        }
    }

    #[test]
    fn targets_of_dangling_symlinks_are_created() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root::open(dir.path()).unwrap();
        fs::create_dir_all(dir.path().join("etc")).unwrap();
        symlink("../run/resolve/stub.conf", dir.path().join("etc/resolv.conf")).unwrap();
        symlink("/run/lock", dir.path().join("lock")).unwrap();
        symlink("/loop", dir.path().join("loop")).unwrap();
        root.create_file("/etc/resolv.conf").unwrap();
        assert!(dir.path().join("run/resolve/stub.conf").is_file());
        root.create_dir("/lock/own").unwrap();
        assert!(dir.path().join("run/lock/own").is_dir());
        assert!(root.create_file("/loop").is_err() && root.create_dir("/loop").is_err());
    }

    #[test]
    fn concurrent_renames_do_not_fail_lookups() {
        let (dir, busy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let names = ["a", "b"].map(|name| busy.path().join(name));
        fs::write(&names[0], "").unwrap();
        let root = Root::open(dir.path()).unwrap();
        root.create_dir("/a").unwrap();
        let done = std::sync::atomic::AtomicBool::new(false);
        let error = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    fs::rename(&names[0], &names[1]).unwrap();
                    fs::rename(&names[1], &names[0]).unwrap();
                }
            });
            let path = "/a/..".repeat(20);
            let error = (0..5000).find_map(|_| root.open_at(&path, OFlags::PATH).err());
            done.store(true, std::sync::atomic::Ordering::Relaxed);
            error
        });
        assert!(error.is_none(), "{error:?}");
    }

    #[test]
    fn read_text_opens_only_regular_files() {
        use rustix::fs::inotify;
        let dir = tempfile::tempdir().unwrap();
        let root = Root::open(dir.path()).unwrap();
        let (file, fifo) = (dir.path().join("file"), dir.path().join("fifo"));
        fs::write(&file, "text").unwrap();
        rustix::fs::mknodat(CWD, &fifo, rustix::fs::FileType::Fifo, Mode::RWXU, 0).unwrap();
        // Reports when a file is opened; without an event a read fails with EAGAIN.
        let watch = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
        for path in [&file, &fifo] {
            inotify::add_watch(&watch, path, inotify::WatchFlags::OPEN).unwrap();
        }
        let mut events = [0; 256];
        assert_eq!(root.read_text("fifo"), "");
        assert_eq!(rustix::io::read(&watch, &mut events), Err(Errno::AGAIN));
        assert_eq!(root.read_text("file"), "text");
        assert!(rustix::io::read(&watch, &mut events).is_ok());
    }

    #[test]
    fn read_text_is_empty_for_other_file_types() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root::open(dir.path()).unwrap();
        fs::write(dir.path().join("good"), "text").unwrap();
        rustix::fs::mknodat(
            CWD,
            dir.path().join("fifo"),
            rustix::fs::FileType::Fifo,
            Mode::RWXU,
            0,
        )
        .unwrap();
        assert_eq!(root.read_text("good"), "text");
        assert_eq!(root.read_text("/fifo"), "");
        assert_eq!(root.read_text("absent"), "");
        assert_eq!(root.read_text("."), "");
    }
}
