//! Mounts tmpfs volumes and `subPath`s in a sandbox's mount namespace. The kernel removes the
//! mounts together with the namespace.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::thread;

use pontoon_container::unshare;
use pontoon_model::docker::FileOwner;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount, unmount};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use crate::dirs::PodDirs;
use crate::mount_options::split_flags;
use crate::prepared::{Medium, PreparedVolume};
use crate::spec::{MEMORY_MODE, PodVolumeSpec, Tmpfs, VolumeSource, root_mode};
use crate::sub_path::SubPath;

/// A tmpfs that is mounted on `path`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TmpfsMount {
    pub path: PathBuf,
    /// In bytes. Without a limit, the kernel's default applies: half of the memory.
    pub size_limit: Option<u64>,
    /// The mode of the root directory.
    pub mode: u32,
    /// Further options, as for `mount`. They override the others.
    pub options: Vec<String>,
    /// The owner of the root directory; `None` for root.
    pub owner: Option<FileOwner>,
    /// The `fsGroup` that owns the root directory and new files.
    pub fs_group: Option<u32>,
}

impl TmpfsMount {
    /// The tmpfs of a volume; `None` if the volume is a directory of the node.
    pub(crate) fn of(volume: &PreparedVolume, fs_group: Option<u32>) -> Option<Self> {
        let path = volume.path.clone();
        match &volume.medium {
            Medium::Directory | Medium::Claimed | Medium::Nfs(_) | Medium::Image => None,
            Medium::Tmpfs(Tmpfs { size_limit, mode, options, owner }) => {
                let (size_limit, options, owner) = (*size_limit, options.clone(), *owner);
                let mode = mode.unwrap_or_else(|| root_mode(MEMORY_MODE, fs_group));
                Some(Self { path, size_limit, mode, options, owner, fs_group })
            }
        }
    }

    fn mount(&self) -> io::Result<()> {
        let mut options = format!("nosuid,nodev,mode={:o}", self.mode);
        options.extend(self.size_limit.map(|size| format!(",size={size}")));
        options.extend(self.owner.map(|owner| format!(",uid={}", owner.uid)));
        let group = self.fs_group.or(self.owner.map(|owner| owner.gid));
        options.extend(group.map(|group| format!(",gid={group}")));
        let (flags, options) = split_flags(&format!("{options},{}", self.options.join(",")));
        let options = options.join(",");
        mount("tmpfs", &self.path, "tmpfs", flags, CString::new(&*options)?.as_c_str()).map_err(
            |error| io::Error::other(format!("mount a tmpfs with the options {options}: {error}")),
        )
    }
}

/// Mounts tmpfs volumes in the mount namespace of process `pid`.
pub(crate) async fn mount_tmpfs(pid: u32, mounts: Vec<TmpfsMount>) -> io::Result<()> {
    if mounts.is_empty() {
        return Ok(());
    }
    in_mount_namespace(pid, move || mounts.iter().try_for_each(TmpfsMount::mount)).await
}

impl PodVolumeSpec {
    /// Replaces the tmpfs volumes with empty ones, in the mount namespace of process `pid`.
    ///
    /// # Errors
    /// If the kernel refuses a mount.
    pub async fn renew_tmpfs(&self, pid: u32, dirs: &PodDirs) -> io::Result<()> {
        let mounts = Vec::from_iter(self.volumes.iter().filter_map(|volume| {
            let VolumeSource::Memory(tmpfs) = &volume.source else { return None };
            let (path, medium) = (dirs.run_volume(&volume.name), Medium::Tmpfs(tmpfs.clone()));
            TmpfsMount::of(&PreparedVolume { path, medium, read_only: false }, self.fs_group)
        }));
        if mounts.is_empty() {
            return Ok(());
        }
        let renew = |tmpfs: &TmpfsMount| match unmount(&tmpfs.path, UnmountFlags::DETACH) {
            // Nothing is mounted if an earlier attempt failed halfway.
            Ok(()) | Err(Errno::INVAL) => tmpfs.mount(),
            Err(error) => Err(error.into()),
        };
        in_mount_namespace(pid, move || mounts.iter().try_for_each(renew)).await
    }
}

/// Mounts a container's `subPath`s in the mount namespace of process `pid`.
///
/// # Errors
/// If a path leads out of its volume, or cannot be created or mounted.
pub async fn bind_sub_paths(pid: u32, sub_paths: Vec<SubPath>) -> io::Result<()> {
    if sub_paths.is_empty() {
        return Ok(());
    }
    in_mount_namespace(pid, move || sub_paths.iter().try_for_each(SubPath::bind)).await
}

/// Runs `work` in the mount namespace of `pid`, on a new thread that ends afterwards.
pub(crate) async fn in_mount_namespace<T: Send + 'static>(
    pid: u32,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    thread::Builder::new().name("sandbox-mounts".to_owned()).spawn(move || {
        // The receiver was dropped if the pod was stopped meanwhile.
        drop(done.send(enter_mount_namespace(pid).and_then(|()| work())));
    })?;
    result.await.unwrap_or_else(|_| Err(io::Error::other("the mounting thread panicked")))
}

/// Moves this thread to the mount namespace of `pid`. The thread must end after its work there.
pub(crate) fn enter_mount_namespace(pid: u32) -> io::Result<()> {
    let namespace = fs::File::open(format!("/proc/{pid}/ns/mnt"))?;
    // `setns` refuses threads that share their filesystem state with others.
    unshare(UnshareFlags::FS)?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use pontoon_test_support::is_root;
    use rustix::mount::{MountPropagationFlags, mount_change};
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;
    use std::sync::mpsc;

    #[tokio::test]
    async fn mounts_exist_only_in_the_namespace() {
        if !is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let [memory, volume] = ["memory", "volume"].map(|name| dir.path().join(name));
        fs::create_dir_all(&memory).unwrap();
        fs::create_dir_all(volume.join("part")).unwrap();
        fs::write(volume.join("part/file"), "bound").unwrap();
        let thread = NamespaceThread::new();
        let target = dir.path().join("sub/0");
        let sub_path = SubPath::new(&volume, "part", &target).unwrap();
        let tmpfs = |path: &Path, medium| {
            let volume = PreparedVolume { path: path.to_owned(), medium, read_only: false };
            TmpfsMount::of(&volume, Some(2000)).unwrap()
        };
        let owner = Some(FileOwner { uid: 1000, gid: 1 });
        let options = vec!["noexec".to_owned()];
        let medium = Medium::Tmpfs(Tmpfs { size_limit: Some(4096), mode: None, options, owner });
        let memory_mount = tmpfs(&memory, medium);
        let pid = thread.tid();
        mount_tmpfs(pid, vec![memory_mount]).await.unwrap();
        bind_sub_paths(pid, vec![sub_path.clone()]).await.unwrap();
        // Mount the `subPath` again, as for a restarted container.
        bind_sub_paths(pid, vec![sub_path]).await.unwrap();
        assert!(!target.join("file").exists(), "this thread's namespace has the mount, too");
        let (bound_file, memory) = (target.join("file"), memory.join("in-memory"));
        let checks = move || {
            assert_eq!(fs::read_to_string(bound_file)?, "bound");
            // As with an `emptyDir` on disk, new files belong to the group.
            let root = fs::metadata(memory.parent().unwrap())?;
            assert_eq!((root.uid(), root.gid(), root.mode() & 0o7777), (1000, 2000, 0o3777));
            let is_noexec = |path: &Path| {
                let flags = rustix::fs::statvfs(path).unwrap().f_flag;
                flags.contains(rustix::fs::StatVfsMountFlags::NOEXEC)
            };
            assert!(is_noexec(memory.parent().unwrap()));
            fs::write(&memory, "x")?;
            assert_eq!(fs::metadata(memory)?.gid(), 2000);
            Ok(())
        };
        in_mount_namespace(pid, checks).await.unwrap();
        assert!(
            !dir.path().join("memory/in-memory").exists(),
            "this thread's namespace has the tmpfs, too"
        );
    }

    /// A thread with its own mount namespace. The thread ends when this is dropped.
    pub(crate) struct NamespaceThread {
        tid: u32,
        stop: Option<mpsc::Sender<()>>,
        thread: Option<thread::JoinHandle<()>>,
    }

    impl NamespaceThread {
        pub(crate) fn new() -> Self {
            let (stop, stopped) = mpsc::channel::<()>();
            let (send_tid, tid) = mpsc::channel();
            let thread = thread::spawn(move || {
                unshare(UnshareFlags::NEWNS).unwrap();
                let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
                mount_change("/", private).unwrap();
                send_tid.send(rustix::thread::gettid().as_raw_nonzero().get()).unwrap();
                assert!(stopped.recv().is_err(), "nobody sends");
            });
            let tid = u32::try_from(tid.recv().unwrap()).unwrap();
            Self { tid, stop: Some(stop), thread: Some(thread) }
        }

        pub(crate) fn tid(&self) -> u32 {
            self.tid
        }
    }

    impl Drop for NamespaceThread {
        fn drop(&mut self) {
            drop(self.stop.take());
            if let Some(thread) = self.thread.take() {
                drop(thread.join());
            }
        }
    }
}
