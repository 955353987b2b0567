//! Checks whether this machine's cgroups can limit containers, before one is created. The errors
//! say how to fix the machine.

use std::fs;
use std::path::Path;

use rustix::fs::Access;

use super::detect::{Hierarchies, Hierarchy};
use super::group;
use crate::error::Refusal;

/// The controllers that every pod needs.
const REQUIRED_CONTROLLERS: [&str; 2] = ["cpu", "memory"];
/// The cgroup for the processes that were in the root of a cgroup namespace.
const INIT_GROUP: &str = "init";

impl Hierarchies {
    /// Creates the parent cgroup of all sandboxes, and checks whether limits can be set below it.
    pub(crate) fn check(&self, parent: &str) -> Result<(), Refusal> {
        for controller in REQUIRED_CONTROLLERS {
            let hierarchy =
                self.with_controller(controller).ok_or_else(|| missing_controller(controller))?;
            let dir = hierarchy.mount.join(parent);
            check_writable(&dir, &hierarchy.mount)?;
            if hierarchy.v2 && check_delegated(hierarchy, parent, controller).is_err() {
                vacate_namespace_root(&hierarchy.mount);
                // This enables the controllers in the parents of the given cgroup, so pass a child.
                group::delegate(hierarchy, &format!("{parent}/any"));
                check_delegated(hierarchy, parent, controller)?;
            }
        }
        Ok(())
    }

    /// Checks what is possible without a cgroup of our own. Returns the version of the hierarchy.
    pub(crate) fn check_mounts(&self) -> Result<u8, Refusal> {
        let mut version = 2;
        for controller in REQUIRED_CONTROLLERS {
            let hierarchy =
                self.with_controller(controller).ok_or_else(|| missing_controller(controller))?;
            check_writable(&hierarchy.mount, &hierarchy.mount)?;
            version = if hierarchy.v2 { version } else { 1 };
        }
        Ok(version)
    }
}

/// In a system container such as LXC, the root of the hierarchy is an ordinary cgroup of the host,
/// which can't enable controllers while it has processes. systemd moves itself to a child cgroup,
/// but other init systems don't, so this does it for them. Their limits stay the same.
fn vacate_namespace_root(mount: &Path) {
    // Only the host's real root lacks this file, and it may have processes.
    if !mount.join("cgroup.type").exists() {
        return;
    }
    let child = mount.join(INIT_GROUP);
    // Processes outside of our PID namespace are listed as 0, and can't be moved from here.
    for pid in group::read(&mount.join("cgroup.procs")).lines().filter(|pid| *pid != "0") {
        // The process may have exited. If one remains, the check reports it and runs again later.
        let _moved = fs::create_dir_all(&child)
            .and_then(|()| group::write(&child.join("cgroup.procs"), pid));
    }
}

fn missing_controller(controller: &str) -> Refusal {
    // Raspberry Pi OS disables the memory controller by default.
    let enable = match controller {
        "memory" => {
            " and with `cgroup_enable=memory` (Raspberry Pi OS: in /boot/firmware/cmdline.txt)"
        }
        _ => "",
    };
    Refusal::Cgroup(format!(
        "this machine has no {controller} controller: start its kernel without `cgroup_disable={controller}`{enable}, \
         and mount its cgroup hierarchy (`mount -t cgroup2 none /sys/fs/cgroup`)"
    ))
}

fn check_writable(dir: &Path, mount: &Path) -> Result<(), Refusal> {
    // The mount comes first: if it is read-only, the cgroup's own permissions do not matter.
    let access = |path: &Path| rustix::fs::access(path, Access::WRITE_OK).map_err(Into::into);
    access(mount).and_then(|()| fs::create_dir_all(dir)).and_then(|()| access(dir)).map_err(|e| {
        Refusal::Cgroup(format!(
            "cannot create cgroups below {dir}: {e}: make the mount writable (`mount -o remount,rw {mount}`)",
            dir = dir.display(),
            mount = mount.display(),
        ))
    })
}

/// Checks that `cgroup.subtree_control` enables the controller in each cgroup from the mount down
/// to `parent`.
fn check_delegated(hierarchy: &Hierarchy, parent: &str, controller: &str) -> Result<(), Refusal> {
    let mut dir = hierarchy.mount.clone();
    let mut groups = vec![dir.clone()];
    for part in parent.split('/').filter(|part| !part.is_empty()) {
        dir.push(part);
        groups.push(dir.clone());
    }
    for group in groups {
        let file = group.join("cgroup.subtree_control");
        let enabled = fs::read_to_string(&file).unwrap_or_default();
        if !enabled.split_whitespace().any(|enabled| enabled == controller) {
            return Err(Refusal::Cgroup(format!(
                "{} does not enable the {controller} controller: write `+{controller}` to it; if the cgroup has processes, \
                 move them to a child cgroup first",
                file.display()
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A v1 hierarchy with these controllers.
    fn v1(mount: &Path, controllers: &[&str]) -> Hierarchy {
        let controllers = controllers.iter().map(|&c| c.to_owned()).collect();
        Hierarchy { mount: mount.to_owned(), controllers, v2: false }
    }

    fn check_error(hierarchies: Vec<Hierarchy>) -> Option<String> {
        Hierarchies(hierarchies).check("pontoon/n1").err().map(|refusal| refusal.to_string())
    }

    #[test]
    fn missing_controllers_are_reported() {
        let temp = tempfile::tempdir().unwrap();
        let error = check_error(vec![v1(temp.path(), &["cpu", "cpuacct"])]).unwrap();
        assert!(
            error.contains("no memory controller") && error.contains("mount -t cgroup2"),
            "{error}"
        );
        assert!(error.contains("with `cgroup_enable=memory`"), "{error}");
        let error = check_error(vec![]).unwrap();
        assert!(error.contains("no cpu controller"), "{error}");
        let (cpu, memory) = (temp.path().join("cpu"), temp.path().join("memory"));
        for dir in [&cpu, &memory] {
            fs::create_dir(dir).unwrap();
        }
        let hierarchies = vec![v1(&cpu, &["cpu"]), v1(&memory, &["memory"])];
        assert_eq!(check_error(hierarchies), None);
        assert!(memory.join("pontoon/n1").is_dir());
    }

    #[test]
    fn only_the_root_of_a_cgroup_namespace_is_vacated() {
        let temp = tempfile::tempdir().unwrap();
        let moved = temp.path().join("init/cgroup.procs");
        fs::create_dir(temp.path().join("init")).unwrap();
        fs::write(&moved, "").unwrap();
        fs::write(temp.path().join("cgroup.procs"), "1\n0\n").unwrap();
        vacate_namespace_root(temp.path());
        assert_eq!(group::read(&moved), "");

        fs::write(temp.path().join("cgroup.type"), "domain\n").unwrap();
        vacate_namespace_root(temp.path());
        assert_eq!(group::read(&moved), "1");
    }

    #[test]
    fn disabled_controllers_are_reported() {
        let temp = tempfile::tempdir().unwrap();
        let unified = Hierarchy { v2: true, ..v1(temp.path(), &["cpu", "memory"]) };
        let groups = ["", "pontoon", "pontoon/n1"].map(|group| temp.path().join(group));
        fs::create_dir_all(&groups[2]).unwrap();
        // The cgroup `pontoon` does not enable `cpu` for its children.
        for (group, enabled) in groups.iter().zip(["cpu memory", "memory", "cpu memory"]) {
            fs::write(group.join("cgroup.subtree_control"), enabled).unwrap();
        }
        assert_eq!(check_delegated(&unified, "pontoon/n1", "memory"), Ok(()));
        let error = check_delegated(&unified, "pontoon/n1", "cpu").unwrap_err().to_string();
        assert!(
            error.contains("pontoon/cgroup.subtree_control does not enable the cpu"),
            "{error}"
        );
    }
}
