//! Facts about the machine, read from the kernel and `/etc`.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use pontoon_container::CgroupCapacity;
use pontoon_mounts::volumes_dir;
use rustix::fs::StatVfs;

/// The inode of the initial PID namespace (`PROC_PID_INIT_INO`).
const INITIAL_PID_NAMESPACE: u64 = 0xefff_fffc;
/// Enough for most files in `/proc`.
const TEXT_BYTES: usize = 4096;

/// Facts about the machine at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Facts {
    pub cpus: u64,
    pub memory_bytes: u64,
    pub memory_available_bytes: u64,
    pub disk_bytes: u64,
    pub disk_available_bytes: u64,
    /// Both are 0 if the file system has no fixed number of inodes.
    pub inodes: u64,
    pub free_inodes: u64,
    /// The size of the disk with the volumes, which may be another one.
    pub volume_disk_bytes: u64,
    /// The number of processes and threads.
    pub processes: u64,
    /// The kernel's limit of them.
    pub max_processes: u64,
    pub machine_id: String,
    pub boot_id: String,
    pub system_uuid: String,
    pub kernel: String,
    pub os_image: String,
    /// The version of the operating system, if it has one.
    pub os_version: String,
}

impl Facts {
    /// Reads the facts; those that cannot be read are zero or empty. The disk is that of
    /// `data_dir`.
    pub fn read(data_dir: &Path) -> Self {
        let memory = text("/proc/meminfo");
        let disk = rustix::fs::statvfs(data_dir).ok();
        let volume_disk = rustix::fs::statvfs(volumes_dir(data_dir)).ok();
        let size = |disk: &StatVfs| disk.f_blocks.saturating_mul(disk.f_frsize);
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let (machine_id, os) = (text("/etc/machine-id"), text("/etc/os-release"));
        Self {
            cpus: u64::try_from(cpus).unwrap_or(1),
            memory_bytes: memory_field(&memory, "MemTotal"),
            memory_available_bytes: memory_field(&memory, "MemAvailable"),
            disk_bytes: disk.as_ref().map_or(0, size),
            volume_disk_bytes: volume_disk.as_ref().or(disk.as_ref()).map_or(0, size),
            disk_available_bytes: disk
                .as_ref()
                .map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            inodes: disk.as_ref().map_or(0, |disk| disk.f_files),
            free_inodes: disk.as_ref().map_or(0, |disk| disk.f_favail),
            processes: processes(&text("/proc/loadavg")),
            max_processes: text("/proc/sys/kernel/pid_max").parse().unwrap_or(0),
            system_uuid: Some(text("/sys/class/dmi/id/product_uuid"))
                .filter(|uuid| !uuid.is_empty())
                .unwrap_or_else(|| machine_id.clone()),
            machine_id,
            boot_id: boot_id(),
            kernel: Self::kernel_release(),
            os_image: os_release(&os, "PRETTY_NAME").unwrap_or("Linux").to_owned(),
            os_version: os_release(&os, "VERSION_ID").unwrap_or_default().to_owned(),
        }
    }

    /// The same with no more CPUs and memory than the limits of the cgroup above all pods allow:
    /// those of a local machine, which shares its kernel's `/proc/meminfo` with others.
    #[must_use]
    pub fn within(self, cgroup: &str) -> Self {
        self.limited(CgroupCapacity::read(cgroup))
    }

    fn limited(self, capacity: CgroupCapacity) -> Self {
        let smaller = |fact: u64, limit: Option<u64>| limit.map_or(fact, |limit| limit.min(fact));
        Self {
            cpus: smaller(self.cpus, capacity.cpus),
            memory_bytes: smaller(self.memory_bytes, capacity.memory_bytes),
            memory_available_bytes: smaller(
                self.memory_available_bytes,
                capacity.memory_available_bytes,
            ),
            ..self
        }
    }

    /// The version of the kernel.
    #[must_use]
    pub fn kernel_release() -> String {
        text("/proc/sys/kernel/osrelease")
    }
}

/// The content of a small file; empty if it cannot be read. The kernel's files report no size, so
/// `fs::read_to_string` would ask for it in vain, and read them in many small parts.
pub(crate) fn text(path: &str) -> String {
    let mut text = String::with_capacity(TEXT_BYTES);
    let read = File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    read.map(|_| text.trim().to_owned()).unwrap_or_default()
}

/// The boot id, which changes with every boot. If a system container such as LXC's reboots, its
/// kernel and the kernel's boot id stay the same: so there the last part is the start time of
/// process 1.
#[must_use]
pub fn boot_id() -> String {
    let kernel_boot_id = text("/proc/sys/kernel/random/boot_id");
    let namespace = fs::metadata("/proc/self/ns/pid").map(|namespace| namespace.ino());
    if namespace.is_ok_and(|inode| inode != INITIAL_PID_NAMESPACE)
        && let (Some((prefix, _)), Some(start_time)) =
            (kernel_boot_id.rsplit_once('-'), start_time(&text("/proc/1/stat")))
    {
        return format!("{prefix}-{start_time:012x}");
    }
    kernel_boot_id
}

/// When a process was started, in clock ticks, from its `/proc/PID/stat`. Its name, in parentheses,
/// may have spaces.
fn start_time(stat: &str) -> Option<u64> {
    // It is field 22 of the file (see proc(5)), and field 3 is the first one after the name.
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(22 - 3)?.parse().ok()
}

/// A field of `/proc/meminfo` in bytes.
fn memory_field(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or(0).saturating_mul(1024)
}

/// The number of processes and threads, from the fourth word of `/proc/loadavg`: it is `2/345` if 2
/// of 345 are runnable.
fn processes(text: &str) -> u64 {
    let runnable_and_all = text.split_whitespace().nth(3).and_then(|word| word.split_once('/'));
    runnable_and_all.and_then(|(_, all)| all.parse().ok()).unwrap_or(0)
}

/// A value of `/etc/os-release`.
fn os_release<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    value.map(|value| value.trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_of_this_machine_are_plausible() {
        let facts = Facts::read(Path::new("/"));
        assert!(facts.cpus > 0 && facts.memory_bytes > 0 && facts.disk_bytes > 0);
        assert!(facts.memory_available_bytes <= facts.memory_bytes);
        assert!(!facts.kernel.is_empty() && facts.processes > 0);
        assert_eq!((facts.boot_id.len(), &facts.boot_id), (36, &boot_id()));
    }

    #[test]
    fn limits_of_the_cgroup_reduce_what_pods_can_have() {
        let facts =
            Facts { cpus: 8, memory_bytes: 100, memory_available_bytes: 60, ..Facts::default() };
        let capacity = CgroupCapacity {
            cpus: Some(2),
            memory_bytes: Some(50),
            memory_available_bytes: Some(70),
        };
        let limited = facts.clone().limited(capacity);
        assert_eq!(limited, Facts { cpus: 2, memory_bytes: 50, ..facts.clone() });
        assert_eq!(facts.clone().limited(CgroupCapacity::default()), facts);
    }

    #[test]
    fn files_are_parsed() {
        let memory = "MemTotal:       16307932 kB\nMemFree:  1 kB\nMemAvailable:   12000000 kB";
        assert_eq!(memory_field(memory, "MemTotal"), 16_307_932 * 1024);
        assert_eq!(memory_field(memory, "Nonsense"), 0);
        assert_eq!(processes("0.10 0.20 0.30 2/345 6789"), 345);
        let stat = "1 (an (odd) name) S 0 1 1 0 -1 4194560 9 8 7 6 5 4 3 2 20 0 1 0 3141 169 13";
        assert_eq!(start_time(stat), Some(3141));
        let os = "ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\nVERSION_ID=12";
        assert_eq!(os_release(os, "PRETTY_NAME"), Some("Debian GNU/Linux 12"));
        assert_eq!(os_release(os, "VERSION_ID"), Some("12"));
        assert_eq!(os_release(os, "VERSION"), None);
    }
}
