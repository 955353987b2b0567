//! The scheduler's view of a node: taints, labels, and allocatable and requested resources.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use pontoon_model::names::{
    RESOURCE_VOLUMES, TAINT_DISK_PRESSURE, TAINT_MEMORY_PRESSURE, TAINT_NOT_READY,
    TAINT_PID_PRESSURE, TAINT_UNREACHABLE, TAINT_UNSCHEDULABLE,
};
use pontoon_model::node_images::{self, NodeImage};
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_resources::lasting_containers;

use crate::fnv::FnvMap;
use crate::pod_info::Tolerance;
use crate::requirement::Labels;
use crate::resources::Resources;
use crate::snapshot::platforms::foreign_images;
use crate::task_rules::DockerNodeInfo;

/// A taint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: TaintEffect,
}

impl Taint {
    /// Whether the taint says that the node is low on a resource.
    pub(crate) fn is_pressure(&self) -> bool {
        let keys = [TAINT_DISK_PRESSURE, TAINT_MEMORY_PRESSURE, TAINT_PID_PRESSURE];
        keys.contains(&self.key.as_str()) && self.effect == TaintEffect::NoSchedule
    }

    /// Whether the taint keeps a new pod with these tolerations off its node.
    pub(crate) fn blocks(&self, tolerances: &[Tolerance]) -> bool {
        self.effect != TaintEffect::PreferNoSchedule
            && !tolerances.iter().any(|t| t.tolerates(self))
    }
}

/// The effect of a taint on pods that do not tolerate it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TaintEffect {
    NoSchedule,
    PreferNoSchedule,
    NoExecute,
}

impl TaintEffect {
    /// Parses an effect; `None` if it is unknown.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "NoSchedule" => Some(Self::NoSchedule),
            "PreferNoSchedule" => Some(Self::PreferNoSchedule),
            "NoExecute" => Some(Self::NoExecute),
            _ => None,
        }
    }
}

/// A host port. An empty address means all addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    pub address: String,
    pub protocol: String,
    pub port: i32,
}

impl HostPort {
    /// The host port of a container port, if it has one.
    pub fn of(port: &ContainerPort) -> Option<Self> {
        let number = port.host_port.filter(|p| *p > 0)?;
        let address = match port.host_ip.as_deref() {
            None | Some("" | "0.0.0.0" | "::") => String::new(),
            Some(address) => address.to_owned(),
        };
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        Some(Self { address, protocol, port: number })
    }

    /// The host ports of a pod's containers and sidecars, sorted and without duplicates.
    pub fn of_pod(pod: &Pod) -> Vec<Self> {
        let Some(spec) = &pod.spec else { return Vec::new() };
        let container_ports = lasting_containers(spec).flat_map(|c| c.ports.iter().flatten());
        let mut ports: Vec<Self> = container_ports.filter_map(Self::of).collect();
        ports.sort();
        ports.dedup();
        ports
    }

    /// Whether both cannot be used on one node.
    pub fn collides(&self, other: &Self) -> bool {
        let has_all_addresses = self.address.is_empty() || other.address.is_empty();
        let share_address = has_all_addresses || self.address == other.address;
        self.port == other.port && self.protocol == other.protocol && share_address
    }
}

/// What the scheduler knows about a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeInfo {
    pub name: String,
    /// False if the node does not exist (yet, or any more), but pods refer to it.
    pub present: bool,
    pub labels: Labels,
    /// The taints of the node, but for the one that follows from `unschedulable`. One for a node
    /// that is not ready is added if it is missing.
    pub taints: Vec<Taint>,
    /// The node is cordoned.
    pub unschedulable: bool,
    /// What Docker's services can ask about the node.
    pub docker: DockerNodeInfo,
    /// The images that have no version for the node's platform, as far as it has tried them.
    pub(crate) foreign_images: BTreeSet<String>,
    /// The images that the node has unpacked.
    pub(crate) images: Vec<NodeImage>,
    pub allocatable: Resources,
    /// The sum of the requests of the node's pods.
    pub requested: Resources,
    /// The host ports in use, with the number of pods that use them.
    ports: FnvMap<HostPort, u32>,
}

impl NodeInfo {
    /// A node known by name only.
    pub fn unknown(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Updates everything but the requests and ports of the node's pods.
    pub fn refresh(&mut self, node: &Node) {
        let spec = node.spec.as_ref();
        self.present = true;
        self.labels = node.metadata.labels.clone().unwrap_or_default();
        self.unschedulable = spec.and_then(|s| s.unschedulable).unwrap_or(false);
        self.docker = DockerNodeInfo::of(node);
        self.foreign_images = foreign_images(node);
        self.images = node_images::of_node(node);
        self.allocatable = Resources::of_node(node);
        let taints = node.effective_taints().into_iter();
        self.taints = taints
            .filter_map(|t| {
                let value = t.value.unwrap_or_default();
                Some(Taint { key: t.key, value, effect: TaintEffect::parse(&t.effect)? })
            })
            // `is_cordoned_for` checks the field instead, which has another explanation.
            .filter(|t| t.key != TAINT_UNSCHEDULABLE)
            .collect();
        if !node.is_ready() && !self.has_failed() {
            // The node lifecycle controller will add this taint.
            self.taints.push(no_schedule_taint(TAINT_NOT_READY));
        }
    }

    /// Whether the node is unreachable or not ready. This reads the taints, because a lost node is
    /// tainted, and its pods are replaced, before its Ready condition changes.
    pub(crate) fn has_failed(&self) -> bool {
        self.taints.iter().any(|t| t.key == TAINT_NOT_READY || t.key == TAINT_UNREACHABLE)
    }

    /// Counts the requests and ports of a pod on the node.
    pub(crate) fn add_pod(&mut self, requests: &Resources, ports: &[HostPort]) {
        self.requested.add(requests);
        for port in ports {
            *self.ports.entry(port.clone()).or_default() += 1;
        }
    }

    pub(crate) fn remove_pod(&mut self, requests: &Resources, ports: &[HostPort]) {
        self.requested.subtract(requests);
        for port in ports {
            if let Some(count) = self.ports.get_mut(port) {
                *count -= 1;
                if *count == 0 {
                    self.ports.remove(port);
                }
            }
        }
    }

    /// The bytes that all volumes of the node can have.
    pub(crate) fn volume_bytes(&self) -> i64 {
        self.allocatable.extended.get(RESOURCE_VOLUMES).copied().unwrap_or(0)
    }

    /// Whether no pod on the node uses one of these ports.
    pub fn has_free_ports(&self, host_ports: &[HostPort]) -> bool {
        host_ports.iter().all(|port| !self.ports.keys().any(|taken| taken.collides(port)))
    }

    /// The first untolerated `NoSchedule` or `NoExecute` taint.
    pub fn untolerated_taint(&self, tolerances: &[Tolerance]) -> Option<&Taint> {
        self.taints.iter().find(|taint| taint.blocks(tolerances))
    }

    /// The number of untolerated `PreferNoSchedule` taints.
    pub fn untolerated_soft_taints(&self, tolerances: &[Tolerance]) -> usize {
        let is_untolerated = |taint: &&Taint| {
            taint.effect == TaintEffect::PreferNoSchedule
                && !tolerances.iter().any(|t| t.tolerates(taint))
        };
        self.taints.iter().filter(is_untolerated).count()
    }

    /// Whether the node is cordoned, and a pod with these tolerations does not tolerate that.
    pub fn is_cordoned_for(&self, tolerances: &[Tolerance]) -> bool {
        self.unschedulable
            && !tolerances.iter().any(|t| t.tolerates(&no_schedule_taint(TAINT_UNSCHEDULABLE)))
    }
}

/// A `NoSchedule` taint without a value.
fn no_schedule_taint(key: &str) -> Taint {
    Taint { key: key.to_owned(), value: String::new(), effect: TaintEffect::NoSchedule }
}
