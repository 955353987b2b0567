//! Sandboxes and their OCI containers. Each sandbox is supervised by one small shim process that
//! outlives the daemon.
//!
//! The daemon uses [`SandboxRuntime`] and [`Sandbox`]. The shim's entry point is
//! [`shim::run_if_shim`], which the binary's `main` must call before anything else. The `image`
//! crate pulls and unpacks images; this crate takes the layer directories.

mod allocator;
pub mod apparmor;
mod capability;
mod cgroup;
pub mod compressed_log;
pub mod error;
pub mod exec;
pub mod host;
pub mod info;
pub mod json_log;
mod kernel;
pub mod lease;
pub mod loop_device;
mod pause_timer;
mod protocol;
pub mod quota;
pub mod runtime;
pub mod sandbox;
mod seccomp;
pub mod shim;
pub mod spec;

pub use allocator::{collect_free_memory, release_free_memory};
pub use cgroup::{
    BlockIo, CgroupCapacity, CounterReader, Counters, MemoryUse, Throttling, join_parent_cgroup,
    limit_parent_cgroup,
};
pub use error::{ContainerError, ProgramFailure, Refusal, Result};
pub use exec::{
    AttachStdin, AttachedStreams, ExecExit, ExecInput, ExecOutput, ExecSession, Resizer, WindowSize,
};
pub use info::{ContainerInfo, ContainerPhase, ContainerUsage, ProgramExit, RuntimeEvent, Stats};
pub use kernel::{detached_bind, next_signal, set_signals_blocked, unshare};
pub use pause_timer::PauseTimer;
pub use runtime::{RuntimeConfig, SandboxRuntime, outdated_sandboxes};
pub use sandbox::Sandbox;
pub use shim::{StoppedContainer, mount_image, resolve_targets};
pub use spec::{
    ContainerSpec, DockerOptions, ExecSpec, HostDevice, LogConfig, Mount, MountKind,
    MountPropagation, PidNamespace, ProcessLimit, ResourceLimits, Rootfs, SandboxSpec,
    SeccompProfile, Security, SwapLimit, User,
};
