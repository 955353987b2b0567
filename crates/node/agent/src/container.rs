//! Translates a container's spec from the Kubernetes API to the container runtime: environment,
//! command, user, security context, limits. Pure.

pub(crate) mod docker;
pub(crate) mod docker_hosts;
pub(crate) mod downward;
pub(crate) mod environment;
pub(crate) mod etc_files;
pub(crate) mod exec_limits;
pub(crate) mod expand;
pub(crate) mod file_templates;
pub(crate) mod limits;
pub(crate) mod program;
pub(crate) mod security;
pub(crate) mod service_variables;
pub(crate) mod template;

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use thiserror::Error;

use crate::pod::state::PodIpv6;

/// What a pod's environment variables, volumes and downward API can refer to.
#[derive(Clone, Copy)]
pub(crate) struct PodContext<'a> {
    pub pod: &'a Pod,
    /// `None` with `hostNetwork`.
    pub pod_ip: Option<Ipv4Addr>,
    pub ipv6: PodIpv6,
    pub node_name: &'a str,
    /// The node's address.
    pub host_ip: &'a str,
    /// The node's capacity, in millicores and bytes. References to `limits.cpu` and `limits.memory`
    /// get it if the container has no limit.
    pub node_cpu_millis: i64,
    pub node_memory_bytes: i64,
    pub assignments: &'a Assignments,
}

/// Why a container's configuration is invalid; shown as `CreateContainerConfigError`. The first
/// messages are those of kubelet, which writes `configmap` in the first one and `ConfigMap` in the
/// second.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum ConfigError {
    #[error("{kind} \"{name}\" not found")]
    NoObject { kind: &'static str, name: String },
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    NoKey { kind: &'static str, namespace: String, name: String, key: String },
    #[error("fieldPath {0:?} is not supported")]
    Field(String),
    #[error("resource {0:?} is not supported")]
    Resource(String),
    #[error("{0} is not supported by Pontoon")]
    Unsupported(&'static str),
    #[error("{what}: {text:?} is not valid")]
    Invalid { what: &'static str, text: String },
    /// A setting of Docker's services and containers; see [`docker`] and [`template`].
    #[error("{0}")]
    Docker(String),
    #[error("target container {0:?} is not running")]
    TargetNotRunning(String),
    #[error("container has runAsNonRoot and image will run as root")]
    RunsAsRoot,
    #[error("no command specified in the pod or the image")]
    NoCommand,
    #[error("key {key} of {kind} {name} is not text")]
    NotText { kind: &'static str, name: String, key: String },
    #[error("{what} is longer than the kernel's limit of 128 KiB")]
    LongString { what: String },
    #[error(
        "arguments and environment have {bytes} bytes, more than the kernel's limit of {limit}"
    )]
    LongEnvironment { bytes: usize, limit: usize },
    #[error(
        "arguments and environment have {bytes} bytes, more than the kernel's limit of {limit}; \
         {service_bytes} of them are variables for the Services of the pod's namespace: \
         set enableServiceLinks: false in the pod's spec to leave them out"
    )]
    ServiceLinks { bytes: usize, limit: usize, service_bytes: usize },
}

impl ConfigError {
    /// Whether only another pod can help, and not another object or some time.
    pub(crate) fn is_final(&self) -> bool {
        !matches!(
            self,
            Self::NoObject { .. }
                | Self::NoKey { .. }
                | Self::NotText { .. }
                | Self::TargetNotRunning(_)
        )
    }
}
