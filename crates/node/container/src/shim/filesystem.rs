//! A container's mounts. Its first process creates them in its own mount namespace and then pivots
//! into the new root.
//!
//! All mounts are created detached and attached by descriptor, so that a symlink in an image cannot
//! redirect them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Gid, Mode, OFlags, Uid, chownat, makedev, mknodat, symlinkat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountPropagationFlags, UnmountFlags,
    fsconfig_create, fsconfig_set_string, fsmount, fsopen, mount_change, unmount,
};
use rustix::process::{chdir, fchdir, pivot_root};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::cgroupfs::CgroupView;
use super::device::{self, Device};
use super::mounts::mount_all;
use super::rootfs::Root;
use super::{cgroupfs, masks};
use crate::cgroup::Cgroup;
use crate::error::Refusal;
use crate::kernel::{self, MountChange};
use crate::spec::{Mount, MountKind, MountPropagation, MountRestrictions};

/// The flags of mounts that have neither programs nor devices.
pub(super) const NO_SUID_EXEC_DEV: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_NOSUID
    .union(MountAttrFlags::MOUNT_ATTR_NOEXEC)
    .union(MountAttrFlags::MOUNT_ATTR_NODEV);
/// The default character devices: name, major and minor number.
const DEVICES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];
/// The default symlinks in `/dev` and their targets.
const DEV_SYMLINKS: [(&str, &str); 6] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("core", "/proc/kcore"),
    ("ptmx", "pts/ptmx"),
];

/// Where a container's `/proc` comes from.
#[derive(Debug)]
pub(super) enum ProcMount {
    /// Mounts a new procfs of the calling process's pid namespace.
    New,
    /// A clone of this mount, which is that of the sandbox's shared pid namespace.
    Shared(PathBuf),
    /// This detached mount, which is that of another container.
    Joined(OwnedFd),
}

/// A container's filesystem: the mounted root filesystem, and the mounts inside.
#[derive(Debug)]
pub(super) struct Filesystem<'a> {
    pub(super) root: PathBuf,
    /// The image's volumes.
    pub(super) volumes: &'a [Mount],
    pub(super) mounts: &'a [Mount],
    pub(super) cwd: &'a str,
    /// The propagation of the mounts, by target.
    pub(super) propagation: &'a BTreeMap<String, MountPropagation>,
    pub(super) restrictions: &'a BTreeMap<String, MountRestrictions>,
    /// The host's mount namespace.
    pub(super) host_mounts: &'a File,
    pub(super) proc: ProcMount,
    /// The sandbox's `/dev/shm`, for a container without its own.
    pub(super) shm: PathBuf,
    /// The size of the container's own `/dev/shm`; `None` if it uses the sandbox's.
    pub(super) shm_bytes: Option<u64>,
    pub(super) group: &'a Cgroup,
    pub(super) cgroup_view: CgroupView,
    /// The host's devices that the specification names.
    pub(super) devices: &'a [Device],
    pub(super) privileged: bool,
    /// Whether paths in `/proc` and `/sys` are masked.
    pub(super) is_masked: bool,
    /// Whether the first process has a terminal.
    pub(super) has_console: bool,
    pub(super) read_only_root: bool,
}

/// The daemon may have shared a mount of the sandbox, whose plain clone would also send mounts.
fn clone_downstream(source: &Path) -> io::Result<OwnedFd> {
    let tree = kernel::clone_mount_tree(source)?;
    kernel::change_mount(&tree, MountChange::downstream().recursive())?;
    Ok(tree)
}

/// Rejects invalid mounts before a process is forked.
pub(super) fn check(mounts: &[Mount]) -> Result<(), Refusal> {
    for Mount { target, kind, .. } in mounts {
        if !target.starts_with('/') || target.split('/').any(|part| part == "..") {
            let text = format!("mount target {target:?} is not an absolute path");
            return Err(Refusal::InvalidSpec(text));
        }
        if let MountKind::Bind { source } = kind
            && !source.is_absolute()
        {
            let text = format!("mount source {} is not an absolute path", source.display());
            return Err(Refusal::InvalidSpec(text));
        }
    }
    Ok(())
}

impl Filesystem<'_> {
    /// Pivots the calling process into this root filesystem. It must be in its own mount namespace.
    /// `once_mounted` is called while the root is writable, and the host's files are visible.
    pub(super) fn enter(&self, once_mounted: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        // Device nodes get exactly their mode.
        rustix::process::umask(Mode::empty());
        let propagating = self.clone_propagating()?;
        // Mounts and unmounts from here on must not propagate to the host.
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        let root = Root::open(&self.root)?;
        self.mount_defaults(&root)?;
        // First, so that a mount above one of them covers it.
        mount_all(&root, self.volumes, BTreeMap::new())?;
        mount_all(&root, self.mounts, propagating)?;
        for (target, restrictions) in self.restrictions {
            let change = MountChange::restricted(*restrictions).recursive();
            root.open_at(target, OFlags::PATH)
                .and_then(|mount| kernel::change_mount(&mount, change))
                .map_err(|e| mount_error(target, &e))?;
        }
        once_mounted()?;
        // The working directory may be in a mount. If it cannot be made, the start says so.
        drop(root.create_dir(self.cwd));
        if self.is_masked {
            masks::apply(&root)?;
        }
        if self.read_only_root {
            kernel::change_mount(&root, MountChange::read_only())?;
        }
        fchdir(&root)?;
        // `pivot_root(".", ".")` stacks the old root on top of the new one, where it is unmounted.
        pivot_root(".", ".")?;
        unmount(".", UnmountFlags::DETACH)?;
        Ok(chdir("/")?)
    }

    /// Clones the sources of the bind mounts that propagate, by target, while the mounts are still
    /// connected with those of the host. What is mounted in the container appears on the host only
    /// if the source is cloned there: the sandbox's own mounts get events and send none.
    fn clone_propagating(&self) -> io::Result<BTreeMap<&str, OwnedFd>> {
        let mut sources = BTreeMap::new();
        for mount in self.mounts {
            let (Some(propagation), MountKind::Bind { source }) =
                (self.propagation.get(&mount.target), &mount.kind)
            else {
                continue;
            };
            let tree = match propagation {
                MountPropagation::HostToContainer => clone_downstream(source),
                MountPropagation::Bidirectional => self.clone_on_host(source),
            };
            sources.insert(&*mount.target, tree.map_err(|e| mount_error(&mount.target, &e))?);
        }
        Ok(sources)
    }

    fn clone_on_host(&self, source: &Path) -> io::Result<OwnedFd> {
        let own_mounts = File::open("/proc/self/ns/mnt")?;
        let mounts = Some(LinkNameSpaceType::Mount);
        move_into_link_name_space(self.host_mounts.as_fd(), mounts)?;
        let tree = kernel::clone_mount_tree(source);
        move_into_link_name_space(own_mounts.as_fd(), mounts)?;
        tree
    }

    /// The default mounts: `/proc`, `/dev`, `/sys` and the container's cgroup.
    fn mount_defaults(&self, root: &Root) -> io::Result<()> {
        let mount_at = |path: &str, tree: io::Result<OwnedFd>| {
            let result =
                tree.and_then(|tree| kernel::attach_mount(&tree, root.dir_nofollow(path)?));
            result.map_err(|e| mount_error(path, &e))
        };
        let proc = match &self.proc {
            ProcMount::New => create_detached("proc", &[], NO_SUID_EXEC_DEV),
            ProcMount::Shared(path) => kernel::clone_mount(path),
            ProcMount::Joined(mount) => mount.try_clone(),
        };
        mount_at("/proc", proc)?;
        let dev = [("mode", "755"), ("size", "65536k")];
        let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_STRICTATIME;
        mount_at("/dev", create_detached("tmpfs", &dev, attributes))?;
        self.create_devices(root)?;
        let pts = [("ptmxmode", "0666"), ("mode", "0620"), ("gid", "5")];
        let no_suid_exec = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
        mount_at("/dev/pts", create_detached("devpts", &pts, no_suid_exec))?;
        mount_at("/dev/mqueue", create_detached("mqueue", &[], NO_SUID_EXEC_DEV))?;
        if !self.mounts.iter().any(|mount| mount.target == "/dev/shm") {
            mount_at("/dev/shm", self.shared_memory())?;
        }
        let mut sys_attributes = NO_SUID_EXEC_DEV;
        sys_attributes.set(MountAttrFlags::MOUNT_ATTR_RDONLY, !self.privileged);
        mount_at("/sys", create_detached("sysfs", &[], sys_attributes))?;
        for (tree, path) in cgroupfs::mounts(self.group, self.cgroup_view, self.privileged)? {
            mount_at(&path, Ok(tree))?;
        }
        Ok(())
    }

    fn shared_memory(&self) -> io::Result<OwnedFd> {
        let Some(bytes) = self.shm_bytes else { return kernel::clone_mount_tree(&self.shm) };
        let options = [("mode", "1777"), ("size", &*bytes.to_string())];
        create_detached("tmpfs", &options, NO_SUID_EXEC_DEV)
    }

    /// Creates the default devices and symlinks, those of the specification, and for a privileged
    /// container all devices of the host.
    fn create_devices(&self, root: &Root) -> io::Result<()> {
        let dev = root.dir_nofollow("/dev")?;
        for (name, target) in DEV_SYMLINKS {
            symlinkat(target, &dev, name)?;
        }
        for (name, major, minor) in DEVICES {
            let mode = Mode::from_raw_mode(0o666);
            match mknodat(&dev, name, FileType::CharacterDevice, mode, makedev(major, minor)) {
                // In a user namespace `mknod` is not permitted.
                Err(Errno::PERM) => {
                    let path = format!("/dev/{name}");
                    bind_host_device(root, Path::new(&path), &path)?;
                }
                result => result?,
            }
        }
        let of_host = if self.privileged { device::host_devices() } else { Vec::new() };
        for device in self.devices.iter().chain(&of_host) {
            create_device(root, device).map_err(|e| mount_error(&device.path, &e))?;
        }
        if self.has_console && !self.mounts.iter().any(|mount| mount.target == "/dev/console") {
            // The first terminal of a new devpts. It is opened when nothing can be mounted any
            // more.
            match symlinkat("pts/0", &dev, "console") {
                // One of the devices has this name.
                Err(Errno::EXIST) => {}
                result => result?,
            }
        }
        Ok(())
    }
}

/// Bind-mounts a device node of the host.
fn bind_host_device(root: &Root, host_path: &Path, path: &str) -> io::Result<()> {
    kernel::attach_mount(kernel::clone_mount_tree(host_path)?, root.create_file(path)?)
}

/// Creates one of the host's device nodes, unless that name exists.
fn create_device(root: &Root, device: &Device) -> io::Result<()> {
    let (parent, name) = device.path.rsplit_once('/').ok_or(Errno::INVAL)?;
    let dir = root.create_dir(parent)?;
    match mknodat(&dir, name, device.kind, Mode::from_raw_mode(device.mode), device.number) {
        Err(Errno::EXIST) => return Ok(()),
        Err(Errno::PERM) => return bind_host_device(root, &device.host_path, &device.path),
        result => result?,
    }
    let (uid, gid) = (Uid::from_raw(device.uid), Gid::from_raw(device.gid));
    Ok(chownat(&dir, name, Some(uid), Some(gid), rustix::fs::AtFlags::SYMLINK_NOFOLLOW)?)
}

pub(super) fn is_proc(file: &OwnedFd) -> io::Result<bool> {
    Ok(rustix::fs::fstatfs(file)?.f_type == rustix::fs::PROC_SUPER_MAGIC)
}

/// Creates a filesystem as a detached mount.
pub(super) fn create_detached(
    kind: &str,
    options: &[(&str, &str)],
    attributes: MountAttrFlags,
) -> io::Result<OwnedFd> {
    let filesystem = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (name, value) in options {
        fsconfig_set_string(&filesystem, *name, *value)?;
    }
    fsconfig_create(&filesystem)?;
    Ok(fsmount(&filesystem, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

pub(super) fn mount_error(path: &str, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot mount {path}: {error}"))
}
