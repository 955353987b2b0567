//! Detects the mounted cgroup hierarchies from `/proc/self/mountinfo`.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use pontoon_files::mounts::{self, MountInfo};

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
        Ok(Self::from_mounts(&mounts::cgroups()?, read_controllers))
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
        Ok(Self::from_mounts(&slot.insert(mounts).cgroups, read_controllers))
    }

    /// `v2_controllers` reads `cgroup.controllers` of the unified hierarchy.
    fn from_mounts(cgroups: &[MountInfo], v2_controllers: impl Fn(&Path) -> String) -> Self {
        let mut hierarchies: Vec<Hierarchy> = Vec::new();
        for mount in cgroups {
            let Some(hierarchy) = hierarchy_of(mount, &V1_CONTROLLERS, &v2_controllers) else {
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
            let cgroups = mounts::cgroups()?;
            let cpuset = |mount| hierarchy_of(mount, &["cpuset"], |_| String::new());
            self.0.extend(cgroups.iter().filter_map(cpuset).find(|hierarchy| !hierarchy.v2));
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
    let cgroups = mounts::cgroups()?;
    Ok(cgroups.iter().find_map(|mount| hierarchy_of(mount, &[], |_| String::new())))
}

/// `None` for a v1 hierarchy that has none of `v1_controllers`.
fn hierarchy_of(
    info: &MountInfo,
    v1_controllers: &[&str],
    v2_controllers: impl Fn(&Path) -> String,
) -> Option<Hierarchy> {
    let mount = info.mount_point.clone();
    if info.fs_type == "cgroup2" {
        let controllers = v2_controllers(&mount).split_whitespace().map(str::to_owned).collect();
        return Some(Hierarchy { mount, controllers, v2: true });
    }

    let mounted = v1_controllers.iter().filter(|name| info.super_options.contains_key(**name));
    let controllers = Vec::from_iter(mounted.map(|name| (*name).to_owned()));
    (!controllers.is_empty()).then_some(Hierarchy { mount, controllers, v2: false })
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

    fn from_table(table: &str, v2_controllers: impl Fn(&Path) -> String) -> Hierarchies {
        Hierarchies::from_mounts(&mounts::parse_cgroups(table.as_bytes()).unwrap(), v2_controllers)
    }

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
        let hierarchies = from_table(HYBRID, |_| "hugetlb\n".into());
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
        let hierarchies = from_table(HYBRID, |_| "cpu hugetlb\n".into());
        assert!(mounts(&hierarchies).contains(&"/sys/fs/cgroup/unified=cpu+hugetlb".to_owned()));
        // Without a devices controller in v1, devices are restricted by v2.
        let without = HYBRID.replace("rw,devices", "rw,freezer");
        let hierarchies = from_table(&without, |_| "hugetlb\n".into());
        assert!(mounts(&hierarchies).contains(&"/sys/fs/cgroup/unified=hugetlb".to_owned()));
    }

    #[test]
    fn unified_is_one_hierarchy() {
        let line = "29 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate";
        let hierarchies = from_table(line, |_| "cpuset cpu io memory pids\n".into());
        assert_eq!(mounts(&hierarchies), ["/sys/fs/cgroup=cpuset+cpu+io+memory+pids"]);
        assert!(hierarchies.with_controller("memory").unwrap().v2);
    }
}
