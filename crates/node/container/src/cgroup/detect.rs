//! Detects the mounted cgroup hierarchies from `/proc/self/mountinfo`.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::mount_table::CgroupMounts;

/// The v1 controllers that are used. Others are ignored, because each process must be moved into
/// each hierarchy separately.
const V1_CONTROLLERS: [&str; 5] = ["memory", "cpu", "cpuacct", "pids", "devices"];

/// One mounted hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hierarchy {
    /// The mount point.
    pub(crate) mount: PathBuf,
    /// v1: the controllers in use; v2: all controllers, by the kernel's names.
    pub(crate) controllers: Vec<String>,
    /// Whether this is v2, the unified hierarchy.
    pub(crate) v2: bool,
}

/// The hierarchies in which cgroups are created. Each controller is in exactly one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hierarchies(pub(crate) Vec<Hierarchy>);

impl Hierarchies {
    /// Reads the mounts of this process's mount namespace.
    pub(crate) fn detect() -> io::Result<Self> {
        let mountinfo = std::fs::read_to_string("/proc/self/mountinfo")?;
        Ok(Self::from_mountinfo(&mountinfo, read_controllers))
    }

    /// The same for the daemon's periodic work. It keeps the mount table open, and so is not for a
    /// process that will change its mount namespace.
    pub(crate) fn current() -> io::Result<Self> {
        static MOUNTS: Mutex<Option<CgroupMounts>> = Mutex::new(None);

        let mut slot = MOUNTS.lock();
        let mounts = match slot.take().and_then(CgroupMounts::if_current) {
            Some(mounts) => mounts,
            None => CgroupMounts::read("/proc/self/mountinfo")?,
        };
        Ok(Self::from_mountinfo(&slot.insert(mounts).lines, read_controllers))
    }

    /// Parses mountinfo. `v2_controllers` reads `cgroup.controllers` of the unified hierarchy.
    fn from_mountinfo(mountinfo: &str, v2_controllers: impl Fn(&Path) -> String) -> Self {
        let mut hierarchies: Vec<Hierarchy> = Vec::new();
        for line in mountinfo.lines() {
            let Some(hierarchy) = parse_hierarchy(line, &V1_CONTROLLERS, &v2_controllers) else {
                continue;
            };
            let is_duplicate =
                |h: &Hierarchy| h.v2 == hierarchy.v2 && h.controllers == hierarchy.controllers;
            if !hierarchies.iter().any(is_duplicate) {
                hierarchies.push(hierarchy);
            }
        }
        // On a hybrid machine the unified hierarchy usually has no controllers of use. Then it is
        // needed only to restrict devices, if v1 has no devices controller.
        let has_any = |h: &Hierarchy, names: &[&str]| {
            h.controllers.iter().any(|controller| names.contains(&controller.as_str()))
        };
        if hierarchies.iter().any(|h| !h.v2 && has_any(h, &["devices"])) {
            hierarchies.retain(|h| !h.v2 || has_any(h, &["cpu", "memory", "pids"]));
        }
        Self(hierarchies)
    }

    /// Adds the hierarchies in which only some containers have a cgroup: v2 for frozen ones, see
    /// [`super::Freezer`], and that of CPU sets.
    pub(crate) fn with_optional(mut self) -> io::Result<Self> {
        if !self.0.iter().any(|hierarchy| hierarchy.v2) {
            self.0.extend(unified()?);
        }
        self.with_cpuset()
    }

    /// Adds the v1 hierarchy of CPU sets, if it is mounted.
    pub(super) fn with_cpuset(mut self) -> io::Result<Self> {
        if self.0.iter().any(|hierarchy| !hierarchy.v2) {
            let mountinfo = std::fs::read_to_string("/proc/self/mountinfo")?;
            let parse = |line| parse_hierarchy(line, &["cpuset"], |_| String::new());
            self.0.extend(mountinfo.lines().filter_map(parse).find(|hierarchy| !hierarchy.v2));
        }
        Ok(self)
    }

    /// The hierarchy that has a controller, by the kernel's name, such as `memory`.
    pub(crate) fn with_controller(&self, controller: &str) -> Option<&Hierarchy> {
        self.0.iter().find(|h| h.controllers.iter().any(|c| c == controller))
    }
}

fn read_controllers(mount: &Path) -> String {
    std::fs::read_to_string(mount.join("cgroup.controllers")).unwrap_or_default()
}

/// The hierarchy of v2, which machines with v1 may have beside the others.
pub(super) fn unified() -> io::Result<Option<Hierarchy>> {
    let mountinfo = std::fs::read_to_string("/proc/self/mountinfo")?;
    let no_controllers = |_: &Path| String::new();
    let mut mounts =
        mountinfo.lines().filter_map(|line| parse_hierarchy(line, &[], no_controllers));
    Ok(mounts.find(|hierarchy| hierarchy.v2))
}

/// Parses a line of mountinfo; `None` if it is not a cgroup mount with a controller of use. For
/// example (the fifth field is the mount point, the last ones are filesystem, source and options):
/// `31 30 0:27 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu,cpuacct`
fn parse_hierarchy(
    line: &str,
    v1_controllers: &[&str],
    v2_controllers: impl Fn(&Path) -> String,
) -> Option<Hierarchy> {
    let (left, right) = line.split_once(" - ")?;
    let mount: PathBuf = unescape(left.split(' ').nth(4)?).into();
    let mut right = right.split(' ');
    let (filesystem, options) = (right.next()?, right.nth(1)?);
    match filesystem {
        "cgroup2" => {
            let controllers =
                v2_controllers(&mount).split_whitespace().map(str::to_owned).collect();
            Some(Hierarchy { mount, controllers, v2: true })
        }
        "cgroup" => {
            let controllers: Vec<_> = options
                .split(',')
                .filter(|option| v1_controllers.contains(option))
                .map(str::to_owned)
                .collect();
            (!controllers.is_empty()).then_some(Hierarchy { mount, controllers, v2: false })
        }
        _ => None,
    }
}

/// mountinfo escapes spaces, tabs, newlines and backslashes in octal, such as `\040`.
fn unescape(field: &str) -> String {
    let mut text = field.to_owned();
    for (code, char) in [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")] {
        text = text.replace(code, char);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hybrid machine: v1 hierarchies, of which memory's is mounted twice, and v2 at `unified`.
    const HYBRID: &str = "\
30 23 0:26 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
31 30 0:27 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu,cpuacct
32 30 0:28 / /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory
33 30 0:29 / /sys/fs/cgroup/pids rw,relatime - cgroup cgroup rw,pids
37 30 0:32 / /sys/fs/cgroup/devices rw,relatime - cgroup cgroup rw,devices
34 30 0:30 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd
35 30 0:31 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw
36 30 0:28 / /some\\040where/memory rw,relatime - cgroup cgroup rw,memory
";

    /// Each hierarchy as `MOUNT=CONTROLLER+CONTROLLER`.
    fn mounts(hierarchies: &Hierarchies) -> Vec<String> {
        hierarchies
            .0
            .iter()
            .map(|h| format!("{}={}", h.mount.display(), h.controllers.join("+")))
            .collect()
    }

    #[test]
    fn hybrid_uses_each_v1_controller_once_and_ignores_an_unused_v2() {
        let hierarchies = Hierarchies::from_mountinfo(HYBRID, |_| "hugetlb\n".into());
        assert_eq!(
            mounts(&hierarchies),
            [
                "/sys/fs/cgroup/cpu=cpu+cpuacct",
                "/sys/fs/cgroup/memory=memory",
                "/sys/fs/cgroup/pids=pids",
                "/sys/fs/cgroup/devices=devices"
            ]
        );
        assert_eq!(
            hierarchies.with_controller("pids").unwrap().mount,
            Path::new("/sys/fs/cgroup/pids")
        );
    }

    #[test]
    fn hybrid_uses_v2_for_the_controllers_that_v1_lacks() {
        let hierarchies = Hierarchies::from_mountinfo(HYBRID, |_| "cpu hugetlb\n".into());
        assert!(mounts(&hierarchies).contains(&"/sys/fs/cgroup/unified=cpu+hugetlb".to_owned()));
        // Without a devices controller in v1, devices are restricted by v2.
        let without = HYBRID.replace("rw,devices", "rw,freezer");
        let hierarchies = Hierarchies::from_mountinfo(&without, |_| "hugetlb\n".into());
        assert!(mounts(&hierarchies).contains(&"/sys/fs/cgroup/unified=hugetlb".to_owned()));
    }

    #[test]
    fn unified_is_one_hierarchy() {
        let line = "29 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate";
        let hierarchies =
            Hierarchies::from_mountinfo(line, |_| "cpuset cpu io memory pids\n".into());
        assert_eq!(mounts(&hierarchies), ["/sys/fs/cgroup=cpuset+cpu+io+memory+pids"]);
        assert!(hierarchies.with_controller("memory").unwrap().v2);
    }

    #[test]
    fn malformed_lines_are_skipped() {
        let hierarchies = Hierarchies::from_mountinfo("x\n1 2 - cgroup\n\n", |_| String::new());
        assert_eq!(hierarchies, Hierarchies::default());
    }
}
