//! The versions of the DRBD modules on this server's disk. No module is loaded to learn them.

use std::fs;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::program;

pub(crate) const KERNELS: &str = "/lib/modules";
/// How long an answer is used. An upgrade of the system can install a module at any time.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Why the module that a kernel would load is not supported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults {
    pub running: Option<String>,
    /// That of a newer kernel, which the next boot probably starts.
    pub next: Option<String>,
}

/// Blocking. A server without DRBD's tools runs no program for it.
pub(crate) fn faults() -> Faults {
    static KNOWN: Mutex<Option<(Instant, Faults)>> = Mutex::new(None);

    let mut known = KNOWN.lock();
    known.take_if(|(time, _)| time.elapsed() >= KEPT_FOR);
    known.get_or_insert_with(|| (Instant::now(), read().unwrap_or_default())).1.clone()
}

fn read() -> Option<Faults> {
    program::find("drbdsetup")?;
    let kernels = fs::read_dir(KERNELS).ok()?.flatten();
    let kernels = kernels.filter_map(|entry| entry.file_name().into_string().ok());
    Some(compare(&running_kernel(), kernels, version))
}

fn version(kernel: &str) -> Option<String> {
    let mut modinfo = program::command("modinfo").ok()?;
    let output =
        modinfo.as_std_mut().args(["-k", kernel, "-F", "version", "drbd"]).output().ok()?;
    String::from_utf8(output.stdout).ok()?.split_whitespace().next().map(str::to_owned)
}

fn compare(
    running: &str,
    installed: impl Iterator<Item = String>,
    version: impl Fn(&str) -> Option<String>,
) -> Faults {
    let fault = |kernel: &str| {
        let version = version(kernel).filter(|version| !is_supported(version))?;
        Some(format!(
            "Linux {kernel} would load DRBD {version}, and only 8.4 is supported: remove LINBIT's \
             module, or boot a kernel with 8.4"
        ))
    };

    let newer = installed.filter(|kernel| numbers(kernel) > numbers(running));
    let newest = newer.max_by_key(|kernel| numbers(kernel));
    Faults { running: fault(running), next: newest.as_deref().and_then(fault) }
}

/// DRBD 9 has other commands and other rules.
pub(crate) fn is_supported(version: &str) -> bool {
    version.starts_with("8.4.")
}

pub(crate) fn running_kernel() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// The numbers with which a kernel's release begins.
pub(crate) fn numbers(release: &str) -> Vec<u32> {
    release.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_and_the_newest_kernel_count() {
        let kernels = ["6.1.0-9-amd64", "6.12.9+deb13-amd64", "6.12.10+deb13-amd64"];
        let expected = [(false, false), (true, false), (false, true)];
        for (odd, expected) in kernels.into_iter().zip(expected) {
            let version =
                |kernel: &str| Some(if kernel == odd { "9.3.0" } else { "8.4.11" }.into());
            let faults = compare(kernels[1], kernels.map(str::to_owned).into_iter(), version);
            assert_eq!((faults.running.is_some(), faults.next.is_some()), expected, "{odd}");
        }
    }
}
