//! What this process uses, under the names of Prometheus' client libraries.

use std::fs;

use crate::series::Output;

/// The unit of times in `/proc` and in cgroup v1, the same on all architectures that we run on.
pub const NANOSECONDS_PER_TICK: u64 = 10_000_000;

/// Writes the metrics `process_*`. Those that cannot be read are left out.
pub fn write(out: &mut Output<'_>) {
    if let [Some(user), Some(system)] = stat_seconds([14, 15]) {
        out.counter("process_cpu_seconds_total", "The daemon's CPU time.", user + system);
    }
    write_start_time(out);
    if let Some(bytes) = resident_bytes() {
        out.gauge("process_resident_memory_bytes", "The daemon's resident memory.", bytes);
    }
    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        out.gauge("process_open_fds", "The daemon's open files.", files.count());
    }
    if let Some(limit) = number_after("/proc/self/limits", "Max open files") {
        out.gauge("process_max_fds", "The limit of the daemon's open files.", limit);
    }
}

/// Writes `process_start_time_seconds`, which tells when counters began.
pub fn write_start_time(out: &mut Output<'_>) {
    if let (Some(boot), [Some(start)]) = (number_after("/proc/stat", "btime"), stat_seconds([22])) {
        out.gauge("process_start_time_seconds", "When the daemon started.", boot as f64 + start);
    }
}

/// Times in `/proc/self/stat`, whose fields are numbered as in proc(5).
fn stat_seconds<const N: usize>(fields: [usize; N]) -> [Option<f64>; N] {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    fields.map(|field| {
        // The second field is the program's name, which may have spaces.
        let ticks = stat.rsplit_once(')')?.1.split_whitespace().nth(field - 3)?;
        Some(ticks.parse::<f64>().ok()? / (1e9 / NANOSECONDS_PER_TICK as f64))
    })
}

/// The resident set size of this process.
pub fn resident_bytes() -> Option<u64> {
    Some(number_after("/proc/self/status", "VmRSS:")? * 1024)
}

/// The part of it that is not of files.
pub fn anonymous_bytes() -> Option<u64> {
    Some(number_after("/proc/self/status", "RssAnon:")? * 1024)
}

/// The first number of the line that begins with `name`.
fn number_after(path: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}
