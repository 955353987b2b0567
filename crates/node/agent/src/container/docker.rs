//! Applies the container settings for which Kubernetes has no fields, from the pod's annotation, to
//! the specification for the container runtime. Pure.

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec;
use pontoon_container::{
    ContainerSpec, DockerOptions, HostDevice, ProcessLimit, ResourceLimits, SwapLimit,
};
use pontoon_model::docker::{ContainerSettings, DeviceMapping, RunOptions, Ulimit};
pub use pontoon_model::task_id::container_id as docker_container_id;

use super::program::ImageDefaults;
use super::{ConfigError, limits};

/// The longest host name, in bytes.
const HOSTNAME_MAX: usize = 64;
/// The number of digits of the container's ID that are its default host name in Docker.
const ID_DIGITS: usize = 12;
/// The kernel's highest limit of processes: `PID_MAX_LIMIT`.
const PIDS_MAX: u64 = 1 << 22;
/// The size of a Docker container's `/dev/shm`.
const DEFAULT_SHM_BYTES: u64 = 64 << 20;
/// The range of `oom_score_adj`.
const OOM_SCORES: std::ops::RangeInclusive<i64> = -1000..=1000;

/// Overrides the image's user, and removes variables of the image.
pub(crate) fn change_defaults(settings: &ContainerSettings, defaults: &mut ImageDefaults) {
    if let Some(user) = &settings.user {
        defaults.user.clone_from(user);
    }
    defaults.environment.retain(|variable| {
        let name = variable.split_once('=').map_or(variable.as_str(), |(name, _)| name);
        !settings.unset_env.iter().any(|unset| unset == name)
    });
}

/// The host name in a pod whose placeholders are replaced. The default in Docker is the container's
/// ID, by which programs find their own container in the API. A service's container has a new ID in
/// each run: `restarts` is the number of restarts before it.
#[must_use]
pub fn container_hostname(pod: &Pod, restarts: u32) -> String {
    let first = pod_spec::containers(pod).first();
    let (Some(container), Some(settings)) = (first, pod_spec::docker_settings(pod)) else {
        return pod_spec::hostname(pod);
    };
    if let Some(name) = settings.hostname.filter(|name| !name.is_empty()) {
        name
    } else if pod_spec::spec(pod).hostname.is_some() {
        pod_spec::hostname(pod)
    } else if pod_spec::uses_host_network(pod) {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    } else {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let of_run = || docker_container_id(uid, &container.name, restarts);
        settings.id.unwrap_or_else(of_run).chars().take(ID_DIGITS).collect()
    }
}

/// Writes the settings and the host name to a container's specification. `pids_max` is the node's
/// limit for a pod. `is_docker_run` is whether this node's Docker API has created the container.
pub(crate) fn apply(
    settings: &ContainerSettings,
    is_docker_run: bool,
    hostname: String,
    pids_max: Option<u64>,
    spec: &mut ContainerSpec,
) -> Result<(), ConfigError> {
    if hostname.len() > HOSTNAME_MAX {
        let text = format!("the host name {hostname:?} has more than {HOSTNAME_MAX} bytes");
        return Err(ConfigError::Docker(text));
    }
    spec.hostname = Some(hostname);
    spec.group_names.clone_from(&settings.groups);
    spec.init = settings.init;
    spec.rlimits = settings.ulimits.iter().map(limit).collect();
    spec.devices = settings.devices.iter().map(device).collect();
    spec.limits.pids = pids_limit(settings);
    if let (Some(pids), Some(max)) = (spec.limits.pids, pids_max)
        && pids > max
    {
        return Err(ConfigError::Docker(format!(
            "the limit of {pids} processes is above the node's limit of {max}; \
             lower it, or raise --pod-pids-limit of the node's daemon"
        )));
    }
    let score = settings.oom_score_adj.unwrap_or(0);
    let valid = i32::try_from(score).ok().filter(|_| OOM_SCORES.contains(&score));
    spec.oom_score_adj = valid.ok_or_else(|| {
        let text = "range for oom score adj is [-1000, 1000]";
        ConfigError::Docker(format!("Invalid value {score}, {text}"))
    })?;
    limits::apply_docker(settings, &mut spec.limits);
    spec.swap = match spec.limits.memory_bytes {
        Some(memory) => swap_limit(settings.memory_and_swap, memory)?,
        None => SwapLimit::None,
    };
    // A Compose container doesn't share /dev/shm with a sidecar, or with its own earlier runs.
    let has_own_shm = settings.compose.as_ref().is_some_and(|compose| !compose.host_ipc);
    spec.shm_bytes = settings.shm_size.or(has_own_shm.then_some(DEFAULT_SHM_BYTES));
    spec.log.max_bytes = settings.log_size.unwrap_or(0);
    // As with Docker's driver, a log of limited size has one file unless the options say more.
    let files = settings.log_files.or(settings.log_size.map(|_| 1));
    spec.log.max_files = files.unwrap_or(0);
    if settings.no_log {
        spec.log.path = None;
    }
    // Other containers must not get privileges by an annotation.
    let run = if is_docker_run { &settings.run } else { &RunOptions::default() };
    spec.docker = Some(DockerOptions {
        private_cgroups: run.private_cgroups,
        domain_name: run.domain_name.clone(),
        host_uts: run.host_uts,
        unmasked: run.unmasked,
        device_rules: run.device_rules.clone(),
        cpuset_cpus: run.cpuset_cpus.clone(),
        cpuset_mems: run.cpuset_mems.clone(),
        swappiness: run.swappiness,
        oom_kill_disable: run.oom_kill_disable,
        compress_log: settings.log_compress,
    });
    Ok(())
}

/// Computes what the new `settings` of a running container change: sets the CPU's weight and
/// quota and the limit of processes in its new `limits`, and returns its new swap limit. `before`
/// is the old settings and memory limit.
pub(crate) fn change_limits(
    before: (&ContainerSettings, Option<u64>),
    settings: &ContainerSettings,
    pids_max: Option<u64>,
    limits: &mut ResourceLimits,
) -> Option<SwapLimit> {
    limits::apply_docker(settings, limits);
    if settings.pids_limit != before.0.pids_limit {
        let most = pids_max.unwrap_or(PIDS_MAX);
        limits.pids = Some(pids_limit(settings).unwrap_or(most).min(most));
    }
    let swap = |settings: &ContainerSettings, memory: Option<u64>| {
        // The memory limit and the settings change one after the other. In between, the memory
        // limit can be above the limit of both.
        Some(swap_limit(settings.memory_and_swap, memory?).unwrap_or(SwapLimit::Bytes(0)))
    };
    let (old, new) = (swap(before.0, before.1), swap(settings, limits.memory_bytes));
    // Without a setting, the swap limit is that of the first memory limit, and stays.
    new.filter(|_| new != old && (old.is_none() || settings.memory_and_swap.is_some()))
}

/// The most processes of the container; `None` is the limit of its pod.
fn pids_limit(settings: &ContainerSettings) -> Option<u64> {
    settings.pids_limit.and_then(|limit| u64::try_from(limit).ok()).filter(|limit| *limit > 0)
}

/// The swap limit of a container with this memory limit. `both` limits memory and swap together.
/// Without it, the container can use as much swap as memory.
fn swap_limit(both: Option<i64>, memory: u64) -> Result<SwapLimit, ConfigError> {
    let Some(both) = both.filter(|both| *both != 0) else { return Ok(SwapLimit::Bytes(memory)) };
    let Ok(both) = u64::try_from(both) else { return Ok(SwapLimit::Unlimited) };
    both.checked_sub(memory).map(SwapLimit::Bytes).ok_or_else(|| {
        let text = "Minimum memoryswap limit should be larger than memory limit";
        ConfigError::Docker(format!("{text}: {both} is less than {memory}"))
    })
}

/// A limit of `setrlimit`. -1 is unlimited.
fn limit(ulimit: &Ulimit) -> ProcessLimit {
    let [soft, hard] = [ulimit.soft, ulimit.hard].map(|limit| u64::try_from(limit).ok());
    ProcessLimit { name: ulimit.name.clone(), soft, hard }
}

fn device(mapping: &DeviceMapping) -> HostDevice {
    let or = |text: &String, default: &str| {
        if text.is_empty() { default.to_owned() } else { text.clone() }
    };
    HostDevice {
        host_path: mapping.path_on_host.clone(),
        path: or(&mapping.path_in_container, &mapping.path_on_host),
        access: or(&mapping.cgroup_permissions, "rwm"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The specification of a container with these settings and so much memory.
    fn spec(settings: Value, memory_bytes: Option<u64>) -> Result<ContainerSpec, ConfigError> {
        let mut spec = ContainerSpec::default();
        spec.limits.memory_bytes = memory_bytes;
        let (settings, hostname) = (serde_json::from_value(settings).unwrap(), "web".to_owned());
        apply(&settings, false, hostname, Some(100), &mut spec).map(|()| spec)
    }

    #[test]
    fn limits_have_the_meaning_that_they_have_in_docker() {
        let limits = json!([{"Name": "nofile", "Soft": 5, "Hard": -1}]);
        let device = json!({"PathOnHost": "/dev/fuse", "PathInContainer": "",
                            "CgroupPermissions": "r"});
        let settings = json!({"ulimits": limits, "devices": [device], "pidsLimit": 7,
                              "logSize": 1000, "oomScoreAdj": -5});
        let found = spec(settings, None).unwrap();
        let limit = ProcessLimit { name: "nofile".to_owned(), soft: Some(5), hard: None };
        assert_eq!(
            (found.rlimits, found.limits.pids, found.oom_score_adj),
            (vec![limit], Some(7), -5)
        );
        assert_eq!((found.log.max_bytes, found.log.max_files), (1000, 1));
        assert_eq!(
            (found.devices[0].path.as_str(), found.devices[0].access.as_str()),
            ("/dev/fuse", "r")
        );
        for unlimited in [json!({}), json!({"pidsLimit": -1}), json!({"pidsLimit": 0})] {
            assert_eq!(spec(unlimited, None).unwrap().limits.pids, None);
        }
    }

    #[test]
    fn only_containers_of_the_node_get_the_options_of_docker_run() {
        let settings = serde_json::from_value(json!({"run": {"hostUts": true}})).unwrap();
        for is_own in [false, true] {
            let writable_layer = Some("/layer".into());
            let mut spec =
                ContainerSpec { writable_layer, oom_score_adj: 1000, ..ContainerSpec::default() };
            apply(&settings, is_own, "web".to_owned(), None, &mut spec).unwrap();
            assert_eq!((spec.docker.unwrap().host_uts, spec.oom_score_adj), (is_own, 0));
        }
    }

    #[test]
    fn swap_is_as_large_as_the_memory_unless_the_settings_say_more() {
        let swap = |both: Value, memory| spec(json!({"memoryAndSwap": both}), memory).unwrap().swap;
        assert_eq!(swap(Value::Null, Some(100)), SwapLimit::Bytes(100));
        assert_eq!(swap(json!(0), Some(100)), SwapLimit::Bytes(100));
        assert_eq!(swap(json!(100), Some(100)), SwapLimit::Bytes(0));
        assert_eq!(swap(json!(-1), Some(100)), SwapLimit::Unlimited);
        assert_eq!(swap(json!(-1), None), SwapLimit::None);
    }

    #[test]
    fn only_changed_limits_are_changed_while_a_container_runs() {
        let change = |before: (Value, u64), after: (Value, u64)| {
            let [old, new] = [before.0, after.0].map(|json| serde_json::from_value(json).unwrap());
            let [old_bytes, memory_bytes] =
                [before.1, after.1].map(|bytes| Some(bytes).filter(|bytes| *bytes > 0));
            let mut limits = ResourceLimits { memory_bytes, ..ResourceLimits::default() };
            let swap = change_limits((&old, old_bytes), &new, Some(100), &mut limits);
            (limits.pids, swap)
        };
        let both = |bytes: i64| json!({"memoryAndSwap": bytes, "pidsLimit": 7});
        assert_eq!(change((json!({}), 50), (json!({}), 60)), (None, None));
        assert_eq!(change((json!({}), 0), (json!({}), 60)), (None, Some(SwapLimit::Bytes(60))));
        assert_eq!(change((both(90), 50), (both(90), 60)), (None, Some(SwapLimit::Bytes(30))));
        assert_eq!(change((both(90), 50), (both(-1), 50)), (None, Some(SwapLimit::Unlimited)));
        assert_eq!(change((both(90), 50), (both(40), 50)), (None, Some(SwapLimit::Bytes(0))));
        assert_eq!(change((both(90), 50), (json!({"memoryAndSwap": 90}), 50)), (Some(100), None));
        assert_eq!(change((json!({}), 50), (json!({"pidsLimit": 8}), 50)), (Some(8), None));
    }

    #[test]
    fn invalid_limits_are_refused() {
        for (settings, expected) in [
            (json!({"memoryAndSwap": 99}), "Minimum memoryswap limit"),
            (json!({"oomScoreAdj": 1001}), "Invalid value 1001"),
            (json!({"pidsLimit": 101}), "--pod-pids-limit"),
        ] {
            let error = spec(settings, Some(100)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_image_loses_the_variables_that_are_unset() {
        let environment = ["PATH=/bin", "DEBUG=1", "DEBUG_LEVEL=2"].map(str::to_owned).to_vec();
        let mut defaults =
            ImageDefaults { environment, user: "web".to_owned(), ..ImageDefaults::default() };
        let settings = ContainerSettings {
            unset_env: vec!["DEBUG".to_owned()],
            user: Some("db:db".to_owned()),
            ..ContainerSettings::default()
        };
        change_defaults(&ContainerSettings::default(), &mut defaults);
        assert_eq!(defaults.user, "web");
        change_defaults(&settings, &mut defaults);
        assert_eq!(defaults.environment, ["PATH=/bin", "DEBUG_LEVEL=2"]);
        assert_eq!(defaults.user, "db:db");
    }
}
