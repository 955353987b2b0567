//! The counters that monitoring reads again and again: those of many cgroups, and the same for the
//! whole machine.

use std::path::Path;

use pontoon_metrics::process::NANOSECONDS_PER_TICK;

use super::detect::Hierarchies;
use super::group::{Cgroup, field, read};
use super::usage::throttling;

/// The processes whose block I/O is added up: about this many of all containers together, and
/// between these numbers of each.
const ALL_PROCESSES: usize = 1000;
const MIN_PROCESSES: usize = 4;
const MAX_PROCESSES: usize = 128;
/// The unit of `/proc/diskstats`.
const SECTOR_BYTES: u64 = 512;

/// What a cgroup or the machine uses, and has used since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu_ns: u64,
    pub throttling: Throttling,
    pub memory: MemoryUse,
    pub oom_kills: u64,
    pub io: Option<BlockIo>,
}

/// The periods of a CPU limit, in how many of them it was reached, and the time lost by that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throttling {
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_ns: u64,
}

/// Memory in bytes, and page faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// With the page cache.
    pub usage: u64,
    /// Without the inactive page cache.
    pub working_set: u64,
    /// Anonymous memory.
    pub rss: u64,
    pub cache: u64,
    pub swap: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
}

/// What was read from and written to all disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockIo {
    pub bytes: [u64; 2],
    /// `None` if the cgroup counts no I/O. Then `bytes` are those of its current processes, and
    /// fall when one of them ends.
    pub operations: Option<[u64; 2]>,
}

/// Reads counters, without the shims. It knows the mounts and disks of the time of its creation.
#[derive(Debug, Default)]
pub struct CounterReader {
    hierarchies: Hierarchies,
    /// The real disks as `MAJOR:MINOR`. Partitions and devices on top of disks would count twice.
    disks: Vec<String>,
    /// The most processes of one cgroup whose block I/O is added up.
    processes: usize,
}

impl CounterReader {
    /// A reader for this machine, which has about this number of containers.
    #[must_use]
    pub fn detect(containers: usize) -> Self {
        let processes = (ALL_PROCESSES / containers.max(1)).clamp(MIN_PROCESSES, MAX_PROCESSES);
        let devices = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
        let real = devices.map(|entry| entry.path()).filter(|path| path.join("device").exists());
        let disks = real.map(|path| read(&path.join("dev")).trim().to_owned()).collect();
        Self { hierarchies: Hierarchies::current().unwrap_or_default(), disks, processes }
    }

    fn group(&self, name: &str) -> Cgroup {
        Cgroup::at(&self.hierarchies, name.trim_matches('/'))
    }

    /// Only the CPU time and the memory of a cgroup; `None` if it does not exist.
    #[must_use]
    pub fn cpu_and_memory(&self, name: &str) -> Option<Counters> {
        cpu_and_memory(&self.group(name))
    }

    /// All counters of a cgroup; `None` if it does not exist.
    #[must_use]
    pub fn cgroup(&self, name: &str) -> Option<Counters> {
        let group = self.group(name);
        let mut counters = cpu_and_memory(&group)?;
        if group.is_v2("memory") {
            counters.memory.swap = group.number("memory", "memory.swap.current").unwrap_or(0);
        }
        Some(Counters {
            throttling: throttling(&group.read_file("cpu", "cpu.stat")),
            oom_kills: group.oom_kills(),
            io: self.io(&group),
            ..counters
        })
    }

    /// The counters of the node whose sandboxes are below `parent`: those of the cgroup that limits
    /// it, as with its capacity, or else those of the machine.
    #[must_use]
    pub fn node(&self, parent: &str) -> Option<Counters> {
        let group = self.group(parent);
        let is_limited =
            |group: &Cgroup| group.cpu_quota().is_some() || group.memory_limit().is_some();
        let limited = group.parents().chain([group.clone()]).filter(is_limited).last();
        match limited {
            // The processes of that cgroup itself are not those of the pods.
            Some(group) => self.cgroup(&group.name).map(|counters| Counters {
                io: counters.io.filter(|io| io.operations.is_some()),
                ..counters
            }),
            None => Some(self.machine(|file| read(&Path::new("/proc").join(file)))),
        }
    }

    fn io(&self, group: &Cgroup) -> Option<BlockIo> {
        let text = group.path("io", "io.stat").and_then(|path| std::fs::read_to_string(path).ok());
        let Some(text) = text else { return io_of_processes(group, self.processes) };
        // Such as `8:0 rbytes=4096 wbytes=0 rios=1 wios=0`.
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let of_disks = lines.filter(|(device, _)| self.disks.iter().any(|disk| disk == device));
        let words = of_disks.flat_map(|(_, words)| words.split(' '));
        let sum = |name: &str| -> u64 {
            words.clone().filter_map(|word| word.strip_prefix(name)?.parse::<u64>().ok()).sum()
        };
        let operations = Some(["rios=", "wios="].map(sum));
        Some(BlockIo { bytes: ["rbytes=", "wbytes="].map(sum), operations })
    }

    /// The machine's counters, from the files that `proc` reads.
    fn machine(&self, proc: impl Fn(&str) -> String) -> Counters {
        let stat = proc("stat");
        let times = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
        let times = numbers(times.split_whitespace());
        // The others are idle, waiting for I/O, stolen, and parts of the first two.
        let busy: u64 = [0, 1, 2, 5, 6].iter().filter_map(|column| times.get(*column)).sum();
        let (meminfo, vmstat) = (proc("meminfo").replace(" kB", ""), proc("vmstat"));
        let bytes = |name| field(&meminfo, name) * 1024;
        let working_set = bytes("Active:") + bytes("Inactive(anon):") + bytes("Unevictable:");
        let memory = MemoryUse {
            usage: working_set + bytes("Inactive(file):"),
            working_set,
            rss: bytes("AnonPages:"),
            cache: bytes("Cached:") + bytes("Buffers:"),
            swap: bytes("SwapTotal:").saturating_sub(bytes("SwapFree:")),
            page_faults: field(&vmstat, "pgfault"),
            major_page_faults: field(&vmstat, "pgmajfault"),
        };
        Counters {
            cpu_ns: busy * NANOSECONDS_PER_TICK,
            throttling: Throttling::default(),
            memory,
            oom_kills: field(&vmstat, "oom_kill"),
            io: self.io_of_disks(&proc("diskstats")),
        }
    }

    fn io_of_disks(&self, diskstats: &str) -> Option<BlockIo> {
        let disk = |line: &str| {
            let mut words = line.split_whitespace();
            let device = format!("{}:{}", words.next()?, words.next()?);
            self.disks.contains(&device).then(|| numbers(words.skip(1)))
        };
        let disks: Vec<Vec<u64>> = diskstats.lines().filter_map(disk).collect();
        let sum = |column: usize| disks.iter().filter_map(|disk| disk.get(column)).sum::<u64>();
        let bytes = [2, 6].map(|column| sum(column) * SECTOR_BYTES);
        (!disks.is_empty()).then(|| BlockIo { bytes, operations: Some([0, 4].map(sum)) })
    }
}

fn cpu_and_memory(group: &Cgroup) -> Option<Counters> {
    let memory = group.memory_use(&group.read_file("memory", "memory.stat"))?;
    Some(Counters { cpu_ns: group.cpu_usage_ns()?, memory, ..Counters::default() })
}

/// What the processes have read and written, with the children that they have reaped. v1's own
/// counters lack all writes through the page cache, and newer kernels keep them only for disks that
/// have a limit.
fn io_of_processes(group: &Cgroup, limit: usize) -> Option<BlockIo> {
    let processes = group.read_file("memory", "cgroup.procs");
    let files = processes.lines().take(limit).map(|pid| format!("/proc/{pid}/io"));
    let texts = files.map(|file| read(Path::new(&file))).filter(|text| !text.is_empty());
    let each = texts.map(|text| ["read_bytes:", "write_bytes:"].map(|name| field(&text, name)));
    let bytes = each.reduce(|a, b| [a[0] + b[0], a[1] + b[1]])?;
    Some(BlockIo { bytes, operations: None })
}

fn numbers<'a>(words: impl Iterator<Item = &'a str>) -> Vec<u64> {
    words.map(|word| word.parse().unwrap_or(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::detect::Hierarchy;
    use super::*;

    /// A reader of one hierarchy, whose cgroup `c` has these files.
    fn reader(
        v2: bool,
        controllers: &str,
        files: &[(&str, &str)],
    ) -> (CounterReader, tempfile::TempDir) {
        let temp = tempfile::tempdir().unwrap();
        std::fs::create_dir(temp.path().join("c")).unwrap();
        for (name, text) in files {
            std::fs::write(temp.path().join("c").join(name), text).unwrap();
        }
        let controllers = controllers.split(' ').map(str::to_owned).collect();
        let hierarchy = Hierarchy { mount: temp.path().to_owned(), controllers, v2 };
        let disks = vec!["8:0".to_owned(), "8:16".to_owned()];
        (CounterReader { hierarchies: Hierarchies(vec![hierarchy]), disks, processes: 1 }, temp)
    }

    #[test]
    fn both_versions_give_the_same_counters() {
        let v1 = [
            ("cpuacct.usage", "5000\n"),
            ("cpu.stat", "nr_periods 10\nnr_throttled 4\nthrottled_time 2000\n"),
            ("memory.usage_in_bytes", "900\n"),
            ("memory.oom_control", "oom_kill_disable 0\noom_kill 2\n"),
            (
                "memory.stat",
                "rss 1\ntotal_cache 300\ntotal_rss 500\ntotal_rss_huge 1\ntotal_swap 7\n\
                 total_pgfault 8\ntotal_pgmajfault 3\ntotal_inactive_file 200\n",
            ),
        ];
        let v2 = [
            ("cpu.stat", "usage_usec 5\nnr_periods 10\nnr_throttled 4\nthrottled_usec 2\n"),
            ("memory.current", "900\n"),
            ("memory.swap.current", "7\n"),
            ("memory.events", "oom 5\noom_kill 2\n"),
            ("memory.stat", "anon 500\nfile 300\ninactive_file 200\npgfault 8\npgmajfault 3\n"),
            (
                "io.stat",
                "8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=9\n\
                 253:0 rbytes=10 wbytes=20 rios=1 wios=2\n8:16 rbytes=1 wbytes=0 rios=1 wios=0\n",
            ),
        ];
        let expected = Counters {
            cpu_ns: 5000,
            throttling: Throttling { periods: 10, throttled_periods: 4, throttled_ns: 2000 },
            memory: MemoryUse {
                usage: 900,
                working_set: 700,
                rss: 500,
                cache: 300,
                swap: 7,
                page_faults: 8,
                major_page_faults: 3,
            },
            oom_kills: 2,
            io: None,
        };
        let (of_v1, _files) = reader(false, "cpu cpuacct memory", &v1);
        assert_eq!((of_v1.cgroup("c"), of_v1.cgroup("gone")), (Some(expected), None));
        let (of_v2, _files) = reader(true, "cpu io memory", &v2);
        let io = Some(BlockIo { bytes: [11, 20], operations: Some([2, 2]) });
        assert_eq!(of_v2.cgroup("c"), Some(Counters { io, ..expected }));
    }

    #[test]
    fn a_node_with_a_limit_has_the_counters_of_its_cgroup() {
        let files = [("cpu.stat", "usage_usec 5\n"), ("memory.current", "9\n")];
        let (limited, _files) =
            reader(true, "cpu memory", &[files[0], files[1], ("memory.max", "99")]);
        assert_eq!(limited.node("c/pods").unwrap().memory.usage, 9);
        let (unlimited, _files) = reader(true, "cpu memory", &files);
        assert!(unlimited.node("c/pods").unwrap().memory.usage > 1 << 20);
    }

    #[test]
    fn the_machine_counts_busy_time_and_real_disks() {
        let counters = reader(true, "cpu", &[]).0.machine(|file| {
            let text = match file {
                "stat" => "cpu  1 2 3 400 500 6 7 800 1 1\ncpu0 1 2 3\n",
                "meminfo" => "Active:    10 kB\nInactive(anon):  2 kB\nInactive(file):  5 kB\n",
                "diskstats" => "   8  0 sda 1 0 2 0 3 0 4 0\n   8  1 sda1 1 0 2 0 3 0 4 0\n",
                _ => "oom_kill 1\n",
            };
            text.to_owned()
        });
        assert_eq!((counters.cpu_ns, counters.oom_kills), (19 * NANOSECONDS_PER_TICK, 1));
        assert_eq!((counters.memory.working_set, counters.memory.usage), (12 << 10, 17 << 10));
        assert_eq!(counters.io, Some(BlockIo { bytes: [1024, 2048], operations: Some([1, 3]) }));
    }
}
