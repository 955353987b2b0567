//! Watches the disk of the data directory, and each other disk that holds volumes. The space of the
//! first is the business of `pressure`, which evicts pods for it.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pontoon_agent_state::{ProblemKind, ProblemMap};
use pontoon_image::headroom;
use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use pontoon_model::replicated::COPIES_DIRECTORY;
use pontoon_mounts::volumes_dir;
use pontoon_units::format_size;
use rustix::fs::{Mode, OFlags, StatVfs, StatVfsMountFlags};
use rustix::io::Errno;

use super::Agent;

const INTERVAL: Duration = Duration::from_secs(10);
/// A write wears the disk, so only so many checks try one, unless the last has failed.
const CHECKS_PER_WRITE: u64 = 6;
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const HANGS: &str = "a disk in the data directory does not answer; see the kernel's log (`dmesg`)";

impl Agent {
    /// Never returns.
    pub(super) async fn watch_disks(self) {
        use ProblemKind::{DiskUnwritable, VolumeDiskPressure, VolumeDiskUnwritable};
        let mut has_failed = false;
        for round in 0..u64::MAX {
            let data_dir = self.inner.config.data_dir.clone();
            let writes = has_failed || round.is_multiple_of(CHECKS_PER_WRITE);
            let mut checking = pontoon_blocking::spawn(move || check(&data_dir, writes));
            let found = match tokio::time::timeout(CHECK_TIMEOUT, &mut checking).await {
                Ok(found) => found,
                Err(_) => {
                    self.set_problem(VolumeDiskUnwritable, Some(HANGS.to_owned()));
                    checking.await
                }
            };

            let mut found = found.unwrap_or_default();
            has_failed = found.keys().any(|kind| *kind != VolumeDiskPressure);
            for kind in [DiskUnwritable, VolumeDiskPressure, VolumeDiskUnwritable] {
                self.set_problem(kind, found.remove(&kind));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn check(data_dir: &Path, writes: bool) -> ProblemMap {
    let mut problems = ProblemMap::new();
    let mut add = |kind: ProblemKind, directory: &Path, fault: Option<String>| {
        let Some(fault) = fault else { return };
        let known = problems.entry(kind).or_default();
        let separator = if known.is_empty() { "" } else { "; " };
        *known += &format!("{separator}the disk of {} {fault}", directory.display());
    };

    add(ProblemKind::DiskUnwritable, data_dir, write_fault(data_dir, writes));
    for directory in volume_disks(data_dir) {
        let shortage = rustix::fs::statvfs(&directory).ok().as_ref().and_then(shortage);
        add(ProblemKind::VolumeDiskPressure, &directory, shortage);
        add(ProblemKind::VolumeDiskUnwritable, &directory, write_fault(&directory, writes));
    }
    problems
}

/// A directory on each file system with volumes, besides that of the data directory. A single
/// volume's own mount is left alone: it may be frozen, or be on its way to another node.
fn volume_disks(data_dir: &Path) -> Vec<PathBuf> {
    let device = |directory: &Path| fs::metadata(directory).ok().map(|metadata| metadata.dev());
    let mut seen = BTreeSet::from([None, device(data_dir)]);

    let others = [DOCKER_VOLUMES_DIRECTORY, COPIES_DIRECTORY].map(|name| data_dir.join(name));
    let all = [volumes_dir(data_dir)].into_iter().chain(others);
    all.filter(|directory| seen.insert(device(directory))).collect()
}

/// It names the limit and not the amount, so that the node's status does not change all the time.
fn shortage(disk: &StatVfs) -> Option<String> {
    let [size, free] =
        [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    let limit = if free < headroom::bytes(size) {
        format_size(headroom::bytes(size))
    } else if disk.f_favail < headroom::inodes(disk.f_files) {
        format!("{} inodes", headroom::inodes(disk.f_files))
    } else {
        return None;
    };
    Some(format!("has less than {limit} free, and writes fail when it is full; free some space"))
}

/// After an error, ext4 and XFS may refuse writes although their mount says nothing. The file of the
/// test has no name, so nothing remains after a crash.
fn write_fault(directory: &Path, writes: bool) -> Option<String> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let error = match rustix::fs::statvfs(directory) {
        Ok(disk) if disk.f_flag.contains(StatVfsMountFlags::RDONLY) => Errno::ROFS,
        Ok(_) if writes => rustix::fs::open(directory, flags, Mode::WUSR).err()?,
        Ok(_) => return None,
        Err(error) => error,
    };
    let fault = match error {
        Errno::ROFS => "is read-only",
        Errno::IO | Errno::UCLEAN => "has errors",
        _ => return None,
    };
    Some(format!("{fault}; the kernel's log (`dmesg`) may say why"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_other_disk_is_checked_once() {
        let data_dir = tempfile::tempdir().unwrap();
        let data_dir = data_dir.path();
        fs::create_dir(volumes_dir(data_dir)).unwrap();
        assert_eq!(check(data_dir, true), ProblemMap::new());
        assert_eq!(fs::read_dir(data_dir).unwrap().count(), 1, "the write has left a file");

        for name in [DOCKER_VOLUMES_DIRECTORY, COPIES_DIRECTORY] {
            std::os::unix::fs::symlink("/proc", data_dir.join(name)).unwrap();
        }
        assert_eq!(volume_disks(data_dir), [data_dir.join(DOCKER_VOLUMES_DIRECTORY)]);
    }

    #[test]
    fn a_disk_is_short_of_space_or_of_inodes() {
        let with_free = |f_bavail, f_favail| {
            let any = rustix::fs::statvfs("/").unwrap();
            shortage(&StatVfs {
                f_frsize: 1 << 20,
                f_blocks: 100,
                f_files: 100,
                f_bavail,
                f_favail,
                ..any
            })
        };
        assert_eq!(with_free(10, 5), None);
        assert!(with_free(9, 5).unwrap().starts_with("has less than 10 MiB free"));
        assert!(with_free(10, 4).unwrap().starts_with("has less than 5 inodes free"));
    }
}
