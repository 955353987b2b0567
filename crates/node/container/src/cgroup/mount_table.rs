//! The cgroups in the mount table, which is read again only after the kernel has reported a change.

use std::fs::File;
use std::io::{self, Read};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(super) struct CgroupMounts {
    table: File,
    /// The lines of the table that describe cgroups.
    pub(super) lines: String,
}

impl CgroupMounts {
    /// Reads a `mountinfo` file.
    pub(super) fn read(path: &str) -> io::Result<Self> {
        let (mut table, mut bytes) = (File::open(path)?, Vec::new());
        table.read_to_end(&mut bytes)?;

        let text = String::from_utf8_lossy(&bytes);
        let lines = text.split_inclusive('\n').filter(|line| line.contains(" - cgroup")).collect();
        Ok(Self { table, lines })
    }

    /// `None` if anything was mounted or unmounted since the table was opened.
    pub(super) fn if_current(self) -> Option<Self> {
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let changes = poll(&mut [PollFd::new(&self.table, PollFlags::PRI)], Some(&at_once));
        (changes == Ok(0)).then_some(self)
    }
}
