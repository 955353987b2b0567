//! Limits all sandboxes together, so that the host keeps some memory and some processes. Without
//! swap, a kernel that runs out of memory first drops the code of every program, and the daemon
//! and sshd stall until it kills something. With a limit, only the sandboxes stall.
//!
//! The limit of memory follows what the host uses: a fixed one would be too high for a small server
//! or a busy one, and too low for others. An extended attribute tells these limits from those of
//! the cgroup's owner, which stay, and are the size of the node. Only cgroup v2 gets them.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};

use super::detect::Hierarchies;
use super::group::{Cgroup, field, read, write};

const MIB: u64 = 1 << 20;
/// The memory that stays available. The node evicts pods earlier, if it has the time.
const HEADROOM: u64 = 64 * MIB;
/// With a fiftieth of the memory, the most that is kept for the kernel and the page cache.
const KERNEL_MEMORY_MAX: u64 = 256 * MIB;
/// When the host grows, the sandboxes keep what they use, and this much more.
const MARGIN: u64 = 32 * MIB;
/// The limit is a multiple of this, so that it rarely changes.
const STEP: u64 = 8 * MIB;
/// The processes that are kept for the host, unless that is more than half of all.
const PROCESSES_MIN: u64 = 1000;

const MEMORY: &str = "memory.max";
const PIDS: &str = "pids.max";

impl Hierarchies {
    /// Sets or updates the limits of the cgroup above all sandboxes.
    pub(crate) fn keep_reserve(&self, parent: &str, has_memory: bool) -> io::Result<()> {
        let group = Cgroup::at(self, parent);
        if let Some(limit) = Limit::of(&group, "pids", PIDS) {
            let setting =
                |name| read(&Path::new("/proc/sys/kernel").join(name)).trim().parse().ok();
            let most = ["pid_max", "threads-max"].into_iter().filter_map(setting).min();
            limit.update(|_| most.map(process_limit))?;
        }

        // Below another limit, the machine's memory says nothing about the node's.
        let is_wanted = has_memory && group.parents().all(|group| group.memory_limit().is_none());
        let Some(limit) = Limit::of(&group, "memory", MEMORY) else { return Ok(()) };
        limit.update(|old| {
            let current = group.number("memory", "memory.current").filter(|_| is_wanted)?;
            let stat = group.read_file("memory", "memory.stat");
            memory_limit(&read(Path::new("/proc/meminfo")), current, &stat, old)
        })
    }

    /// Removes the limits that [`Self::keep_reserve`] has set.
    pub(crate) fn lift_reserve(&self, parent: &str) -> io::Result<()> {
        let group = Cgroup::at(self, parent);
        let limits = [Limit::of(&group, "pids", PIDS), Limit::of(&group, "memory", MEMORY)];
        limits.iter().flatten().try_for_each(|limit| limit.update(|_| None))
    }
}

impl Cgroup {
    /// Whether its limit of memory only keeps the host's reserve.
    pub(super) fn has_reserve_limit(&self) -> bool {
        Limit::of(self, "memory", MEMORY).is_some_and(|limit| !limit.own_values().is_empty())
    }
}

fn process_limit(most: u64) -> u64 {
    most - (most / 10).max(PROCESSES_MIN).min(most / 2)
}

/// The limit for a cgroup with this `memory.current` and `memory.stat`.
fn memory_limit(meminfo: &str, current: u64, stat: &str, old: Option<u64>) -> Option<u64> {
    let machine = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
    };
    let sum = |names: &[&str]| names.iter().map(|name| field(stat, name)).sum::<u64>();
    let used = current.saturating_sub(sum(&["active_file", "inactive_file", "slab_reclaimable"]));
    let by_available = (used + machine("MemAvailable")?).saturating_sub(HEADROOM);

    // Some caches, such as that of ZFS, shrink on demand, and yet do not count as available.
    let total = machine("MemTotal")?;
    let host = (machine("AnonPages")? + machine("Shmem")?).saturating_sub(sum(&["anon", "shmem"]));
    let by_programs = total.saturating_sub(host + KERNEL_MEMORY_MAX + total / 50);

    // A limit below their use would kill containers at once.
    let least = (used + MARGIN).min(old.unwrap_or(u64::MAX));
    Some(by_available.max(by_programs).max(least) / STEP * STEP)
}

/// A file with a limit.
struct Limit {
    file: PathBuf,
    /// The attribute of its directory, which has the last two values that were written here.
    attribute: String,
}

impl Limit {
    fn of(group: &Cgroup, controller: &str, name: &str) -> Option<Self> {
        let file = group.path(controller, name).filter(|_| group.is_v2(controller))?;
        Some(Self { file, attribute: format!("user.pontoon.{name}") })
    }

    fn dir(&self) -> &Path {
        self.file.parent().unwrap_or(&self.file)
    }

    fn own_values(&self) -> Vec<u64> {
        let mut bytes = [0_u8; 64];
        let length = getxattr(self.dir(), &self.attribute, &mut bytes[..]).unwrap_or(0);
        let text = String::from_utf8_lossy(&bytes[..length]);
        text.split(' ').filter_map(|value| value.parse().ok()).collect()
    }

    /// Replaces the limit by what `next` makes of it, unless someone else has set it. `None` is no
    /// limit.
    fn update(&self, next: impl FnOnce(Option<u64>) -> Option<u64>) -> io::Result<()> {
        let (text, own) = (read(&self.file), self.own_values());
        let old = text.trim().parse().ok();
        let is_ours = old.map_or(text.trim() == "max", |old| own.contains(&old));
        let new = if is_ours { next(old) } else { None };

        match new {
            Some(_) if new == old => Ok(()),
            Some(new) => {
                // With both values, the limit stays ours if the daemon dies between these writes.
                let values = format!("{} {new}", old.unwrap_or(new));
                setxattr(self.dir(), &self.attribute, values.as_bytes(), XattrFlags::empty())?;
                write(&self.file, &format!("{new}\n"))
            }
            None if own.is_empty() => Ok(()),
            None => {
                if is_ours {
                    write(&self.file, "max\n")?;
                }
                Ok(removexattr(self.dir(), &self.attribute)?)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All sizes are in MiB. The sandboxes have 100 of page cache besides `used`.
    fn limit(total: u64, available: u64, host: u64, used: u64, old: Option<u64>) -> u64 {
        let [total, available, anonymous] = [total, available, host + used].map(|mib| mib << 10);
        let meminfo = format!(
            "MemTotal: {total} kB\nMemAvailable:  {available} kB\nAnonPages: {anonymous} kB\n\
             ShmemHugePages: 7 kB\nShmem: 0 kB\n"
        );
        let stat = format!("anon {}\ninactive_file {}\n", used * MIB, 100 * MIB);
        memory_limit(&meminfo, (used + 100) * MIB, &stat, old.map(|old| old * MIB)).unwrap() / MIB
    }

    #[test]
    fn the_limit_leaves_the_headroom_whatever_the_sandboxes_use() {
        assert_eq!(limit(968, 704, 120, 0, None), 640);
        assert_eq!(limit(968, 304, 120, 400, Some(640)), 640);
        assert_eq!(limit(968, 64, 120, 640, Some(640)), 640);
    }

    #[test]
    fn the_limit_follows_the_host_but_stays_above_the_use() {
        assert_eq!(limit(968, 104, 320, 400, Some(640)), 440);
        assert_eq!(limit(968, 4, 420, 400, Some(440)), 432);
        assert_eq!(limit(968, 0, 420, 420, Some(432)), 432, "and does not creep up with the use");
        assert_eq!(limit(968, 304, 120, 400, Some(432)), 640);
    }

    #[test]
    fn a_cache_that_does_not_count_as_available_is_not_kept() {
        assert_eq!(limit(64_000, 1_000, 464, 2_000, None), 62_000);
    }

    #[test]
    fn the_host_keeps_a_tenth_of_the_processes() {
        assert_eq!([500, 7_000, 100_000].map(process_limit), [250, 6_000, 90_000]);
    }
}
