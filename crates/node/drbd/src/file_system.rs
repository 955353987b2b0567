//! The ext4 on a copy's device. Whatever touches it waits while the device is frozen, so programs
//! do that, and not the daemon's threads: those would keep the daemon from ending.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use pontoon_model::replicated::DATA_DIRECTORY;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::process::{Pid, Signal, kill_process};
use tracing::warn;

use crate::blocking;
use crate::device::Drbd;
use crate::files::{CopyFiles, make_synchronous};
use crate::program::{self, run_unhurried};

/// The image is empty, so nothing has to be zeroed or discarded. The other server's kernel may be
/// older than this one's tools, so the features are named.
const FORMAT: [&str; 5] = [
    "-Ftext4",
    "-b4096",
    "-m0",
    "-Enodiscard,lazy_itable_init=1,lazy_journal_init=1",
    "-Onone,has_journal,extent,huge_file,flex_bg,metadata_csum,64bit,dir_nlink,extra_isize,\
     sparse_super,large_file,filetype,resize_inode,dir_index,ext_attr",
];

pub(crate) async fn format(drbd: &Drbd, staging: PathBuf) -> io::Result<()> {
    // Every user may write to a new volume, as to an `emptyDir`.
    let data = staging.join(DATA_DIRECTORY);
    fs::create_dir_all(&data)?;
    fs::set_permissions(&data, fs::Permissions::from_mode(0o777))?;

    let [kind, block, reserve, extended, features] = FORMAT;
    let (device, root) = (drbd.path(), staging.as_path());
    let formatted = run_unhurried(
        "mke2fs",
        &[&kind, &block, &reserve, &extended, &features, &"-qd", &root, &device],
    )
    .await;
    fs::remove_dir(data).and_then(|()| fs::remove_dir(&staging))?;
    formatted.map(drop)
}

pub(crate) fn is_mounted(drbd: &Drbd, mount_point: &Path) -> bool {
    let (major, minor) = drbd.number();
    fs::metadata(mount_point).is_ok_and(|found| found.dev() == rustix::fs::makedev(major, minor))
}

pub(crate) async fn mount(drbd: Drbd, files: CopyFiles) -> io::Result<()> {
    let mount_point = files.mount_point();
    fs::create_dir_all(&mount_point)?;

    // Only this makes it safe to go without barriers.
    blocking(move || make_synchronous(&files.image())).await?;
    let options = "-oerrors=remount-ro,noinit_itable,nobarrier";
    let mounted = run_unhurried("mount", &[&"-text4", &options, &drbd.path(), &mount_point]).await;
    mounted.map(drop).map_err(|error| {
        io::Error::other(format!("{error}; `e2fsck {}` may repair it", drbd.path().display()))
    })
}

/// With `is_lazy`, the device stays open until the last file is closed.
pub(crate) async fn unmount(drbd: Drbd, mount_point: PathBuf, is_lazy: bool) -> io::Result<()> {
    if is_mounted(&drbd, &mount_point) {
        let mode = if is_lazy { "-cl" } else { "-c" };
        run_unhurried("umount", &[&mode, &mount_point]).await?;
    }

    // That also unmounts it in the namespaces to which the unmount does not propagate.
    match blocking(move || fs::remove_dir(mount_point)).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Lets the mounted file system span the device. `resize2fs` flushes the device, which a freeze
/// could catch, so the kernel is first told to drop flushes. Even that waits for a frozen device.
pub(crate) async fn grow(drbd: Drbd) -> io::Result<()> {
    let script = r#"echo 'write through' > "$0" && exec "$1" "$2""#;
    let (cache, resize2fs) = (drbd.sysfs().join("queue/write_cache"), program::path("resize2fs")?);
    run_unhurried("sh", &[&"-c", &script, &cache, &resize2fs, &drbd.path()]).await.map(drop)
}

/// Runs a command of `drbdsetup` that waits for all requests in flight. If one of those froze, the
/// command would keep the lock that a thaw needs, so the file system is held still. A shell does
/// that, and so lets it go on even if the daemon ends.
pub(crate) async fn while_idle(
    drbd: Drbd,
    mount_point: PathBuf,
    [command, option]: [&str; 2],
) -> io::Result<()> {
    let script = r#""$0" --freeze "$1" || exit; "$2" "$3" "$4" "$5"; code=$?; "$0" --unfreeze "$1"; exit $code"#;
    let (fsfreeze, drbdsetup) = (program::path("fsfreeze")?, program::path("drbdsetup")?);
    run_unhurried(
        "sh",
        &[&"-c", &script, &fsfreeze, &mount_point, &drbdsetup, &command, &drbd.minor(), &option],
    )
    .await
    .map(drop)
}

/// Kills the other processes that have a file of the device open or mapped. When DRBD thaws, it
/// reports success for the writes that the local disk has taken, and nobody must learn of that.
/// Blocking.
pub(crate) fn kill_users(drbd: &Drbd) -> io::Result<()> {
    for entry in fs::read_dir("/proc")?.flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
        let pid = pid.and_then(Pid::from_raw).filter(|pid| *pid != rustix::process::getpid());
        let Some(pid) = pid.filter(|_| uses(&entry.path(), drbd.number())) else { continue };

        warn!(
            pid = pid.as_raw_nonzero().get(),
            "killing a process that uses a stale copy of a volume"
        );
        match kill_process(pid, Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn uses(process: &Path, (major, minor): (u32, u32)) -> bool {
    // Without a sync, the files of a dead NFS server do not block.
    let is_on_device = |file: fs::DirEntry| {
        let found = statx(CWD, file.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::empty());
        found.is_ok_and(|found| (found.stx_dev_major, found.stx_dev_minor) == (major, minor))
    };
    let mut files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();

    let device = format!("{major:02x}:{minor:02x}");
    let is_mapped = |line: &str| line.split(' ').nth(3) == Some(&device);
    files.any(is_on_device)
        || fs::read(process.join("maps"))
            .is_ok_and(|maps| String::from_utf8_lossy(&maps).lines().any(is_mapped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_uses_the_devices_of_its_files_and_no_others() {
        let program = fs::metadata("/proc/self/exe").unwrap().dev();
        let number = (rustix::fs::major(program), rustix::fs::minor(program));
        let _open = fs::File::open("/proc/self/exe").unwrap();

        assert!(uses(Path::new("/proc/self"), number));
        assert!(!uses(Path::new("/proc/self"), (147, 17_800)));
    }
}
