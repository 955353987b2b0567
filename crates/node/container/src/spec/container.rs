//! The specification of a container (root filesystem, program, limits, security), and of an exec.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{DeviceEdits, DockerOptions, ResourceLimits};
use crate::json_log::LogAttributes;

/// The specification of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Unique in the sandbox: 1 to 128 of `a-z A-Z 0-9 _ . -`.
    pub id: String,
    /// The root filesystem.
    pub rootfs: Rootfs,
    /// The program and its arguments. A program without a slash is looked up in the `PATH` of
    /// `env`.
    pub argv: Vec<String>,
    /// The environment. `PATH`, `HOME`, `HOSTNAME` (if the sandbox has one) and, with a terminal,
    /// `TERM` are added if missing.
    pub env: Vec<(String, String)>,
    /// The working directory, created if missing; empty is `/`.
    pub cwd: String,
    /// The user that the program runs as.
    pub user: User,
    /// Bind mounts and tmpfs mounts. Each is mounted after those above it.
    pub mounts: Vec<Mount>,
    /// The container's limits, within those of the sandbox.
    pub limits: ResourceLimits,
    /// Capabilities, seccomp and other restrictions.
    pub security: Security,
    /// Allocate a terminal as stdin, stdout and stderr.
    pub tty: bool,
    /// Keep stdin open for `Sandbox::attach`; otherwise it is `/dev/null`.
    pub stdin: bool,
    /// The log of stdout and stderr.
    pub log: LogConfig,
    /// The pid namespace.
    pub pid_namespace: PidNamespace,
    /// The size of a private `/dev/shm` in bytes. `None` uses the sandbox's, which has 64 MiB and
    /// is shared.
    pub shm_bytes: Option<u64>,
    /// The OOM score adjustment: -1000 (never killed) to 1000 (killed first).
    pub oom_score_adj: i32,
    /// The image's `VOLUME` directories: writable even with a read-only root filesystem,
    /// initialised with the image's content, and removed with the container.
    pub volumes: Vec<String>,
    /// Join the pid namespace of this running container of the sandbox, whatever `pid_namespace`
    /// says. When that container's first process ends, all of the namespace do.
    pub join_pid_namespace_of: Option<String>,
    /// The propagation of bind mounts, by their target. Others are private.
    pub propagation: BTreeMap<String, MountPropagation>,
    /// A directory of the caller that keeps the writable layer, so that a later container begins
    /// with its files. `None` removes them with the container.
    pub writable_layer: Option<PathBuf>,
    /// The host name that the sandbox gets, at most 64 bytes. `None` keeps the present one.
    pub hostname: Option<String>,
    /// Further groups of the user: names in the image's `/etc/group`, or numbers.
    pub group_names: Vec<String>,
    /// Starts the program as a child of a small init, which forwards signals to it and reaps
    /// orphans.
    pub init: bool,
    /// Limits of the container's processes. Others have their defaults.
    pub rlimits: Vec<ProcessLimit>,
    /// The swap that the container can use if its memory is limited.
    pub swap: SwapLimit,
    /// Devices of the host that the container can use in addition to the default ones.
    pub devices: Vec<HostDevice>,
    /// Whether `writable_layer` may be lost in a power failure. Otherwise, the end of the container
    /// syncs the whole filesystem below it.
    pub volatile_layer: bool,
    /// Set for the containers of Docker's API.
    pub docker: Option<DockerOptions>,
    /// Confine it by [`crate::apparmor::PROFILE`], if the kernel has that.
    pub apparmor: bool,
    /// Writes the log [in JSON](crate::json_log), with these attributes in each entry.
    pub json_log: Option<LogAttributes>,
    /// The name of its cgroup, in the form of an id. Without one, or if another container of the
    /// sandbox has that name, it is `id`.
    pub cgroup_name: Option<String>,
    /// Like `join_pid_namespace_of`, for a container of another sandbox: its first process.
    pub join_pid_namespace_at: Option<u32>,
    /// What its devices of the Container Device Interface need.
    pub edits: DeviceEdits,
}

/// A limit that `setrlimit` sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessLimit {
    /// The name of the limit as in Docker, such as `nofile`.
    pub name: String,
    /// The limit that applies, which a program can raise up to `hard`. `None` is unlimited.
    pub soft: Option<u64>,
    /// `None` is unlimited.
    pub hard: Option<u64>,
}

/// How much swap a container with a memory limit can use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwapLimit {
    #[default]
    None,
    /// This number of bytes in addition to the memory.
    Bytes(u64),
    Unlimited,
}

/// A device of the host in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDevice {
    /// A device node, or a directory with some, such as `/dev/snd`.
    pub host_path: String,
    /// Its path in the container.
    pub path: String,
    /// What the container can do with it: letters of `rwm` for read, write and `mknod`.
    pub access: String,
}

/// Which mounts below a bind mount appear on the other side, if they are made later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountPropagation {
    /// New mounts of the host appear in the container.
    HostToContainer,
    /// New mounts of the host appear in the container, and those of the container on the host and
    /// in other containers. The source is looked up on the host, and must be on a shared mount.
    Bidirectional,
}

/// A root filesystem: an overlayfs of read-only layers and a writable one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rootfs {
    /// Absolute paths of the unpacked layers, lowest first; 1 to [`Self::MAX_LAYERS`].
    pub layers: Vec<PathBuf>,
}

impl Rootfs {
    /// Limited by kernels before 6.7, where the mount options must fit into a page.
    pub const MAX_LAYERS: usize = 200;
}

/// The user that a program runs as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum User {
    /// Numeric ids with supplementary groups; nothing is looked up.
    Ids { uid: u32, gid: u32, groups: Vec<u32> },
    /// An image's `USER`: `user`, `uid`, `user:group`, `uid:gid`, or empty for root. It is looked
    /// up in the image's `/etc/passwd` and `/etc/group`, with its supplementary groups, to which
    /// `groups` are added. A number after a `+` is never taken for a name, as with `chown`.
    Named { user: String, groups: Vec<u32> },
}

impl Default for User {
    fn default() -> Self {
        Self::Ids { uid: 0, gid: 0, groups: Vec::new() }
    }
}

/// A mount in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The absolute path in the container. Created if missing, and never outside of the root
    /// filesystem.
    pub target: String,
    /// What is mounted.
    pub kind: MountKind,
    /// Mount it read-only.
    pub read_only: bool,
}

/// The kind of a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// A recursive bind mount of a host directory or file.
    Bind {
        /// An absolute path that exists.
        source: PathBuf,
    },
    /// An empty tmpfs.
    Tmpfs {
        /// The maximum size; `None` is half of the machine's memory.
        size_bytes: Option<u64>,
        /// The mode of its root directory, such as 0o1777.
        mode: u32,
    },
}

/// A container's privileges and restrictions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// All capabilities, all devices, no seccomp filter, no masked paths.
    pub privileged: bool,
    /// Capabilities added to the default set, such as `NET_ADMIN`, `CAP_NET_ADMIN` or `ALL`.
    pub cap_add: Vec<String>,
    /// Capabilities dropped from the default set; `ALL` drops all that `cap_add` does not name.
    pub cap_drop: Vec<String>,
    /// Sets `no_new_privs`: set-uid programs gain no privileges.
    pub no_new_privileges: bool,
    /// Mount the root filesystem read-only. Other mounts are not affected.
    pub read_only_root: bool,
    /// The seccomp profile.
    pub seccomp: SeccompProfile,
}

/// A seccomp profile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeccompProfile {
    /// The default profile of Docker and containerd, for 32-bit programs, too.
    #[default]
    Default,
    /// No filter.
    Unconfined,
}

/// Where a container's output is logged, as CRI lines:
/// `2026-11-23T05:30:08.123456789Z stdout F text`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogConfig {
    /// The log file, which is appended to. Its directory is created. `None` discards the output.
    pub path: Option<PathBuf>,
    /// The size at which the file is rotated to `<path>.1` and so on; 0 is 10 MiB.
    pub max_bytes: u64,
    /// The most files, the current one included; 0 is 5.
    pub max_files: u32,
}

/// Which pid namespace a container uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PidNamespace {
    /// A new one.
    #[default]
    Own,
    /// A namespace that is shared by all containers of the sandbox with this setting.
    Sandbox,
    /// The daemon's.
    Host,
}

/// The specification of an exec: a command in a running container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Added to the container's environment.
    pub env: Vec<(String, String)>,
    /// The working directory; `None` is the container's.
    pub cwd: Option<String>,
    /// The user; `None` is the container's.
    pub user: Option<User>,
    /// Allocate a terminal, where stdout and stderr are one stream.
    pub tty: bool,
    /// Open a stdin; otherwise it is `/dev/null`.
    pub stdin: bool,
    /// All capabilities. The container's seccomp filter and its devices stay.
    pub privileged: bool,
}
