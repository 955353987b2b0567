//! Keeps the sandboxes and their shims in their place on the host.

use std::io;

use super::SandboxRuntime;
use crate::cgroup::Hierarchies;

impl SandboxRuntime {
    /// Limits all sandboxes together to what leaves the host some processes and, with
    /// `has_memory`, some memory. Also moves new shims and proxies out of the daemon's service.
    /// Call it every second or so. It blocks.
    pub fn protect_host(&self, has_memory: bool) -> io::Result<()> {
        let (hierarchies, parent) =
            (Hierarchies::current()?, self.cgroup_parent().trim_matches('/'));
        hierarchies.move_shims(parent).and(hierarchies.keep_reserve(parent, has_memory))
    }

    /// Lifts those limits, which nothing would update any more, and moves the last shims. Call it
    /// before the daemon exits. It blocks.
    pub fn stop_protecting_host(&self) -> io::Result<()> {
        let (hierarchies, parent) =
            (Hierarchies::current()?, self.cgroup_parent().trim_matches('/'));
        hierarchies.move_shims(parent).and(hierarchies.lift_reserve(parent))
    }
}
