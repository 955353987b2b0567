//! The pod of a container's next run.

use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_agent::Agent;
use pontoon_codec::Codec;
use pontoon_container::apparmor;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::id;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::{
    BareContainer, ContainerPrivileges, DnsSettings, DockerContainerSpec, ResourceAmounts,
    SecurityMode, TaskResources, bare_pod,
};
use pontoon_model::docker::{RunOptions, TaskRestartCondition, TaskRestartPolicy};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::PODS;
use pontoon_model::status::Status;
use pontoon_model::task_ports::is_ipv6;
use pontoon_model::validate;
use serde_json::json;

use super::connections::{CONTAINER_MODE, Connections, Namespace};
use super::find::find;
use super::links::{self, Linked};
use super::options::{DEFAULT_PERIOD, run_options};
use super::record::ContainerRecord;
use super::request::{ContainerConfig, ContainerResources, HostConfig, RestartBody};
use crate::engine::Engine;
use crate::networks::bridges::default_network;

/// The first delay before a restart, in nanoseconds.
const RESTART_DELAY: u64 = 100_000_000;
const SECOND: u64 = 1_000_000_000;
/// The number of random digits at the end of a pod's name.
const SUFFIX_DIGITS: usize = 8;
/// The address of the host in `--add-host`.
const HOST_GATEWAY: &str = "host-gateway";

/// Builds the pod, as far as that needs no addresses.
///
/// # Errors
/// 400 for options that exclude each other, and for those of links.
pub(super) async fn next_pod(
    engine: &Engine,
    (id, record): (&str, &ContainerRecord),
    connections: &Connections,
    agent: &Agent,
) -> DockerResult<Pod> {
    let (mut config, host) = (record.request.config(), record.request.host());
    let host_network = connections.namespace == Namespace::Host;
    if let Namespace::Shared { hostname, .. } = &connections.namespace {
        config.hostname.clone_from(hostname);
    }
    let linked = match connections.has_default_bridge() {
        true => links::resolve(engine, agent, &record.name, &host).await?,
        false => Linked::default(),
    };
    config.env.splice(..0, linked.env);
    let has_ports = host.publish_all_ports || !host.port_bindings.is_empty();
    let ports = if connections.namespace != Namespace::Own || !has_ports {
        Vec::new()
    } else {
        // The agent still lists a pod for a moment after it has removed it.
        let is_present = |pod: &Pod| {
            let [namespace, name] = [&pod.metadata.namespace, &pod.metadata.name]
                .map(|text| text.as_deref().unwrap_or_default());
            agent.has_pod(namespace, name)
        };
        let pods = || agent.pods().into_iter().filter(is_present).collect();
        engine.containers.starting_ports.choose(
            id,
            &config,
            &host,
            engine.host.has_ipv6_ports(),
            pods,
        )?
    };
    let (ipv6_ports, ports): (Vec<_>, Vec<_>) = ports.into_iter().partition(is_ipv6);
    let processes_of = process_owner(engine, &host).await?;
    let mut container =
        container(record, &config, &host, host_gateway(engine, connections, &host).await?)?;
    container.hosts.extend(linked.hosts);
    let pod_name = format!("{}-{}", object_name(&record.name), &id::random()[..SUFFIX_DIGITS]);
    let bare = BareContainer {
        id: id.to_owned(),
        name: record.name.clone(),
        pod_name,
        container,
        resources: resources(&host.resources),
        log_driver: host.log_config.clone().into(),
        restart: restart_policy(&host.restart_policy),
        networks: connections.requests.clone(),
        no_network: !host_network && !connections.in_pod_network,
        host_network,
        host_pid: processes_of.is_empty() && is_host(&host.pid_mode, "PidMode")?,
        host_ipc: is_host(&host.ipc_mode, "IpcMode")?,
        privileged: host.privileged,
        devices: host.all_devices()?,
        options: RunOptions { processes_of, ..run_options(&config, &host) },
        ports: ports.iter().map(|port| json!(port)).collect(),
        stdin_once: config.stdin_once,
        shm_size: u64::try_from(host.shm_size).ok().filter(|size| *size > 0),
        auto_remove: host.auto_remove,
    };
    let mut pod = with_defaults(bare_pod(&bare)?, engine.host.node_name())?;
    add_ports(&mut pod, ipv6_ports);
    Ok(pod)
}

/// Adds the ports that the validation of objects refuses, and that only a local pod can have.
fn add_ports(pod: &mut Pod, ports: Vec<ContainerPort>) {
    let container = pod.spec.as_mut().and_then(|spec| spec.containers.first_mut());
    if let Some(container) = container.filter(|_| !ports.is_empty()) {
        container.ports.get_or_insert_default().extend(ports);
    }
}

/// The ID of the container in `--pid container:NAME`; empty for other modes.
async fn process_owner(engine: &Engine, host: &HostConfig) -> DockerResult<String> {
    match host.pid_mode.strip_prefix(CONTAINER_MODE) {
        Some("") => Err(DockerError::bad_request("invalid PID mode: container:")),
        Some(name) => Ok(find(engine, name).await?.id().to_owned()),
        None => Ok(String::new()),
    }
}

/// Does for a local pod what the API server does for others: sets its identity and its defaults,
/// and validates it.
fn with_defaults(mut pod: Pod, node: String) -> DockerResult<Pod> {
    let digits = id::random();
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]);
    pod.metadata.uid = Some(parts.join("-"));
    pod.metadata.namespace = Some(NAMESPACE_DEFAULT.to_owned());
    pod.metadata.creation_timestamp = Some(Time(Timestamp::now()));
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = Some(node);
    spec.automount_service_account_token = Some(false);
    spec.enable_service_links = Some(false);
    let mut value = pod.to_json_value();
    PODS.strategy.set_defaults(&mut value);
    let errors = validate::create(PODS, &value).map_err(DockerError::internal)?;
    if !errors.is_empty() {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        return Err(
            Status::invalid(PODS, name, errors.into_iter().map(Into::into).collect()).into()
        );
    }
    validate::read(&value).map_err(DockerError::internal)
}

/// The address of the host for `--add-host NAME:host-gateway`: as in Docker, the gateway of the
/// default network, or else the node's own.
async fn host_gateway(
    engine: &Engine,
    connections: &Connections,
    host: &HostConfig,
) -> DockerResult<Option<IpAddr>> {
    if !host.extra_hosts.iter().any(|entry| entry.ends_with(HOST_GATEWAY)) {
        return Ok(None);
    }
    if connections.in_pod_network {
        return Ok(engine.cluster.membership().address);
    }
    Ok(Some(default_network(engine).await?.bridge.address.addr().into()))
}

fn is_host(mode: &str, option: &str) -> DockerResult<bool> {
    match mode {
        "host" => Ok(true),
        "" | "private" | "shareable" => Ok(false),
        other => Err(DockerError::unsupported(format!(
            "{option} {other:?} is not supported: use host, or leave it out"
        ))),
    }
}

fn container(
    record: &ContainerRecord,
    config: &ContainerConfig,
    host: &HostConfig,
    address: Option<IpAddr>,
) -> DockerResult<DockerContainerSpec> {
    let hosts = host.extra_hosts.iter().map(|entry| host_line(entry, address));
    let timeout = config.stop_timeout.and_then(|seconds| u64::try_from(seconds).ok());
    let resolver = DnsSettings {
        nameservers: host.dns.clone(),
        search: host.dns_search.clone(),
        options: host.dns_options.clone(),
    };
    Ok(DockerContainerSpec {
        image: record.image.clone(),
        labels: config.labels.clone(),
        command: config.command(),
        hostname: config.hostname.clone(),
        env: config.env.clone(),
        dir: config.working_dir.clone(),
        user: config.user.clone(),
        groups: host.group_add.clone(),
        privileges: privileges(&host.security_opt, host.privileged)?,
        init: host.init,
        stop_signal: config.stop_signal.clone(),
        tty: config.tty,
        open_stdin: config.open_stdin,
        read_only: host.readonly_rootfs,
        mounts: record.mounts.clone(),
        stop_grace_period: timeout.map(|seconds| seconds.saturating_mul(SECOND)),
        healthcheck: config.healthcheck.clone(),
        hosts: hosts.collect::<DockerResult<_>>()?,
        dns_config: resolver,
        sysctls: host.sysctls.clone(),
        capability_add: host.cap_add.clone(),
        capability_drop: host.cap_drop.clone(),
        ulimits: host.ulimits.clone(),
        oom_score_adj: host.oom_score_adj,
        ..DockerContainerSpec::default()
    })
}

/// Converts `NAME:ADDRESS` to a line of `/etc/hosts`.
fn host_line(entry: &str, gateway: Option<IpAddr>) -> DockerResult<String> {
    let invalid = || DockerError::bad_request(format!("bad format for add-host: {entry:?}"));
    let (name, address) = entry.split_once([':', '=']).ok_or_else(invalid)?;
    if address != HOST_GATEWAY {
        return Ok(format!("{address} {name}"));
    }
    let gateway = gateway.ok_or_else(|| {
        DockerError::unavailable("this node has no address yet, which host-gateway stands for")
    })?;
    Ok(format!("{gateway} {name}"))
}

/// Parses `--security-opt`.
fn privileges(options: &[String], is_privileged: bool) -> DockerResult<ContainerPrivileges> {
    let mut privileges = ContainerPrivileges::default();
    for option in options {
        let (name, value) = option.split_once(['=', ':']).unwrap_or((option, ""));
        match (name, value) {
            ("no-new-privileges", "" | "true") => privileges.no_new_privileges = true,
            ("seccomp", "unconfined") => {
                privileges.seccomp = SecurityMode { mode: "unconfined".to_owned() };
            }
            ("apparmor", "unconfined") => {
                privileges.app_armor = SecurityMode { mode: "disabled".to_owned() };
            }
            ("apparmor", "docker-default" | apparmor::PROFILE) if is_privileged => {
                return Err(DockerError::unsupported(format!(
                    "the security option {option:?} is not supported with --privileged"
                )));
            }
            // The node's profile stands in for Docker's.
            ("apparmor", "docker-default" | apparmor::PROFILE) => {
                privileges.app_armor = SecurityMode::default();
            }
            ("no-new-privileges", "false") | ("seccomp", "builtin") | ("label", "disable") => {}
            _ => {
                let shown: String = option.chars().take(60).collect();
                return Err(DockerError::unsupported(format!(
                    "the security option {shown:?} is not supported; use no-new-privileges, seccomp=unconfined, apparmor=docker-default or apparmor=unconfined"
                )));
            }
        }
    }
    Ok(privileges)
}

/// Limits and reservations, in the form of services.
pub(super) fn resources(resources: &ContainerResources) -> TaskResources {
    let ContainerResources { memory, memory_swap, .. } = *resources;
    let period = if resources.cpu_period == 0 { DEFAULT_PERIOD } else { resources.cpu_period };
    let quota = i128::from(resources.cpu_quota.max(0)) * 1_000_000_000 / i128::from(period.max(1));
    let nano_cpus = match resources.nano_cpus {
        0 => i64::try_from(quota).unwrap_or(i64::MAX),
        nano_cpus => nano_cpus,
    };
    let at_most = |amount: i64, limit: i64| if limit > 0 { amount.min(limit) } else { amount };
    TaskResources {
        limits: ResourceAmounts {
            nano_cpus,
            memory_bytes: memory,
            // -1 is unlimited.
            pids: resources.pids_limit.max(0),
            ..ResourceAmounts::default()
        },
        reservations: ResourceAmounts {
            memory_bytes: at_most(resources.memory_reservation, memory),
            ..ResourceAmounts::default()
        },
        swap_bytes: match memory_swap {
            -1 => Some(-1),
            both if memory > 0 && both >= memory => Some(both - memory),
            _ => None,
        },
    }
}

/// The restart policy of the pod.
pub(super) fn restart_policy(policy: &RestartBody) -> TaskRestartPolicy {
    let condition = match policy.name.as_str() {
        "always" | "unless-stopped" => TaskRestartCondition::Any,
        "on-failure" => TaskRestartCondition::OnFailure,
        _ => TaskRestartCondition::None,
    };
    let max_attempts = u64::try_from(policy.maximum_retry_count).ok().filter(|count| *count > 0);
    TaskRestartPolicy { condition, delay: Some(RESTART_DELAY), max_attempts, window: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_those_of_services() {
        let resources = resources(&ContainerResources {
            cpu_quota: 50_000,
            cpu_shares: 1024,
            memory: 100,
            memory_swap: 300,
            memory_reservation: 500,
            pids_limit: -1,
            ..ContainerResources::default()
        });
        assert_eq!((resources.limits.nano_cpus, resources.limits.pids), (500_000_000, 0));
        assert_eq!(resources.reservations.nano_cpus, 0, "shares reserve nothing");
        assert_eq!((resources.reservations.memory_bytes, resources.swap_bytes), (100, Some(200)));
    }

    #[test]
    fn hosts_and_security_options_are_parsed() {
        let gateway = Some(IpAddr::from([192, 0, 2, 1]));
        assert_eq!(host_line("db:10.0.0.1", None).unwrap(), "10.0.0.1 db");
        assert_eq!(host_line("me:host-gateway", gateway).unwrap(), "192.0.2.1 me");
        assert!(host_line("db", gateway).is_err() && host_line("me:host-gateway", None).is_err());
        let options = ["no-new-privileges", "seccomp=unconfined"].map(str::to_owned);
        let parsed = privileges(&options, false).unwrap();
        assert!(parsed.no_new_privileges && parsed.seccomp.mode == "unconfined");
        let error = privileges(&["seccomp={\"x\": 1}".to_owned()], false).unwrap_err();
        assert!(error.message.contains("seccomp="), "{}", error.message);
        let default = ["apparmor=docker-default".to_owned()];
        assert_eq!(privileges(&default, false).unwrap().app_armor.mode, "");
        assert!(privileges(&default, true).unwrap_err().message.contains("--privileged"));
    }
}
