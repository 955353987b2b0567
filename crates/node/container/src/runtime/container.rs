//! Operations on single containers through their cgroups, without the shim: processes, resource
//! usage and freezing.

use std::path::Path;

use super::{SandboxRuntime, hierarchies};
use crate::cgroup::{Cgroup, Freezer};
use crate::error::{ContainerError, Result};
use crate::info::ContainerUsage;

impl SandboxRuntime {
    /// Freezes all processes of a container; they do not notice. Blocks until they are frozen,
    /// which can take 2 s. They can be killed, and stay frozen when the daemon ends.
    pub fn freeze(&self, sandbox: &str, container: &str) -> Result<()> {
        let name = self.container_cgroup(sandbox, container);
        let group = Cgroup::existing(hierarchies()?, name.clone());
        let frozen = Freezer::of(&name).and_then(|freezer| freezer.freeze(&group));
        frozen.map_err(|source| cgroup_error("freeze", &name, source))
    }

    /// Thaws the processes of a frozen container.
    pub fn thaw(&self, sandbox: &str, container: &str) -> Result<()> {
        let name = self.container_cgroup(sandbox, container);
        let thawed = Freezer::of(&name).and_then(|freezer| freezer.thaw());
        thawed.map_err(|source| cgroup_error("thaw", &name, source))
    }

    /// Whether a container is frozen.
    pub fn is_frozen(&self, sandbox: &str, container: &str) -> bool {
        let freezer = Freezer::of(&self.container_cgroup(sandbox, container));
        freezer.is_ok_and(|freezer| freezer.is_frozen())
    }

    /// The ids of a container's processes, in the daemon's pid namespace.
    pub fn processes(&self, sandbox: &str, container: &str) -> Result<Vec<u32>> {
        let group = Cgroup::existing(hierarchies()?, self.container_cgroup(sandbox, container));
        let number = |pid: rustix::process::Pid| pid.as_raw_nonzero().get().unsigned_abs();
        let mut processes: Vec<u32> = group.processes().into_iter().map(number).collect();
        processes.sort_unstable();
        processes.dedup();
        Ok(processes)
    }

    /// The resource usage of a container.
    pub fn usage(&self, sandbox: &str, container: &str) -> Result<ContainerUsage> {
        let name = self.container_cgroup(sandbox, container);
        Ok(Cgroup::existing(hierarchies()?, name).usage())
    }

    /// The resource usage of a sandbox, with its containers and its files in memory.
    pub fn sandbox_usage(&self, sandbox: &str) -> Result<crate::Stats> {
        Ok(Cgroup::existing(hierarchies()?, self.cgroup(sandbox)).stats())
    }
}

fn cgroup_error(action: &'static str, name: &str, source: std::io::Error) -> ContainerError {
    ContainerError::File { action, path: Path::new(name).to_owned(), source }
}
