//! What the devices of the Container Device Interface add to a container, beside variables, mounts
//! and groups.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The device nodes, the restrictions of mounts and the hooks that a container's devices need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceEdits {
    pub nodes: Vec<DeviceNode>,
    /// By the targets of the mounts.
    pub restrictions: BTreeMap<String, MountRestrictions>,
    /// They run one after the other, within [`Hook::TIME_MAX`] in all.
    pub hooks: Vec<Hook>,
}

/// A device node that is known by its numbers. The host need not have one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNode {
    /// Its path in the container.
    pub path: String,
    /// The node that is mounted instead in a user namespace, where none can be created.
    pub host_path: String,
    pub is_block: bool,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    /// `None` is the container's user, or its group.
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Letters of `rwm`. With `None` the container sees the node, but cannot open it.
    pub access: Option<String>,
}

/// What the files of a mount cannot be used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountRestrictions {
    pub no_suid: bool,
    pub no_dev: bool,
    pub no_exec: bool,
}

/// A program of the host that completes a container's filesystem: OCI's `createContainer` hook. It
/// runs as root in the container's mount namespace, while the host's files are still visible there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// An absolute path.
    pub path: String,
    /// The first one is the program's name.
    pub argv: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    pub timeout: Option<Duration>,
}

impl Hook {
    /// The time for all hooks of a container. The shim waits 30 s for the whole set-up.
    pub const TIME_MAX: Duration = Duration::from_secs(25);
}
