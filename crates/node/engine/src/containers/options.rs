//! Translates the options of `docker run` that services do not have for the agent.

use std::path::Path;
use std::sync::LazyLock;

use pontoon_model::docker::{CpuQuota, RunOptions};

use super::request::{ContainerConfig, ContainerResources, HostConfig};

/// The default period of CPU quotas in microseconds.
pub(super) const DEFAULT_PERIOD: i64 = 100_000;
const NANOS_PER_CPU: i64 = 1_000_000_000;

/// Whether this machine has only cgroups v2.
pub fn has_unified_cgroups() -> bool {
    static IS_UNIFIED: LazyLock<bool> =
        LazyLock::new(|| Path::new("/sys/fs/cgroup/cgroup.controllers").exists());
    *IS_UNIFIED
}

/// The options of a container, which were checked when it was created.
pub(super) fn run_options(config: &ContainerConfig, host: &HostConfig) -> RunOptions {
    let mut options = RunOptions {
        cpuset_cpus: host.cpuset_cpus.clone(),
        cpuset_mems: host.cpuset_mems.clone(),
        swappiness: host.memory_swappiness.and_then(|value| u64::try_from(value).ok()),
        oom_kill_disable: host.oom_kill_disable,
        // Pod Security lets only the default pass.
        private_cgroups: Some(host.cgroupns_mode != "host")
            .filter(|is| *is != has_unified_cgroups()),
        domain_name: config.domainname.clone(),
        host_uts: host.uts_mode == "host",
        unmasked: host.masked_paths.as_ref().is_some_and(Vec::is_empty),
        device_rules: host.device_cgroup_rules.clone(),
        ..RunOptions::default()
    };
    set_cpu(&host.resources, &mut options);
    options
}

/// Sets the options that `docker update` can change.
pub(super) fn set_cpu(resources: &ContainerResources, options: &mut RunOptions) {
    let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    let (quota, period) = match (resources.nano_cpus, resources.cpu_period) {
        (0, 0) => (resources.cpu_quota, DEFAULT_PERIOD),
        (0, period) => (resources.cpu_quota, period),
        (nanos, _) => (nanos / (NANOS_PER_CPU / DEFAULT_PERIOD), DEFAULT_PERIOD),
    };
    let quota = positive(quota).zip(positive(period));
    options.cpu_quota = quota.map(|(quota, period)| CpuQuota { quota, period });
    options.cpu_shares = positive(resources.cpu_shares);
}
