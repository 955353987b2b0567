//! Where the tasks of Docker's services may run, by Swarm's rules: constraints, platforms, and the
//! most tasks of a service on one node. `spread` are its preferences.

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_model::docker::{self, DockerPlatform, TaskPlacement};
use pontoon_model::names::{
    ANNOTATION_DOCKER_LABELS, ANNOTATION_PLACEMENT, LABEL_CONTROL_PLANE, LABEL_DOCKER_SERVICE,
};
use pontoon_model::placement_constraint::{PlacementConstraint, label_name};
use pontoon_model::swarm_id;

use crate::node_info::NodeInfo;
use crate::requirement::Labels;

/// The properties of a node that constraints of Docker's services can use, in addition to its name
/// and labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DockerNodeInfo {
    id: String,
    address: Option<IpAddr>,
    os: String,
    architecture: String,
    /// The labels that Kubernetes refuses.
    labels: Labels,
}

impl DockerNodeInfo {
    pub(crate) fn of(node: &Node) -> Self {
        let uid = node.metadata.uid.as_deref().unwrap_or_default();
        let status = node.status.as_ref();
        let mut addresses = status.into_iter().flat_map(|s| s.addresses.iter().flatten());
        let address = addresses.find(|address| address.type_ == "InternalIP");
        let system = status.and_then(|status| status.node_info.as_ref());
        let annotations = node.metadata.annotations.as_ref();
        Self {
            id: swarm_id::from_uid(uid).unwrap_or_default(),
            address: address.and_then(|address| address.address.parse().ok()),
            os: system.map(|system| system.operating_system.clone()).unwrap_or_default(),
            architecture: system.map(|system| system.architecture.clone()).unwrap_or_default(),
            labels: docker::annotation(annotations, ANNOTATION_DOCKER_LABELS).unwrap_or_default(),
        }
    }

    /// The node's architecture, in the words of images.
    pub(crate) fn architecture(&self) -> &str {
        architecture(&self.architecture)
    }
}

/// What a constraint is about.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum NodeSubject {
    Id,
    Hostname,
    /// `None` for a value that is neither an address nor a range.
    Address(Option<IpNet>),
    Role,
    Os,
    Architecture,
    Label(String),
    Unknown,
}

/// A constraint, parsed once and compared with many nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TaskConstraint {
    subject: NodeSubject,
    /// Whether the operator is `==`; if not, it is `!=`.
    is_equal: bool,
    value: String,
}

impl TaskConstraint {
    /// The API refuses what cannot be parsed; no node meets it.
    fn parse(text: &str) -> Self {
        let Ok(PlacementConstraint { key, is_equal, value }) = PlacementConstraint::parse(text)
        else {
            return Self { subject: NodeSubject::Unknown, is_equal: true, value: String::new() };
        };
        // The names of labels depend on upper and lower case, other keys do not.
        let subject = match key.to_ascii_lowercase().as_str() {
            "node.id" => NodeSubject::Id,
            "node.hostname" => NodeSubject::Hostname,
            "node.ip" => NodeSubject::Address(parse_range(&value)),
            "node.role" => NodeSubject::Role,
            "node.platform.os" => NodeSubject::Os,
            "node.platform.arch" => NodeSubject::Architecture,
            _ => label_name(&key)
                .map_or(NodeSubject::Unknown, |name| NodeSubject::Label(name.to_owned())),
        };
        Self { subject, is_equal, value }
    }

    fn accepts(&self, node: &NodeInfo) -> bool {
        let is_value = |text: &str| text.eq_ignore_ascii_case(&self.value);
        let matches = match &self.subject {
            NodeSubject::Id => is_value(&node.docker.id),
            NodeSubject::Hostname => is_value(&node.name),
            NodeSubject::Address(Some(range)) => {
                node.docker.address.is_some_and(|address| range.contains(&address))
            }
            NodeSubject::Role => {
                let is_manager = node.labels.contains_key(LABEL_CONTROL_PLANE);
                is_value(if is_manager { "manager" } else { "worker" })
            }
            NodeSubject::Os => is_value(&node.docker.os),
            NodeSubject::Architecture => {
                architecture(&self.value.to_ascii_lowercase()) == node.docker.architecture()
            }
            NodeSubject::Label(name) => is_value(label(node, name)),
            NodeSubject::Address(None) | NodeSubject::Unknown => return false,
        };
        matches == self.is_equal
    }
}

fn parse_range(text: &str) -> Option<IpNet> {
    text.parse::<IpAddr>().map(IpNet::from).ok().or_else(|| text.parse().ok())
}

/// The value of a node's label; empty if it has none.
fn label<'n>(node: &'n NodeInfo, name: &str) -> &'n str {
    let value = node.docker.labels.get(name).or_else(|| node.labels.get(name));
    value.map_or("", String::as_str)
}

/// The architecture in the words of images. Docker's nodes say `x86_64` and `aarch64`.
fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The rules for the tasks of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct TaskRules {
    constraints: Vec<TaskConstraint>,
    /// The names of the labels over whose values the tasks are spread, the most important first.
    pub(crate) spread: Vec<String>,
    pub(crate) max_per_node: Option<u64>,
    /// The operating systems and architectures of the image. An empty string means any.
    platforms: Vec<(String, String)>,
}

impl TaskRules {
    /// The rules of a pod; `None` if it belongs to no service of Docker.
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        let annotations = meta.annotations.as_ref();
        let is_task = annotations.is_some_and(|all| all.contains_key(ANNOTATION_PLACEMENT))
            || meta.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE));
        if !is_task {
            return None;
        }
        let placement: TaskPlacement =
            docker::annotation(annotations, ANNOTATION_PLACEMENT).unwrap_or_default();
        let platform = |platform: &DockerPlatform| {
            (platform.os.clone(), architecture(&platform.architecture).to_owned())
        };
        Some(Self {
            constraints: placement.constraints.iter().map(|c| TaskConstraint::parse(c)).collect(),
            spread: placement
                .spread
                .iter()
                .filter_map(|preference| label_name(preference))
                .map(str::to_owned)
                .collect(),
            max_per_node: placement.max_per_node.filter(|max| *max > 0),
            platforms: placement.platforms.iter().map(platform).collect(),
        })
    }

    /// Whether the tasks can run on the node.
    pub(crate) fn accept(&self, node: &NodeInfo) -> bool {
        self.meets_constraints(node) && self.has_platform(node)
    }

    pub(crate) fn has_constraints(&self) -> bool {
        !self.constraints.is_empty()
    }

    /// Whether the node meets all constraints.
    pub(crate) fn meets_constraints(&self, node: &NodeInfo) -> bool {
        self.constraints.iter().all(|constraint| constraint.accepts(node))
    }

    /// Whether the image has a version for the node.
    pub(crate) fn has_platform(&self, node: &NodeInfo) -> bool {
        let own = (node.docker.os.as_str(), node.docker.architecture());
        let is_own = |(os, architecture): &(String, String)| {
            (os.is_empty() || os == own.0) && (architecture.is_empty() || architecture == own.1)
        };
        self.platforms.is_empty() || self.platforms.iter().any(is_own)
    }

    /// The node's values of the labels in `spread`.
    pub(crate) fn spread_values(&self, node: &NodeInfo) -> Vec<String> {
        self.spread.iter().map(|name| label(node, name).to_owned()).collect()
    }
}
