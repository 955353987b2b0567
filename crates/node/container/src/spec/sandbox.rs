//! The specification of a sandbox: the namespaces and the cgroup that its containers share.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The specification of a sandbox. It always has its own mount and UTS namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxSpec {
    /// Unique in the `SandboxRuntime`: 1 to 128 of `a-z A-Z 0-9 _ . -`.
    pub id: String,
    /// The host name, at most 64 bytes. Empty keeps the daemon's.
    pub hostname: String,
    /// Use the daemon's network namespace.
    pub host_network: bool,
    /// The file of another network namespace to use, such as `/proc/PID/fd/N`.
    #[serde(default)]
    pub shared_network: Option<PathBuf>,
    /// Use the daemon's pid namespace for all containers, whatever their specifications say.
    pub host_pid: bool,
    /// Use the daemon's IPC namespace.
    pub host_ipc: bool,
    /// Sysctls of the sandbox's own namespaces: `net.*`, `kernel.shm*`, `kernel.msg*`, `kernel.sem`
    /// or `fs.mqueue.*`.
    pub sysctls: BTreeMap<String, String>,
    /// Opaque labels, returned by `Sandbox::labels`. At most 256 KiB in all.
    pub labels: BTreeMap<String, String>,
    /// Limits of the sandbox's cgroup, for all containers together.
    pub cgroup: ResourceLimits,
    /// The file with the end of the [lease](crate::lease) on the containers. They are killed when
    /// it ends, and none can be created or started until it is renewed.
    pub lease: Option<PathBuf>,
    /// The cgroups between the runtime's and the sandbox's, such as `docker/buildx`; usually empty.
    /// Sandboxes can share them. See [`crate::spec::cgroup_path`].
    #[serde(default)]
    pub cgroup_parent: String,
}

/// Cgroup limits. `None` means no limit (or the kernel's default).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceLimits {
    /// CPU shares, 2..=262144; 1024 is a request of one CPU.
    pub cpu_shares: Option<u64>,
    /// The CFS quota: CPU time per period in microseconds, at least 1000.
    pub cpu_quota_us: Option<u64>,
    /// The CFS period in microseconds, 1000..=1000000; `None` is 100000.
    pub cpu_period_us: Option<u64>,
    /// Memory in bytes, swap included.
    pub memory_bytes: Option<u64>,
    /// Processes and threads.
    pub pids: Option<u64>,
}
