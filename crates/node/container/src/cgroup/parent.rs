//! The parent cgroup of all sandboxes of a runtime. Its limits apply to all of them together. They
//! are those of a local machine, or of a system container in which the node runs.

use super::detect::Hierarchies;
use super::group::Cgroup;
use crate::error::Refusal;
use crate::spec::{ResourceLimits, SwapLimit};

/// The child for processes that are not in a sandbox. In v2 a cgroup whose children have limits
/// cannot have processes itself.
const PROCESSES: &str = "processes";

/// The CPUs and the memory that the limits of a cgroup and its parents allow. `None` means
/// unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CgroupCapacity {
    /// Whole CPUs, at least one.
    pub cpus: Option<u64>,
    pub memory_bytes: Option<u64>,
    /// The memory that is free, or only has page cache.
    pub memory_available_bytes: Option<u64>,
}

impl CgroupCapacity {
    /// Reads the limits of this cgroup and its parents. It need not exist.
    #[must_use]
    pub fn read(name: &str) -> Self {
        let hierarchies = Hierarchies::current().unwrap_or_default();
        Self::of(&Cgroup::at(&hierarchies, name.trim_matches('/')))
    }

    fn of(group: &Cgroup) -> Self {
        let mut capacity = Self::default();
        for group in group.parents().chain([group.clone()]) {
            if let Some((quota, period)) = group.cpu_quota() {
                lower(&mut capacity.cpus, (quota / period.max(1)).max(1));
            }
            // Read the usage only if there is a limit: it takes time, and most cgroups have none.
            if let Some(limit) = group.memory_limit() {
                lower(&mut capacity.memory_bytes, limit);
                // As in `MemAvailable`, all page cache counts as available. Cgroup v1 has both
                // counters, of which the first includes the descendants.
                let usage = group.usage();
                let counters = ["total_active_file", "active_file"];
                let cache = counters.iter().find_map(|name| usage.memory.get(*name)).unwrap_or(&0);
                let used = usage.total.memory_working_set_bytes.saturating_sub(*cache);
                lower(&mut capacity.memory_available_bytes, limit.saturating_sub(used));
            }
        }
        capacity
    }
}

/// Sets a limit to `other` if that is lower.
fn lower(limit: &mut Option<u64>, other: u64) {
    *limit = Some(limit.map_or(other, |limit| limit.min(other)));
}

/// Sets the limits of a cgroup, which also apply to all its descendants. Creates it if necessary.
///
/// # Errors
/// If the machine's cgroups cannot do that; the error says how to fix it.
pub fn limit_parent_cgroup(name: &str, limits: &ResourceLimits) -> Result<(), Refusal> {
    let hierarchies = detect()?;
    hierarchies.check(name)?;
    let group = Cgroup::create(&hierarchies, name)?;
    group.include_children()?;
    group.set_limits(limits, SwapLimit::None)
}

/// Moves the calling process into a child of a limited cgroup, which is a sibling of the sandboxes.
///
/// # Errors
/// If the process cannot be moved.
pub fn join_parent_cgroup(name: &str) -> Result<(), Refusal> {
    Cgroup::create(&detect()?, &format!("{name}/{PROCESSES}"))?.join()
}

fn detect() -> Result<Hierarchies, Refusal> {
    Hierarchies::detect()
        .map_err(|error| Refusal::Cgroup(format!("cannot read /proc/self/mountinfo: {error}")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cgroup::detect::Hierarchy;

    #[test]
    fn the_smallest_limit_of_all_parents_counts() {
        let temp = tempfile::tempdir().unwrap();
        for (v2, files) in [
            (
                true,
                [
                    ("a/cpu.max", "250000 100000\n"),
                    ("a/memory.max", "1000\n"),
                    ("a/memory.current", "400\n"),
                    ("a/memory.stat", "anon 300\ninactive_file 100\n"),
                    ("a/b/cpu.max", "max 100000\n"),
                    ("a/b/memory.max", "max\n"),
                ],
            ),
            (
                false,
                [
                    ("a/cpu.cfs_quota_us", "250000\n"),
                    ("a/cpu.cfs_period_us", "100000\n"),
                    ("a/memory.limit_in_bytes", "1000\n"),
                    ("a/memory.usage_in_bytes", "300\n"),
                    ("a/b/cpu.cfs_quota_us", "-1\n"),
                    ("a/b/memory.limit_in_bytes", "9223372036854771712\n"),
                ],
            ),
        ] {
            let mount = temp.path().join(if v2 { "v2" } else { "v1" });
            fs::create_dir_all(mount.join("a/b")).unwrap();
            for (file, content) in files {
                fs::write(mount.join(file), content).unwrap();
            }
            let controllers = vec!["cpu".to_owned(), "memory".to_owned()];
            let hierarchies = Hierarchies(vec![Hierarchy { mount, controllers, v2 }]);
            let expected = CgroupCapacity {
                cpus: Some(2),
                memory_bytes: Some(1000),
                memory_available_bytes: Some(700),
            };
            for group in ["a", "a/b", "a/b/missing"] {
                assert_eq!(CgroupCapacity::of(&Cgroup::at(&hierarchies, group)), expected, "{v2}");
            }
            let other = Cgroup::at(&hierarchies, "other");
            assert_eq!(CgroupCapacity::of(&other), CgroupCapacity::default());
        }
    }
}
