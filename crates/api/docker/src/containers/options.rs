//! Checks the options of `docker run` that services do not have.

use std::fs;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use pontoon_container::spec::cgroup_path;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::spec::LogDriver;
use pontoon_engine::containers::{ContainerConfig, ContainerResources, HostConfig};
use regex::Regex;
use serde_json::Value;

/// The periods of CPU quotas that the kernel takes, in microseconds.
const PERIODS: RangeInclusive<i64> = 1000..=1_000_000;
const QUOTA_MIN: i64 = 1000;

/// The paths that are masked or read-only anyway. Programs that copy a container send them back.
const DEFAULT_PATHS: &str = "/proc/acpi /proc/asound /proc/bus /proc/fs /proc/interrupts /proc/irq \
    /proc/kcore /proc/keys /proc/latency_stats /proc/sched_debug /proc/scsi /proc/sys \
    /proc/sysrq-trigger /proc/timer_list /proc/timer_stats /sys/devices/virtual/powercap /sys/firmware";

static DEVICE_RULE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^[abc] ([0-9]{1,6}|\*):([0-9]{1,6}|\*) [rwm]{1,3}$").expect("it is valid")
});

/// Checks the options, before the container has a default host name.
///
/// # Errors
/// 400 with Docker's messages, and 501 for what is not supported.
pub(super) fn check(config: &ContainerConfig, host: &HostConfig) -> DockerResult<()> {
    LogDriver::from(host.log_config.clone()).check()?;
    host.all_devices()?;
    let is_empty = |paths: &Option<Vec<String>>| paths.as_ref().is_some_and(Vec::is_empty);
    if is_empty(&host.masked_paths) != is_empty(&host.readonly_paths) {
        return Err(DockerError::unsupported(
            "MaskedPaths and ReadonlyPaths can only be emptied together, as by systempaths=unconfined",
        ));
    }
    let is_default = |path: &&String| {
        DEFAULT_PATHS.split(' ').any(|known| known == *path) || path.ends_with("/thermal_throttle")
    };
    let mut paths = host.masked_paths.iter().chain(&host.readonly_paths).flatten();
    if let Some(path) = paths.find(|path| !is_default(path)) {
        return Err(DockerError::unsupported(format!(
            "{path} in MaskedPaths or ReadonlyPaths is not supported; mount /dev/null or a tmpfs there"
        )));
    }
    let (uts, cgroupns) = (host.uts_mode.as_str(), host.cgroupns_mode.as_str());
    let has_name = !config.hostname.is_empty() || !config.domainname.is_empty();
    let rule = host.device_cgroup_rules.iter().find(|rule| !DEVICE_RULE.is_match(rule));
    let swappiness = host.memory_swappiness.filter(|value| !(0..=100).contains(value));
    let faults = [
        (!["", "host"].contains(&uts)).then(|| format!("invalid UTS mode: {uts}")),
        (uts == "host" && has_name)
            .then(|| "conflicting options: hostname and the UTS mode".to_owned()),
        (!["host", "private"].contains(&cgroupns))
            .then(|| format!("invalid cgroup namespace mode: {cgroupns}")),
        (config.domainname.len() > 64 || config.domainname.contains(char::is_whitespace))
            .then(|| "a domain name has at most 64 bytes, and no spaces".to_owned()),
        cgroup_path(&host.cgroup_parent).is_none().then(|| {
            "invalid cgroup parent: use at most 255 of a-z, A-Z, 0-9, _, ., - and /, and begin no part with a dot".to_owned()
        }),
        rule.map(|rule| format!("invalid device cgroup rule format: '{rule}'")),
        swappiness
            .map(|value| format!("Invalid value: {value}, valid memory swappiness range is 0-100")),
        set_fault("CPUs", &host.cpuset_cpus, || online("cpu")),
        set_fault("memory nodes", &host.cpuset_mems, || online("node")),
    ];
    faults.into_iter().flatten().next().map_or(Ok(()), |why| Err(DockerError::bad_request(why)))
}

/// Checks the CPU's period and quota.
pub(super) fn check_cpu(resources: &ContainerResources) -> DockerResult<()> {
    let why = if resources.cpu_period != 0 && !PERIODS.contains(&resources.cpu_period) {
        "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)"
    } else if (1..QUOTA_MIN).contains(&resources.cpu_quota) {
        "CPU cfs quota can not be less than 1ms (i.e. 1000)"
    } else {
        return Ok(());
    };
    Err(DockerError::bad_request(why))
}

/// Removes the options that cgroups v2 do not have from a `HostConfig`, as Docker does. Returns the
/// warnings for the client.
pub(super) fn discard_those_of_v1(host: &mut Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, default) in [("MemorySwappiness", Value::Null), ("OomKillDisable", false.into())] {
        if std::mem::replace(&mut host[name], default.clone()) != default {
            warnings.push(format!(
                "Your kernel does not support {name} with cgroups v2. {name} discarded."
            ));
        }
    }
    warnings
}

/// The list of this machine's CPUs or memory nodes. A kernel without NUMA has the node 0.
fn online(kind: &str) -> String {
    let list = fs::read_to_string(format!("/sys/devices/system/{kind}/online"));
    list.map_or_else(|_| "0".to_owned(), |list| list.trim().to_owned())
}

/// What is wrong with a list such as `0-2,5`, which must be a part of the available one.
fn set_fault(what: &str, list: &str, available: impl FnOnce() -> String) -> Option<String> {
    if list.is_empty() {
        return None;
    }
    let Some(wanted) = ranges(list) else {
        return Some(format!("Invalid value {list} for cpuset {what}: write a list such as 0-2,5"));
    };
    let available = available();
    let all = ranges(&available).unwrap_or_default();
    let is_available = |part: &RangeInclusive<u32>| {
        all.iter().any(|range| range.contains(part.start()) && range.contains(part.end()))
    };
    (!wanted.iter().all(is_available)).then(|| {
        format!("Requested {what} are not available - requested {list}, available: {available}")
    })
}

fn ranges(list: &str) -> Option<Vec<RangeInclusive<u32>>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u32>().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
    };
    list.split(',').map(range).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::containers::request::parse_request;

    #[test]
    fn wrong_options_are_refused_with_dockers_texts() {
        for (host, message) in [
            (json!({"UTSMode": "container:a"}), "invalid UTS mode"),
            (json!({"UTSMode": "host"}), "conflicting options: hostname and the UTS mode"),
            (json!({"CgroupnsMode": "shared"}), "invalid cgroup namespace mode"),
            (json!({"DeviceCgroupRules": ["c 1:3"]}), "invalid device cgroup rule format"),
            (json!({"MemorySwappiness": 101}), "valid memory swappiness range is 0-100"),
            (json!({"CpusetCpus": "1-0"}), "Invalid value 1-0 for cpuset"),
            (json!({"CpusetCpus": "0,99999"}), "Requested CPUs are not available"),
            (json!({"CpusetMems": "0-99999"}), "Requested memory nodes are not available"),
            (json!({"MaskedPaths": []}), "only be emptied together"),
            (json!({"MaskedPaths": ["/proc/kcore", "/srv"]}), "/srv in MaskedPaths"),
            (json!({"LogConfig": {"Config": {"max-file": "0"}}}), "LogDriver: invalid max-file"),
        ] {
            let body = json!({"Hostname": "web", "HostConfig": host});
            let request = parse_request(body).unwrap();
            let error = check(&request.config(), &request.host()).unwrap_err().message;
            assert!(error.contains(message) && !error.contains("rpc error"), "{error}");
        }
    }

    #[test]
    fn options_of_v1_are_discarded_with_a_warning() {
        let mut host = json!({"MemorySwappiness": 0, "OomKillDisable": false});
        let warnings = discard_those_of_v1(&mut host);
        assert!(warnings.len() == 1 && warnings[0].contains("MemorySwappiness"), "{warnings:?}");
        assert_eq!(host, json!({"MemorySwappiness": null, "OomKillDisable": false}));
    }
}
