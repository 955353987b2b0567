//! The options of `docker run` that services do not have.

use serde::{Deserialize, Serialize};

/// A part of [`super::ContainerSettings`]. Except for the CPU's weight and quota, a node obeys them
/// only for the containers that its own Docker API has created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunOptions {
    /// The weight of the container when CPUs are scarce; 1024 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_shares: Option<u64>,
    /// The exact limit of CPU time; that of the pod is in thousandths of a CPU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_quota: Option<CpuQuota>,
    /// The CPUs and the memory nodes that it can use, such as `0-2,5`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cpuset_cpus: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cpuset_mems: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swappiness: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub oom_kill_disable: bool,
    /// Whether it has a cgroup namespace of its own. By default it has with cgroups v2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_cgroups: Option<bool>,
    /// The NIS domain name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub domain_name: String,
    /// The ID of the container whose processes it shares.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub processes_of: String,
    /// Whether it has the host's UTS namespace.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_uts: bool,
    /// Whether no paths in `/proc` and `/sys` are masked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unmasked: bool,
    /// Such as `c 42:* rwm`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_rules: Vec<String>,
}

/// The CPU time that a container can use in each period, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuQuota {
    pub quota: u64,
    pub period: u64,
}

impl RunOptions {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
