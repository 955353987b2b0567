//! The unsupported options of containers. An error names the option.

use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::spec::{Refused, RefusedOption, check_options, refuse};
use serde_json::Value;

const HOST: &str = "HostConfig";
const NO_DISK_LIMITS: &str = "disk bandwidth cannot be limited";
const ONLY_WINDOWS: &str = "it exists only on Windows";
const NO_REAL_TIME: &str = "containers cannot use real-time scheduling";

const OPTIONS: &[RefusedOption] = &[
    refuse(&[HOST, "Cgroup"], Refused::Any, "each container has its own cgroup"),
    refuse(&[HOST, "BlkioWeight"], Refused::Any, NO_DISK_LIMITS),
    refuse(&[HOST, "BlkioWeightDevice"], Refused::Any, NO_DISK_LIMITS),
    refuse(&[HOST, "BlkioDeviceReadBps"], Refused::Any, NO_DISK_LIMITS),
    refuse(&[HOST, "BlkioDeviceWriteBps"], Refused::Any, NO_DISK_LIMITS),
    refuse(&[HOST, "BlkioDeviceReadIOps"], Refused::Any, NO_DISK_LIMITS),
    refuse(&[HOST, "BlkioDeviceWriteIOps"], Refused::Any, NO_DISK_LIMITS),
    refuse(&[HOST, "CpuRealtimePeriod"], Refused::Any, NO_REAL_TIME),
    refuse(&[HOST, "CpuRealtimeRuntime"], Refused::Any, NO_REAL_TIME),
    refuse(&[HOST, "CpuCount"], Refused::Any, ONLY_WINDOWS),
    refuse(&[HOST, "CpuPercent"], Refused::Any, ONLY_WINDOWS),
    refuse(&[HOST, "IOMaximumIOps"], Refused::Any, ONLY_WINDOWS),
    refuse(&[HOST, "IOMaximumBandwidth"], Refused::Any, ONLY_WINDOWS),
    refuse(&[HOST, "Isolation"], Refused::Except(&["default"]), ONLY_WINDOWS),
    refuse(&[HOST, "KernelMemory"], Refused::Any, "limit all memory with --memory"),
    refuse(&[HOST, "KernelMemoryTCP"], Refused::Any, "limit all memory with --memory"),
    refuse(&[HOST, "StorageOpt"], Refused::Any, "limit a volume instead"),
    refuse(&[HOST, "Annotations"], Refused::Any, "the runtime reads none; use --label"),
    refuse(
        &[HOST, "UsernsMode"],
        Refused::Except(&["host"]),
        "containers share the node's user namespace",
    ),
    refuse(
        &[HOST, "Runtime"],
        Refused::Except(&["runc", "io.containerd.runc.v2", "pontoon"]),
        "the node has only one runtime; omit the option",
    ),
    refuse(
        &[HOST, "VolumeDriver"],
        Refused::Except(&["local"]),
        "use the driver local, which can also mount NFS; only services can name a StorageClass",
    ),
    refuse(
        &[HOST, "LogConfig", "Type"],
        Refused::These(&[
            "awslogs", "etwlogs", "fluentd", "gcplogs", "gelf", "journald", "splunk", "syslog",
        ]),
        "use json-file, local or none, and read the logs with `docker logs`",
    ),
    refuse(
        &[HOST, "Mounts", "*", "Type"],
        Refused::These(&["cluster", "image", "npipe"]),
        "mount a volume, a bind or a tmpfs",
    ),
    refuse(
        &[HOST, "Mounts", "*", "VolumeOptions", "DriverConfig", "Name"],
        Refused::Except(&["local"]),
        "use the driver local, which can also mount NFS; only services can name a StorageClass",
    ),
    refuse(
        &[HOST, "Mounts", "*", "BindOptions", "NonRecursive"],
        Refused::Any,
        "submounts of the source are always included",
    ),
    refuse(
        &[HOST, "Mounts", "*", "BindOptions", "ReadOnlyNonRecursive"],
        Refused::Any,
        "submounts of a read-only mount are read-only, too",
    ),
    refuse(
        &[HOST, "Mounts", "*", "BindOptions", "Propagation"],
        Refused::Except(&["rprivate", "rslave", "rshared", "private", "slave", "shared"]),
        "use rprivate, rslave or rshared",
    ),
];

/// Checks that a request has only supported options.
///
/// # Errors
/// 501 that names the option.
pub(super) fn check(request: &Value) -> DockerResult<()> {
    check_options(request, OPTIONS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_that_are_not_served_are_refused_by_name() {
        for (option, value) in [
            ("BlkioWeight", json!(300)),
            ("LogConfig", json!({"Type": "syslog"})),
            ("Runtime", json!("runsc")),
            ("Annotations", json!({"a": "b"})),
            ("Mounts", json!([{"BindOptions": {"Propagation": "unbindable"}}])),
            ("Mounts", json!([{"BindOptions": {"ReadOnlyNonRecursive": true}}])),
        ] {
            let error = check(&json!({ HOST: {option: value} })).unwrap_err();
            assert_eq!(error.status, http::StatusCode::NOT_IMPLEMENTED);
            assert!(error.message.contains(option), "{}", error.message);
        }
    }
}
