//! A local machine and its record on disk.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::process::Process;
use crate::size::MachineSize;

/// The daemon of a machine, which its init restarts when it exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonBinary {
    pub path: PathBuf,
    /// Its arguments, with placeholders (see [`crate::Machines::start`]).
    pub args: Vec<String>,
}

/// Whether a machine is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MachineState {
    Running,
    Stopped,
}

/// A machine, as stored in its `machine.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Machine {
    pub name: String,
    /// Its address on the machines' bridge.
    pub address: Ipv4Net,
    /// The bridge's address, the machine's default route.
    pub gateway: Ipv4Addr,
    pub bridge: String,
    /// The parent of the cgroups of the machine's containers.
    pub cgroup_parent: String,
    /// Arguments of this machine's daemon, in addition to those of all machines.
    #[serde(default)]
    pub args: Vec<String>,
    /// Its limits.
    #[serde(default)]
    pub size: MachineSize,
    /// The process that created the machine's namespaces, and process 1 in them. `None` after the
    /// machine was stopped; after a reboot of the host, processes that no longer exist.
    #[serde(rename = "keeper")]
    pub(crate) shim: Option<Process>,
    pub(crate) init: Option<Process>,
    /// Whether a command has begun to shut it down. That command may have been interrupted.
    #[serde(default)]
    pub(crate) is_stopping: bool,
    /// The machine's directory, which contains `machine.json`.
    #[serde(skip)]
    pub(crate) dir: PathBuf,
}

impl Machine {
    /// The directory of data that survives a power-off.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The path at which the host sees that directory. A machine with a disk of its own must run.
    #[must_use]
    pub fn host_data_dir(&self) -> PathBuf {
        match self.size.disk_mb {
            Some(_) => self.dir.join("disk"),
            None => self.data_dir(),
        }
    }

    /// The directory of sockets, which is removed when the machine starts.
    #[must_use]
    pub fn run_dir(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// The log file: the output of the daemon, shim and init.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("machine.log")
    }

    /// The machine's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the machine is running.
    #[must_use]
    pub fn state(&self) -> MachineState {
        match &self.init {
            Some(init) if init.is_alive() => MachineState::Running,
            _ => MachineState::Stopped,
        }
    }

    /// The PID of the machine's init on the host, while it is running.
    #[must_use]
    pub fn init_pid(&self) -> Option<u32> {
        let init = self.init.filter(Process::is_alive)?;
        u32::try_from(init.pid).ok()
    }

    /// Whether it is running, but its network link is down.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        self.state() == MachineState::Running
            && pontoon_network::is_link_down(&self.host_interface()).unwrap_or(false)
    }

    /// The name of the host's end of the machine's veth pair, such as `pntm0-2`: the bridge, and
    /// the last byte of the machine's address.
    #[must_use]
    pub fn host_interface(&self) -> String {
        format!("{}-{}", self.bridge, self.address.addr().octets()[3])
    }
}
