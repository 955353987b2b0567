//! Creates the mounts of a container's specification, so that none hides another: each one after
//! those on the way to its target, whatever their order in the specification.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{FileType, OFlags, fstat, readlinkat};
use rustix::mount::MountAttrFlags;

use super::filesystem::{create_detached, is_proc, mount_error};
use super::rootfs::{MAX_LINKS, Root};
use crate::kernel::{self, MountChange};
use crate::spec::{Mount, MountKind};

/// Files in `/proc` that may be mounted over: lxcfs does so to show a container its own limits.
const REPLACEABLE: [&str; 10] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/meminfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/slabinfo",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/sys/crypto/fips_enabled",
];
/// The link to the current files of a volume that is updated atomically.
const CURRENT_FILES: &str = "..data";

/// Where a path leads in a root filesystem.
#[derive(Debug)]
struct Route {
    /// Without symlinks. It need not exist.
    end: PathBuf,
    /// The directories and symlinks before the end.
    passed: Vec<PathBuf>,
}

impl Route {
    fn of(root: &Root, path: &str) -> Self {
        let mut route = Self { end: PathBuf::from("/"), passed: Vec::new() };
        let mut links_left = MAX_LINKS;
        route.follow(root, Path::new(path), &mut links_left);
        route.passed.retain(|passed| *passed != route.end);
        route
    }

    fn follow(&mut self, root: &Root, path: &Path, links_left: &mut u32) {
        for component in path.components() {
            match component {
                Component::RootDir => self.end = PathBuf::from("/"),
                Component::ParentDir => _ = self.end.pop(),
                Component::Normal(name) => {
                    self.end.push(name);
                    self.passed.push(self.end.clone());
                    // The mount on a loop of symlinks fails.
                    if *links_left > 0
                        && let Some((_, target)) = open_link(root, &self.end.to_string_lossy())
                    {
                        *links_left -= 1;
                        self.end.pop();
                        self.follow(root, &target, links_left);
                    }
                }
                Component::CurDir | Component::Prefix(_) => {}
            }
        }
    }
}

/// The symlink at a path, and its target; `None` if nothing or something else is there.
fn open_link(root: &Root, path: &str) -> Option<(OwnedFd, PathBuf)> {
    let link = root.open_at(path, OFlags::PATH | OFlags::NOFOLLOW).ok()?;
    let target = readlinkat(&link, "", Vec::new()).ok()?;
    Some((link, PathBuf::from(target.to_str().ok()?)))
}

/// The paths to which the targets of these mounts lead in a root filesystem, without symlinks.
///
/// # Errors
/// If `rootfs` cannot be opened.
pub fn resolve_targets(rootfs: &Path, targets: &[&str]) -> io::Result<Vec<PathBuf>> {
    let root = Root::open(rootfs)?;
    Ok(targets.iter().map(|target| Route::of(&root, target).end).collect())
}

/// Creates these mounts. `propagating` has the clones of the sources that propagate, by target.
pub(super) fn mount_all(
    root: &Root,
    mounts: &[Mount],
    mut propagating: BTreeMap<&str, OwnedFd>,
) -> io::Result<()> {
    let mut pending: Vec<(&Mount, Route)> =
        mounts.iter().map(|mount| (mount, Route::of(root, &mount.target))).collect();
    pending.sort_by_key(|(_, route)| route.end.components().count());
    let mut mounted: Vec<(&Mount, PathBuf)> = Vec::new();
    while !pending.is_empty() {
        let waits = |route: &Route| pending.iter().any(|(_, it)| route.passed.contains(&it.end));
        // Symlinks can make all wait for each other.
        let next = pending.iter().position(|(_, route)| !waits(route)).unwrap_or(0);
        let (mount, Route { end, .. }) = pending.remove(next);
        let above = mounted.iter().rev().find(|(_, place)| end.starts_with(place));
        let above = above.and_then(|(above, place)| Some((*above, end.strip_prefix(place).ok()?)));
        let source = propagating.remove(mount.target.as_str());
        mount_one(root, mount, source, above).map_err(|e| mount_error(&mount.target, &e))?;
        // The mount has other symlinks than the directory that it covers.
        for (below, route) in pending.iter_mut().filter(|(_, route)| route.passed.contains(&end)) {
            *route = Route::of(root, &below.target);
        }
        mounted.push((mount, end));
    }
    Ok(())
}

/// Creates one mount. `source` is the clone of a source that propagates. `above` is the mount that
/// has the mount point, with its path in there.
fn mount_one(
    root: &Root,
    mount: &Mount,
    source: Option<OwnedFd>,
    above: Option<(&Mount, &Path)>,
) -> io::Result<()> {
    let (tree, is_dir) = detached(&mount.kind, source)?;
    if mount.read_only {
        kernel::change_mount(&tree, MountChange::read_only().recursive())?;
    }
    let target = match (mount_point(root, &mount.target, is_dir), above) {
        // Only the container sees that mount read-only.
        // The symlinks of an image must not choose the name of a new file, which may be the host's.
        (Err(error), Some((Mount { kind: MountKind::Bind { source }, .. }, path)))
            if error.kind() == io::ErrorKind::ReadOnlyFilesystem
                && Path::new(&mount.target).ends_with(path) =>
        {
            mount_point(&Root::open(source)?, &path.to_string_lossy(), is_dir)?;
            mount_point(root, &mount.target, is_dir)?
        }
        (target, _) => target?,
    };
    if !is_dir && is_directory(&target)? {
        return Err(io::Error::other("the source is a file, but the container has a directory"));
    }
    // Anything else mounted on /proc could undo the masked and read-only paths.
    let is_replaceable = REPLACEABLE.iter().any(|path| Path::new(path) == Path::new(&mount.target));
    if is_proc(&target)? && !is_proc(&tree)? && !is_replaceable {
        return Err(io::Error::other("only procfs can be mounted on procfs"));
    }
    kernel::attach_mount(&tree, &target)
}

/// The detached mount, and whether its root is a directory. This blocks on a network disk whose
/// server is down, so the shim itself must not do it.
fn detached(kind: &MountKind, source: Option<OwnedFd>) -> io::Result<(OwnedFd, bool)> {
    match kind {
        MountKind::Bind { source: path } => source
            .map_or_else(|| kernel::clone_mount_tree(path), Ok)
            .and_then(|tree| is_directory(&tree).map(|is_dir| (tree, is_dir)))
            .map_err(|e| io::Error::other(format!("{}: {e}", path.display()))),
        MountKind::Tmpfs { size_bytes, mode } => {
            let mode = format!("{mode:o}");
            let size = size_bytes.map(|bytes| bytes.to_string());
            let options = [("mode", Some(&mode)), ("size", size.as_ref())];
            let options: Vec<_> =
                options.into_iter().filter_map(|(name, value)| Some((name, &**value?))).collect();
            let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
            Ok((create_detached("tmpfs", &options, attributes)?, true))
        }
    }
}

fn is_directory(file: &OwnedFd) -> io::Result<bool> {
    Ok(FileType::from_raw_mode(fstat(file)?.st_mode).is_dir())
}

/// Opens a mount point, or creates it.
fn mount_point(root: &Root, path: &str, is_dir: bool) -> io::Result<OwnedFd> {
    if is_dir {
        return root.create_dir(path);
    }
    match open_link(root, path) {
        // An update of the volume replaces the link's target, and would end a mount there.
        Some((link, target)) if target.iter().any(|name| name == CURRENT_FILES) => Ok(link),
        _ => root.create_file(path),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::{AsRawFd, BorrowedFd};
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::shim::StoppedContainer;
    use crate::spec::Rootfs;

    /// An image in which `/var/run` and `/deep/er/link` lead to `/run`, `/app/old` to `/old`, and
    /// `/hosts` to a file there.
    fn image(dir: &Path) -> PathBuf {
        let image = dir.join("image");
        for path in ["var", "run", "deep/er", "app"] {
            fs::create_dir_all(image.join(path)).unwrap();
        }
        symlink("../run", image.join("var/run")).unwrap();
        symlink("/var/run", image.join("deep/er/link")).unwrap();
        symlink("/old", image.join("app/old")).unwrap();
        symlink("/old/nologin", image.join("hosts")).unwrap();
        symlink("loop", image.join("loop")).unwrap();
        image
    }

    fn bind(source: &Path, target: &str, read_only: bool) -> Mount {
        let kind = MountKind::Bind { source: source.to_owned() };
        Mount { target: target.to_owned(), kind, read_only }
    }

    fn container(dir: &Path, mounts: Vec<Mount>) -> StoppedContainer {
        let rootfs = Rootfs { layers: vec![image(dir)] };
        StoppedContainer { rootfs, mounts, mount_dir: dir.join("mounts"), ..Default::default() }
    }

    fn open(root: BorrowedFd<'_>) -> Root {
        Root::open(Path::new(&format!("/proc/self/fd/{}", root.as_raw_fd()))).unwrap()
    }

    #[test]
    fn targets_are_resolved_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let targets = ["/deep/er/link/x/", "//var/./run", "/var/run/../../../new", "/loop"];
        let found = resolve_targets(&image(dir.path()), &targets).unwrap();
        assert_eq!(found, ["/run/x", "/run", "/new", "/loop"].map(PathBuf::from));
    }

    #[test]
    fn no_mount_hides_another_in_any_order() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let targets =
            ["/run/a/b", "/deep/er/link", "/var/run/a/", "/app/old", "/app", "/app/old/x/y"];
        for (turns, read_only) in (0..targets.len()).zip([true, false].into_iter().cycle()) {
            let dir = tempfile::tempdir().unwrap();
            let volume = |(number, target): (usize, &&str)| {
                let source = dir.path().join(number.to_string());
                fs::create_dir(&source).unwrap();
                fs::write(source.join("name"), target).unwrap();
                bind(&source, target, read_only)
            };
            let mut mounts: Vec<Mount> = targets.iter().enumerate().map(volume).collect();
            mounts.rotate_left(turns);
            let names = container(dir.path(), mounts).with_root(|root| {
                let root = open(root);
                assert_eq!(root.create_dir("/app/new").is_err(), read_only);
                targets.map(|target| root.read_text(&format!("{target}/name")))
            });
            assert_eq!(names.unwrap(), targets);
        }
    }

    #[test]
    fn an_image_cannot_have_files_created_in_a_read_only_bind() {
        if !pontoon_test_support::is_root() {
            return;
        }
        for (target, is_created) in [("/old/nologin", true), ("/hosts", false)] {
            let dir = tempfile::tempdir().unwrap();
            let (host, file) = (dir.path().join("host"), dir.path().join("file"));
            fs::create_dir(&host).unwrap();
            fs::write(&file, "").unwrap();
            let mounts = vec![bind(&host, "/old", true), bind(&file, target, false)];
            let mounted = container(dir.path(), mounts).with_root(|_| ());
            assert_eq!((mounted.is_ok(), host.join("nologin").exists()), (is_created, is_created));
        }
    }

    #[test]
    fn files_below_a_read_only_volume_outlast_its_update() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (volume, file) = (dir.path().join("volume"), dir.path().join("file"));
        fs::create_dir_all(volume.join("..v1")).unwrap();
        fs::write(volume.join("..v1/key"), "of the volume").unwrap();
        symlink("..v1", volume.join("..data")).unwrap();
        symlink("..data/key", volume.join("key")).unwrap();
        fs::write(&file, "mounted").unwrap();
        let files = ["/app/key", "/app/new/file"];
        let mut mounts = files.map(|target| bind(&file, target, true)).to_vec();
        mounts.push(bind(&volume, "/app", true));
        let texts = container(dir.path(), mounts).with_root(|root| {
            fs::remove_file(volume.join("..data")).unwrap();
            files.map(|path| open(root).read_text(path))
        });
        assert_eq!(texts.unwrap(), ["mounted"; 2]);
    }
}
