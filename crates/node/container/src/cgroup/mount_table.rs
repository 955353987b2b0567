//! The cgroups in the mount table, which is read again only after the kernel has reported a change.

use std::fs::File;
use std::io::{self, Read};

use pontoon_files::mounts::{self, MountInfo};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(super) struct CgroupMounts {
    table: File,
    pub(super) cgroups: Vec<MountInfo>,
}

impl CgroupMounts {
    /// Reads a `mountinfo` file.
    pub(super) fn read(path: &str) -> io::Result<Self> {
        let (mut table, mut bytes) = (File::open(path)?, Vec::new());
        table.read_to_end(&mut bytes)?;
        Ok(Self { table, cgroups: mounts::parse_cgroups(&bytes)? })
    }

    /// `None` if anything was mounted or unmounted since the table was opened.
    pub(super) fn if_current(self) -> Option<Self> {
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let changes = poll(&mut [PollFd::new(&self.table, PollFlags::PRI)], Some(&at_once));
        (changes == Ok(0)).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
    use rustix::thread::UnshareFlags;

    use super::*;

    #[test]
    fn a_mount_outdates_the_table() {
        if !pontoon_test_support::is_root() {
            return;
        }
        let in_own_namespace = std::thread::spawn(|| {
            crate::unshare(UnshareFlags::NEWNS).unwrap();
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();

            // Another test can outdate it, by removing a directory that is a mount point here.
            let read = |_| CgroupMounts::read("/proc/thread-self/mountinfo").unwrap().if_current();
            let mounts = (0..100).find_map(read).unwrap();
            mount_bind("/dev/null", "/dev/null").unwrap();
            assert!(mounts.if_current().is_none());
        });
        in_own_namespace.join().unwrap();
    }
}
