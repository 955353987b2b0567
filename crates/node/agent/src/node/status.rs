//! The Kubernetes node status, computed from the machine's facts. Pure.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeStatus, NodeSystemInfo,
    ObjectReference,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_agent_state::{NodeEvent, ProblemKind, ProblemMap};
use pontoon_model::conditions::{ConditionExt, ConditionStatus};
use pontoon_model::names::{
    CONDITION_DISK_UNWRITABLE, CONDITION_GATEWAY_PORTS_IN_USE, CONDITION_INGRESS_UNAVAILABLE,
    CONDITION_IPV6_UNAVAILABLE, CONDITION_NAMES_UNAVAILABLE, CONDITION_PUBLISHED_PORTS_IN_USE,
    FIREWALL_BLOCKS_PODS, LABEL_ARCH, LABEL_HOSTNAME, LABEL_OS, RESOURCE_VOLUMES, SELF_TEST_FAILED,
};
use pontoon_model::node_state::NodeConditionType;

use super::facts::Facts;
use crate::config::AgentConfig;

/// Memory that is reserved for the system and not allocatable, in bytes.
pub(crate) const RESERVED_MEMORY: u64 = 100 << 20;
/// The condition of a node whose firewall drops pods' packets. This condition and the next are
/// reported only while they are true.
const NETWORK_CONDITION: &str = NodeConditionType::NetworkUnavailable.as_str();
/// The condition of a node whose kernel cannot protect pods from each other in every way.
const PROTECTION_CONDITION: &str = "ProtectionIncomplete";
/// The bytes of the disk that volumes leave to other data, at least.
const LOW_DISK: u64 = 2 << 30;

/// The node's problems that are part of its status.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReportedProblems {
    /// Why the node is not ready: reasons in one word, each with a message.
    pub not_ready: Vec<(&'static str, String)>,
    /// Which of the pods' packets the host's firewall drops, if any.
    pub firewall_problem: Option<String>,
    pub ipv6_problem: Option<String>,
    /// Why the DNS server is not running, if so.
    pub dns_problem: Option<String>,
    /// Which ports of Services the node does not serve, if any.
    pub ports_problem: Option<String>,
    /// Why the proxy does not serve Ingresses, if so.
    pub ingress_problem: Option<String>,
    /// Which other ports of Gateways the proxy lacks, if any.
    pub gateway_problem: Option<String>,
    /// The protections that the kernel does not have, if any.
    pub missing_protections: Option<String>,
    pub memory_pressure: bool,
    pub disk_pressure: bool,
    /// The types and messages of further conditions that are true.
    pub others: Vec<(&'static str, String)>,
}

impl ReportedProblems {
    /// Selects the problems that are part of the status.
    pub(crate) fn of(problems: &ProblemMap) -> Self {
        let problem = |kind| problems.get(&kind).cloned();
        // The condition has the first reason. Only with the last two do the node's pods stay.
        let required = [
            (ProblemKind::Kernel, "KernelTooOld"),
            (ProblemKind::Cgroups, "CgroupsNotReady"),
            (ProblemKind::Network, "NetworkNotReady"),
            (ProblemKind::Tunnel, "TunnelNotReady"),
            (ProblemKind::Firewall, FIREWALL_BLOCKS_PODS),
            (ProblemKind::SelfTest, SELF_TEST_FAILED),
        ];
        let not_ready =
            required.into_iter().filter_map(|(kind, reason)| Some((reason, problem(kind)?)));
        let missing = problems.iter().filter(|(kind, _)| kind.is_protection());
        let missing: Vec<&str> = missing.map(|(_, problem)| problem.as_str()).collect();
        Self {
            not_ready: not_ready.collect(),
            firewall_problem: problem(ProblemKind::Firewall),
            ipv6_problem: problem(ProblemKind::Ipv6),
            dns_problem: problem(ProblemKind::Dns),
            ports_problem: problem(ProblemKind::PublishedPorts),
            ingress_problem: problem(ProblemKind::Ingress),
            gateway_problem: problem(ProblemKind::GatewayPorts),
            missing_protections: (!missing.is_empty()).then(|| missing.join("; ")),
            memory_pressure: problems.contains_key(&ProblemKind::MemoryPressure),
            // The condition keeps new pods away, which could not start on such a disk.
            disk_pressure: problems.contains_key(&ProblemKind::DiskPressure)
                || problems.contains_key(&ProblemKind::DiskUnwritable),
            others: [
                (ProblemKind::DiskUnwritable, CONDITION_DISK_UNWRITABLE),
                (ProblemKind::SelfTest, SELF_TEST_FAILED),
            ]
            .into_iter()
            .filter_map(|(kind, condition)| Some((condition, problem(kind)?)))
            .collect(),
        }
    }
}

/// The status at `now`. `last_reported` is the last one, from which unchanged conditions keep their
/// transition time.
pub(crate) fn node_status(
    now: Timestamp,
    config: &AgentConfig,
    facts: &Facts,
    health: &ReportedProblems,
    last_reported: Option<&NodeStatus>,
) -> NodeStatus {
    let address = |type_: &str, address: String| NodeAddress { type_: type_.to_owned(), address };
    let port = i32::from(config.api_port);
    let mut addresses = vec![address("InternalIP", config.node_address.to_string())];
    addresses.extend(config.public_address.map(|ip| address("ExternalIP", ip.to_string())));
    let ipv6 = config.network.advertised_ipv6;
    addresses.extend(ipv6.map(|ip| address("ExternalIP", ip.to_string())));
    addresses.push(address("Hostname", config.node_name.clone()));
    NodeStatus {
        addresses: Some(addresses),
        capacity: Some(resources(config, facts, facts.memory_bytes)),
        allocatable: Some(resources(
            config,
            facts,
            facts.memory_bytes.saturating_sub(RESERVED_MEMORY),
        )),
        conditions: Some(conditions(now, facts, health, last_reported)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port }),
        }),
        node_info: Some(NodeSystemInfo {
            architecture: architecture().to_owned(),
            boot_id: facts.boot_id.clone(),
            container_runtime_version: format!("pontoon://{}", config.version),
            kernel_version: facts.kernel.clone(),
            kube_proxy_version: String::new(),
            kubelet_version: config.kubernetes_version.clone(),
            machine_id: facts.machine_id.clone(),
            operating_system: "linux".to_owned(),
            os_image: facts.os_image.clone(),
            system_uuid: facts.system_uuid.clone(),
            ..NodeSystemInfo::default()
        }),
        ..NodeStatus::default()
    }
}

/// Adds the second `InternalIP` of a node with dual stack.
pub(crate) fn add_ipv6_address(status: &mut NodeStatus, address: Option<Ipv6Addr>) {
    if let (Some(all), Some(address)) = (&mut status.addresses, address) {
        all.insert(1, NodeAddress { type_: "InternalIP".to_owned(), address: address.to_string() });
    }
}

/// The labels that a node sets on itself.
pub(crate) fn labels(config: &AgentConfig) -> BTreeMap<String, String> {
    BTreeMap::from([
        (LABEL_HOSTNAME.to_owned(), config.node_name.clone()),
        (LABEL_OS.to_owned(), "linux".to_owned()),
        (LABEL_ARCH.to_owned(), architecture().to_owned()),
    ])
}

/// The machine's architecture as in Go and OCI images.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The node's resources with this amount of memory, which differs between capacity and allocatable.
fn resources(config: &AgentConfig, facts: &Facts, memory_bytes: u64) -> BTreeMap<String, Quantity> {
    BTreeMap::from([
        ("cpu".to_owned(), Quantity(facts.cpus.to_string())),
        ("memory".to_owned(), Quantity(format!("{}Ki", memory_bytes / 1024))),
        ("ephemeral-storage".to_owned(), Quantity(format!("{}Ki", facts.disk_bytes / 1024))),
        ("pods".to_owned(), Quantity(config.max_pods.to_string())),
        (RESOURCE_VOLUMES.to_owned(), Quantity(format!("{}Mi", volume_bytes(facts) >> 20))),
    ])
}

/// The bytes that all volumes on the node can have. The rest is for images, logs and other data.
fn volume_bytes(facts: &Facts) -> u64 {
    let size = facts.volume_disk_bytes;
    size.saturating_sub((size / 10).max(LOW_DISK))
}

/// A condition of the node, without its times.
struct NodeConditionValue {
    kind: &'static str,
    is_true: bool,
    reason: &'static str,
    message: String,
}

impl NodeConditionValue {
    /// A condition that is true if a resource is low.
    fn pressure(
        kind: NodeConditionType,
        resource: &str,
        is_low: bool,
        reason_if_low: &'static str,
        usual_reason: &'static str,
    ) -> Self {
        let reason = if is_low { reason_if_low } else { usual_reason };
        let has = if is_low { "has insufficient" } else { "has sufficient" };
        let message = format!("the node {has} {resource}");
        Self { kind: kind.as_str(), is_true: is_low, reason, message }
    }

    /// The condition `Ready`.
    fn ready(health: &ReportedProblems) -> Self {
        let (reason, message) = match health.not_ready.first() {
            None => ("KubeletReady", "pods can be run".to_owned()),
            Some((first_reason, _)) => {
                let problems = health.not_ready.iter().map(|(_, problem)| problem.as_str());
                (*first_reason, problems.collect::<Vec<_>>().join("; "))
            }
        };
        let kind = NodeConditionType::Ready.as_str();
        Self { kind, is_true: health.not_ready.is_empty(), reason, message }
    }

    /// A condition that is reported only while there is this problem.
    fn problem(kind: &'static str, reason: &'static str, problem: Option<&String>) -> Option<Self> {
        Some(Self { kind, is_true: true, reason, message: problem?.clone() })
    }

    /// The condition in the API's format.
    fn at(self, now: Timestamp, last_reported: Option<&NodeStatus>) -> NodeCondition {
        let status = ConditionStatus::from(self.is_true).as_str();
        let mut reported = last_reported.into_iter().flat_map(|s| s.conditions.iter().flatten());
        let unchanged = reported.find(|c| c.type_ == self.kind && c.status == status);
        let changed_at = unchanged.and_then(|condition| condition.last_transition_time.clone());
        NodeCondition {
            type_: self.kind.to_owned(),
            last_transition_time: changed_at.or(Some(Time(now))),
            last_heartbeat_time: Some(Time(now)),
            status: status.to_owned(),
            reason: Some(self.reason.to_owned()),
            message: Some(self.message),
        }
    }
}

/// The node's conditions.
fn conditions(
    now: Timestamp,
    facts: &Facts,
    health: &ReportedProblems,
    last_reported: Option<&NodeStatus>,
) -> Vec<NodeCondition> {
    // More than nine tenths of the process ids are in use.
    let has_low_pids =
        facts.max_processes > 0 && facts.processes > facts.max_processes - facts.max_processes / 10;
    let always_reported = [
        NodeConditionValue::pressure(
            NodeConditionType::MemoryPressure,
            "memory available",
            health.memory_pressure,
            "KubeletHasInsufficientMemory",
            "KubeletHasSufficientMemory",
        ),
        NodeConditionValue::pressure(
            NodeConditionType::DiskPressure,
            if health.disk_pressure { "disk space or inodes" } else { "disk space and inodes" },
            health.disk_pressure,
            "KubeletHasDiskPressure",
            "KubeletHasNoDiskPressure",
        ),
        NodeConditionValue::pressure(
            NodeConditionType::PidPressure,
            "process ids",
            has_low_pids,
            "KubeletHasInsufficientPID",
            "KubeletHasSufficientPID",
        ),
        NodeConditionValue::ready(health),
    ];
    let firewall = health.firewall_problem.as_ref();
    let firewall = NodeConditionValue::problem(NETWORK_CONDITION, FIREWALL_BLOCKS_PODS, firewall);
    let dns = health.dns_problem.as_ref();
    let dns = NodeConditionValue::problem(CONDITION_NAMES_UNAVAILABLE, "NameServerFailed", dns);
    let ports = health.ports_problem.as_ref();
    let ports = NodeConditionValue::problem(CONDITION_PUBLISHED_PORTS_IN_USE, "PortInUse", ports);
    let missing = health.missing_protections.as_ref();
    let missing =
        NodeConditionValue::problem(PROTECTION_CONDITION, "KernelFeatureMissing", missing);
    let all = always_reported.into_iter().chain(firewall).chain(dns).chain(ports).chain(missing);
    let ingress = health.ingress_problem.as_ref();
    let all = all.chain(NodeConditionValue::problem(
        CONDITION_INGRESS_UNAVAILABLE,
        "ProxyUnavailable",
        ingress,
    ));
    let gateways = health.gateway_problem.as_ref();
    let all = all.chain(NodeConditionValue::problem(
        CONDITION_GATEWAY_PORTS_IN_USE,
        "PortInUse",
        gateways,
    ));
    let ipv6 = health.ipv6_problem.as_ref();
    let all =
        all.chain(NodeConditionValue::problem(CONDITION_IPV6_UNAVAILABLE, "SetupFailed", ipv6));
    let others = health.others.iter();
    let all = all.chain(
        others.filter_map(|(kind, message)| NodeConditionValue::problem(kind, kind, Some(message))),
    );
    all.map(|condition| condition.at(now, last_reported)).collect()
}

/// The events for what is new in the conditions of `status`: a DNS problem, and pressure that has
/// begun or ended.
pub(crate) fn condition_events(
    config: &AgentConfig,
    last_reported: Option<&NodeStatus>,
    status: &NodeStatus,
    at: Timestamp,
) -> Vec<NodeEvent> {
    let event = |condition: &NodeCondition| {
        let mut reported = last_reported.into_iter().flat_map(|s| s.conditions.iter().flatten());
        let known = reported.find(|known| known.type_ == condition.type_);
        let (reason, warning) = (condition.reason.as_deref()?, condition.is_true());
        let (reason, message) = if condition.type_ == CONDITION_NAMES_UNAVAILABLE {
            let is_new = known.is_none_or(|known| known.message != condition.message);
            (reason.to_owned(), condition.message.clone().filter(|_| is_new)?)
        } else {
            // The event for the reason `KubeletHasDiskPressure` is `NodeHasDiskPressure`.
            let has = reason.strip_prefix("KubeletHas")?;
            let is_new = known.is_some_and(ConditionExt::is_true) != warning;
            let message = format!("Node {} status is now: NodeHas{has}", config.node_name);
            is_new.then(|| (format!("NodeHas{has}"), message))?
        };
        let regarding = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(config.node_name.clone()),
            uid: Some(config.node_name.clone()),
            ..ObjectReference::default()
        };
        Some(NodeEvent { regarding, warning, reason: reason.into(), message, cause: None, at })
    };
    status.conditions.iter().flatten().filter_map(event).collect()
}

/// Whether two statuses are equal except for the heartbeat.
pub(crate) fn equals_without_heartbeat(a: &NodeStatus, b: &NodeStatus) -> bool {
    let without_heartbeat = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }
        status
    };
    without_heartbeat(a) == without_heartbeat(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> Facts {
        Facts {
            cpus: 4,
            memory_bytes: 8 << 30,
            memory_available_bytes: 4 << 30,
            disk_bytes: 100 << 30,
            disk_available_bytes: 50 << 30,
            processes: 100,
            max_processes: 1000,
            ..Facts::default()
        }
    }

    fn config() -> AgentConfig {
        AgentConfig::new("n1", "192.168.0.1".parse().unwrap(), "/d", "/r")
    }

    /// The conditions that report a problem, with their reasons, on a node with these facts and a
    /// problem of this kind.
    fn problem_conditions(facts: &Facts, problem: Option<ProblemKind>) -> Vec<(String, String)> {
        let problems = problem.map(|kind| (kind, "why".to_owned()));
        let health = ReportedProblems::of(&problems.into_iter().collect());
        let status = node_status(Timestamp::UNIX_EPOCH, &config(), facts, &health, None);
        // `Ready` is the only condition that should be true.
        let reports_problem = |condition: &NodeCondition| match condition.type_.as_str() {
            "Ready" => condition.status != "True",
            _ => condition.status == "True",
        };
        let reporting = status.conditions.unwrap().into_iter().filter(reports_problem);
        reporting.map(|condition| (condition.type_, condition.reason.unwrap())).collect()
    }

    #[test]
    fn a_healthy_node_reports_no_problem() {
        assert_eq!(problem_conditions(&facts(), None), []);
    }

    #[test]
    fn each_problem_sets_its_condition() {
        for (facts, problem, expected) in [
            (facts(), Some(ProblemKind::MemoryPressure), "MemoryPressure"),
            (facts(), Some(ProblemKind::DiskPressure), "DiskPressure"),
            (Facts { processes: 950, ..facts() }, None, "PIDPressure"),
        ] {
            let reported = problem_conditions(&facts, problem);
            assert_eq!(reported.into_iter().map(|(kind, _)| kind).collect::<Vec<_>>(), [expected]);
        }
        for (problem, condition, reason) in [
            (ProblemKind::Network, "Ready", "NetworkNotReady"),
            (ProblemKind::Kernel, "Ready", "KernelTooOld"),
            (ProblemKind::Cgroups, "Ready", "CgroupsNotReady"),
            (ProblemKind::PublishedPorts, "PublishedPortsInUse", "PortInUse"),
            (ProblemKind::SourceFilter, "ProtectionIncomplete", "KernelFeatureMissing"),
            (ProblemKind::PidsLimit, "ProtectionIncomplete", "KernelFeatureMissing"),
        ] {
            let reported = problem_conditions(&facts(), Some(problem));
            assert_eq!(reported, [(condition.to_owned(), reason.to_owned())]);
        }
        let reported = problem_conditions(&facts(), Some(ProblemKind::Firewall));
        let conditions = ["Ready", "NetworkUnavailable"];
        let expected = conditions.map(|kind| (kind.to_owned(), FIREWALL_BLOCKS_PODS.to_owned()));
        assert_eq!(reported, expected);
    }

    #[test]
    fn a_failed_self_test_makes_the_node_not_ready() {
        let reported = problem_conditions(&facts(), Some(ProblemKind::SelfTest));
        let expected = [("Ready", "SelfTestFailed"), ("SelfTestFailed", "SelfTestFailed")];
        assert_eq!(reported, expected.map(|(kind, reason)| (kind.to_owned(), reason.to_owned())));
    }

    #[test]
    fn a_closed_firewall_does_not_hide_that_pods_cannot_run() {
        let problems = [ProblemKind::Firewall, ProblemKind::Network];
        let problems = problems.map(|kind| (kind, format!("{kind:?}")));
        let ready = NodeConditionValue::ready(&ReportedProblems::of(&problems.into()));
        assert_eq!(
            (ready.reason, ready.message.as_str()),
            ("NetworkNotReady", "Network; Firewall")
        );
    }

    #[test]
    fn a_failed_dns_server_is_a_condition_and_an_event() {
        let at = Timestamp::UNIX_EPOCH;
        // The node's next status with this DNS problem, and the message of the event.
        let report = |problem: Option<&str>, last_reported: Option<&NodeStatus>| {
            let problem = problem.map(|problem| (ProblemKind::Dns, problem.to_owned()));
            let health = ReportedProblems::of(&problem.into_iter().collect());
            let status = node_status(at, &config(), &facts(), &health, last_reported);
            let event = condition_events(&config(), last_reported, &status, at).pop();
            (status, event.map(|event| event.message))
        };
        let (healthy, event) = report(None, None);
        assert_eq!(event, None);
        let (unhealthy, event) = report(Some("port 53 is taken"), Some(&healthy));
        assert_eq!(event.as_deref(), Some("port 53 is taken"));
        let condition = unhealthy.conditions.as_ref().unwrap().last().unwrap();
        assert_eq!(
            (condition.type_.as_str(), condition.status.as_str()),
            (CONDITION_NAMES_UNAVAILABLE, "True")
        );
        assert_eq!(
            report(Some("port 53 is taken"), Some(&unhealthy)).1,
            None,
            "the event is not repeated"
        );
    }

    #[test]
    fn pressure_is_an_event_when_it_begins_and_ends() {
        let (at, mut last) = (Timestamp::UNIX_EPOCH, None);
        for (disk_pressure, expected) in [
            (false, vec![]),
            (true, vec!["true NodeHasDiskPressure"]),
            (true, vec![]),
            (false, vec!["false NodeHasNoDiskPressure"]),
        ] {
            let problems = ReportedProblems { disk_pressure, ..ReportedProblems::default() };
            let status = node_status(at, &config(), &facts(), &problems, None);
            let events = condition_events(&config(), last.as_ref(), &status, at);
            let events = events.iter().map(|event| format!("{} {}", event.warning, event.reason));
            assert_eq!(events.collect::<Vec<_>>(), expected);
            last = Some(status);
        }
    }

    #[test]
    fn reserved_memory_is_not_allocatable() {
        let status = node_status(
            Timestamp::UNIX_EPOCH,
            &config(),
            &facts(),
            &ReportedProblems::default(),
            None,
        );
        let amount = |map: &Option<BTreeMap<String, Quantity>>| {
            let text = &map.as_ref().unwrap()["memory"].0;
            pontoon_model::quantity::bytes(text).unwrap()
        };
        assert_eq!(amount(&status.capacity), 8 << 30);
        assert!(amount(&status.allocatable) < 8 << 30);
        assert_eq!(status.capacity.unwrap()["pods"].0, "110");
        assert_eq!(labels(&config())[LABEL_HOSTNAME], "n1");
    }

    #[test]
    fn a_new_heartbeat_is_not_a_change() {
        let status_at = |second, last_reported: Option<&NodeStatus>| {
            let now = Timestamp::from_second(second).unwrap();
            node_status(now, &config(), &facts(), &ReportedProblems::default(), last_reported)
        };
        let first = status_at(0, None);
        let second = status_at(10, Some(&first));
        assert!(first != second && equals_without_heartbeat(&first, &second));
    }
}
